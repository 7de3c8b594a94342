//! An application updates its outbox rows, and the processor's `on_update` decides what happens.

use crate::support::beds::kept_rows;
use crate::support::beds::mysql::MysqlBed;
use crate::support::cli::tailpost;
use crate::support::mysql::{Engine, Flavor};
use crate::support::relay::Relay;
use crate::support::{DEADLINE, Db, EditText, TestBed, over_each};

const PIPELINE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors:
    - {type: outbox, topic: '<name>.events', raw_payload: true, on_update: <on_update>}
  sinks:
    - {type: kafka, config: {id: k1, brokers: '<brokers>'}}
  errors: {invalid: skip, unroutable: skip, rejected: skip}
";

fn pipeline(on_update: &str) -> String {
    PIPELINE
        .edit("<outbox>", "tables: [<schema>.outbox]")
        .edit("<on_update>", on_update)
}

/// A bed whose outbox has rows that can be updated.
enum Bed {
    Postgres(TestBed),
    Binlog(MysqlBed),
}

impl Bed {
    fn new(db: Db) -> Self {
        match db.flavor() {
            None => {
                let bed = TestBed::new();
                bed.app()
                    .batch_execute("CREATE TABLE outbox (number int PRIMARY KEY, payload text)")
                    .unwrap();
                Self::Postgres(bed)
            }
            Some(flavor) => {
                let bed = MysqlBed::new(flavor);
                bed.remake_outbox(Engine::Innodb);
                Self::Binlog(bed)
            }
        }
    }

    fn relay(&self, on_update: &str) -> Relay {
        match self {
            Self::Postgres(bed) => bed.relay(&pipeline(on_update)),
            Self::Binlog(bed) => bed.relay(&pipeline(on_update)),
        }
    }

    /// Rewrites the pipeline file with another value of `on_update`.
    fn rewrite(&self, relay: &mut Relay, on_update: &str) {
        let text = match self {
            Self::Postgres(bed) => bed.fill(&pipeline(on_update)),
            Self::Binlog(bed) => bed.fill(&pipeline(on_update)),
        };
        relay.rewrite(&text);
    }

    fn run(&self, statements: &[&str]) {
        for statement in statements {
            match self {
                Self::Postgres(bed) => bed.app().batch_execute(statement).unwrap(),
                Self::Binlog(bed) => bed.app().query_drop(statement).unwrap(),
            }
        }
    }

    fn values(&self, count: usize) -> Vec<String> {
        let plot = match self {
            Self::Postgres(bed) => &**bed,
            Self::Binlog(bed) => &**bed,
        };
        let mut reader = plot.reader(&["events"]);
        let records = reader.exactly(count).iter();
        records.map(|record| record.value_text().unwrap().to_owned()).collect()
    }
}

const THREE: &str = "INSERT INTO outbox (number, payload) VALUES (1, '1'), (2, '2'), (3, '3')";
const UPDATE: &str = "UPDATE outbox SET payload = '\"updated\"'";
const FOURTH: &str = "INSERT INTO outbox (number, payload) VALUES (4, '4')";

