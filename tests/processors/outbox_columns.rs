//! The columns that the pipeline file names are found in the outbox, or their absence is reported.

use crate::support::{ANY_OUTBOX, Bed, Db, EditText, Emit, TestBed, over_each};

fn of_table(processor: &str) -> String {
    ANY_OUTBOX
        .edit("<outbox>", "tables: [<schema>.o]")
        .edit("raw_payload", &format!("{processor} raw_payload"))
}

over_each!(a_missing_key_column_is_reported_with_the_setting_that_fixes_it: postgres, mysql, #[ignore] mariadb);
fn a_missing_key_column_is_reported_with_the_setting_that_fixes_it(db: Db) {
    let bed = Bed::new(db);
    bed.app().run("CREATE TABLE o (aggregateid VARCHAR(9), payload TEXT)");
    let mut relay = bed.relay(&of_table(""));
    let told = [
        "has no column `aggregate_id`",
        "name `aggregateid` in `columns.aggregate_id`",
    ];
    relay.checked(1, &told);
    bed.relay(&of_table("key: '${tenant}',"))
        .checked(1, &["has no column `tenant`", "no key"]);
    relay.start();
    relay.wait_not_captured(&told);
    bed.app().run("ALTER TABLE o RENAME COLUMN aggregateid TO aggregate_id");
    relay.wait_ready();
    // An outbox may have no key on purpose.
    bed.app().run("ALTER TABLE o DROP COLUMN aggregate_id");
    relay.checked(0, &["has no column `aggregate_id`"]);
}

#[test]
fn a_message_without_its_key_field_is_reported_once() {
    let bed = TestBed::new();
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start_ready();
    for count in 1..=2 {
        bed.app().emit("outbox", r#"{"order_id": 42, "payload": 1}"#);
        relay.wait_published(count);
    }
    relay.stop();
    assert_eq!(relay.count_log("lacks `aggregate_id` for its key"), 1);
}

#[test]
fn check_fails_for_a_generated_key_column_that_is_not_replicated() {
    let bed = TestBed::new();
    let version: i32 = bed
        .app()
        .query_one("SELECT current_setting('server_version_num')::int", &[])
        .unwrap()
        .get(0);
    let kind = if version < 180_000 { "STORED" } else { "VIRTUAL" };
    bed.run(&format!(
        "CREATE TABLE o (payload JSONB, aggregate_id TEXT GENERATED ALWAYS AS (payload->>'id') {kind})"
    ));
    bed.relay(&of_table("")).checked(1, &["`aggregate_id`", "generated"]);
}

#[test]
fn a_dotted_field_name_is_a_json_path_unless_a_field_has_that_exact_name() {
    let bed = TestBed::new();
    bed.run(r#"CREATE TABLE o (meta JSONB, "meta.own" TEXT, payload TEXT)"#);
    let pipeline = of_table(
        "columns: {aggregate_id: meta.order.id}, additional_headers: {c: meta.correlation, own: meta.own, typo: mta.x},",
    );
    let mut relay = bed.relay(&pipeline.edit("tables:", "prefixes: [outbox], tables:"));
    relay.checked(0, &["has no column `mta.x`", "additional_headers.typo"]);
    relay.start_ready();
    let meta = r#"{"correlation": "c-1", "order": {"id": 42}, "own": "inner"}"#;
    bed.run(&format!("INSERT INTO o VALUES ('{meta}', 'outer', '1')"));
    bed.app().emit(
        "outbox",
        &format!(r#"{{"meta": {meta}, "meta.own": "outer", "payload": 1}}"#),
    );
    for record in bed.reader(&["events"]).exactly(2) {
        assert_eq!(
            [record.key_text(), record.header("c"), record.header("own")],
            ["42", "c-1", "outer"].map(Some)
        );
    }
}
