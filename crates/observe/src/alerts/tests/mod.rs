mod deployed;
mod file;

use tailpost_core::report::Diagnosis;

use super::*;
use crate::report::{Pending, States};

fn streaming() -> PipelineReport {
    PipelineReport {
        name: "orders".to_owned(),
        source: State::Streaming,
        ready: true,
        since: 1000,
        ..PipelineReport::default()
    }
}

fn found(pipeline: PipelineReport, now: u64) -> Vec<(AlertKind, String)> {
    let report = Report {
        now,
        pipelines: vec![pipeline],
        ..Report::default()
    };
    let alerts = find_alerts(&report, &AlertThresholds::default());
    alerts
        .into_iter()
        .map(|alert| (alert.alert, alert.text.line()))
        .collect()
}

fn kinds(pipeline: PipelineReport, now: u64) -> Vec<AlertKind> {
    found(pipeline, now).into_iter().map(|(kind, _)| kind).collect()
}

#[test]
fn an_alert_fires_at_its_threshold_and_not_below() {
    let states = |dead, events_read| States {
        dead,
        pending: Pending {
            events_read,
            bytes: None,
        },
        ..States::default()
    };
    assert_eq!(kinds(streaming(), 1_000_000), []);
    for (below, at, kind) in [
        (
            PipelineReport {
                states: states(5, 0),
                ..streaming()
            },
            PipelineReport {
                open_dead_letters: 1,
                ..streaming()
            },
            AlertKind::DeadLetters,
        ),
        (
            PipelineReport {
                states: states(0, 199),
                oldest_unpublished_seconds: 60.0,
                ..streaming()
            },
            PipelineReport {
                states: states(0, 200),
                oldest_unpublished_seconds: 60.0,
                ..streaming()
            },
            AlertKind::PendingEvents,
        ),
        (
            PipelineReport {
                restarts: 49,
                ..streaming()
            },
            PipelineReport {
                restarts: 50,
                ..streaming()
            },
            AlertKind::Restarts,
        ),
        (
            PipelineReport {
                oldest_unpublished_seconds: 899.9,
                ..streaming()
            },
            PipelineReport {
                oldest_unpublished_seconds: 900.0,
                ..streaming()
            },
            AlertKind::OldestUnpublished,
        ),
        (
            PipelineReport {
                stalled_seconds: 599.0,
                ..streaming()
            },
            PipelineReport {
                stalled_seconds: 600.0,
                ..streaming()
            },
            AlertKind::Stalled,
        ),
        (
            PipelineReport {
                lag_bytes: Some((1 << 30) - 1),
                ..streaming()
            },
            PipelineReport {
                lag_bytes: Some(1 << 30),
                ..streaming()
            },
            AlertKind::Lag,
        ),
    ] {
        assert_eq!(kinds(below, 1000), []);
        assert_eq!(kinds(at, 1000), [kind]);
    }
}

#[test]
fn a_failed_pipeline_alerts_at_once_and_a_waiting_pipeline_after_10_minutes() {
    let failed = PipelineReport {
        source: State::Failed {
            reason: "slot lost".into(),
        },
        ready: false,
        ..streaming()
    };
    assert_eq!(found(failed, 1000), [(AlertKind::Failed, "slot lost".to_owned())]);
    let waiting = PipelineReport {
        source: State::Waiting {
            reason: "refused".into(),
        },
        ready: false,
        not_ready_because: Some("waiting: refused".into()),
        ..streaming()
    };
    assert_eq!(found(waiting.clone(), 1599), []);
    assert_eq!(
        found(waiting, 1600),
        [(
            AlertKind::Down,
            "not streaming for 10 min 0 s: waiting: refused".to_owned()
        )]
    );
    // Another instance does the work, or an operator paused the pipeline on purpose.
    for source in [
        State::StandBy {
            reason: "in use".into(),
        },
        State::Paused,
        State::Draining,
        State::Stopped,
    ] {
        let pipeline = PipelineReport { source, ..streaming() };
        assert_eq!(found(pipeline, 1_000_000), []);
    }
}

#[test]
fn skipping_a_no_longer_selected_event_alerts_but_skipping_an_unrelated_prefix_does_not() {
    let skipping = |reason: SkipReason, left_out: Option<&str>| {
        let mut pipeline = streaming();
        pipeline.events.skipped.insert(reason.label().to_owned(), 1);
        pipeline.left_out = left_out.map(Diagnosis::from);
        found(pipeline, 1000)
    };
    assert_eq!(skipping(SkipReason::ForeignPrefix, Some("of this")), []);
    assert_eq!(skipping(SkipReason::LeftOut, None), [], "the change is confirmed");
    let [(AlertKind::LeftOut, text)] = &skipping(SkipReason::LeftOut, Some("of this"))[..] else {
        panic!("expected only the alert `left_out`")
    };
    assert_eq!(text, "1 event was skipped, because of this");
}

#[test]
fn a_disabled_threshold_raises_no_alert() {
    let overrides = AlertOverrides {
        dead_letters: Some(AlertLimit::Off),
        ..AlertOverrides::default()
    };
    let report = Report {
        pipelines: vec![PipelineReport {
            open_dead_letters: u64::MAX,
            ..streaming()
        }],
        ..Report::default()
    };
    assert_eq!(
        find_alerts(&report, &AlertThresholds::default().with_overrides(&overrides)),
        []
    );
    let [alert] = &find_alerts(&report, &AlertThresholds::default())[..] else {
        panic!("one alert")
    };
    assert!(
        alert
            .to_line()
            .starts_with("orders: dead_letters: 18446744073709551615 dead letters are open")
    );
}

#[test]
fn each_alert_kind_serializes_to_its_name() {
    for kind in AlertKind::ALL {
        assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
    }
}

#[test]
fn a_burst_raises_the_pending_alert_only_once_its_events_have_waited() {
    for (seconds, expected) in [(0.1, vec![]), (59.0, vec![]), (60.0, vec![AlertKind::PendingEvents])] {
        let mut pipeline = streaming();
        pipeline.states.claimed = 5000;
        pipeline.states.pending.events_read = 5000;
        pipeline.oldest_unpublished_seconds = seconds;
        let alerts = find_pipeline_alerts(&pipeline, pipeline.since, &AlertThresholds::default());
        assert_eq!(alerts.iter().map(|alert| alert.alert).collect::<Vec<_>>(), expected);
    }
}
