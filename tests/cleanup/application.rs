//! The clean-up leaves the application's own rows and transactions alone.

use super::{AT_ONCE, bed};
use crate::support::{Db, over_each, stored};

over_each!(a_cascading_foreign_key_needs_the_files_consent: postgres + mysql + mariadb);
fn a_cascading_foreign_key_needs_the_files_consent(db: Db) {
    let bed = bed(db);
    let mut app = bed.app();
    stored::insert(&mut app, 0..1);
    app.run("CREATE TABLE jobs (seq bigint, FOREIGN KEY (seq) REFERENCES events (seq) ON DELETE CASCADE); INSERT INTO jobs VALUES (1)");
    let mut relay = stored::relay(&bed, "{backfill: true}", AT_ONCE);
    relay.checked(1, &["FAIL  clean-up", "foreign key jobs."]);
    relay.start_ready();
    relay.wait_log("cleanup.cascade");
    relay.stop();
    assert_eq!(stored::count(&mut app, "jobs"), 1);
    relay.rewrite(&bed.fill(&stored::pipeline(
        &bed,
        "{backfill: true}",
        "cleanup: {after: 0s, cascade: true}",
    )));
    relay.start();
    stored::wait_rows(&bed, "jobs", 0);
}
