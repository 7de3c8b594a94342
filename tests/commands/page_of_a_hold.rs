//! An operator repairs a held event from the status page alone, in a real browser. A halted pipeline shows no old figure.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use regex::Regex;

use crate::support::beds::held_events::{HOLD_ERROR, arrived_ids, create_small_topic, payload_of_size, wait_held};
use crate::support::browser::Browser;
use crate::support::cli::tailpost;
use crate::support::faults::remedy::run_command;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, Event, eventually};

const TOKEN: &str = "the-token";
const ALARM: &str = "section > header + .alarm";

fn order_event(id: &str, customer: u32, bytes: u64) -> Event {
    Event::of(payload_of_size(bytes))
        .id(id)
        .key(format!("customer-{customer}"))
        .event_type("OrderPlaced")
}

/// Loads the page without automatic reloading, and returns its visible text.
fn read_page(browser: &mut Browser, relay: &Relay, query: &str) -> String {
    // Without this step, the wait for the address could end on the page that was loaded before.
    browser.open("about:blank");
    browser.open(&format!("http://{}/?refresh=off{query}", relay.http()));
    browser.texts("body").remove(0)
}

/// Loads the page until it has this text.
fn wait_for_text(browser: &mut Browser, relay: &Relay, text: &str) {
    eventually(DEADLINE, &format!("the page has `{text}`"), || {
        read_page(browser, relay, "").contains(text)
    });
}

/// The groups of the pattern's first match.
fn find<const N: usize>(pattern: &str, text: &str) -> [String; N] {
    let found = Regex::new(pattern).unwrap().captures(text);
    let (_, groups) = found.unwrap_or_else(|| panic!("no `{pattern}` in {text}")).extract();
    groups.map(str::to_owned)
}

/// Checks the facts about a hold of this event and two later events.
fn assert_page_describes_hold(browser: &mut Browser, id: &str, written_at: Timestamp) {
    assert_eq!(browser.texts("section > header .badge"), ["✕ holding"]);
    let cause = browser.texts(&format!("{ALARM} .cause")).remove(0);
    let named = format!("3 events are held, because event {id} of type OrderPlaced cannot be sent");
    assert!(cause.starts_with(&named), "{cause}");
    let flow = browser.texts(".flow").remove(0);
    assert!(flow.contains("3 held"), "{flow}");

    let facts = browser.texts(".facts").remove(0);
    assert!(
        facts.contains(&format!("id {id}, type OrderPlaced, with 2 events behind it")),
        "{facts}"
    );
    let [until] = find("3 events, until (.{19}) UTC at most", &facts);
    let until = TimeZone::UTC.to_timestamp(until.parse::<DateTime>().unwrap()).unwrap();
    let held_at = (until - SignedDuration::from_hours(12)).as_second();
    assert!(
        (written_at.as_second()..=Timestamp::now().as_second()).contains(&held_at),
        "{facts}"
    );
}

fn assert_key_needs_token(browser: &mut Browser, relay: &Relay, key: &str) {
    for (password, query, is_shown) in [(TOKEN, "&keys=show", true), (TOKEN, "", false), ("wrong", "", false)] {
        browser.log_in(password);
        let page = read_page(browser, relay, query);
        assert_eq!(page.contains(&format!("key {key}, with")), is_shown, "{page}");
        let markup = browser.value("document.documentElement.outerHTML").to_string();
        assert_eq!(markup.contains(key), is_shown, "{markup}");
    }
    let refused = relay.get("/?keys=show").expect("the page");
    assert!(refused.code == 401 && !refused.body.contains(key), "{refused:?}");
}

/// Waits until the page that reloads itself shows a ready pipeline.
fn wait_ready_on_page(browser: &mut Browser, relay: &Relay) {
    browser.open(&format!("http://{}/", relay.http()));
    browser.wait_for("document.title == 'tailpost: 1 of 1 ready'");
    let page = read_page(browser, relay, "");
    assert!(!page.contains("are held") && !page.contains("behind it"), "{page}");
}

