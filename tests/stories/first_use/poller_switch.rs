//! Replaces a running poller under a steady load, and goes back to it, by the commands of docs/migrate/poller.md.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::newcomer::Newcomer;
use super::page::{assert_shows, snippets};
use crate::support::beds::app::Door;
use crate::support::beds::kept_rows;
use crate::support::kafka::Record;
use crate::support::relay::Relay;
use crate::support::{DEADLINE, Db, EditText, eventually, over_each};

const PAGE: &str = include_str!("../../../docs/migrate/poller.md");
const KEYS: u64 = 20;

/// Tells a thread to end, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// `may_write` gets the number of the next event.
fn write_events(door: &Door, topic: &str, written: &AtomicU64, may_write: impl Fn(u64) -> bool, stop: &AtomicBool) {
    let mut app = door.open().unwrap();
    while !stop.load(Ordering::SeqCst) {
        let number = written.load(Ordering::SeqCst);
        eventually(DEADLINE, "the poller keeps up", || may_write(number));
        let key = number % KEYS;
        app.run(&format!(
            "INSERT INTO outbox (topic, message_key, payload) VALUES ('{topic}', 'k{key}', '{{\"n\":{number}}}')"
        ));
        written.fetch_add(1, Ordering::SeqCst);
        // This sets the rate of the load.
        thread::sleep(Duration::from_millis(10));
    }
}

/// An ordinary poller with librdkafka's default partitioner. It ends as if it was killed between a send and its UPDATE.
fn poll(door: &Door, brokers: &str, topic: &str, polled: &AtomicU64, stop: &AtomicBool) {
    let producer: BaseProducer = ClientConfig::new().set("bootstrap.servers", brokers).create().unwrap();
    let mut app = door.open().unwrap();
    let join = if door.db == Db::Postgres {
        "string_agg(line, ';' ORDER BY id)"
    } else {
        "GROUP_CONCAT(line ORDER BY id SEPARATOR ';')"
    };
    loop {
        let batch = app.text(&format!(
            "SELECT COALESCE({join}, '') FROM (SELECT id, CONCAT(id, ' ', message_key, ' ', payload) AS line FROM outbox \
             WHERE status = 'NEW' ORDER BY id LIMIT 25) waiting"
        ));
        let mut ids = vec!["0"];
        for line in batch.split_terminator(';') {
            let [id, key, value] = Vec::from_iter(line.split(' ')).try_into().unwrap();
            producer.send(BaseRecord::to(topic).key(key).payload(value)).unwrap();
            ids.push(id);
        }
        producer.flush(DEADLINE).unwrap();
        polled.fetch_add(ids.len() as u64 - 1, Ordering::SeqCst);
        if stop.load(Ordering::SeqCst) {
            return;
        }
        app.run(&format!(
            "UPDATE outbox SET status = 'SENT', sent_at = CURRENT_TIMESTAMP(6) WHERE id IN ({})",
            ids.join(", ")
        ));
        // This is the poller's interval.
        thread::sleep(Duration::from_millis(50));
    }
}

fn count_duplicates(records: &[Record]) -> usize {
    records.len() - BTreeSet::from_iter(records.iter().map(|record| &record.value)).len()
}

