//! NATS: streams and buckets that forget, limits of streams and accounts, and a cluster that loses a server.

use futures_util::StreamExt;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::{event, values};
use crate::support::faults::denial::ONE_ATTEMPT;
use crate::support::queues::nats::{AS_RELAY, Nats, users};
use crate::support::queues::{QUICK, Queue, pipeline, relay};
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, eventually};

const IN_A_BUCKET: &str = "  checkpoint: {type: nats}\n";
const AS_ADMIN: &str = ", username: admin, password: admin";

fn with_account(limits: &str) -> Nats {
    Nats::start(&format!(
        "accounts {{ SHOP {{ users: [{{user: admin, password: admin}}], jetstream {{ {limits} }} }} }}"
    ))
}

#[test]
#[ignore = "make test-all"]
fn check_and_run_warn_of_a_stream_that_can_discard_acknowledged_messages() {
    let nats = Nats::start("");
    for (settings, warning) in [
        (json!({"retention": "interest"}), "`retention: interest`"),
        (json!({"retention": "workqueue", "max_msgs": 10}), "set `discard: new`"),
    ] {
        let bed = Bed::new(Db::Postgres);
        nats.create_with(&bed.name, settings);
        let mut relay = relay(&bed, &nats, &bed.name, "", "");
        relay.checked(0, &[warning]);
        relay.start();
        relay.wait_log(warning);
    }
}

#[test]
#[ignore = "make test-all"]
fn check_refuses_an_in_memory_checkpoint_bucket_with_a_ttl() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    let mut bucket = json!({"subjects": ["$KV.tailpost.>"], "max_msgs_per_subject": 1, "storage": "memory"});
    bucket["max_age"] = 5_000_000_000_u64.into();
    nats.create_with("KV_tailpost", bucket);
    relay(&bed, &nats, &nats.create("orders"), "", IN_A_BUCKET).checked(1, &["has a TTL", "in memory only"]);
}

#[test]
#[ignore = "make test-all"]
fn delivery_waits_while_the_account_storage_is_full() {
    let (bed, nats) = (Bed::new(Db::Postgres), with_account("max_file: 100KB"));
    let mut relay = relay(
        &bed,
        &nats,
        &nats.create("orders"),
        &format!("{AS_ADMIN}{ONE_ATTEMPT}"),
        DEAD_LETTERS,
    );
    relay.start_ready();
    bed.app()
        .emit_all(&Vec::from_iter(
            (0..30).map(|_| event("orders", "7", &"1".repeat(4000))),
        ))
        .unwrap();
    relay.wait_not_ready("the limits of the account");
    let purged = nats.ask("STREAM.PURGE.orders", &json!({}))["purged"].as_u64().unwrap();
    relay.wait_published(30);
    assert_eq!(purged + nats.read("orders").len() as u64, 30);
}

#[test]
#[ignore = "make test-all"]
fn the_kv_bucket_is_created_even_if_the_account_requires_a_size_limit() {
    let (bed, nats) = (
        Bed::new(Db::Postgres),
        with_account("max_file: 100M, max_bytes_required: true"),
    );
    nats.create_with("orders", json!({"max_bytes": 100_000}));
    let mut relay = relay(&bed, &nats, "orders", AS_ADMIN, IN_A_BUCKET);
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    relay.stop();
}

#[test]
#[ignore = "make test-all"]
fn a_message_that_is_larger_than_its_stream_is_refused() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create_with("orders", json!({"max_bytes": 2000, "discard": "new"}));
    let mut relay = relay(&bed, &nats, "orders", QUICK, DEAD_LETTERS);
    relay.start_ready();
    bed.app()
        .emit_all(&[event("orders", "7", &"1".repeat(5000)), event("orders", "7", "2")])
        .unwrap();
    relay.wait_settled(2);
    assert_eq!(relay.letters("dead.sqlite")[0].letter.detail, "too_large");
    assert_eq!(values(&nats.read("orders")), ["2"]);
}

