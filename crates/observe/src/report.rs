//! The JSON document that `/status` serves, and that `tailpost status` and `tailpost alert` read.
//!
//! Times are in seconds since 1970, and ages and delays in seconds. Unknown
//! values are null.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tailpost_core::report::plural::{agree, count_of};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::skip::SkipReason;
use tailpost_facts::group_view::GroupView;
use tailpost_facts::histogram::Histogram;
use tailpost_facts::{
    BusyKey, DeadLetterCounts, FailedAttempts, Hold, KeptRows, MarkProgress, OutboxSize, PipelinePart, RetainedLog,
    SinkRetry, State,
};

use super::problems::Problem;
use super::ready::ReadinessLimits;
use super::status::readiness::NotReady;
use super::status::{Counters, PipelineStatus};

/// The status report of one process.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Report {
    pub version: String,
    /// The time at which the report was made, in seconds since 1970.
    pub now: u64,
    pub pipelines: Vec<PipelineReport>,
    pub invalid_files: Vec<super::pipeline_registry::InvalidFile>,
    /// The slots that deleted pipeline files have left behind.
    pub abandoned_slots: Vec<super::pipeline_registry::AbandonedSlot>,
    /// `None` unless the process runs with `--group`. `pipelines` then has only the pipelines of this machine.
    pub group: Option<GroupView>,
}

/// The status report of one pipeline.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PipelineReport {
    pub name: String,
    pub(crate) tenant: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// Whether the pipeline runs with `--dev`.
    pub(crate) dev: bool,
    pub source: State,
    /// The time at which the pipeline entered its current state, in seconds since 1970.
    pub since: u64,
    pub ready: bool,
    pub not_ready_because: Option<Diagnosis>,
    /// The reasons why the pipeline is not ready, each with the part that it concerns.
    pub(crate) not_ready: Vec<NotReady>,
    /// Each failure once, with its cause and its remedy apart.
    pub(crate) problems: Vec<Problem>,
    /// One message for each selected table whose changes do not arrive as the pipeline file specifies.
    pub not_captured: Vec<Diagnosis>,
    /// The refusals of logins and rights that have worked before.
    pub(crate) denied: Vec<Diagnosis>,
    /// Names the tables and prefixes that were removed from the pipeline file, with the remedy; `None` if there are none,
    /// or an operator has confirmed the removal.
    pub left_out: Option<Diagnosis>,
    /// Whether such events were skipped before the present connection.
    pub(crate) left_out_earlier: bool,
    /// `None` unless events are held.
    pub hold: Option<Hold>,
    /// Says why the next container will start without a checkpoint.
    pub(crate) temporary_checkpoint: Option<Diagnosis>,
    /// `None` without a cleanup, and before its first count.
    pub kept_rows: Option<KeptRows>,
    /// `None` without `marks`, and on a standby instance.
    pub marks: Option<MarkProgress>,
    /// When the pipeline last began a refill, in seconds since 1970.
    pub(crate) last_refill: Option<u64>,
    /// Number of stored dead letters that no replay has delivered, at the last count.
    pub(crate) open_dead_letters: u64,
    /// Whether an operator has paused the pipeline, regardless of its state.
    pub paused: bool,
    /// Whether the pipeline is paused and all sent records are settled, so that nothing more is delivered.
    pub(crate) at_rest: bool,
    pub last_error: Option<Diagnosis>,
    /// The remedy for `last_error`.
    pub(crate) last_error_remedy: Option<String>,
    pub(crate) last_error_at: Option<u64>,
    pub retry: Option<RetryReport>,
    pub(crate) states: States,
    pub(crate) published_per_second: f64,
    pub events: Events,
    /// Number of records that were sent and are not settled. A pause or a stop waits for these records.
    pub(crate) in_flight_records: u64,
    pub(crate) in_flight_bytes: u64,
    pub(crate) lag_bytes: Option<u64>,
    pub(crate) lag_seconds: f64,
    pub(crate) oldest_unpublished_seconds: f64,
    pub(crate) oldest_event: Option<OldestEvent>,
    pub(crate) stalled_seconds: f64,
    pub positions: PositionsReport,
    /// The complete checkpoint, as text.
    pub(crate) saved_position: Option<String>,
    pub(crate) checkpoint_age_seconds: Option<f64>,
    /// `None` unless the checkpoint is in a backfill.
    pub backfill: Option<BackfillReport>,
    pub(crate) server_keeps: Option<RetainedLog>,
    /// Whether PostgreSQL is decoding a transaction on its disk.
    pub(crate) decoding_large_transaction: bool,
    /// The sinks, the leading sink first. The pipeline's counts refer to the leading sink, and its ages are the worst
    /// among the required sinks.
    pub sinks: Vec<SinkReport>,
    pub restarts: u64,
    pub(crate) accepted_gaps: u64,
    #[serde(skip)]
    pub(crate) measured: Measurements,
}

