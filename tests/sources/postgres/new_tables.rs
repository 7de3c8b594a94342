//! PostgreSQL: tables that begin or cease to match the pipeline file, and tables that inherit from a selected one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::support::faults::proxy::Proxy;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, DEADLINE, EditText, Emit, TestBed, eventually};

const COLUMNS: &str =
    "(id SERIAL PRIMARY KEY, aggregate_id TEXT DEFAULT 'k', payload TEXT, created_at TIMESTAMPTZ DEFAULT now())";
const ADDED: &str = "a new table was added to the publication";

/// A running pipeline of the outboxes `o_*`, of which `o_a` exists.
fn started(bed: &TestBed) -> Relay {
    bed.run(&format!("CREATE TABLE o_a {COLUMNS}"));
    let mut relay = bed.outboxes("'public.o_*'");
    relay.start_ready();
    relay
}

fn insert(table: &str, payload: impl ToString) -> String {
    format!("INSERT INTO {table} (payload) VALUES ('{}');", payload.to_string())
}

fn numbers(count: usize) -> Vec<String> {
    (1..=count).map(|number| number.to_string()).collect()
}

#[test]
#[ignore = "make test-all"]
fn rows_of_child_tables_arrive_as_rows_of_the_parent_table() {
    let bed = TestBed::new();
    bed.run(&format!("CREATE TABLE o {COLUMNS}; CREATE SCHEMA chunks; CREATE TABLE chunks.a () INHERITS (o); CREATE TABLE chunks.b (more INT) INHERITS (chunks.a)"));
    let pipeline = ANY_OUTBOX
        .edit("<outbox>", "tables: [public.o]")
        .edit("raw_payload", "tables: [public.o], raw_payload");
    let mut relay = bed.relay(&pipeline);
    relay.start_ready();
    bed.run(&(insert("chunks.a", 1) + &insert("chunks.b", 2) + "DROP TABLE chunks.b"));
    bed.run(&format!(
        "CREATE TABLE chunks.c () INHERITS (o); {}",
        insert("chunks.c", 3)
    ));
    relay.wait_published(3);
    bed.run(&insert("chunks.c", 4));
    assert_eq!(bed.values(4), numbers(4));

    relay.stop();
    // After the drop, the catalog no longer shows the table's parent.
    bed.run(&(insert("chunks.c", 5) + "DROP TABLE chunks.c"));
    relay.start();
    relay.wait_halted(&["`chunks.c`", "was dropped since"]);

    bed.run("CREATE UNLOGGED TABLE chunks.d () INHERITS (o)");
    relay.checked(1, &["an unlogged table", "SET LOGGED"]);
}

#[test]
#[ignore = "make test-all"]
fn a_replaced_outbox_is_added_to_the_publication_and_its_rows_arrive() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    relay.checked(0, &["are added with their rows"]);
    bed.run(&format!(
        "{} DROP TABLE o_a; CREATE TABLE o_a {COLUMNS}; {}",
        insert("o_a", 1),
        insert("o_a", 2)
    ));
    relay.wait_published(2);
    relay.wait_log(ADDED);
    bed.run(&format!(
        "CREATE TABLE new {COLUMNS}; ALTER TABLE o_a RENAME TO old; ALTER TABLE new RENAME TO o_a; {}",
        insert("o_a", 3)
    ));
    assert_eq!(bed.values(3), numbers(3));
    relay.wait_ready();
    bed.run(&insert("old", "skipped"));
    relay.wait_halted(&["`public.old`", "outbox.tables"]);
}

#[test]
#[ignore = "make test-all"]
fn a_table_that_is_written_to_while_it_is_added_gives_each_row_once_and_in_order() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    bed.run(&format!(
        "CREATE TABLE o_b {COLUMNS} PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF o_b DEFAULT"
    ));
    let is_added = AtomicBool::new(false);
    let mut app = bed.app();
    // A wait for any lock fails the test.
    app.batch_execute("SET lock_timeout = 1; ALTER TABLE part SET (autovacuum_enabled = false)")
        .unwrap();
    let count = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let numbers = (1..200_000).take_while(|_| !is_added.load(Ordering::Relaxed));
            numbers
                .inspect(|number| app.batch_execute(&insert("o_b", number)).unwrap())
                .count()
        });
        relay.wait_published(1);
        is_added.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    bed.wait_confirmed_to_the_end();
    assert_eq!(bed.values(count), numbers(count));
}

