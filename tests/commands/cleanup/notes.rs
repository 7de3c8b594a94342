//! The notes of delivered rows travel with the checkpoint, and their failure does not stop the delivery.

use super::{AT_ONCE, bed};
use crate::guarantees::group::{Machine, wait_spread};
use crate::support::beds::kept_rows;
use crate::support::queues::nats::Nats;
use crate::support::queues::redis::Redis;
use crate::support::queues::{self, Queue};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, over_each};

/// With this cleanup, an instance writes notes and deletes nothing during a test.
const LATER: &str = "cleanup: {after: 1h}";

/// A pipeline that sends to this server, and keeps its checkpoint there.
fn kept_in(queue: &dyn Queue, bed: &Bed) -> String {
    let more = format!("  {AT_ONCE}\n  checkpoint: {{type: {}}}\n", queue.sink().0);
    queues::pipeline(queue.sink(), &queue.create(&bed.name), "", &more).edit("<outbox>", "tables: [public.events]")
}

/// A server whose only account has these limits.
fn limited_nats(limits: &str) -> Nats {
    Nats::start(&format!(
        "accounts {{ A {{ jetstream {{ {limits} }}, users: [{{user: u, password: p}}] }} }}\nno_auth_user: u"
    ))
}

/// Writes four notes, each in a run of its own. Then starts the cleanup.
fn clean_after_four_notes(bed: &Bed, pipeline: &str, before_start: impl FnOnce(&Relay)) -> Relay {
    let mut relay = bed.relay(&pipeline.edit(AT_ONCE, LATER));
    relay.run_once();
    for number in 0..4 {
        kept_rows::insert(&mut bed.app(), number..number + 1);
        relay.run_once();
    }
    relay.rewrite(&bed.fill(pipeline));
    before_start(&relay);
    relay.start_ready();
    relay
}

/// One instance delivers rows. A standby instance with its own state directory takes over, and must delete them.
fn a_stand_by_empties_the_table(bed: &Bed, pipeline: &str) {
    let (mut first, mut second) = (bed.relay(&pipeline.edit(AT_ONCE, LATER)), bed.relay(pipeline));
    first.start_ready();
    second.start();
    second.wait_log("standing by");
    kept_rows::insert(&mut bed.app(), 0..2000);
    first.wait_published(2000);
    first.stop();
    kept_rows::wait_rows(bed, "events", 0);
    assert_eq!(second.published(), 0);
}

