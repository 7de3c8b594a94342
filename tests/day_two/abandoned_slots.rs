//! A process warns of the slot that a deleted pipeline file has left behind.

use std::fs;

use super::remove::second_pipeline;
use crate::support::beds::managed_admin::ManagedAdmin;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, eventually};

#[test]
#[ignore = "make test-all"]
fn a_slot_left_by_a_deleted_pipeline_file_alerts_across_restarts_until_it_is_dropped() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay(ANY_OUTBOX).with_folder();
    relay.write_file("first", &bed.fill(ANY_OUTBOX));
    relay.write_file("second", &second_pipeline(&bed));
    relay.start_with(&["--watch"]);
    relay.wait_ready();
    fs::remove_file(relay.pipeline_file().join("second.yaml")).unwrap();
    relay.wait_log("was left behind");
    relay.stop();

    relay.start_ready();
    let statement = bed.fill("SELECT pg_drop_replication_slot('<name>_second')");
    assert!(relay.wait_alert("abandoned_slot").contains(&statement));
    assert_eq!(relay.metric("tailpost_abandoned_slot", &[]), 1.0);
    assert!(relay.get("/").unwrap().body.contains("Abandoned slot"));
    ManagedAdmin::create(&bed).run(&statement);
    eventually(DEADLINE, "the warning ends", || {
        relay.status()["abandoned_slots"][0].is_null()
    });
}