#[test]
fn a_new_table_alerts_only_if_rows_were_deleted_before_it_was_added() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    relay.stop();
    bed.run(&format!(
        "CREATE TABLE o_empty {COLUMNS}; CREATE TABLE o_kept {COLUMNS}; {}",
        insert("o_kept", 1)
    ));
    bed.run(&format!("BEGIN; {} ROLLBACK", insert("o_kept", 0)));
    relay.run_once();
    bed.run(&format!(
        "CREATE TABLE o_b {COLUMNS}; {} DELETE FROM o_b",
        insert("o_b", 0)
    ));
    relay.start();
    relay.wait_not_captured(&["`public.o_b`", "deleted before it joined"]);
    bed.run(&(insert("o_b", 2) + "DELETE FROM o_b"));
    assert_eq!(bed.values(2), numbers(2));
    relay.stop();
    relay.start();
    relay.wait_not_captured(&["`public.o_b`"]);
    relay.stop();
    relay.run_once_with(&["--accept-gap"]);
    relay.run_once();
}

#[test]
fn a_table_that_an_administrator_adds_alerts_only_if_rows_were_deleted_before() {
    let bed = TestBed::new();
    bed.run(&format!("CREATE TABLE o_a {COLUMNS}"));
    let (mut admin, publication) = (bed.admin(), &bed.publication);
    let create = format!("CREATE PUBLICATION {publication} FOR TABLE o_a WITH (publish = 'insert')");
    admin.batch_execute(&create).unwrap();
    let mut relay = bed.outboxes("'public.o_*'");
    relay.run_once();
    let write = |table: &str, number: u32| bed.run(&format!("{} DELETE FROM {table}", insert(table, number)));
    let mut add = |table: &str| {
        let statement = format!("ALTER PUBLICATION {publication} ADD TABLE {table}");
        admin.batch_execute(&statement).unwrap();
    };

    bed.run(&format!("CREATE TABLE o_b {COLUMNS}"));
    add("o_b");
    write("o_b", 1);
    let counted = "SELECT pg_stat_get_tuples_deleted('o_b'::regclass) = 1";
    eventually(DEADLINE, "the server's count of the delete", || {
        bed.app().query_one(counted, &[]).unwrap().get(0)
    });
    relay.run_once();

    relay.start_ready();
    bed.run(&format!("CREATE TABLE o_c {COLUMNS}"));
    write("o_c", 0);
    add("o_c");
    write("o_c", 2);
    assert_eq!(bed.values(2), numbers(2));
    let alert = relay.wait_not_captured(&["`public.o_c`", "deleted before it joined"]);
    assert!(!alert.contains("o_b"), "{alert}");
}

/// Each table's first row makes tailpost read the catalog, and the next table is created between those queries.
#[test]
fn a_table_that_joins_late_while_the_catalog_is_read_is_noticed() {
    const TABLES: usize = 30;
    let bed = TestBed::new();
    bed.run(&format!("CREATE TABLE o_a {COLUMNS}"));
    let (mut admin, publication) = (bed.admin(), &bed.publication);
    let create = format!("CREATE PUBLICATION {publication} FOR TABLE o_a WITH (publish = 'insert')");
    admin.batch_execute(&create).unwrap();
    let address = bed.postgres.url.split_once('@').unwrap().1.split('/').next().unwrap();
    let proxy = Proxy::with_latency("127.0.0.1:0", Duration::from_millis(10));
    proxy.forward_to(address);
    let pipeline = bed.fill(&ANY_OUTBOX.edit("<outbox>", "tables: ['public.o_*']"));
    let mut relay = bed.relay(&pipeline.edit(address, &proxy.address()));
    relay.expect_error("not captured");
    relay.start_ready();
    for number in 1..=TABLES {
        let table = format!("o_{number}");
        let write = |payload: usize| bed.run(&format!("{} DELETE FROM {table}", insert(&table, payload)));
        bed.run(&format!("CREATE TABLE {table} {COLUMNS}"));
        write(0);
        let add = format!("ALTER PUBLICATION {publication} ADD TABLE {table}");
        admin.batch_execute(&add).unwrap();
        write(number);
    }
    assert_eq!(bed.values(TABLES), numbers(TABLES));
    relay.wait_not_ready(&format!("the same holds for {} more tables", TABLES - 5));
}

