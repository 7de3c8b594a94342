//! A second `init`, and a second start with its file.

use std::collections::HashSet;

use super::newcomer::Newcomer;
use crate::support::{Db, over_each};

const TABLE: &str = "CREATE TABLE outbox (topic text, payload json)";

#[test]
fn each_table_and_target_gets_its_own_name() {
    let user = Newcomer::with_tables(
        Db::Postgres,
        "CREATE SCHEMA a; CREATE TABLE a.outbox (payload json); CREATE TABLE a_outbox (payload json)",
    );
    let names = [("a.outbox", "file:x"), ("a_outbox", "file:x"), ("a_outbox", "file:y")].map(|(table, target)| {
        let file = user.init(&["--table", table, "--to", target]).stdout;
        file.lines()
            .find(|line| line.starts_with("  name:"))
            .unwrap()
            .to_owned()
    });
    assert_eq!(HashSet::from(names).len(), 3);
}

#[test]
fn a_second_init_doubts_the_slot_and_the_backfill_and_adds_a_recreated_table() {
    let user = Newcomer::with_tables(Db::Postgres, TABLE);
    user.set_up(&[]).run_once();
    let count = |rows: &str| user.bed.admin().text(&format!("SELECT count(*)::text FROM {rows}"));
    assert_eq!(
        count("pg_publication WHERE obj_description(oid, 'pg_publication') <> ''"),
        "1"
    );
    user.bed.app().run(&format!("DROP TABLE outbox; {TABLE}"));
    let file = user.init(&["--backfill", "true"]).stdout;
    assert!(
        file.contains("another --name") && file.contains("--backfill sends nothing"),
        "{file}"
    );
    user.run_printed_sql();
    assert_eq!(count("pg_publication_tables"), "1");
}

over_each!(a_lost_state_folder_skips_no_event: mysql, mariadb);
fn a_lost_state_folder_skips_no_event(db: Db) {
    let user = Newcomer::with_tables(db, &format!("{TABLE}; INSERT INTO outbox VALUES ('old', '1')"));
    let mut relay = user.set_up(&[]);
    relay.run_once();
    std::fs::remove_dir_all(relay.state_dir()).unwrap();
    user.bed.app().run("INSERT INTO outbox VALUES ('new', '2')");
    relay.run_once();
    let [record] = user.records().try_into().unwrap();
    assert_eq!(record["topic"], "new");
}
