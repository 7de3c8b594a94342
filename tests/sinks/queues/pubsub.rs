//! The rules and errors of Pub/Sub that its emulator lacks, on a strict mock.

use super::{event, values};
use crate::support::faults::denial::{ONE_ATTEMPT, outlast_denial};
use crate::support::load::{Load, Plan};
use crate::support::queues::QUICK;
use crate::support::queues::pubsub_mock::{DENIED, MockTopic, PubsubMock};
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually};

#[test]
fn each_request_has_one_ordering_key_and_kills_lose_nothing() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let mut relay = mock.relay(&bed, "");
    relay.start_ready();
    let plan = Plan {
        connections: 2,
        keys: 10,
        messages: 3000,
        batch: 100,
    };
    let load = Load::start_held(&bed, plan);
    for _ in 0..3 {
        load.allow(plan.messages / 3);
        eventually(DEADLINE, "some are published", || relay.published() >= 300);
        relay.sigkill();
        relay.start_ready();
    }
    let committed = load.finish();
    bed.wait_done_to_the_end(&relay);
    let state = mock.state();
    committed.account(&state.messages).assert_sound();
    assert!(state.request_sizes.iter().any(|size| *size > 1));
}

#[test]
#[ignore = "make test-all"]
fn ordering_decides_the_ordering_key_and_with_none_all_keys_share_a_request() {
    let long = "k".repeat(1000);
    let hash =
        Vec::from_iter(openssl::sha::sha256(format!("{long}{long}").as_bytes()).map(|byte| format!("{byte:02x}")))
            .concat();
    for (more, key) in [
        ("", Some(&*long)),
        (", ordering_key: '${aggregate_id}${aggregate_id}'", Some(&*hash)),
        (", ordering: source", Some("tailpost")),
        (", ordering: none, concurrency: 1", None),
    ] {
        let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
        let mut relay = mock.relay(&bed, more);
        relay.run_once();
        let others = (0..2500).map(|number| event("orders", &number.to_string(), "2"));
        let events = [event("orders", &long, "1"), Event::of("3")]
            .into_iter()
            .chain(others.filter(|_| key.is_none()));
        bed.app().emit_all(&Vec::from_iter(events)).unwrap();
        relay.run_once();
        let state = mock.state();
        let first = state
            .messages
            .iter()
            .find(|message| message.value_text() == Some("1"))
            .unwrap();
        assert_eq!((first.key_text(), first.header("df-event-type")), (key, Some("placed")));
        assert!(
            key.is_some() || state.request_sizes.iter().any(|size| *size > 1),
            "{:?}",
            state.request_sizes
        );
    }
}

#[test]
fn only_the_events_beyond_a_limit_or_against_the_schema_are_rejected() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let mut relay = mock.relay(&bed, "");
    relay.run_once();
    let good = |payload| event("orders", "k", payload);
    let events = [
        good("1").event_type("é".repeat(512)),
        good("90").event_type("é".repeat(513)),
        good("2"),
        good("\"bad\""),
        good("3"),
        event("9orders", "k", "91"),
        good(&format!("\"{}\"", "x".repeat(7_600_000))),
        good("4"),
    ];
    bed.app().emit_all(&events).unwrap();
    relay.run_once();
    assert_eq!(values(&mock.state().messages), ["1", "2", "3", "4"]);
    let letters = relay.letters("dead.sqlite");
    let details = Vec::from_iter(letters.iter().map(|row| row.letter.detail.as_str()));
    assert_eq!(details, ["refused", "refused", "unknown_topic", "too_large"]);
    assert!(
        format!("{:?}", letters[1]).contains("expected an object"),
        "{:?}",
        letters[1]
    );
}

