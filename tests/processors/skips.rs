//! Events that are not published, and how an operator sees them.

use crate::support::cli::tailpost;
use crate::support::relay::Relay;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Emit, Event, OUTBOX, TestBed, eventually, over_each};

fn status(relay: &Relay) -> String {
    tailpost(["status", "--http", &relay.http()]).stdout
}

/// The exit code and the lines of `tailpost alert check`.
fn alerts(relay: &Relay, options: &[&str]) -> (i32, String) {
    let http = relay.http();
    let ended = tailpost([&["alert", "check", "--fail-on-alert", "--http", &http], options].concat());
    (ended.code, ended.stdout)
}

over_each!(skips_by_policy_are_shown_by_reason_and_raise_an_alert: postgres, #[ignore] mysql, #[ignore] mariadb);
fn skips_by_policy_are_shown_by_reason_and_raise_an_alert(db: Db) {
    let bed = Bed::new(db);
    let pipeline = ANY_OUTBOX.edit("topic: '<topic>'", "topic: '<name>.${event_type}'");
    let mut relay = bed.relay(&format!("{pipeline}  errors: {{unroutable: skip}}\n"));
    relay.start_ready();
    let page = |relay: &Relay| relay.get("/").expect("the page").body;
    assert_eq!(alerts(&relay, &[]), (0, String::new()));
    assert!(page(&relay).contains("<section class=\"fine\""));

    bed.app().emit_all(&vec![Event::of("1"); 5]).unwrap();
    eventually(DEADLINE, "five skips", || relay.skipped("unroutable") == 5);
    let shown = status(&relay);
    let line = shown.lines().find(|line| line.starts_with("  skipped "));
    assert!(line.is_some_and(|line| line.contains("unroutable 5")), "{shown}");
    assert_eq!(relay.status()["pipelines"][0]["events"]["skipped"]["unroutable"], 5);
    assert_eq!(relay.metric("tailpost_events_skipped_by_policy_total", &[]), 5.0);
    let page = page(&relay);
    for part in ["<section class=\"warning\"", "<code>unroutable</code><b>5</b>"] {
        assert!(page.contains(part), "{part} is not in\n{page}");
    }
    let (code, lines) = alerts(&relay, &[]);
    assert!(code == 3 && lines.contains(": skipped: 5 events"), "{lines}");
    assert_eq!(alerts(&relay, &["--skipped", "6"]).0, 0);
}

#[test]
fn an_event_skipped_by_a_second_sink_raises_an_alert() {
    let (bed, target) = (Bed::new(Db::Postgres), Target::new(|_, _| Answer::Status(400)));
    let hook = format!("    - {{type: http, config: {{id: hook, url: '{}'}}}}", target.url());
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}{hook}\n  errors: {{rejected: skip}}\n"));
    relay.start_ready();
    bed.app().emit(&Event::of("1"));
    eventually(DEADLINE, "the alert", || {
        alerts(&relay, &[]).1.contains(": skipped: 1 event")
    });
    let shown = status(&relay);
    assert!(shown.contains("hook: published 0, skipped by policy 1"), "{shown}");
}

#[test]
fn each_almost_matching_prefix_warns_once_and_only_a_selected_non_transactional_message_is_invalid() {
    let bed = TestBed::new();
    let mut relay = bed.relay(OUTBOX);
    relay.start_ready();
    let mut app = bed.app();
    for prefix in ["outbox_v2", "heartbeat", "outbox.orders", "outbox_v2", "outbox"] {
        app.emit(prefix, "1");
    }
    bed.run("SELECT pg_logical_emit_message(false, 'heartbeat', '2')");
    app.emit("outbox", "3");
    relay.wait_published(2);
    relay.stop();
    assert_eq!(relay.count_log("nearly a selected one"), 2, "{}", relay.log());
    for prefix in ["outbox_v2", "outbox.orders"] {
        assert_eq!(relay.count_log(&format!("prefix=\"{prefix}\" selected=\"outbox\"")), 1);
    }

    bed.run("SELECT pg_logical_emit_message(false, 'outbox', '4')");
    app.emit("outbox", "5");
    relay.start();
    relay.wait_halted(&["may have rolled back", "allow_non_transactional: true"]);
    assert_eq!(bed.values(2), ["1", "3"]);
}

over_each!(a_deltaforge_pipeline_skips_an_outbox_that_its_tables_setting_does_not_list: mysql, #[ignore] mariadb);
fn a_deltaforge_pipeline_skips_an_outbox_that_its_tables_setting_does_not_list(db: Db) {
    let (bed, other) = (Bed::new(db), Bed::new(db));
    let pipeline = ANY_OUTBOX.edit("tailpost/v1", "deltaforge/v1");
    let selection = "tables: [<name>.outbox], outbox: {tables: ['*.outbox']}";
    let mut relay = bed.relay(&pipeline.edit("outbox: {<outbox>}", selection));
    other.app().emit(&Event::of("100"));
    other.app().emit(&Event::of("101"));
    bed.app().emit(&Event::of("1"));
    relay.run_once();
    assert_eq!(bed.values(1), ["1"]);
    assert_eq!(
        relay.count_log(&other.fill("table=<name>.outbox")),
        1,
        "{}",
        relay.log()
    );
}