/// The progress of a backfill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillReport {
    pub rows: u64,
    /// The number of rows at the start; `None` until they are counted.
    pub total: Option<u64>,
}

/// The status report of one sink.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct SinkReport {
    pub id: String,
    /// Whether the checkpoint always waits for this sink. False for optional sinks and quorum members.
    pub required: bool,
    /// Why the sink is not accepting records at the moment.
    pub(crate) trouble: Option<Diagnosis>,
    /// Whether the sink has a fault that needs a person, while the pipeline goes on.
    pub has_failed: bool,
    /// Set while the target refuses every event in the same way.
    pub(crate) refuses_all: Option<Diagnosis>,
    pub(crate) busy_key: Option<BusyKey>,
    /// Why the target or its consumers have dropped events since the last reload.
    pub(crate) dropped: Vec<Diagnosis>,
    pub retry: Option<SinkRetryReport>,
    /// The oldest few of the events that are being retried.
    pub(crate) retried_events: Vec<RetriedEvent>,
    pub published: u64,
    /// Number of published events that the target says it dropped as repeats.
    pub dropped_repeats: u64,
    pub(crate) dead: u64,
    /// Number of events that this sink did not get because an error policy skipped them.
    pub(crate) skipped_by_policy: u64,
    /// Number of events that this sink missed because the pipeline does not wait for it.
    pub lost: u64,
    /// Number of events that wait in the database's log for this sink, while another sink has them.
    #[serde(default)]
    pub(crate) behind: u64,
    pub(crate) in_flight_records: u64,
    pub(crate) oldest_unpublished_seconds: f64,
    /// The event that has waited longest; `None` while events flow without delay.
    #[serde(skip)]
    pub(crate) oldest_event: Option<OldestEvent>,
    /// Whether the sink still counts as ready: its only problem is retries at a reachable target, within `--ready-max-attempts`.
    #[serde(skip)]
    pub(crate) has_only_tolerated_retries: bool,
    #[serde(skip)]
    pub(crate) counters: Counters,
}

/// The oldest event that a sink has not published, as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OldestEvent {
    pub id: Option<String>,
    pub position: String,
    pub sink: String,
    pub target: Option<String>,
    pub attempts: u32,
    /// The key of an event that is being retried.
    pub key: Option<String>,
    pub last_error: Option<Diagnosis>,
}

/// An event that a sink is retrying. `/status` lists only the oldest such events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetriedEvent {
    pub id: Option<String>,
    pub key: Option<String>,
    pub attempts: u32,
    pub last_error: Diagnosis,
}

impl From<&FailedAttempts> for RetriedEvent {
    fn from(failed: &FailedAttempts) -> Self {
        Self {
            id: failed.event_id.clone(),
            key: failed.key.clone(),
            attempts: failed.count,
            last_error: failed.last_error.clone(),
        }
    }
}

/// The values that only the metrics, the graphs and the readiness limits use.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Measurements {
    pub delivery: Histogram,
    pub end_to_end: Histogram,
    /// The retry delays of all sinks and the source.
    pub retry_delays: Histogram,
    pub confirmed_age_seconds: Option<f64>,
    /// The dead letters of all sinks within the period of `--ready-max-dead-letters`.
    pub recent_dead_letters: u64,
    pub stored_dead_letters: Option<DeadLetterCounts>,
    pub outbox_sizes: Vec<OutboxSize>,
    /// Bytes of log that PostgreSQL keeps for `replay.keep`.
    pub replay_kept_bytes: Option<u64>,
    pub notes_bytes: Option<u64>,
}

/// The next retry that a pipeline is waiting for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RetryReport {
    pub part: PipelinePart,
    /// The number of consecutive failures, starting at 1.
    pub(crate) attempt: u32,
    pub(crate) next_at: u64,
    pub(crate) next_in_seconds: f64,
    /// The id of the sink that is retrying a delivery; null if a whole part of the pipeline is being restarted.
    pub sink: Option<String>,
    /// Number of ordering keys that are blocked by the retried deliveries.
    pub keys: Option<u64>,
}

