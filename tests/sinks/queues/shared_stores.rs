//! Checkpoints and dead letters in a table, in Redis or in NATS: a standby instance on another machine finds both.

use std::time::Duration;

use serde_json::Value;

use super::{event, values};
use crate::support::queues::nats::Nats;
use crate::support::queues::redis::Redis;
use crate::support::queues::{Queue, relay};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, over_each};

fn json(relay: &Relay, words: &[&str]) -> Value {
    let ended = relay.command(words, &["--json"]);
    assert_eq!(ended.code, 0, "{}", ended.stderr);
    serde_json::from_str(&ended.stdout).unwrap()
}

fn saved(relay: &Relay) -> Value {
    json(relay, &["position", "show"])["position"].take()
}

over_each!(a_stand_by_resumes_from_a_checkpoint_in_a_table: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_stand_by_resumes_from_a_checkpoint_in_a_table(db: Db) {
    let bed = Bed::new(db);
    a_stand_by_continues(&bed, &Redis::start("redis", ""), &bed.state_table());
}

#[test]
#[ignore = "make test-all"]
fn a_stand_by_resumes_from_a_checkpoint_in_redis() {
    a_stand_by_continues(&Bed::new(Db::Mysql), &Redis::start("redis", ""), "{type: redis}");
}

#[test]
#[ignore = "make test-all"]
fn a_stand_by_resumes_from_a_checkpoint_in_nats() {
    a_stand_by_continues(&Bed::new(Db::Mysql), &Nats::start(""), "{type: nats}");
}

/// Each relay has its own state directory, as on two machines.
fn a_stand_by_continues(bed: &Bed, queue: &dyn Queue, store: &str) {
    let topic = queue.create(&bed.name);
    let stores = format!("  checkpoint: {store}\n  dead_letter: {store}\n");
    let [mut first, mut second] = [(); 2].map(|()| relay(bed, queue, &topic, "", &stores));
    first.checked(0, &["checkpoint", "dead letters"]);
    assert_eq!(
        (saved(&first), json(&first, &["dlq", "list"])),
        (Value::Null, Value::Array(Vec::new()))
    );
    first.start_ready();
    second.start();
    second.wait_log("standing by");
    let large = format!("\"{}\"", "x".repeat(1_100_000));
    let mut app = bed.app();
    app.emit_all(&[event(&topic, "7", "1"), event(&topic, "7", &large).id("large")])
        .unwrap();
    first.wait_settled(2);
    first.stop();
    second.wait_ready();
    app.emit(&event(&topic, "7", "2"));
    second.wait_published(1);
    second.stop();
    assert_eq!(values(&queue.read(&topic)), ["1", "2"]);
    assert!(!second.checkpoint_file().exists());

    let letters = json(&second, &["dlq", "list"]);
    assert_eq!(
        (letters.as_array().unwrap().len(), &letters[0]["event_id"]),
        (1, &Value::from("large"))
    );
    let shown = second.command(&["dlq", "show"], &[letters[0]["id"].as_str().unwrap(), "--json"]);
    assert!(
        shown.stdout.contains(&large[1..large.len() - 1]),
        "the whole payload is kept"
    );
    assert_eq!(
        second.command(&["dlq", "replay"], &["--all"]).code,
        1,
        "it is still too large"
    );
    assert!(json(&first, &["dlq", "list"]).to_string().contains("failed: "));
    assert_eq!(second.command(&["dlq", "purge"], &["--all", "--yes"]).code, 0);
    assert_eq!(json(&first, &["dlq", "list"]), Value::Array(Vec::new()));

    // An operator's import shuts the running instance out, which then reads the checkpoint again.
    second.start_ready();
    let exported = first.command(&["position", "export"], &[]).stdout;
    let (file, folder) = (first.pipeline_file(), first.state_dir());
    let arguments = [
        "position",
        "import",
        file.to_str().unwrap(),
        "--state-dir",
        folder.to_str().unwrap(),
        "--replace",
    ];
    let imported = crate::support::cli::tailpost_reading(&exported, arguments);
    assert_eq!(imported.code, 0, "{}", imported.stderr);
    app.emit(&event(&topic, "7", "3"));
    second.wait_log("this instance is fenced");
}

over_each!(saving_a_checkpoint_in_the_source_database_does_not_trigger_another_save:
    #[ignore] postgres, #[ignore] mariadb, #[ignore] mysql);
fn saving_a_checkpoint_in_the_source_database_does_not_trigger_another_save(db: Db) {
    // Other tests would advance a shared server's log.
    let (server, redis) = (OwnServer::of(db, ""), Redis::start("redis", ""));
    let bed = Bed::on(db, &server);
    let pipeline = crate::support::queues::pipeline(
        redis.sink(),
        "orders",
        ", stream: changes",
        &format!("  checkpoint: {}\n", bed.state_table()),
    );
    // The pattern also matches the checkpoint's table.
    let mut relay = bed.relay(&pipeline.edit("<source>,", "<source>, tables: ['<schema>.tailpost*'],"));
    let mut app = bed.app();
    app.run(&bed.fill("CREATE TABLE <schema>.tailpost_other (id int PRIMARY KEY)"));
    relay.start_ready();
    eventually(DEADLINE, "the first save", || !saved(&relay).is_null());
    app.emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    // A stop saves the position after the event. The next run saves its first position, and then has nothing to save.
    relay.stop();
    relay.start_ready();
    let mut seen = Vec::new();
    for _ in 0..12 {
        // Nothing must happen here, so there is no condition to wait for. An echo would save once a second.
        std::thread::sleep(Duration::from_millis(500));
        seen.push(saved(&relay));
    }
    seen.dedup();
    assert!(seen.len() <= 2, "{seen:?}");
    assert_eq!(redis.read("changes"), []);
    relay.wait_ready();

    // Other applications' writes still move the checkpoint, so that the server can forget its log.
    app.write_elsewhere(3);
    eventually(DEADLINE, "the next save", || Some(&saved(&relay)) != seen.last());
    server.down();
}

#[test]
#[ignore = "make test-all"]
fn a_replay_counts_an_event_as_published_even_if_its_outcome_cannot_be_stored() {
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let mut relay = relay(&bed, &redis, "orders", "", "  dead_letter: {type: redis}\n");
    redis.run::<()>(&["SET", "orders", "no stream"]);
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_settled(1);
    relay.stop();
    redis.run::<()>(&["DEL", "orders"]);
    redis.run::<()>(&["ACL", "SETUSER", "default", "-hset"]);
    let ended = relay.command(&["dlq", "replay"], &["--all"]);
    assert!(ended.stdout.contains("1 published, 0 failed"), "{}", ended.stdout);
    assert!(
        ended.code == 1 && ended.stderr.contains("still lists it as open"),
        "{}",
        ended.stderr
    );
    assert_eq!(values(&redis.read("orders")), ["1"]);
}

#[test]
#[ignore = "make test-all"]
fn dead_letters_in_quick_succession_share_a_connection_to_their_store() {
    const LETTERS: u64 = 20;
    let (bed, redis) = (Bed::new(Db::Postgres), Redis::start("redis", ""));
    let mut relay = relay(&bed, &redis, "orders", "", "  dead_letter: {type: redis}\n");
    let (mut app, next_client_id) = (bed.app(), || redis.run::<u64>(&["CLIENT", "ID"]));
    relay.start_ready();
    let before = next_client_id();
    for count in 1..=LETTERS {
        app.run("SELECT pg_logical_emit_message(true, 'outbox', '{}')");
        relay.wait_settled(count);
    }
    assert!((2..LETTERS).contains(&(next_client_id() - before)));
}