over_each!(a_standby_deletes_rows_that_its_predecessor_recorded_as_delivered_in_a_state_table:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_standby_deletes_rows_that_its_predecessor_recorded_as_delivered_in_a_state_table(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    kept_rows::allow_deletes(&bed);
    let more = format!("{AT_ONCE}\n  checkpoint: {}", bed.state_table());
    a_stand_by_empties_the_table(&bed, &kept_rows::pipeline(&bed, "", &more));
}

#[test]
#[ignore = "make test-all"]
fn a_standby_deletes_rows_that_its_predecessor_recorded_as_delivered_in_redis_or_nats() {
    let servers: [&dyn Queue; 2] = [&Redis::start("redis", ""), &Nats::start("")];
    for queue in servers {
        let bed = bed(Db::Postgres);
        a_stand_by_empties_the_table(&bed, &kept_in(queue, &bed));
    }
}

#[test]
#[ignore = "make test-all"]
fn a_group_member_deletes_rows_that_its_predecessor_recorded_as_delivered_in_kafka() {
    let bed = bed(Db::Postgres);
    let [mut first, mut second] = [("a", LATER), ("b", AT_ONCE)].map(|(name, cleanup)| {
        let text = bed.fill(&(kept_rows::pipeline(&bed, "", cleanup) + kept_rows::IN_A_TOPIC));
        Machine::new(&bed, name, &[("p".to_owned(), text)])
    });
    first.start();
    wait_spread(&[&first], 1);
    kept_rows::insert(&mut bed.app(), 0..500);
    first.relay.wait_published(500);
    second.start();
    first.relay.stop();
    kept_rows::wait_rows(&bed, "events", 0);
    kept_rows::account(500, bed.reader(&["events"]).all()).assert_exact();
}

over_each!(a_new_instance_deletes_all_delivered_rows_after_kills_around_an_exactly_once_commit:
    #[ignore] mysql, #[ignore] postgres, #[ignore] mariadb);
fn a_new_instance_deletes_all_delivered_rows_after_kills_around_an_exactly_once_commit(db: Db) {
    let bed = bed(db);
    let new_pod = || bed.relay(&kept_rows::exactly_once(&kept_rows::pipeline(&bed, "", AT_ONCE)));
    for (first, failpoint) in [(0, "after_commit:3"), (2_000, "send:700")] {
        new_pod().run_once();
        kept_rows::insert(&mut bed.app(), first..first + 2_000);
        let mut pod = bed.relay(
            &(kept_rows::exactly_once(&kept_rows::pipeline(&bed, "", AT_ONCE))
                + "  delivery: {max_in_flight_events: 200}\n"),
        );
        pod.arm(Some(failpoint));
        pod.start();
        pod.wait_killed();
    }
    let mut pod = new_pod();
    pod.start_ready();
    kept_rows::wait_rows(&bed, "events", 0);
    kept_rows::account(4_000, bed.committed_reader(&["events"]).all()).assert_exact();
}

#[test]
#[ignore = "make test-all"]
fn a_new_pod_without_the_checkpoint_file_continues_at_the_slot() {
    let bed = bed(Db::Postgres);
    kept_rows::insert(&mut bed.app(), 0..10);
    let [mut first, mut second] = [(); 2].map(|()| kept_rows::relay(&bed, "{backfill: true}", AT_ONCE));
    first.run_once();
    kept_rows::insert(&mut bed.app(), 10..11);
    second.start_ready();
    kept_rows::wait_rows(&bed, "events", 10);
    kept_rows::wait_kept(&second, 10);
    kept_rows::account(11, bed.reader(&["events"]).all()).assert_exact();
}

#[test]
#[ignore = "make test-all"]
fn delivery_continues_if_the_cleanup_state_cannot_be_written_or_reaches_its_size_limit() {
    let bed = bed(Db::Postgres);
    let mut relay = kept_rows::relay(&bed, "", "cleanup: {after: 1h, max_notes_bytes: 64KiB}");
    let folder = relay.state_dir().join(format!("{}.cleanup", bed.name));
    std::fs::create_dir_all(relay.state_dir()).unwrap();
    std::fs::write(&folder, "a file in the way").unwrap();
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 0..3);
    bed.wait_done_to_the_end(&relay);
    relay.wait_log("the delivery records cannot be kept");
    relay.stop();
    std::fs::remove_file(&folder).unwrap();
    relay.start_ready();
    // The last note may pass the limit, and holds at most the rows of one step.
    for first in (3..20_003).step_by(2500) {
        kept_rows::insert(&mut bed.app(), first..first + 2500);
        bed.wait_done_to_the_end(&relay);
    }
    relay.wait_log("have reached `cleanup.max_notes_bytes`");
    assert_eq!(relay.published(), 20_000);
    assert!(relay.metric("tailpost_cleanup_notes_bytes", &[]) < 131_072.0);
}

#[test]
#[ignore = "make test-all"]
fn reading_the_cleanup_state_from_nats_needs_at_most_one_consumer() {
    let (nats, bed) = (limited_nats(""), bed(Db::Postgres));
    let consumers = || {
        let asking = async {
            async_nats::jetstream::new(nats.client().await)
                .query_account()
                .await
                .unwrap()
                .consumers
        };
        tokio::runtime::Runtime::new().unwrap().block_on(asking)
    };
    let _relay = clean_after_four_notes(&bed, &kept_in(&nats, &bed), |_| {
        eventually(DEADLINE, "the end of the earlier runs' consumers", || consumers() == 0);
    });
    kept_rows::wait_rows(&bed, "events", 0);
    assert!(consumers() <= 1, "only the list of the notes needs a consumer");
}

#[test]
#[ignore = "make test-all"]
fn a_failure_to_remove_old_cleanup_state_is_reported_and_rows_are_still_deleted() {
    let (redis, bed) = (Redis::start("redis", ""), bed(Db::Postgres));
    let _relay = clean_after_four_notes(&bed, &kept_in(&redis, &bed), |relay| {
        redis.run::<()>(&["ACL", "SETUSER", "default", "-hdel"]);
        relay.checked(0, &["cannot be listed or removed"]);
    });
    kept_rows::wait_rows(&bed, "events", 0);
}

#[test]
#[ignore = "make test-all"]
fn the_cleanup_state_does_not_use_up_the_storage_that_the_target_needs_for_events() {
    let servers: [&dyn Queue; 2] = [
        &Redis::start("redis", "--maxmemory 3mb"),
        &limited_nats("max_file: 2MB"),
    ];
    for queue in servers {
        let bed = Bed::new(Db::Postgres);
        let mut app = bed.app();
        app.run("CREATE TABLE events (long_key text PRIMARY KEY, id serial, aggregate_id text DEFAULT 'a', payload text DEFAULT '1')");
        let mut relay = bed.relay(&kept_in(queue, &bed).edit(AT_ONCE, LATER));
        relay.start_ready();
        // The notes of these keys take more than 3 MB, and the events very little.
        app.run(
            "INSERT INTO events SELECT string_agg(encode(sha512(gen_random_uuid()::text::bytea), 'base64'), '') \
             FROM generate_series(1, 1500) n, generate_series(1, 25) part GROUP BY n",
        );
        relay.wait_log("half of the room");
        app.run("INSERT INTO events VALUES ('last')");
        relay.wait_published(1501);
    }
}

#[test]
#[ignore = "make test-all"]
fn undelivered_rows_are_not_deleted_while_the_nats_account_is_full() {
    let (nats, bed) = (limited_nats("max_file: 5KB"), bed(Db::Postgres));
    let mut relay = bed.relay(&kept_in(&nats, &bed).edit("checkpoint: {type: nats}", "errors: {rejected: skip}"));
    relay.start_ready();
    bed.app().run(
        "INSERT INTO events (id, aggregate_id, payload) SELECT n, 'a', repeat('1', 2000) FROM generate_series(1, 20) n",
    );
    relay.wait_log("limits of the account");
    assert_eq!(kept_rows::count(&mut bed.app(), "events WHERE id = '20'"), 1);
}

#[test]
#[ignore = "make test-all"]
fn cleanup_deletes_rows_even_if_its_state_exceeds_the_nats_max_payload() {
    let (nats, bed) = (Nats::start("max_payload: 10000"), bed(Db::Postgres));
    a_stand_by_empties_the_table(&bed, &kept_in(&nats, &bed));
}
