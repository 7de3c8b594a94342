//! NATS: repeats, subjects without a stream, core NATS, and the ways to log in.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::StreamExt;
use nkeys::KeyPair;
use serde_json::{Value, json};

use super::{certificates, event, values};
use crate::support::queues::nats::{AS_RELAY, Nats, record_of, users};
use crate::support::queues::{QUICK, Queue, pipeline, relay, wait_for};
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db};

#[test]
fn an_event_that_is_sent_twice_is_stored_once() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    let topic = nats.create("orders");
    let mut relay = relay(&bed, &nats, &topic, ", stream: orders, id_prefix: 'shop:'", "");
    relay.checked(0, &["belongs to stream `orders`", "deduplicates within"]);
    relay.start_ready();
    relay.stop();
    bed.app().emit(&event(&topic, "7", "1").id("e1"));
    relay.arm(Some("before_save:1"));
    relay.start();
    relay.wait_killed();
    relay.arm(None);
    relay.start_ready();
    // The same id once more, in case the kill came before the first delivery.
    bed.app().emit(&event(&topic, "7", "1").id("e1"));
    relay.wait_published(2);
    let records = nats.read(&topic);
    assert_eq!(values(&records), ["1"]);
    assert_eq!(records[0].header("Nats-Msg-Id"), Some("shop:e1"));
    assert_eq!(records[0].header("df-event-type"), Some("placed"));
}

#[test]
fn a_subject_without_the_expected_stream_is_reported_and_never_acknowledged() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    let mut relay = relay(&bed, &nats, "orders", &format!("{QUICK}, stream: orders"), DEAD_LETTERS);
    relay.checked(1, &["has no stream for subject `orders`"]);
    nats.create("orders");
    nats.create("other");
    relay.start_ready();
    let topics = ["nowhere", "other", "$JS.API.STREAM.DELETE.orders", "orders.eu"];
    bed.app().emit_all(&topics.map(|topic| event(topic, "7", "1"))).unwrap();
    relay.wait_settled(4);
    let letters = relay.letters("dead.sqlite");
    assert_eq!(letters.len(), 3);
    for (row, told) in letters
        .iter()
        .zip(["has no stream", "expected stream does not match", "not valid in NATS"])
    {
        assert!(row.letter.error.contains(told), "{}", row.letter.error);
    }
    assert_eq!((nats.read("orders").len(), nats.read("other").len()), (1, 0));
}

#[test]
fn the_example_pipeline_delivers_to_nats() {
    let nats = Nats::start("");
    super::example::runs(
        &nats,
        &nats.create("orders"),
        &[("NATS_URL", &format!("nats://{}", nats.address()))],
    );
}

#[test]
fn events_published_to_core_nats_reach_a_subscriber() {
    let (bed, nats) = (Bed::new(Db::Postgres), Nats::start(""));
    let mut relay = relay(&bed, &nats, "orders", ", jetstream: false", "");
    relay.checked(0, &["a message is lost if no subscriber is connected"]);
    let subscriber = nats.subscribe("orders");
    relay.start_ready();
    bed.app()
        .emit_all(&["1", "2", "3"].map(|payload| event("orders", "7", payload)))
        .unwrap();
    let records = subscriber
        .take(3)
        .map(|message| record_of(&message))
        .collect::<Vec<_>>();
    let records = wait_for(async { tokio::time::timeout(DEADLINE, records).await.unwrap() });
    assert_eq!(values(&records), ["1", "2", "3"]);
}

/// A JWT as NATS wants it.
fn jwt(issuer: &KeyPair, subject: &KeyPair, claims: &Value) -> String {
    let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let head = part(json!({"typ": "JWT", "alg": "ed25519-nkey"}));
    let body = part(json!({"iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": claims}));
    let signature = issuer.sign(format!("{head}.{body}").as_bytes()).unwrap();
    format!("{head}.{body}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// A server's settings for a trusted operator, and the credentials file of a user.
fn operator_and_credentials() -> (String, String) {
    let (operator, account, user) = (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_user());
    let limits = json!({"subs": -1, "data": -1, "payload": -1, "conn": -1});
    let settings = format!(
        "operator: {}\nresolver: MEMORY\nresolver_preload: {{{}: {}}}",
        jwt(&operator, &operator, &json!({"type": "operator", "version": 2})),
        account.public_key(),
        jwt(
            &operator,
            &account,
            &json!({"type": "account", "version": 2, "limits": limits})
        ),
    );
    let credentials = format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
        jwt(
            &account,
            &user,
            &json!({"type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1})
        ),
        user.seed().unwrap(),
    );
    (settings, credentials)
}

#[test]
#[ignore = "make test-all"]
fn each_way_to_log_in_works_and_a_wrong_login_is_reported() {
    let (bed, folder, tls) = (Bed::new(Db::Postgres), tempfile::tempdir().unwrap(), certificates());
    let (user, stranger) = (KeyPair::new_user(), KeyPair::new_user());
    let (operator, credentials) = operator_and_credentials();
    let [known, foreign] = [("known", credentials), ("foreign", operator_and_credentials().1)].map(|(name, text)| {
        std::fs::write(folder.path().join(name), text).unwrap();
        format!("credentials_file: '{}'", folder.path().join(name).display())
    });
    let client = |name: &str| format!("tls: {{ca: {tls}/ca.crt, cert: {tls}/{name}.crt, key: {tls}/{name}.key}}");
    let seed = |pair: &KeyPair| format!("nkey_seed: {}", pair.seed().unwrap());
    let password = |password: &str| format!("username: u, password: {password}");
    for (settings, right, wrong) in [
        (
            "authorization { token: s3cret }".to_owned(),
            "token: s3cret".to_owned(),
            "token: other".to_owned(),
        ),
        (
            "authorization { user: u, password: s3cret }".to_owned(),
            password("s3cret"),
            password("other"),
        ),
        (
            format!("authorization {{ users: [{{nkey: {}}}] }}", user.public_key()),
            seed(&user),
            seed(&stranger),
        ),
        (operator, known, foreign),
        (
            format!(
                "tls {{ cert_file: {tls}/server.crt, key_file: {tls}/server.key, ca_file: {tls}/ca.crt, verify: true }}"
            ),
            client("client"),
            client("other-client"),
        ),
    ] {
        let nats = Nats::start(&settings);
        let scheme = if settings.starts_with("tls") { "tls" } else { "nats" };
        let relay = |login: &str| {
            let keys = format!("url: '{scheme}://{}', jetstream: false, {login}", nats.address());
            bed.relay(&pipeline(("nats", keys), "orders", "", ""))
        };
        let mut admitted = relay(&right);
        admitted.checked(0, &["a message may have"]);
        admitted.start_ready();
        bed.app().emit(&event("orders", "7", "1"));
        admitted.wait_published(1);
        admitted.stop();
        relay(&wrong).checked(
            1,
            &[if scheme == "tls" {
                "cannot connect to NATS"
            } else {
                "refuses the credentials"
            }],
        );
    }
}

#[test]
fn a_missing_permission_stops_the_pipeline_and_names_the_subject() {
    let nats = Nats::start(&users(&["other"]));
    for jetstream in [true, false] {
        let bed = Bed::new(Db::Postgres);
        let mut relay = relay(
            &bed,
            &nats,
            "orders",
            &format!("{AS_RELAY}, jetstream: {jetstream}"),
            "",
        );
        relay.keep_secret("s3cret");
        relay.start_ready();
        bed.app().emit(&event("orders", "7", "1"));
        relay.wait_halted(&["Permissions Violation", "orders"]);
    }
}