#[test]
#[ignore = "make test-all"]
fn a_new_table_loses_no_row_despite_an_open_transaction_and_a_restart() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    relay.stop();
    bed.run(&format!("CREATE TABLE o_b {COLUMNS}; {}", insert("o_b", 2)));
    let mut slow = bed.app();
    slow.batch_execute(&format!("BEGIN; {}", insert("o_b", 3))).unwrap();
    relay.start();
    relay.wait_log(ADDED);
    // Only the log has this row. The other outbox is not held up, and moves the checkpoint past the row.
    bed.run(&(insert("o_b", 4) + "DELETE FROM o_b WHERE payload = '4';" + &insert("o_a", 1)));
    relay.wait_published(1);
    relay.stop();
    relay.start();
    relay.wait_not_captured(&["`public.o_b`", "open transactions"]);
    slow.batch_execute(&(insert("o_b", 5) + "COMMIT")).unwrap();
    bed.wait_confirmed_to_the_end();
    assert_eq!(bed.values(5), numbers(5));
    relay.wait_ready();
}

#[test]
#[ignore = "make test-all"]
fn with_exactly_once_kills_while_a_table_is_added_cause_no_loss_or_duplicates() {
    let bed = TestBed::new();
    bed.run(&format!("CREATE TABLE o_a {COLUMNS}"));
    let pipeline = ANY_OUTBOX
        .edit("<outbox>", "tables: ['public.o_*']")
        .edit("id: k1", "id: k1, exactly_once: true");
    let mut relay = bed.relay(&format!("{pipeline}  delivery: {{max_in_flight_events: 200}}\n  checkpoint: {{type: kafka, config: {{topic: <name>.positions}}}}\n"));
    relay.arm(Some("after_add_table:1"));
    relay.start_ready();
    bed.run(&format!(
        "CREATE TABLE o_b {COLUMNS}; INSERT INTO o_b (payload) SELECT generate_series(1, 1000)"
    ));
    relay.wait_killed();
    bed.run("INSERT INTO o_b (payload) SELECT generate_series(1001, 2000)");
    for _ in 0..2 {
        relay.arm(Some("send:750"));
        relay.start();
        relay.wait_killed();
    }
    relay.arm(None);
    relay.start();
    bed.wait_confirmed_to_the_end();
    assert_eq!(bed.values(2000), numbers(2000));
}

#[test]
#[ignore = "make test-all"]
fn existing_rows_of_a_newly_added_table_arrive_in_the_same_format_as_streamed_rows() {
    let bed = TestBed::in_encoding("LATIN1");
    bed.run(
        r#"CREATE DOMAIN amount AS INT; CREATE TYPE pair AS (a INT, b INT);
           CREATE TABLE t_a (id INT PRIMARY KEY, b BOOL, "ö" CHAR(4), j JSONB, x BYTEA, at TIMESTAMPTZ, f FLOAT8, d amount, l INT[], p pair, n TEXT, e TEXT)"#,
    );
    let mut relay = bed.ordinary("'public.t_*'");
    relay.start_ready();
    relay.stop();
    bed.run(
        r#"INSERT INTO t_a VALUES (1, true, 'ü', '{"a": 1}', '\x00ff', now(), 0.1, 7, '{1,2}', '(,)', NULL, '');
           CREATE TABLE t_b (LIKE t_a INCLUDING ALL); INSERT INTO t_b SELECT * FROM t_a"#,
    );
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    let mut reader = bed.reader(&["events"]);
    let [streamed, copied] = [0, 1].map(|at| {
        let record = &reader.exactly(2)[at];
        let value: Value = serde_json::from_str(record.value_text().unwrap()).unwrap();
        (record.key.clone(), value["op"].clone(), value["after"].clone())
    });
    assert_eq!(streamed.2["ö"], "ü   ");
    assert_eq!(copied, streamed);
}

