//! A unique index of an outbox can swallow events before they reach the log.

use super::{assert_halts, for_table};
use crate::support::cli::tailpost;
use crate::support::faults::remedy::between;
use crate::support::{Bed, Db, EditText, over_each};

const INDEX: &str = "unique index `coalesces`";

fn bed_with(db: Db, statements: &str) -> Bed {
    let bed = Bed::new(db);
    bed.app().run(&format!(
        "DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id serial PRIMARY KEY, aggregate_id varchar(9), \
         event_type varchar(9), payload text, version int, status varchar(9) DEFAULT 'NEW', sent_at timestamp NULL); {statements}"
    ));
    bed
}

fn init(bed: &Bed) -> (i32, String) {
    let dsn = bed.fill("<dsn>");
    let ended = tailpost(["init", &dsn, "--table", &bed.fill("<schema>.outbox"), "--to", "stdout"]);
    (ended.code, ended.stderr)
}

over_each!(an_index_that_allows_one_waiting_row_refuses_the_start_until_it_is_dropped_or_permitted: postgres, mysql, mariadb);
fn an_index_that_allows_one_waiting_row_refuses_the_start_until_it_is_dropped_or_permitted(db: Db) {
    const CREATE: &str = "CREATE UNIQUE INDEX coalesces ON outbox";
    let generated = "ALTER TABLE outbox ADD waits varchar(9) AS (IF(sent_at IS NULL, aggregate_id, NULL)) STORED";
    let mut forms = vec![format!("{CREATE} (aggregate_id, status)")];
    match db {
        Db::Postgres => forms.extend([
            format!("{CREATE} (aggregate_id) WHERE sent_at IS NULL"),
            format!("{CREATE} (aggregate_id, (sent_at IS NULL))"),
            "ALTER TABLE outbox ADD CONSTRAINT coalesces EXCLUDE (aggregate_id WITH =) WHERE (status = 'NEW')"
                .to_owned(),
        ]),
        _ => forms.push(format!("{generated}; {CREATE} (waits)")),
    }
    forms.extend((db == Db::Mysql).then(|| format!("{CREATE} ((IF(status = 'NEW', aggregate_id, NULL)))")));
    for form in forms {
        let bed = bed_with(db, &form);
        let (code, told) = init(&bed);
        assert!(code == 1 && told.contains(INDEX), "{form}: {told}");
        let mut relay = bed.relay(&for_table());
        let line = assert_halts(&mut relay, &[INDEX, "only one waiting row"]);
        let permitted = for_table().edit("raw_payload: true", "raw_payload: true, on_update: skip");
        bed.relay(&permitted).checked(0, &[]);

        bed.app().run(&between(&line, ", and run ", ". If a conflict").unwrap());
        relay.run_once();
        bed.app()
            .run("INSERT INTO outbox (aggregate_id, payload) VALUES ('k', '1'), ('k', '2')");
        relay.run_once();
        assert_eq!(bed.values(2), ["1", "2"]);
    }
}

over_each!(any_other_index_without_the_events_id_is_named_and_stops_nothing: postgres, mysql, #[ignore] mariadb);
fn any_other_index_without_the_events_id_is_named_and_stops_nothing(db: Db) {
    let mut statements = "CREATE UNIQUE INDEX coalesces ON outbox (aggregate_id, event_type); \
        CREATE UNIQUE INDEX with_version ON outbox (aggregate_id, version); \
        CREATE UNIQUE INDEX of_many_waiting ON outbox (aggregate_id, sent_at); CREATE UNIQUE INDEX with_id ON outbox (id, status)"
        .to_owned();
    if db == Db::Postgres {
        statements += "; CREATE UNIQUE INDEX of_sent ON outbox (aggregate_id) WHERE sent_at IS NOT NULL; \
            CREATE UNIQUE INDEX of_claimed ON outbox (aggregate_id) WHERE status = 'processing'; \
            CREATE UNIQUE INDEX of_versions ON outbox (aggregate_id, version) WHERE sent_at IS NULL; \
            CREATE UNIQUE INDEX of_a_type ON outbox (aggregate_id) WHERE event_type = 'status'";
    }
    let bed = bed_with(db, &statements);
    let (code, told) = init(&bed);
    assert!(
        code == 0
            && told
                .lines()
                .any(|line| line.starts_with("Unsure") && line.contains(INDEX)),
        "{told}"
    );
    let mut relay = bed.relay(&for_table());
    let checked = relay.checked(0, &[INDEX]);
    assert!(
        !checked.contains("with_id") && !checked.contains("with_version"),
        "{checked}"
    );
    relay.start_ready();

    // A running pipeline cannot refuse an index, so it raises an alert.
    bed.app()
        .run("CREATE UNIQUE INDEX late ON outbox (aggregate_id, status)");
    relay.wait_not_captured(&["unique index `late`"]);
}

over_each!(an_upsert_that_replaces_a_payload_halts_and_other_updates_do_not: mysql, mariadb);
fn an_upsert_that_replaces_a_payload_halts_and_other_updates_do_not(db: Db) {
    let bed = bed_with(
        db,
        "ALTER TABLE outbox ADD schema_version int DEFAULT 1; \
         CREATE UNIQUE INDEX coalesces ON outbox (aggregate_id, event_type, schema_version)",
    );
    let upsert = |key: &str, payload: &str| {
        bed.app().run(&format!(
            "INSERT INTO outbox (aggregate_id, event_type, payload) VALUES ('{key}', 'Priced', '{payload}') \
             ON DUPLICATE KEY UPDATE payload = '{payload}', version = 1"
        ));
    };
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    [("a", "1"), ("a", "1"), ("b", "2"), ("c", "3")]
        .into_iter()
        .for_each(|(key, payload)| upsert(key, payload));
    bed.app().run(
        "UPDATE outbox SET status = 'SENT'; UPDATE outbox SET payload = NULL WHERE aggregate_id = 'b'; \
         UPDATE outbox SET payload = '{}' WHERE aggregate_id = 'c'",
    );
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);

    upsert("a", "4");
    upsert("d", "5");
    relay.start();
    relay.wait_halted(&[INDEX, "replaced the payload", "--accept-gap"]);
    assert_eq!(bed.values(3), ["1", "2", "3"]);
    relay.run_once_with(&["--accept-gap"]);
    assert_eq!(bed.values(4), ["1", "2", "3", "5"]);

    bed.app().run(
        "BEGIN; INSERT INTO outbox (aggregate_id, event_type, payload) VALUES ('f', 'Priced', '{}'); \
         UPDATE outbox SET payload = '8' WHERE aggregate_id = 'f'; COMMIT",
    );
    relay.run_once();
    assert_eq!(bed.values(5)[4], "8");

    bed.app().run(
        "BEGIN; INSERT INTO outbox (aggregate_id, event_type, payload) VALUES ('e', 'Priced', '6'), ('e', 'Priced', '7') \
         ON DUPLICATE KEY UPDATE payload = '7'; COMMIT",
    );
    relay.start();
    relay.wait_halted(&[INDEX, "replaced the payload"]);
}

