//! A publication that is changed and put back leaves no trace in the log. An outbox is then compared, and a captured table
//! gets a warning.

use std::process::Command;

use super::{as_admin, assert_arrived, for_table, insert, make_table, run_once_with, with_publication};
use crate::support::beds::any::ordinary_tables;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually};

const RISK: &str = "so events may be missing";

#[test]
fn a_reverted_publication_change_halts_and_a_refill_sends_the_missed_rows() {
    let bed = Bed::new(Db::Postgres);
    make_table(&bed);
    as_admin(
        &bed,
        "CREATE PUBLICATION <publication> FOR TABLE outbox; CREATE PUBLICATION another",
    );
    as_admin(&bed, "GRANT SELECT ON outbox TO PUBLIC");
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    for (number, publication, away, back) in [
        (1, "<publication>", "DROP TABLE outbox", "ADD TABLE outbox"),
        (
            2,
            "<publication>",
            "SET (publish = 'update')",
            "SET (publish = 'insert')",
        ),
        (3, "another", "SET (publish = 'insert')", "ADD TABLE outbox"),
    ] {
        as_admin(&bed, &format!("ALTER PUBLICATION {publication} {away}"));
        insert(&bed, number);
        as_admin(&bed, &format!("ALTER PUBLICATION {publication} {back}"));
        relay.rewrite(&bed.fill(&with_publication(&for_table(), publication)));
        relay.start_with(&["--once"]);
        relay.wait_halted(&["the log lacks 1 row of `public.outbox`"]);
        relay.start_with(&["--once", "--refill"]);
        assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
        relay.run_once();
    }
    assert_arrived(&bed, 1..=3);
}

#[test]
fn a_table_readded_to_the_publication_halts_but_an_auto_added_table_does_not() {
    let bed = Bed::new(Db::Postgres);
    make_table(&bed);
    let mut relay = bed.relay(&for_table().edit(".outbox]", ".outbox*]"));
    relay.start_ready();
    bed.app()
        .run("CREATE TABLE outbox2 (LIKE outbox); INSERT INTO outbox2 VALUES (1, '1')");
    relay.wait_published(1);
    let newest = bed.app().text("SELECT max(oid)::text FROM pg_publication_rel");
    eventually(DEADLINE, "a checkpoint that knows both tables", || {
        let revision = relay
            .position()
            .and_then(|saved| saved.reader_identity()?.file.slot.as_ref()?.revision);
        revision.is_some_and(|revision| revision.newest_entry.to_string() == newest)
    });
    relay.stop();
    relay.start_ready();
    as_admin(
        &bed,
        "ALTER PUBLICATION <publication> DROP TABLE outbox; INSERT INTO outbox VALUES (2, '2'); \
         ALTER PUBLICATION <publication> ADD TABLE outbox",
    );
    relay.wait_halted(&["the log lacks 1 row of `public.outbox`"]);
}

#[test]
fn check_reports_a_changed_publication_option_even_if_a_table_was_added_too() {
    let bed = Bed::new(Db::Postgres);
    make_table(&bed);
    let mut relay = bed.relay(&ordinary_tables("public.outbox"));
    relay.run_once();
    as_admin(
        &bed,
        "CREATE TABLE other (); ALTER PUBLICATION <publication> ADD TABLE other; \
         ALTER PUBLICATION <publication> SET (publish = 'insert, update, delete, truncate')",
    );
    relay.checked(0, &[RISK]);
}

#[test]
fn a_recreated_captured_table_warns_unless_it_joined_the_publication_in_the_same_transaction() {
    let bed = Bed::new(Db::Postgres);
    make_table(&bed);
    let mut relay = bed.relay(&ordinary_tables("public.outbox"));
    relay.run_once();
    for (old, between, warnings) in [("first", "", 0), ("second", "COMMIT; BEGIN;", 1)] {
        let swap = format!("ALTER TABLE outbox RENAME TO {old}; CREATE TABLE outbox (LIKE {old} INCLUDING ALL)");
        as_admin(
            &bed,
            &format!("BEGIN; {swap}; {between} ALTER PUBLICATION <publication> ADD TABLE outbox; COMMIT"),
        );
        relay.run_once();
        assert_eq!(relay.count_log(RISK), warnings, "{old}");
    }
}

