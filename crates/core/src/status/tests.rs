use super::*;
use crate::dead_letter::DeadLetterReason;
use crate::progress::SettledCounts;

fn status() -> Arc<PipelineStatus> {
    PipelineStatus::with_single_sink("p", "k", None, Default::default(), Default::default())
}

fn waiting(reason: &str) -> State {
    State::Waiting {
        reason: reason.to_owned().into(),
    }
}

#[test]
fn the_paused_state_overrides_running_states_but_not_draining_or_stopped() {
    let status = status();
    assert!(status.set_paused(true));
    assert!(!status.set_paused(true), "it is paused already");
    for (state, shown, ready) in [
        (State::Starting, State::Paused, "paused; starting"),
        (State::Streaming, State::Paused, "paused"),
        (waiting("refused"), State::Paused, "paused; waiting: refused"),
        (State::Draining, State::Draining, "draining"),
        (State::Stopped, State::Stopped, "stopped"),
    ] {
        status.enter_state(state.clone());
        let snapshot = status.snapshot();
        assert_eq!((&snapshot.state, snapshot.paused), (&shown, true));
        assert_eq!(snapshot.ready.map_err(|why| why.line()), Err(ready.to_owned()));
        assert_eq!(status.state(), state, "what its parts see");
    }
    assert!(status.set_paused(false));
    status.enter_state(State::Streaming);
    assert_eq!(status.snapshot().ready, Ok(()));
}

#[test]
fn readiness_lists_the_reason_of_each_failing_part() {
    let status = status();
    status.enter_state(State::Streaming);
    status.set_sink_problem(Some("no broker".into()));
    status.set_checkpoint_problem(Some("disk full".into()));
    let snapshot = status.snapshot();
    assert_eq!(
        snapshot.ready.map_err(|why| why.line()),
        Err("no broker; disk full".to_owned())
    );
    let parts: Vec<PipelinePart> = snapshot.not_ready.iter().map(|found| found.part).collect();
    assert_eq!(parts, [PipelinePart::Sink, PipelinePart::Checkpoint]);
    status.record_component_retry(PipelinePart::Sink, Duration::from_secs(1));
    status.enter_state(waiting("fenced"));
    assert_eq!(status.snapshot().not_ready[0].part, PipelinePart::Sink);
}

#[test]
fn consecutive_retries_are_counted_until_the_failed_part_recovers() {
    let status = status();
    let attempt = |status: &PipelineStatus| status.snapshot().retry.map(|retry| retry.attempt);
    assert_eq!(attempt(&status), None);
    for expected in 1..=3 {
        status.record_component_retry(PipelinePart::Source, Duration::from_secs(1));
        status.enter_state(waiting("refused"));
        assert_eq!(attempt(&status), Some(expected));
    }
    status.record_stream_start();
    assert_eq!(attempt(&status), None, "nothing is waited for");
    status.record_component_retry(PipelinePart::Sink, Duration::from_secs(1));
    status.enter_state(waiting("fenced"));
    assert_eq!(attempt(&status), Some(1));
    // A streaming source does not mean that the sink has recovered.
    status.record_stream_start();
    status.record_component_retry(PipelinePart::Sink, Duration::from_secs(1));
    status.enter_state(waiting("fenced"));
    assert_eq!(attempt(&status), Some(2));
}

#[test]
fn a_new_reason_for_the_same_state_keeps_its_start_time() {
    let status = status();
    status.enter_state(waiting("refused"));
    let since = status.snapshot().since;
    status.enter_state(waiting("timed out"));
    let snapshot = status.snapshot();
    assert_eq!(snapshot.since, since);
    assert_eq!(snapshot.state, waiting("timed out"));
    assert_eq!(snapshot.last_error, Some("timed out".into()));
    assert!(snapshot.last_error_at.is_some());
}

/// A pipeline with three sinks and a quorum of two.
fn of_three() -> Arc<PipelineStatus> {
    let further = ["b", "c"].map(|id| {
        Arc::new(PipelineStatus {
            required: false,
            ..PipelineStatus::with_defaults("p", id)
        })
    });
    Arc::new(PipelineStatus {
        required: false,
        quorum: Some(2),
        further: further.into(),
        ..PipelineStatus::with_defaults("p", "a")
    })
}

#[test]
fn with_a_quorum_policy_readiness_and_lag_ignore_a_failing_sink_until_the_quorum_is_lost() {
    let status = of_three();
    status.enter_state(State::Streaming);
    status.set_sink_problem(Some("gone".into()));
    status.set_in_flight(5, 50, Some(0));
    status.secondary_sink_statuses()[0].set_in_flight(2, 20, Some(i64::MAX));
    let snapshot = status.snapshot();
    assert_eq!(snapshot.ready, Ok(()));
    assert_eq!((snapshot.in_flight_records, snapshot.in_flight_bytes), (2, 20));
    assert_eq!(snapshot.lag_seconds, 0.0);
    status.secondary_sink_statuses()[1].set_sink_down_reason(Some("full".into()));
    let reason = status.snapshot().ready.unwrap_err();
    assert!(
        reason
            .line()
            .ends_with("`commit_policy` needs 2 working sinks, but has only 1: sink `a`: gone; sink `c`: full"),
        "{reason:?}"
    );
    status.secondary_sink_statuses()[1].set_in_flight(1, 10, Some(0));
    assert!(status.snapshot().lag_seconds > 0.0);
}

#[test]
fn recent_dead_letters_are_summed_over_all_sinks() {
    let status = of_three();
    let dead_lettered = |count| WatermarkProgress {
        settled: SettledCounts {
            dead_lettered: [(DeadLetterReason::PoisonMessage, count)].into(),
            ..SettledCounts::default()
        },
        ..WatermarkProgress::default()
    };
    status.record_finished_events(&dead_lettered(7));
    assert_eq!(status.snapshot().dead_letters_of_late, 0, "nobody asked");
    status.start_counting_recent_dead_letters(Duration::from_secs(3600));
    status.record_finished_events(&dead_lettered(1));
    status.secondary_sink_statuses()[1].record_finished_events(&dead_lettered(2));
    assert_eq!(status.snapshot().dead_letters_of_late, 3);
}

#[test]
fn a_retry_is_shown_for_its_sink_and_cleared_when_the_sink_is_gone() {
    let status = of_three();
    let retry = SinkRetry {
        attempts: 3,
        at: SystemTime::now(),
        keys: 1,
        is_reached: true,
        is_denied: false,
    };
    let further = &status.secondary_sink_statuses()[0];
    further.record_failed_delivery(Some((retry, &"answers 500".into())), &"answers 500".into());
    let of_sinks = || {
        status
            .snapshot()
            .sinks
            .iter()
            .map(|sink| sink.retry)
            .collect::<Vec<_>>()
    };
    assert_eq!(of_sinks(), [None, Some(retry), None]);
    status.secondary_sink_statuses()[0].set_sink_down_reason(Some("forbidden".into()));
    assert_eq!(of_sinks(), [None; 3]);
}

#[test]
fn sink_counts_and_totals_in_a_snapshot_agree_during_concurrent_updates() {
    let status = status();
    std::thread::scope(|scope| {
        let counting = scope.spawn(|| {
            for _ in 0..20_000 {
                status.update_totals(|totals| {
                    totals.received += 1;
                    totals.published += 1;
                });
            }
        });
        while !counting.is_finished() {
            let snapshot = status.snapshot();
            assert_eq!(snapshot.sinks[0].published, snapshot.totals.published);
        }
    });
}