over_each!(an_update_changes_its_event_only_in_the_inserting_transaction: mysql, mariadb);
fn an_update_changes_its_event_only_in_the_inserting_transaction(db: Db) {
    let bed = bed_with(db, "CREATE UNIQUE INDEX with_version ON outbox (aggregate_id, version)");
    let insert =
        |version: u32| format!("INSERT INTO outbox (aggregate_id, version, payload) VALUES ('k', {version}, '0')");
    let update =
        |version: u32, payload: &str| format!("UPDATE outbox SET payload = '{payload}' WHERE version = {version}");
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    let statements = [
        "BEGIN".to_owned(),
        insert(1),
        insert(2),
        update(2, "9"),
        update(1, "1"),
        update(2, "2"),
        "SAVEPOINT a; CREATE TEMPORARY TABLE scratch (i int)".to_owned(),
        update(2, "8"),
        "ROLLBACK TO a; COMMIT".to_owned(),
        update(1, "7"),
        "BEGIN".to_owned(),
        insert(3),
        update(3, "3"),
        update(3, "{}"),
        "DELETE FROM outbox; COMMIT".to_owned(),
    ];
    bed.app().run(&statements.join("; "));
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);

    let as_debezium = for_table().edit("raw_payload: true", "raw_payload: true, column_formats: debezium");
    relay.rewrite(&bed.fill(&as_debezium));
    bed.app()
        .run(&format!("BEGIN; {}; {}; COMMIT", insert(4), update(4, "4")));
    relay.run_once();
    assert_eq!(bed.values(4)[3], "0");
}

#[test]
fn a_partial_json_update_halts_only_in_the_inserting_transaction() {
    const INSERT: &str =
        "INSERT INTO outbox (aggregate_id, payload) VALUES ('k', JSON_OBJECT('a', REPEAT('x', 100), 'b', 1))";
    const UPDATE: &str = "UPDATE outbox SET payload = JSON_SET(payload, '$.b', id + 1)";
    let bed = bed_with(Db::Mysql, "ALTER TABLE outbox MODIFY payload json");
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    let mut admin = bed.admin();
    admin.run(&format!(
        "SET SESSION binlog_row_value_options = 'PARTIAL_JSON'; {INSERT}; {UPDATE}"
    ));
    relay.run_once();
    admin.run(&format!("BEGIN; {INSERT}; {UPDATE}; COMMIT"));
    relay.start();
    relay.wait_halted(&["PARTIAL_JSON"]);
    assert_eq!(bed.values(1).len(), 1);
}

#[test]
fn a_transaction_that_is_too_large_to_buffer_halts_only_if_it_changes_a_sent_event() {
    let bed = bed_with(Db::Mariadb, "SELECT 1");
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    let insert = "INSERT INTO outbox (aggregate_id, payload) SELECT 'k', repeat('1', 60000) FROM seq_1_to_150";
    bed.app()
        .run(&format!("BEGIN; {insert}; UPDATE outbox SET status = 'READY'; COMMIT"));
    relay.run_once();
    bed.app().run(&format!(
        "BEGIN; {insert}; UPDATE outbox SET payload = '2' WHERE status = 'NEW'; COMMIT"
    ));
    for _ in 0..2 {
        relay.start();
        relay.wait_halted(&["changed its event", "--accept-gap"]);
    }
    relay.run_once_with(&["--accept-gap"]);
}
