//! The fields that the file uses are compared with the table's columns, also if the table is empty.

use super::{pipeline, run_printed_sql};
use crate::support::{ANY_OUTBOX, Bed, Db, over_each};

over_each!(a_missing_column_is_reported_with_the_key_that_names_it);
fn a_missing_column_is_reported_with_the_key_that_names_it(db: Db) {
    let bed = Bed::new(db);
    bed.app()
        .run("CREATE TABLE o (aggregate_id VARCHAR(9), eventtype TEXT, payload TEXT)");
    let sink = |keys: &str| pipeline("").replace("id: out", &format!("id: out, {keys}"));
    let after = |processor: &str| pipeline("").replace("processors: [", &format!("processors: [{processor}, "));
    for (file, code, text) in [
        (
            pipeline("topic: '${event_type}'"),
            1,
            "name `eventtype` in `columns.event_type`",
        ),
        (pipeline("columns: {payload: body}"), 1, "no column `body`"),
        (pipeline("route: {by: kind, regex: a, replacement: b}"), 1, "`route.by`"),
        (
            pipeline("additional_headers: {h: x}, on_missing: reject"),
            1,
            "no column `x`",
        ),
        (pipeline("tables: [other]"), 1, "taken by no outbox processor"),
        (sink("topic: '${source.table}.${x}'"), 1, "`topic` of sink `out`"),
        (sink("payload_template: '${x}'"), 1, "`payload_template`"),
        (after("{type: validate, require_fields: [x]}"), 1, "`require_fields`"),
        (
            after("{type: mask, rules: [{path: paylod.card, action: remove}]}"),
            0,
            "name `payload` in `rules`",
        ),
    ] {
        bed.relay(&file).checked(code, &[text]);
    }
}

over_each!(run_only_warns_of_a_topic_field_that_fails_check: mysql, postgres, mariadb);
fn run_only_warns_of_a_topic_field_that_fails_check(db: Db) {
    let bed = Bed::new(db);
    bed.app().run("CREATE TABLE o (aggregate_id VARCHAR(9), payload TEXT)");
    let mut relay = bed.relay(&pipeline("topic: '${kind}', default_topic: rest"));
    relay.checked(1, &["no column `kind`", "\n1 failure, "]);
    relay.start_ready();
    assert!(relay.wait_log("no column `kind`").contains("WARN"));
    bed.app().run("INSERT INTO o VALUES ('1', '{}')");
    relay.wait_published(1);
}

#[test]
fn an_outbox_among_the_ordinary_tables_fails_check_and_still_runs() {
    let bed = Bed::new(Db::Postgres);
    bed.app().run("CREATE TABLE o (id INT PRIMARY KEY, payload TEXT)");
    let file = pipeline("").replace("outbox: {tables: [<schema>.o]}", "tables: [public.o]");
    let mut relay = bed.relay(&file);
    relay.checked(1, &["FAIL  processors: the source selects no outbox"]);
    bed.relay(&file.replace("id: out", "id: out, topic: '${after.x}', key: '${y}'"))
        .checked(1, &["FAIL  table public.o: has no column `x`", "`y` in `sink`"]);
    relay.start_ready();
    relay.wait_log("the source selects no outbox");
}

#[test]
fn a_large_object_as_payload_fails_until_the_printed_sql_is_run() {
    let bed = Bed::new(Db::Postgres);
    bed.app().run(r#"CREATE TABLE "Event" (aggregate_id TEXT, payload OID); INSERT INTO "Event" VALUES ('1', lo_from_bytea(0, '[99]'))"#);
    let relay = bed.relay(&pipeline("").replace("<schema>.o", r#"public."Event""#));
    let output = relay.checked(1, &["`payload` of type `oid`", "each value is only a number"]);
    run_printed_sql(&bed, &output, "FAIL");
    let ended = relay.command(&["check"], &["--show-value"]);
    assert!(ended.code == 0 && ended.stdout.contains("value   [99]"), "{ended:?}");
}

over_each!(a_padded_uuid_is_reported_with_the_sql_that_shortens_it: mysql, mariadb);
fn a_padded_uuid_is_reported_with_the_sql_that_shortens_it(db: Db) {
    let bed = Bed::new(db);
    bed.app().run(
        "CREATE TABLE o (id BINARY(255) PRIMARY KEY, payload TEXT); \
         INSERT INTO o VALUES (X'11111111222233334444555555555500', '{}')",
    );
    let relay = bed.relay(&pipeline(""));
    run_printed_sql(&bed, &relay.checked(0, &["510 hexadecimal digits"]), "BINARY(255)");
    relay.checked(0, &["df-event-id: 11111111-2222-3333-4444-555555555500\n"]);
}

over_each!(the_columns_of_an_outbox_that_stores_no_rows_are_compared: mysql, mariadb);
fn the_columns_of_an_outbox_that_stores_no_rows_are_compared(db: Db) {
    let bed = Bed::new(db);
    bed.relay(&ANY_OUTBOX.replace("<topic>", "${kind}"))
        .checked(1, &["no column `kind`", "none to try"]);
}

#[test]
fn a_standard_name_of_a_renamed_column_fails_in_a_mask_and_warns_beside_a_default_topic() {
    let bed = Bed::new(Db::Postgres);
    bed.app()
        .run("CREATE TABLE o (id INT PRIMARY KEY, kind TEXT, body JSON)");
    let file = pipeline("topic: '${event_type}', default_topic: rest, columns: {event_type: kind, payload: body}");
    let first =
        "processors: [{type: mask, rules: [{path: payload.card, action: remove}]}, {type: filter, ops: [insert]}, ";
    let relay = bed.relay(&file.replace("processors: [", first));
    relay.checked(1, &["name `body` in `rules`"]);
    let notes = relay.command(&["check"], &[]).stderr;
    assert!(
        notes.contains("write `${kind}`") && notes.contains("add `outboxes: true`"),
        "{notes}"
    );
}