#[test]
#[ignore = "make test-all"]
fn a_new_table_is_not_added_to_the_publication_until_it_has_a_replica_identity() {
    let bed = TestBed::new();
    bed.run("CREATE TABLE t_a (id INT PRIMARY KEY)");
    let mut relay = bed.ordinary("'public.t_*'");
    relay.start_ready();
    bed.run("CREATE TABLE t_b (id INT); INSERT INTO t_b VALUES (1)");
    relay.wait_not_captured(&["t_b", "primary key"]);
    bed.run("UPDATE t_b SET id = 2; ALTER TABLE t_b ADD PRIMARY KEY (id)");
    assert!(bed.values(1)[0].contains(r#""after":{"id":2}"#));
    relay.wait_ready();
    bed.run("ALTER TABLE t_a DROP CONSTRAINT t_a_pkey");
    relay.wait_not_captured(&["t_a", "no replica identity"]);
}

#[test]
#[ignore = "make test-all"]
fn unreadable_existing_rows_of_a_new_table_halt_until_the_gap_is_accepted() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    bed.run(&format!(
        "CREATE TABLE o_b {COLUMNS}; {} ALTER TABLE o_b ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        insert("o_b", "hidden")
    ));
    relay.wait_halted(&["`public.o_b`", "could not be copied", "--accept-gap"]);
    bed.admin().batch_execute(&insert("o_b", 1)).unwrap();
    relay.run_once_with(&["--accept-gap"]);
    assert_eq!(bed.values(1), ["1"]);
}

#[test]
#[ignore = "make test-all"]
fn a_forged_table_added_control_message_is_ignored_and_delays_no_row() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    let oid: u32 = bed.app().query_one("SELECT 'o_a'::regclass::oid", &[]).unwrap().get(0);
    let marker = serde_json::json!({
        "publication": bed.publication,
        "relation": oid,
        "selected_as": {"schema": "public", "name": "o_a"},
        "step": {"added": {"is_child": false}},
    });
    bed.app().emit("tailpost.adoption", &marker.to_string());
    bed.run(&insert("o_a", 1));
    assert_eq!(bed.values(1), ["1"]);
    relay.wait_log("it is ignored");
}

/// The function in `public` imitates Aurora.
#[test]
#[ignore = "make test-all"]
fn adding_a_table_ignores_the_position_that_emit_message_returns() {
    let bed = TestBed::new();
    let imitation = format!(
        "CREATE SEQUENCE calls; GRANT ALL ON calls TO PUBLIC;
         CREATE FUNCTION public.pg_logical_emit_message(bool, text, bytea) RETURNS pg_lsn LANGUAGE sql AS
           $$ SELECT nextval('calls'), pg_catalog.pg_logical_emit_message($1, $2, $3); SELECT 'FFFF/0'::pg_lsn $$;
         ALTER DATABASE {} SET search_path = public, pg_catalog",
        bed.name
    );
    bed.admin().batch_execute(&imitation).unwrap();
    let _relay = started(&bed);
    bed.run(&format!("CREATE TABLE o_b {COLUMNS}; {}", insert("o_b", 1)));
    assert_eq!(bed.values(1), numbers(1));
    let query = "SELECT obj_description(oid, 'pg_publication') FROM pg_publication, calls WHERE is_called";
    let journal: String = bed.admin().query_one(query, &[]).unwrap().get(0);
    assert!(
        journal.contains(r#""last":"#) && !journal.contains("FFFF/0"),
        "{journal}"
    );
}

#[test]
fn a_table_name_cannot_control_the_terminal_or_begin_a_line() {
    let bed = TestBed::new();
    let mut relay = started(&bed);
    relay.stop();
    bed.run("CREATE TABLE \"o_\u{1b}[2J\nFORGED\" (id SERIAL PRIMARY KEY, payload TEXT)");
    relay.run_once();
    let verified = relay.command(&["verify"], &["--since", "1h"]);
    for text in [relay.log(), verified.stderr] {
        assert!(text.contains(r"[2J\nFORGED"), "{text}");
        assert!(!text.contains('\u{1b}') && !text.contains("\nFORGED"), "{text}");
    }
}
