//! One log has one reader at a time: a second instance waits for its turn.

use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, Db, Event, over_each};

over_each!(a_second_instance_waits_reports_the_active_one_and_takes_over_when_it_is_killed:
    postgres, mysql, #[ignore] mariadb);
fn a_second_instance_waits_reports_the_active_one_and_takes_over_when_it_is_killed(db: Db) {
    let bed = Bed::new(db);
    let mut first = bed.relay(ANY_OUTBOX);
    first.start();
    first.wait_ready();
    publish(&bed, &mut first, 1);
    let reading = bed.reader_of(&first).expect("the log is read");
    let named = match &bed {
        Bed::Postgres(bed) => format!("slot `{}` is active for pid {reading}", bed.slot),
        // The lock's connection, which is older than that of a comparison.
        Bed::Mysql(bed) => {
            let connections = bed.connections_of(&first).into_iter().map(|(id, _)| id);
            let holder = connections.filter(|id| *id != reading).min().expect("a lock");
            format!("the source is in use by connection {holder} of the server")
        }
        Bed::Mongodb(_) => panic!("MongoDB has no lock"),
    };

    let mut second = bed.relay(ANY_OUTBOX);
    second.start();
    second.wait_not_ready(&named);
    assert!(second.wait_log("standing by").contains(&named));
    // The standby instance retries each second, but logs only once.
    publish(&bed, &mut first, 2);
    bed.wait_done_to_the_end(&first);
    assert_eq!(second.count_log("standing by"), 1, "{}", second.log());
    assert_eq!(bed.reader_of(&first), Some(reading));

    first.sigkill();
    // Only PostgreSQL keeps a position for its readers, and the second instance has its own state directory.
    if db != Db::Postgres {
        second.wait_halted(&["has run before"]);
        let file = first.checkpoint_file();
        let imported = second.command(&["position", "import"], &["--from", file.to_str().unwrap()]);
        assert_eq!(imported.code, 0, "{imported:?}");
        second.start();
    }
    second.wait_ready();
    publish(&bed, &mut second, 1);
    bed.reader(&["events"]).exactly(3);
}

over_each!(an_instance_restarted_right_after_a_kill_resumes_without_duplicates:
    postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn an_instance_restarted_right_after_a_kill_resumes_without_duplicates(db: Db) {
    let bed = Bed::new(db);
    let mut relay = bed.relay(ANY_OUTBOX);
    relay.start();
    relay.wait_ready();
    for run in 1..=5 {
        publish(&bed, &mut relay, 1);
        bed.wait_done_to_the_end(&relay);
        relay.sigkill();
        relay.start();
        relay.wait_ready();
        bed.reader(&["events"]).exactly(run);
    }
}

/// Writes one event, and waits until this instance has published `count` events.
fn publish(bed: &Bed, relay: &mut Relay, count: u64) {
    bed.app().emit(&Event::of("{}").key("1"));
    relay.wait_published(count);
}
