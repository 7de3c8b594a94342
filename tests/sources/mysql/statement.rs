//! Binlog contents other than committed rows: statements instead of rows, rolled-back changes, and DDL between rows.

use mysql_async::{Opts, OptsBuilder, WhiteListFsHandler};

use crate::support::beds::mysql::MysqlBed;
use crate::support::mysql::binlog::{Binlog, values};
use crate::support::mysql::conn::Conn;
use crate::support::mysql::{Flavor, Script};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, DEADLINE, Db, EditText, over_each};

/// A bed on its own server, whose binlog has no other test's changes, and a relay of all its outbox tables.
fn own(db: Db, options: &str) -> (MysqlBed, Relay, OwnServer) {
    let binlog = match db.flavor() {
        Some(Flavor::Mariadb) => Binlog::Mariadb,
        _ => Binlog::Gtids,
    };
    let (bed, server) = binlog.own_with(options);
    let relay = bed.relay(&ANY_OUTBOX.edit("<outbox>", "tables: ['<name>.*outbox']"));
    (bed, relay, server)
}

fn insert(app: &mut Conn, payload: u32) {
    app.run(&format!("INSERT INTO outbox (payload) VALUES ({payload})"))
        .unwrap();
}

/// Where the binlog's last statement with this text ends.
fn end_of_statement(bed: &MysqlBed, text: &str) -> String {
    let mut admin = bed.admin();
    let files: Vec<mysql_async::Row> = admin.query("SHOW BINARY LOGS").unwrap();
    let file: String = files.last().expect("a file").get(0).unwrap();
    let events: Vec<mysql_async::Row> = admin.query(format!("SHOW BINLOG EVENTS IN '{file}'")).unwrap();
    let event = events.iter().rev().find(|event| {
        let (kind, info): (String, String) = (event.get(2).unwrap(), event.get(5).unwrap());
        kind == "Query" && info.contains(text)
    });
    let end: u64 = event.unwrap_or_else(|| panic!("no `{text}` in {file}")).get(4).unwrap();
    format!("{file}:{end}")
}