/// A sink's retries, represented by the delivery with the most attempts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SinkRetryReport {
    /// The number of consecutive failed attempts, starting at 1.
    pub(crate) attempt: u32,
    pub(crate) next_at: u64,
    /// Seconds until the next attempt; 0 while the attempt is running or waiting for a free slot.
    pub(crate) next_in_seconds: f64,
    /// Number of blocked ordering keys. Each event without a key counts as one.
    pub keys: u64,
    /// Whether the target answers and allows access, and only one key is blocked. Only the page uses this.
    #[serde(skip)]
    pub(crate) may_be_fault_of_event: bool,
}

impl From<SinkRetry> for SinkRetryReport {
    fn from(retry: SinkRetry) -> Self {
        Self {
            attempt: retry.attempts,
            next_at: unix_seconds(retry.at),
            next_in_seconds: seconds_until(retry.at),
            keys: retry.keys,
            may_be_fault_of_event: retry.is_reached && !retry.is_denied && retry.keys == 1,
        }
    }
}

/// Event counts by state. Each event is in exactly one state.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct States {
    pub pending: Pending,
    /// Number of events in flight.
    pub claimed: u64,
    /// Number of events that the sink has acknowledged since the process started.
    pub published: u64,
    /// Number of dead letters since the process started.
    pub dead: u64,
}

/// The part of the database's log that the relay has not taken yet. It is measured in bytes, because unread events
/// cannot be counted.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub bytes: Option<u64>,
    /// Number of pending events that the source has already read.
    pub events_read: u64,
}

/// Event counts since the process started.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Events {
    pub received: u64,
    pub published: u64,
    /// Number of skipped events, by reason.
    pub skipped: BTreeMap<String, u64>,
    /// Number of dead letters, by reason.
    pub dead_lettered: BTreeMap<String, u64>,
    pub(crate) in_flight: u64,
    pub(crate) failed_deliveries: u64,
}

/// The pipeline's positions, each an LSN or a binlog file and offset. Each field is at or before the field above it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PositionsReport {
    pub read: Option<String>,
    pub(crate) acked: Option<String>,
    pub saved: Option<String>,
    /// The position last confirmed to PostgreSQL. MySQL and MariaDB have no confirmation.
    pub confirmed: Option<String>,
}

impl Report {
    pub(crate) fn from_pipelines<'a>(
        pipelines: impl IntoIterator<Item = &'a PipelineStatus>,
        bounds: &ReadinessLimits,
    ) -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            now: unix_seconds(SystemTime::now()),
            pipelines: pipelines
                .into_iter()
                .map(|status| PipelineReport::from_status(status, bounds))
                .collect(),
            invalid_files: Vec::new(),
            abandoned_slots: Vec::new(),
            group: None,
        }
    }

    /// Whether all pipelines are ready. There must be at least one pipeline, or else a group that works.
    pub fn is_ready(&self) -> bool {
        let has_purpose = match &self.group {
            Some(group) => group.not_ready_because.is_none(),
            None => !self.pipelines.is_empty(),
        };
        has_purpose && self.pipelines.iter().all(|pipeline| pipeline.ready)
    }
}

impl PipelineReport {
    pub(super) fn describe_open_dead_letters(&self) -> Option<Diagnosis> {
        let count = self.open_dead_letters;
        (count > 0).then(|| {
            diagnosis!(
                "{letters} {are} open",
                letters = count_of(count, "dead letters"),
                are = agree(count, "is", "are")
            )
            .with_remedy(format!(
                "replay or purge {them} with `tailpost dlq`",
                them = agree(count, "it", "them")
            ))
        })
    }

    /// Removes the keys of events, for a reader without the token.
    pub(super) fn hide_event_keys(&mut self) {
        if let Some(event) = &mut self.oldest_event {
            event.key = None;
        }
        for event in self.sinks.iter_mut().flat_map(|sink| &mut sink.retried_events) {
            event.key = None;
        }
        for event in self.hold.iter_mut().flat_map(|hold| &mut hold.blocking) {
            event.key = None;
        }
        for busy in self.sinks.iter_mut().filter_map(|sink| sink.busy_key.as_mut()) {
            busy.key = None;
        }
    }

    /// Number of events that an error policy skipped, summed over all sinks.
    pub(super) fn skipped_by_policy_count(&self) -> u64 {
        self.sinks.iter().map(|sink| sink.skipped_by_policy).sum()
    }