over_each!(on_update_warn_counts_updates_and_logs_one_warning: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn on_update_warn_counts_updates_and_logs_one_warning(db: Db) {
    let bed = Bed::new(db);
    let mut relay = bed.relay("warn");
    relay.start();
    relay.wait_ready();
    bed.run(&[THREE, UPDATE, "DELETE FROM outbox WHERE number = 1", FOURTH]);
    // PostgreSQL does not send the delete, because the publication leaves deletes out.
    let deleted = u64::from(db != Db::Postgres);
    relay.wait_settled(7 + deleted);
    assert_eq!(relay.published(), 4);
    let reasons = ["outbox_update", "outbox_delete", "invalid"];
    assert_eq!(reasons.map(|reason| relay.skipped(reason)), [3, deleted, 0]);
    assert_eq!(bed.values(4), ["1", "2", "3", "4"]);
    let line = relay.wait_log("the outbox row was updated");
    for text in [
        "WARN",
        ".outbox`",
        "event skipped",
        "outbox_update",
        "`on_update: skip`",
    ] {
        assert!(line.contains(text), "`{text}` is not in {line}");
    }
    assert_eq!(relay.count_log("the outbox row was updated"), 1);
}

over_each!(on_update_halt_stops_exactly_at_the_update: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn on_update_halt_stops_exactly_at_the_update(db: Db) {
    let bed = Bed::new(db);
    let mut relay = bed.relay("halt");
    relay.start();
    relay.wait_ready();
    bed.run(&[THREE, UPDATE, FOURTH]);
    let texts = [
        ".outbox`",
        "the outbox row was updated",
        "`on_update: warn`",
        "policy on_update: halt",
    ];
    relay.wait_halted(&texts);
    relay.start();
    relay.wait_halted(&texts);
    assert_eq!(bed.values(3), ["1", "2", "3"]);
    bed.rewrite(&mut relay, "skip");
    relay.start();
    relay.wait_published(1);
    assert_eq!(relay.skipped("outbox_update"), 3);
    assert_eq!(bed.values(4), ["1", "2", "3", "4"]);
}

#[test]
#[ignore = "make test-all"]
fn on_update_halt_also_stops_at_an_oversized_or_statement_format_update() {
    for statements in [
        "UPDATE outbox SET payload = CONCAT('\"', REPEAT('x', 2000000), '\"')",
        "SET SESSION binlog_format = STATEMENT; UPDATE outbox SET payload = '0'",
    ] {
        let bed = MysqlBed::new(Flavor::Mysql);
        bed.remake_outbox(Engine::Innodb);
        let limited = pipeline("halt").edit("<source>,", "<source>, max_message_bytes: 1MiB,");
        let mut relay = bed.relay(&limited);
        relay.start();
        relay.wait_ready();
        let mut admin = bed.admin();
        admin.query_drop(format!("USE `{}`", bed.name)).unwrap();
        admin.query_drop("INSERT INTO outbox (payload) VALUES ('1')").unwrap();
        for statement in statements.split("; ") {
            admin.query_drop(statement).unwrap();
        }
        relay.wait_halted(&[".outbox`", "the outbox row was updated"]);
    }
}

#[test]
#[ignore = "make test-all"]
fn on_update_is_reported_as_having_no_effect_with_an_insert_only_publication() {
    let bed = Bed::new(Db::Postgres);
    let mut relay = bed.relay("skip");
    relay.start();
    relay.wait_ready();
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    bed.rewrite(&mut relay, "halt");
    relay.start();
    relay.wait_ready();
    bed.run(&[THREE, UPDATE, FOURTH]);
    relay.wait_published(4);
    let says = ["`on_update` has no effect", "SET (publish = 'insert, update')"];
    let line = relay.wait_log(says[0]);
    assert!(line.contains(says[1]), "{line}");
    let ended = tailpost(["check".as_ref(), relay.pipeline_file().as_os_str()]);
    for text in says {
        assert!(ended.stdout.contains(text), "`{text}` is not in {}", ended.stdout);
    }
}

#[test]
#[ignore = "make test-all"]
fn on_update_warn_refuses_a_table_without_a_replica_identity() {
    let bed = TestBed::new();
    bed.app()
        .batch_execute("CREATE TABLE outbox (number int, payload text)")
        .unwrap();
    let with = |on_update| bed.relay(&pipeline(on_update));
    let line = with("warn").fails();
    for text in ["\"outbox\"", "no replica identity", "add a primary key", "`on_update`"] {
        assert!(line.contains(text), "`{text}` is not in {line}");
    }
    let mut relay = with("skip");
    relay.start();
    relay.wait_ready();
    bed.app()
        .batch_execute("INSERT INTO outbox VALUES (1, '1'); UPDATE outbox SET number = 2")
        .unwrap();
    relay.wait_published(1);
}

#[test]
#[ignore = "make test-all"]
fn history_rows_of_a_system_versioned_outbox_with_custom_period_columns_are_not_published() {
    let bed = kept_rows::bed(Db::Mariadb);
    let mut app = bed.app();
    app.run(
        "ALTER TABLE events ADD seen int, ADD since timestamp(6) GENERATED ALWAYS AS ROW START, \
         ADD till timestamp(6) GENERATED ALWAYS AS ROW END, ADD PERIOD FOR SYSTEM_TIME (since, till), ADD SYSTEM VERSIONING",
    );
    kept_rows::insert(&mut app, 0..1);
    app.run("UPDATE events SET seen = 1; UPDATE events SET seen = 2; DELETE FROM events");
    kept_rows::insert(&mut app, 1..2);
    kept_rows::relay(&bed, "", "").run_once();
    kept_rows::account(2, bed.reader(&["events"]).all()).assert_exact();
}