fn an_outbox_insert_logged_as_a_statement_halts_until_the_gap_is_accepted(db: Db) {
    let (bed, mut relay, _server) = own(db, "");
    relay.start();
    relay.wait_ready();
    let mut app = bed.app();
    insert(&mut app, 1);
    let mut wrong = bed.admin();
    wrong.run("SET SESSION binlog_format = STATEMENT").unwrap();
    wrong.run("INSERT INTO `outbox` (payload) VALUES (2)").unwrap();
    insert(&mut app, 3);
    let place = end_of_statement(&bed, "INSERT INTO `outbox`");
    let table = format!("table `{}.outbox`", bed.name);
    relay.wait_halted(&["`INSERT`", &table, &place, "binlog_format", "--accept-gap"]);
    assert_eq!(values(&bed, 1), ["1"]);
    // A second start without the flag halts too.
    relay.start();
    relay.wait_halted(&[&table, &place]);

    relay.start_with(&["--accept-gap"]);
    relay.wait_published(1);
    assert_eq!(relay.skipped("statement_form"), 1);
    assert_eq!(values(&bed, 2), ["1", "3"]);
    // `--accept-gap` does not cover statements that are written after that start.
    wrong.run("REPLACE INTO outbox (payload) VALUES (4)").unwrap();
    let place = end_of_statement(&bed, "REPLACE INTO outbox");
    relay.wait_halted(&["`REPLACE`", &table, &place, "--accept-gap"]);
    relay.start_with(&["--accept-gap=2", "--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
    insert(&mut app, 5);
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
    assert_eq!(values(&bed, 3), ["1", "3", "5"]);
}
over_each!(an_outbox_insert_logged_as_a_statement_halts_until_the_gap_is_accepted: #[ignore] mysql, #[ignore] mariadb);

/// The forms in which an INSERT of an outbox row can be logged as a statement.
fn every_form_of_outbox_insert_logged_in_statement_format_halts_the_pipeline(db: Db) {
    let (bed, mut relay, _server) = own(db, "");
    relay.rewrite(
        &bed.fill(ANY_OUTBOX)
            .edit(&format!("start: {}", bed.start), "start: latest"),
    );
    let mut wrong = bed.admin();
    wrong
        .run("CREATE TABLE source (payload INT); INSERT INTO source VALUES (1); SET SESSION binlog_format = STATEMENT")
        .unwrap();
    for (number, statement) in (1..).zip([
        "INSERT INTO <name>.outbox (payload) SELECT payload FROM source",
        "insert low_priority ignore into `<name>` . `outbox` SET payload = 1",
        "/* by a framework */ INSERT INTO outbox (payload) VALUES (1)",
        "BEGIN; INSERT INTO source VALUES (2); INSERT INTO outbox (payload) VALUES (1); COMMIT",
        "PREPARE p FROM 'INSERT INTO outbox (payload) VALUES (?)'; SET @payload = 1; EXECUTE p USING @payload",
    ]) {
        println!("{statement}");
        // Ignore everything that was logged before.
        relay.start_with(&[&format!("--from-slot={number}")]);
        relay.wait_ready();
        wrong.run(&statement.edit_if_present("<name>", &bed.name)).unwrap();
        relay.wait_halted(&["`INSERT`", &format!("table `{}.outbox`", bed.name)]);
    }
}
over_each!(every_form_of_outbox_insert_logged_in_statement_format_halts_the_pipeline:
    #[ignore] mysql, #[ignore] mariadb);

fn statements_on_other_tables_are_counted_and_cause_no_warning(db: Db) {
    let (bed, mut relay, _server) = own(db, "");
    let mut wrong = bed.admin();
    wrong
        .run(
            "CREATE TABLE other (i INT); CREATE TABLE kept_outbox LIKE outbox; ALTER TABLE kept_outbox ENGINE = InnoDB",
        )
        .unwrap();
    relay.start();
    relay.wait_ready();
    let mut app = bed.app();
    app.run("INSERT INTO kept_outbox (payload) VALUES (1)").unwrap();
    wrong.run("SET SESSION binlog_format = STATEMENT").unwrap();
    for statement in [
        "INSERT INTO other VALUES (1)",
        "UPDATE other SET i = 2",
        "DELETE FROM other",
        "UPDATE kept_outbox SET aggregate_id = 'changed'",
        "DELETE FROM kept_outbox",
    ] {
        wrong.run(statement).unwrap();
    }
    insert(&mut app, 2);
    relay.wait_published(2);
    assert_eq!(relay.skipped("statement_form"), 3);
    assert_eq!(relay.skipped("outbox_update"), 1);
    assert_eq!(relay.skipped("outbox_delete"), 1);
    assert_eq!(
        relay.count_log("written to the binlog as a statement"),
        0,
        "{}",
        relay.log()
    );
    assert_eq!(values(&bed, 2), ["1", "2"]);
}
over_each!(statements_on_other_tables_are_counted_and_cause_no_warning: #[ignore] mysql, #[ignore] mariadb);

fn the_housekeeping_of_a_managed_service_raises_no_warning(db: Db) {
    let (bed, mut relay, _server) = own(db, "");
    relay.start_ready();
    let mut service = bed.admin();
    for statement in [
        "CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)",
        "CREATE TABLE mysql.heartbeat LIKE mysql.rds_heartbeat2",
        "SET SESSION binlog_format = STATEMENT",
        "INSERT INTO mysql.rds_heartbeat2(id, value) VALUES (1, 5) ON DUPLICATE KEY UPDATE value = 5",
        "UPDATE `mysql`.`heartbeat` SET value = 6",
        "USE mysql",
        "DELETE FROM rds_heartbeat2 WHERE id = 1",
        "FLUSH PRIVILEGES",
    ] {
        service.run(statement).unwrap();
    }
    insert(&mut bed.app(), 1);
    relay.wait_published(1);
    assert_eq!(relay.skipped("statement_form"), 3);
    assert_eq!(relay.count_log("as a statement"), 0, "{}", relay.log());
}
over_each!(the_housekeeping_of_a_managed_service_raises_no_warning: #[ignore] mysql, #[ignore] mariadb);

fn rows_of_triggers_procedures_and_functions_arrive(db: Db) {
    let (bed, mut relay, _server) = own(db, "");
    bed.admin()
        .run(
            "CREATE TABLE orders (id INT PRIMARY KEY, n INT);
             CREATE TABLE second_outbox LIKE outbox;
             CREATE TRIGGER one AFTER INSERT ON orders FOR EACH ROW INSERT INTO outbox (payload) VALUES (NEW.id);
             CREATE TRIGGER two BEFORE UPDATE ON orders FOR EACH ROW INSERT INTO second_outbox (payload) VALUES (NEW.n);
             CREATE TRIGGER three AFTER UPDATE ON orders FOR EACH ROW INSERT INTO outbox (payload) VALUES (NEW.n + 1);
             CREATE PROCEDURE emit(payload INT) INSERT INTO outbox (payload) VALUES (payload);
             CREATE FUNCTION emitted(payload INT) RETURNS INT DETERMINISTIC MODIFIES SQL DATA
             BEGIN INSERT INTO outbox (payload) VALUES (payload); RETURN payload; END",
        )
        .unwrap();
    relay.start();
    relay.wait_ready();
    let mut app = bed.app();
    app.run("INSERT INTO orders VALUES (1, 0), (2, 0), (3, 0)").unwrap();
    app.run("UPDATE orders SET n = id * 10").unwrap();
    app.run("CALL emit(40)").unwrap();
    app.run("SELECT emitted(50)").unwrap();
    app.run("DO emitted(60)").unwrap();
    app.run("INSERT INTO orders VALUES (emitted(70), 0)").unwrap();
    let expected = [1, 2, 3, 10, 11, 20, 21, 30, 31, 40, 50, 60];
    relay.wait_published(expected.len() as u64 + 2);
    let found = values(&bed, expected.len() + 2);
    assert_eq!(found[..expected.len()], expected.map(|number| number.to_string()));
    assert_eq!(found[expected.len()..], ["70", "70"]);
}
over_each!(rows_of_triggers_procedures_and_functions_arrive: #[ignore] mysql, #[ignore] mariadb);

/// Transactions that are rolled back in part or in full. Payloads below 100 are kept, and those above are rolled back.
/// Later transactions in the list also write to MyISAM, which MySQL refuses with GTIDs.
const UNDONE: [&str; 14] = [
    "BEGIN; INSERT INTO outbox (payload) VALUES (101); ROLLBACK",
    "BEGIN; INSERT INTO kept_outbox (payload) VALUES (102); ROLLBACK",
    "BEGIN; INSERT INTO outbox (payload) VALUES (1); SAVEPOINT a; INSERT INTO outbox (payload) VALUES (103); \
     ROLLBACK TO a; INSERT INTO outbox (payload) VALUES (2); COMMIT",
    "BEGIN; INSERT INTO kept_outbox (payload) VALUES (3); SAVEPOINT a; INSERT INTO outbox (payload) VALUES (4); \
     SAVEPOINT b; INSERT INTO kept_outbox (payload) VALUES (104); ROLLBACK TO b; RELEASE SAVEPOINT b; \
     SAVEPOINT a; INSERT INTO outbox (payload) VALUES (105); ROLLBACK TO a; COMMIT",
    // Creating or dropping a temporary table cannot be rolled back, so the server also logs the rolled-back rows before
    // it.
    "BEGIN; INSERT INTO outbox (payload) VALUES (106); INSERT INTO kept_outbox (payload) VALUES (107); \
     CREATE TEMPORARY TABLE scratch (i INT); INSERT INTO outbox (payload) VALUES (108); ROLLBACK; \
     INSERT INTO outbox (payload) VALUES (5)",
    "CREATE TEMPORARY TABLE IF NOT EXISTS scratch (i INT); BEGIN; INSERT INTO outbox (payload) VALUES (109); \
     DROP TEMPORARY TABLE scratch; ROLLBACK; INSERT INTO outbox (payload) VALUES (6)",
    "BEGIN; INSERT INTO outbox (payload) VALUES (7); CREATE TEMPORARY TABLE scratch (i INT); SAVEPOINT a; \
     INSERT INTO kept_outbox (payload) VALUES (110); SAVEPOINT b; INSERT INTO outbox (payload) VALUES (111); \
     ROLLBACK TO a; INSERT INTO outbox (payload) VALUES (8); COMMIT; DROP TEMPORARY TABLE scratch",
    "XA START 'undone'; INSERT INTO outbox (payload) VALUES (112); XA END 'undone'; XA ROLLBACK 'undone'",
    // If a statement fails, only that statement is rolled back.
    "BEGIN; INSERT INTO unique_outbox (number, payload) VALUES (1, 9); \
     INSERT IGNORE INTO unique_outbox (number, payload) VALUES (1, 113), (2, 10); COMMIT",
    // MyISAM cannot roll back: its rows are events whatever the transaction's outcome.
    "BEGIN; INSERT INTO fixed_outbox (payload) VALUES (11); INSERT INTO outbox (payload) VALUES (114); ROLLBACK",
    "BEGIN; INSERT INTO outbox (payload) VALUES (13); INSERT INTO fixed_outbox (payload) VALUES (12); SAVEPOINT a; \
     INSERT INTO outbox (payload) VALUES (115); INSERT INTO kept_outbox (payload) VALUES (116); ROLLBACK TO a; \
     INSERT INTO kept_outbox (payload) VALUES (14); COMMIT",
    "BEGIN; INSERT INTO fixed VALUES (1); SAVEPOINT a; INSERT INTO outbox (payload) VALUES (117); SAVEPOINT b; \
     INSERT INTO outbox (payload) VALUES (118); RELEASE SAVEPOINT b; SAVEPOINT c; \
     INSERT INTO outbox (payload) VALUES (119); ROLLBACK TO a; ROLLBACK TO a; \
     INSERT INTO outbox (payload) VALUES (15); SAVEPOINT a; INSERT INTO outbox (payload) VALUES (16); SAVEPOINT b; \
     INSERT INTO outbox (payload) VALUES (120); ROLLBACK TO b; COMMIT",
    "SET SESSION binlog_format = MIXED; BEGIN; INSERT INTO outbox (id, payload) VALUES (UUID(), 121); \
     INSERT INTO fixed VALUES (2); ROLLBACK; SET SESSION binlog_format = ROW",
    "SET SESSION binlog_format = MIXED; CREATE TEMPORARY TABLE scratch (i INT) ENGINE = MyISAM; BEGIN; \
     INSERT INTO outbox (id, payload) VALUES (UUID(), 122); INSERT INTO scratch VALUES (1); ROLLBACK; \
     DROP TEMPORARY TABLE scratch; SET SESSION binlog_format = ROW; INSERT INTO outbox (payload) VALUES (17)",
];

fn rolled_back_rows_never_arrive(db: Db) {
    // Run MySQL without GTIDs: with them, it refuses MyISAM in transactions.
    let binlog = match db.flavor() {
        Some(Flavor::Mariadb) => Binlog::Mariadb,
        _ => Binlog::Files,
    };
    let (bed, _server) = binlog.own();
    let mut admin = bed.admin();
    admin
        .run(
            "CREATE TABLE kept_outbox LIKE outbox; ALTER TABLE kept_outbox ENGINE = InnoDB;
             CREATE TABLE unique_outbox LIKE kept_outbox;
             CREATE TABLE fixed_outbox LIKE outbox; ALTER TABLE fixed_outbox ENGINE = MyISAM;
             CREATE TABLE fixed (i INT) ENGINE = MyISAM",
        )
        .unwrap();
    let pipeline = ANY_OUTBOX.edit("<outbox>", "tables: ['<name>.*outbox']");
    let mut relay = bed.relay(&pipeline);
    relay.start();
    relay.wait_ready();
    for script in UNDONE {
        admin.run(script).unwrap_or_else(|error| panic!("{script}: {error}"));
    }
    // An application that dies inside a transaction.
    let mut dying = bed.admin();
    dying
        .run("BEGIN; INSERT INTO outbox (payload) VALUES (123); CREATE TEMPORARY TABLE scratch (i INT)")
        .unwrap();
    let id = dying.connection_id();
    drop(dying);
    crate::support::eventually(DEADLINE, "the connection gone", || {
        let left = format!("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID = {id}");
        admin.query_first::<u32, _>(left).unwrap() == Some(0)
    });
    admin.run("INSERT INTO outbox (payload) VALUES (18)").unwrap();

    let mut reader = bed.reader(&["events"]);
    reader.until("the last event", |records| {
        records.iter().any(|record| record.value_text() == Some("18"))
    });
    relay.metrics().unwrap().assert_accounted();
    let found: Vec<u32> = reader
        .all()
        .iter()
        .map(|record| record.value_text().unwrap().parse().unwrap())
        .collect();
    let undone: Vec<&u32> = found.iter().filter(|number| **number > 100).collect();
    assert!(undone.is_empty(), "these were rolled back: {undone:?}");
    assert_eq!(found, (1..=18).collect::<Vec<_>>());
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    // Reading again from the beginning gives the same events.
    let mut again = bed.relay(&pipeline.edit("<topic>", "<name>.again"));
    again.start_with(&["--once"]);
    assert_eq!(again.wait_exit(DEADLINE), 0, "{}", again.log());
    bed.reader(&["again"]).exactly(18);
}
over_each!(rolled_back_rows_never_arrive: #[ignore] mysql, #[ignore] mariadb);

#[test]
fn no_rolled_back_row_arrives_from_a_transaction_that_is_too_large_to_buffer() {
    let (bed, mut relay, _server) = own(Db::Mariadb, "");
    let mut app = bed.app();
    app.run("ALTER TABLE outbox ADD COLUMN pad LONGTEXT").unwrap();
    relay.start_ready();
    let large = |payload: u32| {
        let row = format!("({payload}, REPEAT('x', 1000000))");
        format!("INSERT INTO outbox (payload, pad) VALUES {}", vec![row; 10].join(", "))
    };
    let (kept, undone, last) = (large(1), large(100), large(2));
    app.run(&format!(
        "BEGIN; {undone}; CREATE TEMPORARY TABLE scratch (i INT); ROLLBACK;
         BEGIN; {kept}; SAVEPOINT a; {undone}; DROP TEMPORARY TABLE scratch; ROLLBACK TO a; {last}; COMMIT"
    ))
    .unwrap();
    insert(&mut app, 3);
    assert_eq!(bed.values(21), [["1"; 10].as_slice(), &["2"; 10], &["3"]].concat());
    assert_eq!(relay.metric("tailpost_restarts_total", &[]), 0.0);
}

fn ddl_and_admin_statements_between_events_do_not_disturb_delivery(db: Db) {
    let (bed, mut relay, _server) = own(db, "--local-infile=1");
    relay.start();
    relay.wait_ready();
    let rows = tempfile::NamedTempFile::new().unwrap();
    let options = OptsBuilder::from_opts(Opts::from_url(&bed.database.mysql.admin_url).unwrap());
    let mut app = Conn::new(options.local_infile_handler(Some(WhiteListFsHandler::new([rows.path()])))).unwrap();
    insert(&mut app, 1);
    let user = format!("{}_between", bed.name);
    for statement in [
        "CREATE TEMPORARY TABLE scratch (payload INT)".to_owned(),
        "INSERT INTO scratch VALUES (2)".to_owned(),
        "INSERT INTO outbox (payload) SELECT payload FROM scratch".to_owned(),
        "DROP TEMPORARY TABLE scratch".to_owned(),
        // The table has an outbox's name, and its rows are logged like those of an INSERT.
        "CREATE TABLE made_outbox AS SELECT 3 AS payload".to_owned(),
        "CREATE TABLE made AS SELECT 3 AS payload".to_owned(),
        format!("CREATE USER '{user}'@'%' IDENTIFIED BY 'between-pw'"),
        format!("GRANT SELECT ON {}.* TO '{user}'@'%'", bed.name),
        format!("REVOKE SELECT ON {}.* FROM '{user}'@'%'", bed.name),
        format!("DROP USER '{user}'@'%'"),
        "CREATE VIEW seen AS SELECT * FROM outbox".to_owned(),
        "ALTER TABLE outbox ADD COLUMN more INT DEFAULT 7 FIRST".to_owned(),
        "INSERT INTO outbox (payload) VALUES (4)".to_owned(),
        "RENAME TABLE made TO renamed".to_owned(),
        "ANALYZE TABLE renamed".to_owned(),
        "OPTIMIZE TABLE renamed".to_owned(),
        "FLUSH TABLES".to_owned(),
        "FLUSH BINARY LOGS".to_owned(),
        "TRUNCATE TABLE renamed".to_owned(),
        "DROP TABLE renamed".to_owned(),
        "CREATE EVENT later ON SCHEDULE AT '2037-01-01 00:00:00' DO DELETE FROM outbox".to_owned(),
        "DROP EVENT later".to_owned(),
        "TRUNCATE TABLE outbox".to_owned(),
    ] {
        app.run(&statement)
            .unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
    std::fs::write(&rows, "5\n6\n7\n").unwrap();
    let path = rows.path().display();
    app.run(&format!("LOAD DATA LOCAL INFILE '{path}' INTO TABLE outbox (payload)"))
        .unwrap();
    relay.wait_published(7);
    assert_eq!(values(&bed, 7), ["1", "2", "3", "4", "5", "6", "7"]);
    assert_eq!(relay.skipped("outbox_truncate"), 1);
    assert_eq!(relay.skipped("statement_form"), 0, "{}", relay.log());
    assert_eq!(relay.skipped("unknown_event"), 0);
}
over_each!(ddl_and_admin_statements_between_events_do_not_disturb_delivery: #[ignore] mysql, #[ignore] mariadb);

fn events_get_unique_ids_although_blackhole_repeats_auto_increment_values(db: Db) {
    let (bed, mut relay, _server) = own(db, "");
    relay.start();
    relay.wait_ready();
    let mut app = bed.app();
    for payload in 0..3 {
        insert(&mut app, payload);
    }
    app.run("BEGIN; INSERT INTO outbox (payload) VALUES (3), (4); INSERT INTO outbox (payload) VALUES (5); COMMIT")
        .unwrap();
    relay.wait_published(6);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    let ids = |topic: &str| -> Vec<String> {
        let mut reader = bed.reader(&[topic]);
        let records = reader.exactly(6).iter();
        records
            .map(|record| record.header("df-event-id").unwrap().to_owned())
            .collect()
    };
    let derived = ids("events");
    let mut distinct = derived.clone();
    distinct.sort();
    distinct.dedup();
    assert_eq!(distinct.len(), 6, "{derived:?}");
    // The same event has the same id on another delivery.
    let pipeline = ANY_OUTBOX.edit("<topic>", "<name>.again");
    let mut again = bed.relay(&pipeline);
    again.start_with(&["--once"]);
    assert_eq!(again.wait_exit(DEADLINE), 0, "{}", again.log());
    assert_eq!(ids("again"), derived);
    // An explicitly mapped id column is used, although BLACKHOLE numbers each statement's rows from 1.
    let mapped = pipeline
        .edit("<name>.again", "<name>.mapped")
        .edit("raw_payload: true", "raw_payload: true, columns: {event_id: number}");
    let mut mapped = bed.relay(&mapped);
    mapped.start_with(&["--once"]);
    assert_eq!(mapped.wait_exit(DEADLINE), 0, "{}", mapped.log());
    let mut mapped = ids("mapped");
    let numbers = mapped.iter().map(|id| id.split('-').next().unwrap());
    assert_eq!(Vec::from_iter(numbers), ["1", "1", "1", "1", "2", "1"]);
    mapped.sort();
    mapped.dedup();
    assert_eq!(mapped.len(), 6, "a reused number gets a suffix");
}
over_each!(events_get_unique_ids_although_blackhole_repeats_auto_increment_values: #[ignore] mysql, #[ignore] mariadb);
