//! A first start skips only what the pipeline file tells it to skip.

use std::ops::RangeInclusive;

use mongodb::bson::{DateTime, doc};

use super::{CREATE_SLOT, as_admin, assert_halts, lose_state, run_once_with};
use crate::support::beds::kept_rows;
use crate::support::cli::tailpost;
use crate::support::faults::remedy::between;
use crate::support::queues::nats::Nats;
use crate::support::queues::redis::Redis;
use crate::support::queues::{self, Queue};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, OUTBOX, TestBed, eventually, over_each};

const REFUSAL: [&str; 3] = ["this is a first start", "`start.backfill`", "`existing_rows: skip`"];
const SKIP: &str = "  existing_rows: skip\n";

#[derive(Clone, Copy, PartialEq)]
enum Rows {
    New,
    Old,
    Sent,
}

fn with_outbox(bed: Bed) -> Bed {
    let (counter, time) = match bed.db() {
        Db::Postgres => ("bigserial", "timestamptz"),
        _ => ("serial", "timestamp NULL"),
    };
    if bed.db() != Db::Mongodb {
        bed.app().run(&format!(
            "DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id {counter} PRIMARY KEY, aggregate_id varchar(9), \
             payload text, created_at {time} DEFAULT now(), sent_at {time})"
        ));
    }
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    bed
}

fn write(bed: &Bed, numbers: RangeInclusive<u64>, rows: Rows) {
    for number in numbers {
        if let Bed::Mongodb(bed) = bed {
            let age_ms = i64::from(rows == Rows::Old) * 7_200_000;
            let created = DateTime::from_millis(DateTime::now().timestamp_millis() - age_ms);
            let mut document = doc! {"aggregate_id": "k", "payload": number.to_string(), "created_at": created};
            document.extend((rows == Rows::Sent).then(|| ("sent_at".to_owned(), created.into())));
            bed.app().insert("outbox", [document]);
        } else {
            let times = match rows {
                Rows::New => "now(), NULL",
                Rows::Old => "now() - INTERVAL '2' HOUR, NULL",
                Rows::Sent => "now(), now()",
            };
            bed.app().run(&format!(
                "INSERT INTO outbox (aggregate_id, payload, created_at, sent_at) VALUES ('k', '{number}', {times})"
            ));
        }
    }
}

/// The shortest file. `start` is a line of a remedy, or empty.
fn file(bed: &Bed, start: &str) -> String {
    let source = if bed.db() == Db::Postgres {
        "<source>"
    } else {
        "dsn: '<dsn>'"
    };
    let source = [source, start].join(", ");
    bed.fill(
        &ANY_OUTBOX
            .edit("<outbox>", "tables: [<schema>.outbox]")
            .edit("<source>", source.trim_end_matches(", ")),
    )
}

/// The `start: ...` that stands after these words in a halt.
fn start_after(line: &str, words: &str) -> String {
    let setting = between(line.split_once(words).unwrap().1, "`start: ", "`");
    setting.map(|setting| format!("start: {setting}")).unwrap_or_default()
}

fn assert_values(bed: &Bed, numbers: impl IntoIterator<Item = u64>) {
    let expected = Vec::from_iter(numbers.into_iter().map(|number| number.to_string()));
    assert_eq!(bed.values(expected.len()), expected);
}

fn assert_nothing_is_left(bed: &Bed, relay: &Relay) {
    assert!(relay.checkpoint().is_none());
    if bed.db() == Db::Postgres {
        let count = "SELECT concat(count(*) + (SELECT count(*) FROM pg_publication)) FROM pg_replication_slots \
                     WHERE database = current_database()";
        assert_eq!(bed.admin().text(count), "0");
    }
}

fn fill_topic(bed: &Bed) {
    let other = ANY_OUTBOX.edit("{name: <name>}", "{name: <name>-other}");
    let mut relay = match bed {
        Bed::Postgres(_) => bed.relay(&other.edit("<source>", "dsn: '<dsn>'")),
        _ => bed.relay(&other),
    };
    relay.run_once();
    match bed {
        Bed::Postgres(_) => bed.app().emit(&Event::of("0")),
        _ => write(bed, 0..=0, Rows::New),
    }
    relay.run_once();
    assert_eq!(relay.command(&["remove"], &["--yes", "--force"]).code, 0);
}

