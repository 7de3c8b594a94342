//! The thresholds that an alert file sets.

use std::collections::HashMap;

use secrecy::ExposeSecret;
use tailpost_config::{AlertFile, load_alerts};

use super::*;

fn load(text: &str) -> Result<AlertFile, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("alerts.yaml");
    std::fs::write(&path, text).unwrap();
    let environment = HashMap::from([("HOOK".to_owned(), "https://hooks.example/secret".to_owned())]);
    load_alerts(&path, &environment).map_err(|error| error.to_string())
}

#[test]
fn every_key_of_the_alert_file_sets_its_threshold() {
    let file = load(
        "dead_letters: 5\nrestarts: off\npending_events: 1000\noldest_unpublished: 1h\nstalled: 30s\nlag: 2GiB\n\
         skipped: 7\nwebhook: ${HOOK}\n",
    )
    .unwrap();
    let expected = AlertThresholds {
        dead_letters: AlertLimit::At(5),
        skipped: AlertLimit::At(7),
        restarts: AlertLimit::Off,
        retrying: AlertLimit::At(50),
        pending_events: AlertLimit::At(1000),
        oldest_unpublished: AlertLimit::At(Duration::from_secs(3600)),
        stalled: AlertLimit::At(Duration::from_secs(30)),
        lag: AlertLimit::At(2 << 30),
    };
    assert_eq!(AlertThresholds::default().with_overrides(&file.overrides), expected);
    assert_eq!(
        file.webhook.as_ref().unwrap().expose_secret(),
        "https://hooks.example/secret"
    );
    assert!(!format!("{file:?}").contains("secret"));
    let nothing = load("stalled: 5m").unwrap();
    let expected = AlertThresholds {
        stalled: AlertLimit::At(Duration::from_secs(300)),
        ..AlertThresholds::default()
    };
    assert_eq!(AlertThresholds::default().with_overrides(&nothing.overrides), expected);
}

#[test]
fn every_error_in_the_alert_file_is_reported_with_its_line() {
    let error =
        load("dead_letters: 0\nrestart: 5\npending_events: many\noldest_unpublished: 15\nlag: 1XB\nwebhook: 5\n")
            .unwrap_err();
    for place in [
        ":1:15: dead_letters: expected a whole number, 1 or more, found 0",
        ":2:1: restart: unknown key",
        "did you mean `restarts`?",
        ":3:17: pending_events: expected a whole number",
        ":4:21: oldest_unpublished: expected a duration",
        ":5:6: lag: expected a size",
        ":6:10: webhook: expected a URL as text",
    ] {
        assert!(error.contains(place), "{place} is not in\n{error}");
    }
    assert!(load("").unwrap_err().contains("expected a mapping"));
}
