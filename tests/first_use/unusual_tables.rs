//! `init` with tables whose names, types, rows or privileges need care.

use serde_json::json;

use super::newcomer::{Newcomer, summary};
use crate::support::{Db, over_each};

#[test]
fn a_partitioned_table_with_odd_names_in_the_dsns_schema_is_chosen_and_granted() {
    let mut user = Newcomer::with_tables(
        Db::Postgres,
        r#"CREATE TABLE outbox (payload json); CREATE SCHEMA "My App"; CREATE DOMAIN document AS jsonb;
           CREATE TABLE "My App"."Out.box$" (id serial, "Event Data" document, "Message Key" text, destination text,
             metadata jsonb, correlation_id text, created_at timestamptz) PARTITION BY RANGE (id);
           CREATE TABLE "My App".outbox_rest PARTITION OF "My App"."Out.box$" DEFAULT"#,
    );
    user.use_dsn("postgres://USER:PASSWORD@PLACE?schema=My%20App");
    let record = user.first_record(
        &[],
        r#"INSERT INTO "My App"."Out.box$" VALUES (7, '[1]', 'k', 'orders', '{"a": "b"}', 'c', to_timestamp(1700000000));
           UPDATE "My App"."Out.box$" SET correlation_id = 'd'"#,
    );
    let headers = json!({"df-event-id": "7", "correlation-id": "c", "a": "b"});
    assert_eq!(
        record,
        json!({"topic": "orders", "key": "k", "value": [1], "headers": headers, "timestamp_ms": 1_700_000_000_000_u64})
    );
}

over_each!(rows_that_contradict_the_names_change_the_file_and_are_never_printed: mysql, postgres);
fn rows_that_contradict_the_names_change_the_file_and_are_never_printed(db: Db) {
    let row = r#"INSERT INTO outbox (event_id, aggregate_type, headers, payload) VALUES ('private', 'private order', '[]', '"{}"');"#;
    let table = "CREATE TABLE outbox (id serial PRIMARY KEY, event_id text, aggregate_type text, headers json, payload json, scheduled_at date);";
    let user = Newcomer::with_tables(db, &[table, row, row].concat());
    user.bed.admin().run(&user.bed.fill("GRANT SELECT ON outbox TO <name>"));
    let ended = user.init(&[]);
    assert!(!format!("{ended:?}").contains("private"), "{ended:?}");
    for doubt in [
        "values repeat",
        "not JSON objects",
        "no topic may have",
        "no key",
        "wait for `scheduled_at`",
    ] {
        assert!(
            ended.stdout.contains(doubt) && ended.stderr.contains(doubt),
            "{doubt}: {ended:?}"
        );
    }
    let record = user.first_record(&[], row);
    assert_eq!(
        (&record["value"], &record["headers"]["df-event-id"]),
        (&json!({}), &json!("3"))
    );
}

#[test]
fn an_unlogged_table_is_made_logged() {
    let user = Newcomer::with_tables(Db::Postgres, "CREATE UNLOGGED TABLE outbox (topic text, payload bytea)");
    assert_eq!(
        user.first_record(&[], r"INSERT INTO outbox VALUES ('t', '\xff00')")["value_base64"],
        "/wA="
    );
}

over_each!(a_partly_visible_blackhole_table_gets_its_own_grant_and_ids_from_the_log: mysql, mariadb);
fn a_partly_visible_blackhole_table_gets_its_own_grant_and_ids_from_the_log(db: Db) {
    let user = Newcomer::with_tables(
        db,
        "CREATE TABLE outbox (id serial, topic text, entity_id binary(16), payload blob) ENGINE = BLACKHOLE",
    );
    user.bed
        .admin()
        .run(&user.bed.fill("GRANT SELECT (payload) ON outbox TO <name>"));
    assert!(
        user.init(&[])
            .stderr
            .contains(&user.bed.fill("GRANT SELECT ON `<name>`.`outbox`"))
    );
    let record = user.first_record(
        &[],
        "INSERT INTO outbox VALUES (NULL, 't', X'11111111222233334444555555555555', X'ff00')",
    );
    assert_eq!(summary(&record), "t 11111111-2222-3333-4444-555555555555 -");
    assert_eq!(record["value_base64"], "/wA=");
    assert_ne!(record["headers"]["df-event-id"], "1");
}

#[test]
fn a_parent_table_with_row_security_is_backfilled_and_its_repeating_id_is_not_used() {
    let user = Newcomer::with_tables(
        Db::Postgres,
        "CREATE TABLE outbox (id text, version int, topic text, payload json, PRIMARY KEY (id, version));
         CREATE TABLE outbox_new () INHERITS (outbox); ALTER TABLE outbox ENABLE ROW LEVEL SECURITY;
         INSERT INTO outbox VALUES ('a', 1, 'orders/created', '1')",
    );
    let file = user.init(&[]).stdout;
    assert!(
        file.contains("event_id: null") && !file.contains("outbox_new"),
        "{file}"
    );
    user.bed.app().run("DROP TABLE outbox_new");
    assert_eq!(
        user.first_record(&["--backfill", "true"], "SELECT 1")["topic"],
        "orders.created"
    );
}

#[test]
fn a_number_can_be_the_payload_and_a_generated_column_is_named() {
    let user = Newcomer::with_tables(
        Db::Postgres,
        "CREATE TABLE outbox (data int, twice int GENERATED ALWAYS AS (2 * data) STORED)",
    );
    assert!(user.init(&[]).stderr.contains("`twice`"));
    assert_eq!(user.first_record(&[], "INSERT INTO outbox VALUES (7)")["value"], 7);
}

over_each!(a_database_grant_has_no_wildcard_and_hides_no_other_grant: mysql, mariadb);
fn a_database_grant_has_no_wildcard_and_hides_no_other_grant(db: Db) {
    let user = Newcomer::with_tables(db, "CREATE TABLE orders (id int)");
    assert!(
        user.init(&[])
            .stderr
            .contains(&format!("`{}`.*", user.bed.name.replace('_', r"\_")))
    );
    user.bed
        .admin()
        .run(&user.bed.fill("GRANT INSERT ON `<name>%`.* TO <name>"));
    let said = user.init(&[]).stderr;
    assert!(said.contains("add --table") && !said.contains("GRANT SELECT"), "{said}");
}