#[test]
fn the_remedies_on_the_page_end_the_holds_of_oversized_events() {
    let bed = Bed::new(Db::Postgres);
    create_small_topic(&bed);
    let mut relay = Relay::new(&bed.name, &bed.fill(ANY_OUTBOX)).env("TAILPOST_HTTP_TOKEN", TOKEN);
    relay.expect_error(HOLD_ERROR);
    relay.start_ready();
    let mut browser = Browser::start();
    let hold = |browser: &mut Browser, ids: [&str; 3], customer, bytes| {
        let written_at = Timestamp::now();
        for (id, bytes) in ids.into_iter().zip([bytes, 0, 0]) {
            bed.app().emit(&order_event(id, customer, bytes));
        }
        wait_for_text(browser, &relay, "3 events are held");
        assert_page_describes_hold(browser, ids[0], written_at);
    };

    hold(&mut browser, ["a1", "a2", "a3"], 1, 60_000);
    browser.screenshot("hold");
    assert_key_needs_token(&mut browser, &relay, "customer-1");
    let alarm = browser.texts(ALARM).remove(0);
    let [bytes, topic] = find(r"a record of (\d+) bytes for topic (\S+) ", &alarm);
    let [setting] = find(r"What to do .*?(max\.message\.bytes).*the hold ends by itself", &alarm);
    bed.kafka.alter_topic(&topic, &[(&setting, &bytes)]);
    wait_ready_on_page(&mut browser, &relay);
    assert_eq!(browser.texts("section > header .badge"), ["✓ streaming"]);
    bed.values(3);

    hold(&mut browser, ["b1", "b2", "b3"], 2, 200_000);
    let commands = browser.texts(&format!("{ALARM} .remedy code"));
    let command = commands.iter().find(|code| code.starts_with("tailpost give-up"));
    let variables = format!("TAILPOST_HTTP={} TAILPOST_HTTP_TOKEN={TOKEN}", relay.http());
    run_command(
        &format!("`export {variables}; {}`", command.expect("a command")),
        "export",
    );
    wait_ready_on_page(&mut browser, &relay);
    assert_eq!(browser.texts("section > header .badge"), ["! dead letters"]);
    bed.values(5);
    assert_eq!(arrived_ids(&bed), ["a1", "a2", "a3", "b2", "b3"]);
    wait_held(&relay, 0);
}

#[test]
fn a_halted_pipeline_shows_no_old_figure_as_current() {
    let bed = Bed::new(Db::Postgres);
    create_small_topic(&bed);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}  errors: {{rejected: halt}}\n"));
    relay.expect_error("pipeline failed");
    relay.start_with(&["--watch"]);
    relay.wait_ready();
    let mut browser = Browser::start();
    wait_for_text(&mut browser, &relay, "the server keeps");
    wait_for_text(&mut browser, &relay, "B to deliver");

    bed.app().emit(&order_event("a1", 1, 60_000));
    relay.wait_not_ready("errors.rejected: halt");
    bed.app().emit(&order_event("b1", 2, 0));
    wait_for_text(&mut browser, &relay, "✕ failed");
    assert_eq!(browser.texts(".box p")[..2], ["? not known", "? not known"]);
    let page = browser.texts("body").remove(0);
    assert!(
        !page.contains("the server keeps") && !page.contains("customer-"),
        "{page}"
    );

    let status = tailpost(["status", "--http", &relay.http()]).stdout;
    for subject in ["pending", "lag"] {
        find::<0>(&format!(r"(?m)^\s*{subject} +not known"), &status);
    }
    find::<0>("server keeps +last seen: ", &status);
    let metrics = relay.get("/metrics").expect("the metrics").body;
    for name in ["source_lag_bytes", "pending_bytes", "pending_events", "retained_bytes"] {
        assert!(!metrics.contains(&format!("\ntailpost_{name}{{")), "{name}: {metrics}");
    }
}