#[test]
fn an_error_that_is_not_about_the_event_is_waited_for_and_uses_up_no_attempt() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let mut relay = mock.relay(&bed, "");
    relay.start_ready();
    bed.app().emit(&event("orders", "k", "0"));
    relay.wait_published(1);
    let errors = [
        (
            (429, "RESOURCE_EXHAUSTED", "Quota exceeded for quota metric"),
            "limits the rate",
        ),
        (
            (503, "UNAVAILABLE", "The service was unable to fulfill your request"),
            "503 UNAVAILABLE",
        ),
        (
            (400, "FAILED_PRECONDITION", "The Cloud KMS key is disabled"),
            "encryption key",
        ),
        (
            (
                400,
                "INVALID_ARGUMENT",
                "Invalid resource name given (name=topics/messages)",
            ),
            "Invalid resource name",
        ),
        (
            (
                404,
                "NOT_FOUND",
                "Requested project not found or user does not have access to it",
            ),
            "correct `project`",
        ),
        (
            (
                403,
                "PERMISSION_DENIED",
                "Request had insufficient authentication scopes.",
            ),
            "access scopes",
        ),
        ((404, "", ""), "404 in an unknown format"),
        ((200, "", ""), "200 in an unknown format"),
        (
            (401, "UNAUTHENTICATED", "Request had invalid authentication credentials"),
            "401 UNAUTHENTICATED",
        ),
    ];
    for (number, (error, told)) in (1..).zip(errors) {
        mock.state().error = Some(error);
        bed.app().emit(&event("orders", "k", &number.to_string()));
        relay.wait_log(told);
        mock.state().error = None;
        relay.wait_published(number + 1);
    }
    assert_eq!(values(&mock.state().messages).concat(), "0123456789");
}

#[test]
#[ignore = "make test-all"]
fn a_permission_that_is_taken_away_under_load_is_waited_for() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let allow = |is_allowed: bool| mock.state().error = (!is_allowed).then_some(DENIED);
    let committed = outlast_denial(&bed, &mut mock.relay(&bed, ""), "PERMISSION_DENIED", allow);
    committed.account(&mock.state().messages).assert_exact();
}

#[test]
fn check_bears_a_role_that_may_only_publish_and_a_role_without_that_right_halts() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let mut relay = mock.relay(&bed, "");
    relay.checked(0, &["accepts the credentials", "takes the account's messages"]);
    mock.state().error = Some(DENIED);
    relay.checked(1, &["may not publish"]);
    relay.start_ready();
    bed.app().emit(&event("orders", "k", "1"));
    relay.wait_halted(&["PERMISSION_DENIED", "roles/pubsub.publisher"]);
}

#[test]
fn the_events_for_a_new_topic_wait_for_its_subscription_although_it_has_a_retention() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    let mut relay = mock.relay(&bed, "");
    let file = std::fs::read_to_string(relay.pipeline_file()).unwrap();
    relay.rewrite(&file.edit(ONE_ATTEMPT, QUICK));
    mock.state().topic = MockTopic::Unsubscribed;
    relay.checked(0, &["has no subscription", "subscribe first"]);
    mock.state().topic = MockTopic::Subscribed;
    relay.start_ready();
    bed.app().emit(&event("orders", "k", "1"));
    relay.wait_published(1);
    mock.state().topic = MockTopic::Missing;
    bed.app().emit(&event("orders", "k", "2"));
    relay.wait_log("create it with a subscription");
    mock.state().topic = MockTopic::Unsubscribed;
    relay.wait_log("has no subscription yet");
    mock.state().topic = MockTopic::Subscribed;
    relay.wait_published(2);
    assert_eq!(values(&mock.state().messages), ["1", "2"]);
}

#[test]
fn a_failed_look_at_the_subscriptions_stops_nothing_and_is_repeated() {
    let (bed, mock) = (Bed::new(Db::Postgres), PubsubMock::start());
    mock.state().topic = MockTopic::Unsubscribed;
    let mut relay = mock.relay(&bed, "");
    relay.start_ready();
    relay.wait_log("has no subscription");
    mock.state().look_error = Some((503, "UNAVAILABLE", "The service was unable to fulfill your request"));
    bed.app().emit(&event("routed", "k", "1"));
    relay.wait_published(1);
    eventually(DEADLINE, "the next look", || {
        bed.app().emit(&event("routed", "k", "1"));
        relay.count_log("`routed` has no subscription") > 0
    });
}