#[test]
#[ignore = "make test-all"]
fn a_subject_with_a_subscriber_but_no_stream_is_reported_as_the_likely_cause() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    let _listener = nats.subscribe("orders");
    let mut relay = relay(&bed, &nats, "orders", ONE_ATTEMPT, DEAD_LETTERS);
    relay.start_ready();
    bed.app()
        .emit_all(&["1", "2", "3", "4", "5"].map(|key| event("orders", key, key)))
        .unwrap();
    relay.wait_settled(5);
    relay.wait_log("it is the likely cause");
    let suspicion = &relay.status()["pipelines"][0]["sinks"][0]["refuses_all"];
    assert!(
        suspicion.to_string().contains("has no stream for subject `orders`"),
        "{suspicion}"
    );
    bed.app().emit(&event(&nats.create("orders"), "6", "6"));
    relay.wait_published(1);
    assert!(relay.status()["pipelines"][0]["sinks"][0]["refuses_all"].is_null());
}

#[test]
#[ignore = "make test-all"]
fn a_publish_only_user_fails_over_when_the_only_configured_server_crashes() {
    let (bed, servers) = (Bed::new(Db::Postgres), Nats::cluster(&users(&["orders"])));
    servers[0].create_with("orders", json!({"num_replicas": 3}));
    let info = |server: &Nats| server.ask("STREAM.INFO.orders", &json!({}));
    let name = |server: &Nats| {
        crate::support::queues::wait_for(server.client())
            .server_info()
            .server_name
    };
    let leader = crate::support::found(DEADLINE, "a leader", || {
        servers
            .iter()
            .position(|server| info(server)["cluster"]["leader"] == name(server))
    });
    let mut relay = relay(
        &bed,
        &servers[leader],
        "orders",
        &format!("{AS_RELAY}{QUICK}"),
        DEAD_LETTERS,
    );
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    servers[leader].crash();
    bed.app().emit(&event("orders", "7", "2"));
    relay.wait_published(2);
    eventually(DEADLINE, "two messages", || {
        info(&servers[(leader + 1) % 3])["state"]["messages"] == 2
    });
}

#[test]
#[ignore = "make test-all"]
fn delivery_through_a_leaf_node_waits_while_the_hub_is_down() {
    let (bed, address) = (Bed::new(Db::Postgres), crate::support::relay::free_address());
    let hub = Nats::start(&format!("server_name: hub\nleafnodes {{ listen: \"{address}\" }}"));
    let leaf = Nats::start(&format!(
        "server_name: leaf\nleafnodes {{ remotes: [{{url: \"nats://{address}\"}}] }}"
    ));
    let mut relay = relay(&bed, &leaf, &hub.create("orders"), QUICK, DEAD_LETTERS);
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
    hub.server().down();
    bed.app().emit(&event("orders", "7", "2"));
    relay.wait_not_ready("start the servers of the stream");
    hub.restart();
    relay.wait_published(2);
}

#[test]
#[ignore = "make test-all"]
fn core_nats_does_not_count_a_message_mapped_to_a_forbidden_subject_as_published() {
    let nats = Nats::start(&format!("mappings: {{old: closed}}\n{}", users(&["open"])));
    let bed = Bed::new(Db::Postgres);
    let mut relay = relay(&bed, &nats, "open", &format!("{AS_RELAY}{QUICK}, jetstream: false"), "");
    relay.start_ready();
    bed.app().emit(&event("open", "7", "1"));
    relay.wait_published(1);
    bed.app()
        .emit_all(&Vec::from_iter(
            (0..20).map(|key| event(["old", "closed"][key % 2], &key.to_string(), "1")),
        ))
        .unwrap();
    relay.wait_alert("denied");
    assert_eq!(relay.published(), 1);
}