const PUBLISH: &str = "CREATE PUBLICATION <publication> FOR TABLE outbox WITH (publish = 'insert')";

fn insert_and_delete(bed: &Bed, number: u64) {
    insert(bed, number);
    bed.app().run(&format!("DELETE FROM outbox WHERE id = {number}"));
}

#[test]
fn a_migration_that_lets_no_row_escape_raises_no_alert_for_an_outbox_without_rows() {
    let bed = Bed::new(Db::Postgres);
    make_table(&bed);
    bed.app().run("CREATE TABLE fresh (LIKE outbox INCLUDING ALL)");
    as_admin(&bed, &format!("{PUBLISH}; GRANT SELECT ON outbox, fresh TO PUBLIC"));
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    for (number, migration) in (1..).zip([
        format!("DROP PUBLICATION <publication>; {PUBLISH}").as_str(),
        "DROP TABLE outbox; ALTER TABLE fresh RENAME TO outbox; ALTER PUBLICATION <publication> ADD TABLE outbox",
        "DROP PUBLICATION <publication>; CREATE PUBLICATION <publication> FOR ALL TABLES WITH (publish = 'insert')",
    ]) {
        as_admin(&bed, migration);
        insert_and_delete(&bed, number);
        relay.run_once();
    }
    assert_arrived(&bed, 1..=3);
}

/// A stopped pipeline that has sent the event 1.
fn relay_on(server: &OwnServer) -> (Bed, Relay) {
    let bed = Bed::on(Db::Postgres, server);
    make_table(&bed);
    as_admin(&bed, &format!("{PUBLISH}; GRANT SELECT ON outbox TO PUBLIC"));
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    insert(&bed, 1);
    relay.run_once();
    (bed, relay)
}

#[test]
#[ignore = "make test-all"]
fn postgres_18_halts_after_a_time_without_the_publication_only_if_a_row_is_missed() {
    let server = OwnServer::start("pg18", &[]);
    let (bed, mut relay) = relay_on(&server);
    as_admin(&bed, "CREATE TABLE orders (id int)");
    relay.start_ready();
    as_admin(&bed, "DROP PUBLICATION <publication>");
    relay.wait_not_captured(&["does not exist"]);
    as_admin(&bed, "INSERT INTO orders VALUES (1)");
    as_admin(&bed, PUBLISH);
    insert(&bed, 2);
    relay.wait_published(1);
    relay.wait_ready();
    relay.stop();

    as_admin(&bed, "DROP PUBLICATION <publication>");
    insert(&bed, 3);
    as_admin(&bed, PUBLISH);
    insert(&bed, 4);
    relay.checked(0, &["looks for rows that the log lacks"]);
    relay.start();
    relay.wait_halted(&["the log lacks 1 row"]);
    assert_arrived(&bed, 1..=2);
    run_once_with(&mut relay, "--refill");
    assert_arrived(&bed, 1..=4);
}

#[test]
#[ignore = "make test-all"]
fn one_refill_saves_the_events_around_a_restored_dump() {
    for kind in ["pg15", "pg18"] {
        let server = OwnServer::start(kind, &[]);
        let (bed, mut relay) = relay_on(&server);
        let url = server.addresses().in_database(&bed.name).admin_url;
        let dump = relay.state_dir().join("dump");
        let run = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(format!("{}/{program}", server.programs()));
            let output = command.args(["--dbname", &url]).args(arguments).arg(&dump).output();
            assert!(output.as_ref().unwrap().status.success(), "{output:?}");
        };
        insert(&bed, 2);
        run("pg_dump", &["--format=custom", "--file"]);
        // Only the log has this event.
        insert(&bed, 3);
        run("pg_restore", &["--clean"]);
        insert(&bed, 4);
        // PostgreSQL 18 reads on, so its pipeline halts only if the restored table has a row that the log lacks.
        let ended = relay.command(&["run", "--once", "--http", "off"], &[]);
        insert(&bed, 5);
        if kind == "pg15" || ended.code != 0 {
            let first_flag = ended.stderr.split("start once with ").nth(1);
            assert!(first_flag.is_some_and(|rest| rest.starts_with("--refill")), "{ended:?}");
            run_once_with(&mut relay, "--refill");
        }
        insert(&bed, 6);
        relay.run_once();
        assert_arrived(&bed, 1..=6);
    }
}