over_each!(waiting_rows_are_sent_first_and_once: postgres, mysql, mariadb, mongodb);
fn waiting_rows_are_sent_first_and_once(db: Db) {
    let bed = with_outbox(Bed::new(db));
    if matches!(db, Db::Mysql | Db::Mariadb) {
        bed.run_outside_the_log("outbox", "INSERT INTO outbox (aggregate_id, payload) VALUES ('k', '1')");
    } else {
        write(&bed, 1..=1, Rows::New);
    }
    write(&bed, 2..=3, Rows::Old);
    let mut relay = bed.relay(&file(&bed, ""));
    relay.checked(0, &["the first start sends 3 "]);
    relay.run_once();
    write(&bed, 4..=4, Rows::New);
    relay.run_once();
    assert_values(&bed, 1..=4);
}

#[test]
fn waiting_rows_are_sent_after_an_operator_has_created_the_missing_slot() {
    let bed = with_outbox(Bed::new(Db::Postgres));
    as_admin(&bed, "CREATE PUBLICATION <publication> FOR TABLE outbox");
    write(&bed, 1..=2, Rows::New);
    let mut relay = bed.relay(&file(&bed, "create: false"));
    assert_halts(&mut relay, &["pg_create_logical_replication_slot"]);
    as_admin(&bed, CREATE_SLOT);
    write(&bed, 3..=3, Rows::New);
    relay.run_once();
    assert_values(&bed, 1..=3);
}