over_each!(following_the_poller_guide_loses_no_event_and_keeps_key_value_and_partition:
    postgres, mysql, #[ignore] mariadb);
fn following_the_poller_guide_loses_no_event_and_keeps_key_value_and_partition(db: Db) {
    let user = Newcomer::with_tables(
        db,
        "CREATE TABLE outbox (id serial PRIMARY KEY, topic varchar(99) NOT NULL, message_key varchar(9), payload text, \
         status varchar(9) NOT NULL DEFAULT 'NEW', sent_at timestamp(6) NULL, \
         created_at timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6))",
    );
    let (door, topic, brokers) = (&user.bed.door, &user.bed.events(), &user.bed.kafka.brokers);
    user.bed.kafka.create_topic(topic, 6, &[]);
    let page = user.with_own_names(PAGE).edit("--for 10m", "--events 50 --wait 15s");
    let [
        init,
        drafted,
        learnt,
        file,
        rehearse,
        rehearsed,
        run,
        sent,
        verify,
        verified,
    ] = snippets(&page);
    let export = init.lines().next().unwrap();
    let run_in_shell = |script: &str| user.run_in_shell(&format!("{export}\n{script}"));
    let (written, [stop_load, stop_poller, stop_again]) = (AtomicU64::new(0), [false; 3].map(AtomicBool::new));
    let (mut reader, mut at_switch) = (user.bed.reader(&["events"]), 0);
    // On a busy machine, the poller could fall behind by more than the rehearsal waits for its records.
    let polled = AtomicU64::new(0);
    let may_write = |number| number < polled.load(Ordering::SeqCst) + 50 || stop_poller.load(Ordering::SeqCst);
    thread::scope(|scope| {
        let load = scope.spawn(|| write_events(door, topic, &written, may_write, &stop_load));
        let _stop_load = StopOnDrop(&stop_load);
        let poller = scope.spawn(|| poll(door, brokers, topic, &polled, &stop_poller));
        let stop_poller = StopOnDrop(&stop_poller);
        reader.until("the poller has sent each key", |records| {
            records.len() as u64 > 3 * KEYS
        });
        // On MySQL, this user cannot even see the table yet.
        let first = run_in_shell(&format!("{init} || true"));
        user.run_printed_sql();
        if db == Db::Postgres {
            assert_shows(&first, &drafted);
        }
        assert_shows(&run_in_shell(&init), &learnt);
        assert_shows(&user.read("pipeline.yaml"), &file);
        if db != Db::Postgres {
            user.run_printed_sql();
        }
        assert_shows(&run_in_shell(&rehearse), &rehearsed);
        drop(stop_poller);
        poller.join().unwrap();
        let at_stop = written.load(Ordering::SeqCst);
        eventually(DEADLINE, "rows wait", || {
            written.load(Ordering::SeqCst) > at_stop + KEYS || load.is_finished()
        });
        assert_shows(&run_in_shell(&run), &sent);
        at_switch = count_duplicates(reader.all());

        let file = user.read("pipeline.yaml");
        let name = file.split("  name: ").nth(1).unwrap().lines().next().unwrap();
        let mut relay = Relay::new(name, &file).env("DSN", &user.dsn);
        let [from, to] = [user.path("data"), relay.state_dir().display().to_string()];
        user.run_in_shell(&format!("mkdir -p {to} && cp -r {from}/. {to}"));
        relay.start_ready();
        relay.wait_published(10 * KEYS);
        let verified_now = relay.command(&["verify"], &Vec::from_iter(verify.split(' ').skip(3)));
        assert!(matches!(verified_now.code, 0 | 4), "{verified_now:?}");
        assert_shows(&verified_now.stdout, &verified);

        // The way back.
        relay.stop();
        let poller = scope.spawn(|| poll(door, brokers, topic, &polled, &stop_again));
        let _stop_again = StopOnDrop(&stop_again);
        let removed = relay.command(&["remove"], &["--yes", "--force"]);
        assert_eq!(removed.code, 0, "{removed:?}");
        stop_load.store(true, Ordering::SeqCst);
        load.join().unwrap();
        eventually(DEADLINE, "the poller has sent all rows", || {
            kept_rows::count(&mut door.open().unwrap(), "outbox WHERE status = 'NEW'") == 0 || poller.is_finished()
        });
    });

    let mut partitions = BTreeMap::new();
    let mut events = BTreeSet::new();
    let records = reader.all();
    for record in records {
        let key = record.key_text().unwrap();
        assert_eq!(
            *partitions.entry(key).or_insert(record.partition),
            record.partition,
            "{key}"
        );
        events.insert((key.to_owned(), record.value_text().unwrap().to_owned()));
    }
    let expected =
        (0..written.into_inner()).map(|number| (format!("k{}", number % KEYS), format!("{{\"n\":{number}}}")));
    assert_eq!(events, expected.collect());
    let at_way_back = count_duplicates(records) - at_switch;
    println!(
        "{} events, {at_switch} duplicates at the switch, {at_way_back} on the way back",
        events.len()
    );
    assert!(
        at_switch <= 25,
        "only the poller's last batch may come again: {at_switch}"
    );
    assert_eq!(at_way_back, 0);
}
