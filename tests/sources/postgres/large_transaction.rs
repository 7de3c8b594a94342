//! A large transaction of another table only delays the outbox, and the status says so.

use crate::support::cli::tailpost;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, Event, OUTBOX, eventually};

#[test]
fn status_names_a_large_transaction_of_another_table_until_it_is_decoded() {
    let bed = Bed::new(Db::Postgres);
    let mut app = bed.app();
    let database = app.text("SELECT current_database()::text");
    bed.admin().run(&format!(
        "ALTER DATABASE {database} SET logical_decoding_work_mem = '64kB'"
    ));
    app.run("CREATE TABLE other (n int)");
    let mut relay = bed.relay(OUTBOX);
    relay.start_ready();
    let is_shown = || relay.status()["pipelines"][0]["decoding_large_transaction"] == true;
    assert!(!is_shown());
    eventually(DEADLINE, "the line about the delay", || {
        app.run("INSERT INTO other SELECT generate_series(1, 1000)");
        is_shown() && {
            let ended = tailpost(["status", "--http", &relay.http()]);
            ended.code == 0 && ended.stdout.contains("is decoding a large transaction")
        }
    });
    eventually(DEADLINE, "the end of the delay", || !is_shown());
}

/// PostgreSQL 18.0 to 18.6 send a Stream Abort here, although they have streamed nothing.
#[test]
fn a_large_rollback_with_a_savepoint_stops_nothing_on_postgres_18() {
    let server = OwnServer::start("pg18", &[("OPTS", "-c logical_decoding_work_mem=64kB")]);
    let bed = Bed::on(Db::Postgres, &server);
    let mut app = bed.app();
    app.run("CREATE TABLE import (line text)");
    let mut relay = bed.relay(OUTBOX);
    relay.run_once();
    app.emit(&Event::of("1"));
    app.run(
        "BEGIN; SAVEPOINT first; INSERT INTO import VALUES ('head'); RELEASE first; \
         INSERT INTO import SELECT repeat('x', 1000) FROM generate_series(1, 1000); ROLLBACK",
    );
    app.emit(&Event::of("2"));
    relay.run_once();
    assert_eq!(bed.values(2), ["1", "2"]);
}