    /// Number of events that were read and wait to be published. They count only if the oldest is late, because a healthy
    /// pipeline has many of them after a burst, but only briefly.
    pub(super) fn count_waiting_events(&self) -> u64 {
        u64::from(self.has_late_events()) * (self.states.pending.events_read + self.states.claimed)
    }

    /// Whether the oldest unpublished event is a minute old.
    pub(super) fn has_late_events(&self) -> bool {
        self.oldest_unpublished_seconds >= 60.0
    }

    /// One line for each sink whose target refuses every event in the same way.
    pub(super) fn describe_sinks_rejecting_all_events(&self) -> impl Iterator<Item = Diagnosis> {
        let line = |sink: &SinkReport| Some(diagnosis!("sink `{}`: {}", sink.id, sink.refuses_all.as_ref()?));
        self.sinks.iter().filter_map(line)
    }

    /// Says which rows the cleanup keeps, with the remedy; `None` if it keeps none.
    pub(super) fn describe_rows_kept_by_cleanup(&self) -> Option<Diagnosis> {
        self.kept_rows.as_ref()?.text.clone()
    }

    pub(crate) fn describe_unmarked_rows(&self) -> Option<Diagnosis> {
        self.marks.as_ref()?.text.clone()
    }

    /// Says that the pipeline has refilled a gap; `None` unless it did so in the day before `now`.
    pub(super) fn describe_recent_refill(&self, now: u64) -> Option<Diagnosis> {
        const DAY_SECONDS: u64 = 24 * 3600;
        let began = self
            .last_refill
            .filter(|began| now.saturating_sub(*began) < DAY_SECONDS)?;
        Some(
            diagnosis!(
                "at {}, tailpost began to refill a gap in the log from the rows. Events may have been redelivered, \
                 and are missing if their rows were deleted before",
                super::status_lines::format_utc_time(began)
            )
            .with_remedy("find the gap's cause in tailpost's log"),
        )
    }

    /// Says how many events the pipeline file has left out, with the remedy; `None` if there were none, or an operator has
    /// confirmed the file.
    pub(super) fn describe_events_left_out_by_config(&self) -> Option<Diagnosis> {
        let count = self.events.skipped.get(SkipReason::LeftOut.label());
        let cause = self.left_out.as_ref()?;
        match count.filter(|count| **count > 0) {
            Some(count) => Some(diagnosis!(
                "{events} {were} skipped, because {cause}",
                events = count_of(count, "events"),
                were = agree(count, "was", "were")
            )),
            None => self
                .left_out_earlier
                .then(|| diagnosis!("an earlier run skipped events, because {cause}")),
        }
    }

    fn from_status(status: &PipelineStatus, bounds: &ReadinessLimits) -> Self {
        let mut report = status.snapshot_tolerating_retries(bounds.max_attempts);
        let exceeded = bounds.not_ready_reasons(&report);
        let reasons = Vec::from_iter(
            report
                .not_ready_because
                .iter()
                .chain(exceeded.iter().map(|found| &found.reason)),
        );
        report.not_ready_because = (!reasons.is_empty()).then(|| Diagnosis::join(reasons, "; "));
        report.not_ready.extend(exceeded);
        (report.ready, report.problems) = (report.not_ready.is_empty(), report.list_problems());
        report
    }
}

/// Seconds until `time`; 0 if it is in the past.
pub(crate) fn seconds_until(time: SystemTime) -> f64 {
    let wait = time.duration_since(SystemTime::now());
    wait.unwrap_or_default().as_secs_f64()
}

pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Whether a pipeline in this state follows the database's log. If not, its figures about that log are old.
pub(crate) fn is_at_work(state: &State) -> bool {
    !state.is_stopped_or_failed() && !matches!(state, State::StandBy { .. })
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;
    use tailpost_core::position::Checkpoint;

    use serde_json::Value;
    use tailpost_core::acks::Seq;
    use tailpost_core::position::{LogCoordinates, Lsn, Position, PostgresPosition};
    use tailpost_facts::{DeadLetterCounts, FailedAttempts, OutboxSize, SourceHandle, WaitingEvent};

    use tailpost_facts::Counter;

    use tailpost_facts::Fact;

    use super::*;

    fn position(base: u64) -> Position {
        Position::Postgres(PostgresPosition {
            system_identifier: 7,
            timeline: 1,
            base: Lsn(base),
            partial: None,
            last_event_end: Lsn::ZERO,
            landmark: None,
        })
    }

    /// A retry of the deliveries of two keys, with the next attempt in 30 seconds.
    pub(crate) fn retry(attempts: u32, is_reached: bool) -> SinkRetry {
        SinkRetry {
            attempts,
            at: SystemTime::now() + Duration::from_secs(30),
            keys: 2,
            is_reached,
            is_denied: false,
        }
    }

    /// A pipeline with a value in every field, which waits for its second attempt.
    pub(crate) fn eventful() -> Arc<PipelineStatus> {
        let mut status = PipelineStatus::with_sinks("orders", &["k1"], None);
        (status.tenant, status.labels) = (Some("acme".to_owned()), [("team".to_owned(), "shop".to_owned())].into());
        let view = SourceHandle::new(status.handles.clone());
        status.handles.begin_session(Some(&position(0x1000)));
        view.record_stream_start();
        view.report(Fact::LogFiles(vec![LogCoordinates {
            file: 0,
            offset: 0x9000,
        }]));
        view.set_retained_log(RetainedLog::Slot {
            slot: "orders_slot".to_owned(),
            bytes: Some(16 << 20),
            wal_status: Some("reserved".to_owned()),
            left_bytes: Some(1 << 30),
            limit_bytes: Some(1 << 30),
            low_seconds: 0.0,
        });
        status.handles.leading().counts.update(|totals| {
            totals.received = 20;
            totals.published = 12;
            totals.skipped.add(SkipReason::ForeignPrefix, 3);
            totals.dead_lettered.insert("poison_message", 2);
        });
        status.handles.reporter.report(Fact::Acked(&position(0x2000)));
        status
            .handles
            .record_checkpoint_saved(&Checkpoint::without_history(position(0x1800)));
        view.report(Fact::Confirmed(position(0x1800).to_display_position()));
        status.handles.leading().counts.set_in_flight(2, 900, Some(0));
        status
            .handles
            .leading()
            .obstacles
            .set_retry(Some((retry(4, true), &"answers 500".into())));
        view.report(Fact::DeadLettersCounted {
            counts: Some(DeadLetterCounts { open: 2, replayed: 1 }),
            made_before: 2,
        });
        view.report(Fact::Counted(Counter::Processed("outbox".into()), 17));
        view.report(Fact::Counted(Counter::FailedDeliveries, 4));
        status.handles.reporter.report(Fact::OutboxSizes(vec![OutboxSize {
            table: "shop.outbox".to_owned(),
            rows: 7,
            bytes: 8192,
        }]));
        status.handles.reporter.report(Fact::OldestEvent(Some(WaitingEvent {
            seq: Some(Seq(7)),
            id: Some("e7".to_owned()),
            position: "0-7-0".to_owned(),
            target: Some("orders".to_owned()),
        })));
        status
            .handles
            .reporter
            .report(Fact::RetriedEvents(vec![Arc::new(FailedAttempts {
                key: None,
                seq: Seq(7),
                count: 4,
                last_error: "answers 500".into(),
                event_id: None,
                answer: String::new(),
            })]));
        for _ in 0..2 {
            view.report(Fact::Restarting(PipelinePart::Source, Duration::from_secs(30)));
            status.handles.lifecycle.enter(State::Waiting {
                reason: "connect to <PostgreSQL> & fail".into(),
            });
        }
        Arc::new(status)
    }

    #[test]
    fn the_report_keeps_its_json_fields_and_round_trips() {
        let report = Report::from_pipelines([&*eventful()], &ReadinessLimits::default());
        let json = serde_json::to_value(&report).unwrap();
        let one = &json["pipelines"][0];
        for (pointer, expected) in [
            ("/name", "\"orders\""),
            ("/source/state", "\"waiting\""),
            ("/ready", "false"),
            ("/not_ready/0/part", "\"source\""),
            ("/retry/attempt", "2"),
            ("/retry/sink", "null"),
            ("/sinks/0/retry/attempt", "4"),
            ("/sinks/0/retry/keys", "2"),
            ("/oldest_event/attempts", "4"),
            ("/states/pending/bytes", "32768"),
            ("/states/claimed", "3"),
            ("/states/published", "12"),
            ("/states/dead", "2"),
            ("/events/skipped/foreign_prefix", "3"),
            ("/events/dead_lettered/poison_message", "2"),
            ("/events/failed_deliveries", "4"),
            ("/lag_bytes", "28672"),
            ("/positions/acked", "\"0/2000\""),
            ("/positions/saved", "\"0/1800\""),
            ("/positions/confirmed", "\"0/1800\""),
            ("/server_keeps/kind", "\"slot\""),
            ("/server_keeps/bytes", "16777216"),
            ("/restarts", "2"),
        ] {
            let found = one.pointer(pointer).map(ToString::to_string);
            assert_eq!(found.as_deref(), Some(expected), "{pointer} in {one:#}");
        }
        let read: Report = serde_json::from_value(json.clone()).unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), json);
    }

    #[test]
    fn the_report_shows_a_pending_restart_in_preference_to_a_sink_retry() {
        let shown = |status: &PipelineStatus| {
            Report::from_pipelines([status], &ReadinessLimits::default())
                .pipelines
                .remove(0)
                .retry
        };
        let status = eventful();
        assert_eq!(
            shown(&status).map(|retry| (retry.part, retry.attempt)),
            Some((PipelinePart::Source, 2))
        );
        SourceHandle::new(status.handles.clone()).record_stream_start();
        let found = shown(&status).unwrap();
        assert_eq!(
            (found.part, found.attempt, found.keys),
            (PipelinePart::Sink, 4, Some(2))
        );
        assert_eq!(found.sink.as_deref(), Some("k1"));
        assert!(found.next_in_seconds > 0.0 && found.next_at > 0, "{found:?}");
        status.handles.leading().obstacles.set_retry(Some((
            SinkRetry {
                at: UNIX_EPOCH,
                ..retry(4, true)
            },
            &"answers 500".into(),
        )));
        assert_eq!(shown(&status).unwrap().next_in_seconds, 0.0, "it is under way");
        status.handles.leading().obstacles.set_retry(None);
        assert_eq!(shown(&status), None);
    }

    /// Collects the dotted paths of a document's fields. A map with free-form keys counts as one field.
    fn fields(path: &str, value: &Value, into: &mut BTreeSet<String>) {
        match value {
            Value::Object(members) if !["labels", "events.skipped", "events.dead_lettered"].contains(&path) => {
                let prefix = if path.is_empty() {
                    String::new()
                } else {
                    format!("{path}.")
                };
                members
                    .iter()
                    .for_each(|(name, value)| fields(&format!("{prefix}{name}"), value, into));
            }
            Value::Array(items) => items.iter().for_each(|item| fields(&format!("{path}[]"), item, into)),
            _ => {
                into.insert(path.to_owned());
            }
        }
    }

    #[test]
    fn the_documentation_lists_exactly_the_report_fields() {
        let status = eventful();
        let mut report = Report::from_pipelines([&*status], &ReadinessLimits::default());
        let binlog = RetainedLog::Binlog {
            oldest_file: "binlog.000001".to_owned(),
            files: 1,
            bytes: 4,
            window_seconds: None,
            left_seconds: None,
        };
        let oplog = RetainedLog::Oplog {
            bytes: 4,
            window_seconds: 2,
            left_seconds: 1,
        };
        for kept in [binlog, oplog] {
            SourceHandle::new(status.handles.clone()).set_retained_log(kept);
            report
                .pipelines
                .extend(Report::from_pipelines([&*status], &ReadinessLimits::default()).pipelines);
        }
        report.pipelines[0].not_captured.push("a table".into());
        report.pipelines[0].denied.push("a right".into());
        for pipeline in &mut report.pipelines {
            pipeline.sinks[0].dropped = vec!["a cause".into()];
            pipeline.sinks[0].busy_key = Some(BusyKey::default());
            pipeline.sinks[0].retried_events = vec![RetriedEvent::default()];
            pipeline.kept_rows = Some(KeptRows { rows: 0, text: None });
            pipeline.marks = Some(MarkProgress::default());
            pipeline.hold = Some(Hold {
                blocking: vec![Default::default()],
                ..Hold::default()
            });
            pipeline.backfill = Some(BackfillReport { rows: 1, total: None });
        }
        let mut found = BTreeSet::new();
        for pipeline in &report.pipelines {
            fields("", &serde_json::to_value(pipeline).unwrap(), &mut found);
        }
        let document = Path::new(env!("REPOSITORY_ROOT")).join("docs/reference/status-fields.md");
        let document = std::fs::read_to_string(document).unwrap();
        let cells = document
            .lines()
            .filter_map(|line| line.strip_prefix("| `")?.split_once(" |"));
        let documented: BTreeSet<String> = cells
            .flat_map(|(cell, _)| cell.split(','))
            .map(|name| name.trim().trim_matches('`').to_owned())
            .collect();
        assert_eq!(documented, found);
    }
}
