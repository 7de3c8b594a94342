//! An outbox's counter begins anew, and no event gets an earlier event's id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::kafka::Record;
use crate::support::{ANY_OUTBOX, Bed, Db, EditText, over_each};

fn bed_with_counter(db: Db) -> (Bed, String) {
    let bed = Bed::new(db);
    let time = if db == Db::Postgres {
        "timestamptz"
    } else {
        "timestamp(6)"
    };
    bed.app().run(&format!(
        "DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id serial PRIMARY KEY, aggregate_id varchar(9), payload text, \
         created_at {time} NOT NULL DEFAULT current_timestamp(6))"
    ));
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    (bed, ANY_OUTBOX.edit("<outbox>", "tables: [<schema>.outbox]"))
}

fn truncate_sql(db: Db) -> &'static str {
    match db {
        Db::Postgres => "TRUNCATE outbox RESTART IDENTITY",
        _ => "TRUNCATE outbox",
    }
}

fn insert_sql(payload: u64) -> String {
    format!("INSERT INTO outbox (aggregate_id, payload) VALUES ('k', '{payload}')")
}

fn write(bed: &Bed, payloads: impl IntoIterator<Item = u64>) {
    bed.app()
        .run(&Vec::from_iter(payloads.into_iter().map(insert_sql)).join("; "));
}

fn id_and_payload(record: &Record) -> (String, u64) {
    let id = record.header("df-event-id").expect("an id");
    (id.to_owned(), record.value_text().unwrap().parse().unwrap())
}

fn events(bed: &Bed, topic: &str, count: usize) -> Vec<(String, u64)> {
    Vec::from_iter(bed.reader(&[topic]).exactly(count).iter().map(id_and_payload))
}

over_each!(only_reused_numbers_get_a_suffix_and_a_replay_gives_the_same_ids: postgres, mysql, #[ignore] mariadb);
fn only_reused_numbers_get_a_suffix_and_a_replay_gives_the_same_ids(db: Db) {
    let (bed, pipeline) = bed_with_counter(db);
    let mut relay = bed.relay(&pipeline);
    relay.run_once();
    write(&bed, 1..=2);
    relay.run_once();
    for payloads in [3..=4, 5..=7] {
        bed.app().run(truncate_sql(db));
        write(&bed, payloads);
    }
    relay.run_once();
    let sent = events(&bed, "events", 7);
    let ids = Vec::from_iter(sent.iter().map(|(id, _)| id.as_str()));
    assert_eq!([ids[0], ids[1], ids[6]], ["1", "2", "3"]);
    assert_eq!(BTreeSet::from_iter(&ids).len(), 7, "{ids:?}");

    let until = (jiff::Timestamp::now() + jiff::SignedDuration::from_secs(1)).to_string();
    let replay = |topic: &str, options: &[&str]| {
        let topic = bed.topic(topic);
        let options = [&["--since", "10m", "--until", &until, "--to", &topic], options].concat();
        // The TRUNCATE has deleted rows of that time, which a replay from rows may report.
        relay.command(&["replay"], &options)
    };
    let ended = replay("rows", &["--from", "rows", "--id", ids[5]]);
    assert_eq!(events(&bed, "rows", 1), sent[5..6], "{ended:?}");
    if db != Db::Postgres {
        let ended = replay("log", &["--from", "log"]);
        assert_eq!(events(&bed, "log", 7), sent, "{ended:?}");
    }
}

over_each!(a_logged_truncate_shows_a_restart_at_a_number_that_was_never_read: mysql, #[ignore] mariadb);
fn a_logged_truncate_shows_a_restart_at_a_number_that_was_never_read(db: Db) {
    let (bed, pipeline) = bed_with_counter(db);
    let mut relay = bed.relay(&pipeline);
    bed.app().run("ALTER TABLE outbox AUTO_INCREMENT = 50");
    relay.run_once();
    write(&bed, [1]);
    bed.app().run("TRUNCATE outbox");
    relay.run_once();
    write(&bed, [2]);
    relay.run_once();
    let sent = events(&bed, "events", 2);
    assert!(sent[0].0 == "50" && sent[1].0.starts_with("1-"), "{sent:?}");
}

#[test]
fn an_id_that_must_stay_a_number_halts_only_if_it_is_reused() {
    let (bed, pipeline) = bed_with_counter(Db::Postgres);
    let mut relay = bed.relay(&pipeline.edit("raw_payload: true", "raw_payload: true, headers_as: json"));
    relay.run_once();
    write(&bed, [1]);
    bed.app().run("TRUNCATE outbox");
    write(&bed, [2]);
    relay.run_once();
    bed.app().run(truncate_sql(Db::Postgres));
    write(&bed, [3]);
    for _ in 0..2 {
        relay.start();
        relay.wait_halted(&["counter was restarted", "headers_as: text"]);
    }
    relay.rewrite(&bed.fill(&pipeline));
    relay.run_once();
    assert!(events(&bed, "events", 3)[2].0.starts_with("1-"));
}

over_each!(an_idempotent_consumer_handles_each_event_once_despite_truncations_and_kills:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn an_idempotent_consumer_handles_each_event_once_despite_truncations_and_kills(db: Db) {
    const WRITERS: u64 = 4;
    let (bed, pipeline) = bed_with_counter(db);
    let mut relay = bed.relay(&pipeline);
    relay.start_ready();
    let (is_done, mut reader) = (AtomicBool::new(false), bed.reader(&["events"]));
    let committed = thread::scope(|scope| {
        let writers = Vec::from_iter((0..WRITERS).map(|writer| {
            let (mut app, is_done) = (bed.app(), &is_done);
            scope.spawn(move || {
                let payloads = (1..).map(|number| number * WRITERS + writer);
                let payloads = payloads.take_while(|_| !is_done.load(Ordering::Relaxed));
                Vec::from_iter(payloads.filter(|payload| {
                    let is_kept = payload % 11 != 0;
                    let end = if is_kept { "COMMIT" } else { "ROLLBACK" };
                    app.run(&format!("BEGIN; {}; {end}", insert_sql(*payload)));
                    is_kept
                }))
            })
        }));
        let rounds = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let mut seen = 0;
            for round in 0..18 {
                seen = reader
                    .until("further events", |records| records.len() >= seen + 700)
                    .len();
                match round % 3 {
                    0 => relay.sigkill(),
                    1 => relay.stop(),
                    _ => {}
                }
                bed.app().run(truncate_sql(db));
                if relay.running_pid().is_none() {
                    relay.start();
                }
            }
        }));
        is_done.store(true, Ordering::Relaxed);
        rounds.unwrap();
        BTreeSet::from_iter(writers.into_iter().flat_map(|writer| writer.join().unwrap()))
    });
    relay.stop();
    relay.run_once();
    let mut inbox = BTreeMap::new();
    for (id, payload) in reader.all().iter().map(id_and_payload) {
        assert_eq!(*inbox.entry(id.clone()).or_insert(payload), payload, "the id {id}");
    }
    assert_eq!(inbox.len(), committed.len());
    assert_eq!(BTreeSet::from_iter(inbox.into_values()), committed);
}