#[test]
#[ignore = "make test-all"]
fn the_sink_switches_to_another_server_if_the_first_cannot_reach_the_stream() {
    let (bed, [alone, other]) = (
        Bed::new(Db::Postgres),
        [(); 2].map(|()| Nats::start(&users(&["orders"]))),
    );
    let sink = (
        "nats",
        format!("url: 'nats://{},nats://{}'{AS_RELAY}", alone.address(), other.address()),
    );
    let mut relay = bed.relay(&pipeline(sink, &other.create("orders"), QUICK, ""));
    relay.start_ready();
    bed.app().emit(&event("orders", "7", "1"));
    relay.wait_published(1);
}

#[test]
#[ignore = "make test-all"]
fn a_dead_letter_that_does_not_fit_at_first_leaves_no_chunks_behind() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create_with("orders", json!({"max_msg_size": 1000}));
    let mut store = json!({"name": "OBJ_tailpost", "subjects": ["$O.tailpost.>"], "max_bytes": 200_000});
    (store["discard"], store["allow_rollup_hdrs"]) = ("new".into(), true.into());
    nats.create_with("OBJ_tailpost", store.clone());
    let mut relay = relay(&bed, &nats, "orders", QUICK, "  dead_letter: {type: nats}\n");
    relay.start_ready();
    bed.app().emit(&event("orders", "7", &"1".repeat(300_000)));
    relay.wait_not_ready("maximum bytes");
    store["max_bytes"] = 10_000_000.into();
    nats.ask("STREAM.UPDATE.OBJ_tailpost", &store);
    relay.wait_settled(1);
    // One subject has the description, and one has the chunks.
    assert_eq!(
        nats.ask("STREAM.INFO.OBJ_tailpost", &json!({}))["state"]["num_subjects"],
        2
    );

    // The library's own reader checks the digest.
    let document = crate::support::queues::wait_for(async {
        let jetstream = async_nats::jetstream::new(nats.client().await);
        let objects = jetstream.get_object_store("tailpost").await.unwrap();
        let name = objects.list().await.unwrap().next().await.unwrap().unwrap().name;
        let mut document = String::new();
        objects
            .get(name)
            .await
            .unwrap()
            .read_to_string(&mut document)
            .await
            .unwrap();
        document
    });
    assert!(document.len() > 300_000);
}

#[test]
#[ignore = "make test-all"]
fn dead_lettering_waits_while_the_store_is_full_and_resumes_after_a_purge() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    nats.create_with("orders", json!({"max_msg_size": 1000}));
    let store =
        json!({"subjects": ["$O.tailpost.>"], "max_bytes": 100_000, "discard": "new", "allow_rollup_hdrs": true});
    nats.create_with("OBJ_tailpost", store);
    let mut relay = relay(&bed, &nats, "orders", QUICK, "  dead_letter: {type: nats}\n");
    relay.start_ready();
    bed.app()
        .emit_all(&Vec::from_iter(
            (0..40).map(|key| event("orders", &key.to_string(), &"1".repeat(10_000))),
        ))
        .unwrap();
    relay.wait_not_ready("raise `max_bytes`");
    eventually(DEADLINE, "40 dead letters", || {
        assert_eq!(relay.command(&["dlq", "purge"], &["--all", "--yes"]).code, 0);
        relay.metric("tailpost_events_dead_lettered_total", &[]) == 40.0
    });
    // A pipeline whose events were all refused is not ready.
    bed.app().emit(&event("orders", "small", "1"));
    relay.wait_ready();
}

#[test]
fn events_for_a_deleted_stream_that_has_taken_events_wait_instead_of_becoming_dead_letters() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    let retry = ", retry: {max_attempts: 1, base_delay: 50ms, max_delay: 500ms}";
    let mut relay = relay(&bed, &nats, &nats.create("orders"), retry, DEAD_LETTERS);
    relay.start_ready();
    bed.app().emit(&event("orders", "k", "1"));
    relay.wait_published(1);
    nats.ask("STREAM.DELETE.orders", &json!({}));
    bed.app().emit(&event("orders", "k", "2"));
    relay.wait_log("as in an outage");
    nats.create("orders");
    relay.wait_published(2);
}