over_each!(rows_that_a_poller_marks_refuse_the_start_and_each_remedy_works: postgres, mysql, #[ignore] mariadb, mongodb);
fn rows_that_a_poller_marks_refuse_the_start_and_each_remedy_works(db: Db) {
    for sends in [true, false] {
        let bed = with_outbox(Bed::new(db));
        write(&bed, 1..=2, Rows::Sent);
        write(&bed, 3..=4, Rows::New);
        let mut relay = bed.relay(&file(&bed, ""));
        let line = assert_halts(&mut relay, &[&REFUSAL[..], &["`sent_at`"]].concat());
        assert_nothing_is_left(&bed, &relay);
        relay.rewrite(&if sends {
            file(&bed, &start_after(&line, "`start.backfill`"))
        } else {
            file(&bed, &start_after(&line, "`existing_rows: skip`")) + SKIP
        });
        relay.run_once();
        write(&bed, 5..=5, Rows::New);
        relay.run_once();
        assert_values(&bed, if sends { 3..=5 } else { 5..=5 });
    }
}

over_each!(a_topic_with_records_refuses_only_old_rows: postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_topic_with_records_refuses_only_old_rows(db: Db) {
    let bed = with_outbox(Bed::new(db));
    fill_topic(&bed);
    write(&bed, 1..=1, Rows::New);
    let mut relay = bed.relay(&file(&bed, ""));
    relay.checked(0, &["the first start sends"]);
    write(&bed, 2..=2, Rows::Old);
    assert_halts(&mut relay, &[&REFUSAL[..], &["older than an hour"]].concat());
}

#[test]
fn a_start_waits_for_its_target_and_sends_old_rows_only_to_an_unused_stream() {
    let (redis, nats) = (Redis::start("redis", ""), Nats::start(""));
    for queue in [&redis as &dyn Queue, &nats] {
        let beds = [(); 2].map(|()| with_outbox(Bed::new(Db::Postgres)));
        let stream = queue.create(&beds[0].name);
        let [mut first, mut second] = beds.each_ref().map(|bed| {
            write(bed, 1..=2, Rows::Old);
            let pipeline = queues::pipeline(queue.sink(), &stream, "", "");
            bed.relay(&pipeline.edit("<outbox>", "tables: [<schema>.outbox]"))
        });
        queue.crash();
        first.start();
        first.wait_log("whether the target has records");
        assert_nothing_is_left(&beds[0], &first);
        queue.restart();
        first.wait_published(2);
        assert_halts(&mut second, &[&REFUSAL[..], &["older than an hour"]].concat());
        assert_eq!(queue.read(&stream).len(), 2);
    }
}

#[test]
fn an_unreadable_table_refuses_the_start_unless_it_is_empty() {
    let bed = with_outbox(Bed::new(Db::Postgres));
    bed.admin().run(&bed.fill(
        "ALTER TABLE outbox OWNER TO postgres; GRANT INSERT ON outbox TO PUBLIC; \
        GRANT USAGE ON outbox_id_seq TO PUBLIC; CREATE PUBLICATION <publication> FOR TABLE outbox",
    ));
    let mut relay = bed.relay(&file(&bed, ""));
    relay.checked(0, &[]);
    write(&bed, 1..=1, Rows::New);
    let line = assert_halts(&mut relay, &[&REFUSAL[..], &["GRANT SELECT"]].concat());
    bed.admin().run("GRANT SELECT ON outbox TO PUBLIC");
    relay.rewrite(&file(&bed, &start_after(&line, "`start.backfill`")));
    relay.run_once();
    assert_values(&bed, 1..=1);
}

#[test]
fn a_takeover_and_a_lost_checkpoint_send_no_rows_and_refuse_nothing() {
    let bed = with_outbox(Bed::new(Db::Postgres));
    write(&bed, 1..=1, Rows::Sent);
    write(&bed, 2..=2, Rows::New);
    as_admin(&bed, "CREATE PUBLICATION <publication> FOR TABLE outbox");
    as_admin(&bed, CREATE_SLOT);
    write(&bed, 3..=3, Rows::New);
    bed.relay(&file(&bed, "")).run_once();
    assert_values(&bed, 3..=3);

    let bed = with_outbox(Bed::new(Db::Postgres));
    write(&bed, 1..=2, Rows::New);
    let mut relay = bed.relay(&file(&bed, ""));
    relay.run_once();
    lose_state(&relay);
    write(&bed, 3..=3, Rows::New);
    relay.run_once();
    assert_values(&bed, 1..=3);
}

#[test]
fn a_kill_before_the_first_checkpoint_or_in_the_backfill_loses_no_waiting_row() {
    for (failpoint, owns_publication) in [("before_save:1", true), ("before_save:1", false), ("send:1", true)] {
        let bed = with_outbox(Bed::new(Db::Postgres));
        if !owns_publication {
            as_admin(&bed, "CREATE PUBLICATION <publication> FOR TABLE outbox");
        }
        write(&bed, 1..=3, Rows::New);
        let mut relay = bed.relay(&file(&bed, ""));
        relay.arm(Some(failpoint));
        relay.start();
        relay.wait_killed();
        relay.arm(None);
        if failpoint == "before_save:1" && owns_publication {
            lose_state(&relay);
        }
        write(&bed, 4..=4, Rows::New);
        relay.start_ready();
        super::assert_arrived(&bed, 1..=4);
    }
}

#[test]
fn a_start_that_waits_for_its_first_slot_alerts_and_then_sends_the_rows_of_that_time() {
    // The stream has the only WAL sender, so the rows must be read without one.
    let server = OwnServer::postgres("-c max_wal_senders=1");
    let bed = with_outbox(Bed::on(Db::Postgres, &server));
    let mut open = bed.app();
    open.run("BEGIN; INSERT INTO outbox (aggregate_id, payload) VALUES ('k', '1')");
    let mut relay = bed.relay(&file(&bed, ""));
    relay.start();
    assert!(relay.wait_alert("not_captured").contains("does not exist yet"));
    open.commit();
    relay.wait_published(1);
    // The sender is free between the backfill and the stream. Only the stream can bring this row.
    open.run("INSERT INTO outbox (aggregate_id, payload) VALUES ('k', '2')");
    relay.wait_published(2);
    relay.wait_ready();
    assert_eq!(relay.metric("tailpost_not_captured", &[]), 0.0);

    // A second pipeline finds no free sender. It alerts only until it has a slot.
    let other = with_outbox(Bed::on(Db::Postgres, &server));
    let mut waiting = other.relay(&file(&other, ""));
    waiting.start();
    waiting.wait_alert("not_captured");
    as_admin(&other, CREATE_SLOT);
    eventually(DEADLINE, "the end of the alert", || {
        !tailpost(["alert", "check", "--http", &waiting.http()])
            .stdout
            .contains("not_captured")
    });
    assert_values(&bed, 1..=2);
}

#[test]
fn a_first_start_for_messages_alerts_until_it_can_log_in() {
    let bed = TestBed::new();
    let mut owner = bed.app();
    let mut limit_connections = |count: i32| {
        let statement = format!("ALTER DATABASE {} CONNECTION LIMIT {count}", bed.name);
        owner.batch_execute(&statement).unwrap();
    };
    let mut relay = bed.relay(OUTBOX);
    limit_connections(0);
    relay.start();
    assert!(relay.wait_alert("not_captured").contains("may not exist yet"));
    limit_connections(-1);
    relay.wait_ready();
    assert_eq!(relay.metric("tailpost_not_captured", &[]), 0.0);
}

over_each!(latest_is_refused_once_it_may_skip_an_event_and_its_fixed_position_survives_a_lost_state:
    mysql, #[ignore] mariadb, mongodb);
fn latest_is_refused_once_it_may_skip_an_event_and_its_fixed_position_survives_a_lost_state(db: Db) {
    let bed = with_outbox(Bed::new(db));
    let mut relay = bed.relay(&(file(&bed, "start: latest") + SKIP));
    relay.run_once();
    lose_state(&relay);
    write(&bed, 1..=1, Rows::New);
    match &bed {
        Bed::Mongodb(bed) => {
            _ = bed
                .app()
                .run(doc! {"delete": "outbox", "deletes": [{"q": {}, "limit": 0}]})
        }
        _ => bed.app().run("TRUNCATE outbox"),
    }
    let line = assert_halts(&mut relay, &["`start: latest` may skip events"]);
    relay.rewrite(&file(&bed, &start_after(&line, "o skip them")));
    relay.run_once();
    lose_state(&relay);
    write(&bed, 2..=3, Rows::New);
    relay.run_once();
    assert_values(&bed, 2..=3);
}

#[test]
fn latest_without_a_slot_is_refused_if_rows_wait() {
    let bed = with_outbox(Bed::new(Db::Postgres));
    write(&bed, 1..=1, Rows::New);
    assert_halts(&mut bed.relay(&file(&bed, "start: latest")), &REFUSAL);
}

over_each!(a_deltaforge_file_sends_rows_that_the_binlog_has_lost_or_halts_for_them: mysql, #[ignore] mariadb);
fn a_deltaforge_file_sends_rows_that_the_binlog_has_lost_or_halts_for_them(db: Db) {
    let server = OwnServer::of(db, "");
    for has_key in [true, false] {
        let bed = with_outbox(Bed::on(db, &server));
        if !has_key {
            bed.app().run("ALTER TABLE outbox DROP id");
        }
        write(&bed, 1..=2, Rows::Old);
        bed.drop_log();
        write(&bed, 3..=3, Rows::New);
        let file = file(&bed, "tables: [<schema>.outbox]").edit("tailpost/v1", "deltaforge/v1");
        let mut relay = bed.relay(&file.edit("id: k1,", "id: k1, topic: unused,"));
        if has_key {
            relay.run_once();
        } else {
            relay.start();
            relay.wait_halted(&["older than the log", "--accept-gap"]);
            run_once_with(&mut relay, "--accept-gap");
        }
        assert_values(&bed, if has_key { 1..=3 } else { 3..=3 });
    }
}

#[test]
fn a_table_without_a_backfill_refuses_the_start_only_if_a_row_is_older_than_the_binlog() {
    let server = OwnServer::of(Db::Mariadb, "");
    let bed = with_outbox(Bed::on(Db::Mariadb, &server));
    bed.app().run("ALTER TABLE outbox DROP id");
    write(&bed, 0..=0, Rows::New);
    bed.drop_log();
    bed.app()
        .run("INSERT INTO outbox (aggregate_id, payload, created_at) VALUES ('k', '1', now() + INTERVAL 1 MINUTE)");
    let mut relay = bed.relay(&file(&bed, ""));
    assert_halts(&mut relay, &REFUSAL);
    bed.app().run("DELETE FROM outbox WHERE payload = '0'");
    relay.run_once();
    assert_values(&bed, 1..=1);
}

#[test]
fn a_first_start_waits_for_a_prepared_transaction_whose_rows_the_binlog_has_lost() {
    let server = OwnServer::of(Db::Mariadb, "");
    let bed = with_outbox(Bed::on(Db::Mariadb, &server));
    let mut prepared = bed.admin();
    prepared.run("XA START 'x'; INSERT INTO outbox (payload) VALUES ('1'); XA END 'x'; XA PREPARE 'x'");
    bed.drop_log();
    let mut relay = bed.relay(&file(&bed, ""));
    relay.start();
    relay.wait_log("waits until the prepared XA transactions");
    prepared.run("XA COMMIT 'x'");
    relay.wait_published(1);
    assert_values(&bed, 1..=1);
}

over_each!(ties_halt_a_requested_backfill_until_order_by_accepts_them_but_no_default_start: #[ignore] postgres, mysql);
fn ties_halt_a_requested_backfill_until_order_by_accepts_them_but_no_default_start(db: Db) {
    for start in ["start: {backfill: true}", ""] {
        let bed = Bed::new(db);
        bed.kafka.create_topic(&bed.events(), 1, &[]);
        let mut app = bed.app();
        app.run("DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id char(1) PRIMARY KEY, aggregate_id char(1), payload text)");
        app.run("INSERT INTO outbox VALUES ('a', 'k', '1')");
        app.run("INSERT INTO outbox VALUES ('b', 'k', '2')");
        let mut relay = bed.relay(&file(&bed, start));
        if !start.is_empty() {
            let line = assert_halts(&mut relay, &["may not be the order"]);
            let order = between(&line, "accept this order with `", "`").unwrap();
            relay.rewrite(&file(&bed, &format!("start: {{backfill: {{{order}}}}}")));
        }
        relay.run_once();
        assert_values(&bed, 1..=2);
    }
}

over_each!(rows_deleted_from_an_interrupted_backfill_halt_it_before_the_later_rows: postgres, #[ignore] mysql, #[ignore] mariadb);
fn rows_deleted_from_an_interrupted_backfill_halt_it_before_the_later_rows(db: Db) {
    let bed = kept_rows::bed(db);
    kept_rows::insert(&mut bed.app(), 0..10);
    let target = Target::new(|_, _| Answer::Hold);
    let mut relay = kept_rows::relay_to(&bed, &target, "{backfill: true}", "delivery: {drain_timeout: 0s}");
    relay.start();
    target.wait(1);
    eventually(DEADLINE, "the saved count", || {
        relay
            .position()
            .is_some_and(|saved| saved.backfill_position().unwrap().total.is_some())
    });
    relay.stop();
    bed.app().run("DELETE FROM events WHERE seq <= 4");
    target.behave(|_, _| Answer::Status(200));
    let requests = target.requests().len();
    for _ in 0..2 {
        relay.start();
        relay.wait_halted(&["differ by 4", "--accept-gap"]);
    }
    assert_eq!(target.requests().len(), requests);
    run_once_with(&mut relay, "--accept-gap");
    assert_eq!(relay.count_log("backfill complete rows=6"), 1);
}

#[test]
fn a_purge_of_marked_rows_does_not_halt_an_interrupted_first_start() {
    let bed = with_outbox(Bed::new(Db::Postgres));
    write(&bed, 1..=3, Rows::New);
    let marks = "  marks: {published: {sent_at: '${now}'}}\n  delivery: {drain_timeout: 0s}\n";
    let mut relay = bed.relay(&(file(&bed, "") + marks));
    let target = Target::new(|_, _| Answer::Hold);
    let sink = format!("{{type: http, config: {{id: k1, url: '{}'}}}}", target.url());
    let kafka = bed.fill("{type: kafka, config: {id: k1, brokers: '<brokers>'}}");
    let to_http = file(&bed, "")
        .edit(&kafka, &sink)
        .edit(&bed.fill("topic: '<topic>', "), "");
    relay.rewrite(&(to_http + marks));
    relay.start();
    eventually(DEADLINE, "the saved count", || {
        relay
            .position()
            .is_some_and(|saved| saved.backfill_position().unwrap().total.is_some())
    });
    relay.stop();
    // A mark can come before the checkpoint that has its row.
    bed.app().run("DELETE FROM outbox WHERE id = 1");
    target.behave(|_, _| Answer::Status(200));
    relay.run_once();
    assert_eq!(relay.count_log("backfill complete rows=2"), 1);
}

#[test]
fn a_prefix_in_another_case_is_selected_as_in_debezium_but_a_similar_one_is_not() {
    for prefixes in ["prefixes: [outbox]", "prefixes: ['out*x']"] {
        let bed = Bed::new(Db::Postgres);
        let file = ANY_OUTBOX.edit("<outbox>", prefixes);
        let mut relay = bed.relay(&file.edit("type: outbox", "type: outbox, tables: [outbox]"));
        relay.run_once();
        for (prefix, number) in [("outbox2", "9"), ("outbox", "1"), ("OUTbox", "2"), ("outbox", "3")] {
            bed.app().emit_to(prefix, &Event::of(number).key("k"));
        }
        relay.run_once();
        super::assert_arrived(&bed, 1..=3);
    }
}

#[test]
fn a_prefix_in_another_case_after_a_wildcard_halts() {
    for is_event in [true, false] {
        let bed = Bed::new(Db::Postgres);
        let mut relay = bed.relay(&ANY_OUTBOX.edit("<outbox>", "prefixes: ['*outbox']"));
        relay.run_once();
        for (prefix, number) in [("outbox2", "9"), ("outbox", "1"), ("Outbox", "2"), ("outbox", "3")] {
            bed.app().emit_to(prefix, &Event::of(number).key("k"));
        }
        for _ in 0..2 {
            relay.start();
            relay.wait_halted(&["add `Outbox` to `outbox.prefixes`", "--accept-gap"]);
        }
        if is_event {
            relay.rewrite(&bed.fill(&ANY_OUTBOX.edit("<outbox>", "prefixes: ['*outbox', Outbox]")));
        } else {
            run_once_with(&mut relay, "--accept-gap");
        }
        relay.run_once();
        super::assert_arrived(&bed, (1..=3).filter(|number| is_event || *number != 2));
    }
}
