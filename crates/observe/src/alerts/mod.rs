//! Derives alerts from a status report for `tailpost alert check`. The rules in deploy/prometheus define the same
//! alerts.

pub(crate) mod log_at_risk;

use std::time::Duration;

use serde::Serialize;
use tailpost_config::alerts::limits::{AlertLimit, AlertOverrides};
use tailpost_config::syntax::quantity::{format_duration, format_size};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::skip::SkipReason;
use tailpost_facts::State;

use self::log_at_risk::describe_log_at_risk;
use super::report::{PipelineReport, Report};
use super::status_lines::{format_age, format_size as format_rounded_size};

/// The thresholds of all alerts. Other counts than that of the dead letters are measured since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AlertThresholds {
    /// Limit on the open dead letters.
    pub dead_letters: AlertLimit<u64>,
    /// Limit on the events that an error policy skipped.
    pub skipped: AlertLimit<u64>,
    pub restarts: AlertLimit<u64>,
    /// Limit on the ordering keys that wait for a retry.
    pub retrying: AlertLimit<u64>,
    /// Limit on the events that were read and are still waiting.
    pub pending_events: AlertLimit<u64>,
    pub oldest_unpublished: AlertLimit<Duration>,
    /// Limit on the time without evidence of progress, or without a stream from the source.
    pub stalled: AlertLimit<Duration>,
    /// Limit on the unacknowledged part of the database's log, in bytes.
    pub lag: AlertLimit<u64>,
}

impl Default for AlertThresholds {
    fn default() -> Self {
        Self {
            dead_letters: AlertLimit::At(1),
            skipped: AlertLimit::At(1),
            restarts: AlertLimit::At(50),
            retrying: AlertLimit::At(50),
            pending_events: AlertLimit::At(200),
            oldest_unpublished: AlertLimit::At(Duration::from_secs(15 * 60)),
            stalled: AlertLimit::At(Duration::from_secs(10 * 60)),
            lag: AlertLimit::At(1 << 30),
        }
    }
}

impl AlertThresholds {
    pub fn with_overrides(self, overrides: &AlertOverrides) -> Self {
        Self {
            dead_letters: overrides.dead_letters.unwrap_or(self.dead_letters),
            skipped: overrides.skipped.unwrap_or(self.skipped),
            restarts: overrides.restarts.unwrap_or(self.restarts),
            retrying: overrides.retrying.unwrap_or(self.retrying),
            pending_events: overrides.pending_events.unwrap_or(self.pending_events),
            oldest_unpublished: overrides.oldest_unpublished.unwrap_or(self.oldest_unpublished),
            stalled: overrides.stalled.unwrap_or(self.stalled),
            lag: overrides.lag.unwrap_or(self.lag),
        }
    }
}

/// What an alert is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertKind {
    /// The process does not answer.
    Unreachable,
    /// A pipeline has failed, and an operator must act.
    Failed,
    /// A pipeline has not been streaming for as long as the `stalled` threshold.
    Down,
    /// An event cannot be sent, and holds its key.
    Held,
    /// A login, a right or a certificate that has worked is refused now.
    Denied,
    /// Changes of a selected table do not arrive as the pipeline file asks.
    NotCaptured,
    /// Events are skipped because the pipeline file selects less than the checkpoint did.
    LeftOut,
    /// A target or its consumers drop events, for their ids or for lack of a reader.
    Dropped,
    /// Delivered rows do not get their marks.
    UnmarkedRows,
    /// The cleanup keeps old rows, because nothing shows that they were delivered.
    KeptRows,
    /// The pipeline has refilled a gap in the log within the last day.
    Refilled,
    /// Kafka does not take the default checkpoint, and its file ends with the container.
    TemporaryCheckpoint,
    /// PostgreSQL is about to give the slot up, or has done so.
    Slot,
    /// The checkpoint's binlog file has passed half of its expiry.
    Binlog,
    /// The checkpoint is in the older half of MongoDB's oplog.
    Oplog,
    /// The machine's group does not work, so a pipeline may be running nowhere.
    Group,
    /// A changed pipeline file is invalid, so the next start of the process would fail.
    InvalidFile,
    /// A deleted pipeline file has left its slot behind.
    AbandonedSlot,
    DeadLetters,
    /// An error policy has skipped events.
    Skipped,
    Restarts,
    Retrying,
    PendingEvents,
    OldestUnpublished,
    Stalled,
    Lag,
}

impl AlertKind {
    pub const ALL: [Self; 26] = [
        Self::Unreachable,
        Self::Failed,
        Self::Down,
        Self::Held,
        Self::Denied,
        Self::NotCaptured,
        Self::LeftOut,
        Self::Dropped,
        Self::UnmarkedRows,
        Self::KeptRows,
        Self::Refilled,
        Self::TemporaryCheckpoint,
        Self::Slot,
        Self::Binlog,
        Self::Oplog,
        Self::Group,
        Self::InvalidFile,
        Self::AbandonedSlot,
        Self::DeadLetters,
        Self::Skipped,
        Self::Restarts,
        Self::Retrying,
        Self::PendingEvents,
        Self::OldestUnpublished,
        Self::Stalled,
        Self::Lag,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Failed => "failed",
            Self::Down => "down",
            Self::Held => "held",
            Self::Denied => "denied",
            Self::NotCaptured => "not_captured",
            Self::LeftOut => "left_out",
            Self::Dropped => "dropped",
            Self::UnmarkedRows => "unmarked_rows",
            Self::KeptRows => "kept_rows",
            Self::Refilled => "refilled",
            Self::TemporaryCheckpoint => "temporary_checkpoint",
            Self::Slot => "slot",
            Self::Binlog => "binlog",
            Self::Oplog => "oplog",
            Self::Group => "group",
            Self::InvalidFile => "invalid_file",
            Self::AbandonedSlot => "abandoned_slot",
            Self::DeadLetters => "dead_letters",
            Self::Skipped => "skipped",
            Self::Restarts => "restarts",
            Self::Retrying => "retrying",
            Self::PendingEvents => "pending_events",
            Self::OldestUnpublished => "oldest_unpublished",
            Self::Stalled => "stalled",
            Self::Lag => "lag",
        }
    }
}

/// A condition that an operator should be told about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Alert {
    pub alert: AlertKind,
    /// The affected pipeline; `None` if the alert concerns the whole process.
    pub pipeline: Option<String>,
    pub text: Diagnosis,
}

impl Alert {
    /// Formats the alert as one line.
    pub fn to_line(&self) -> String {
        let of = self.pipeline.as_deref().unwrap_or("tailpost");
        format!("{of}: {}: {}", self.alert.name(), self.text.line())
    }
}

/// Returns all alerts for a report, in the order of its pipelines. Alerts about the whole process come last.
pub fn find_alerts(report: &Report, thresholds: &AlertThresholds) -> Vec<Alert> {
    let group = report.group.as_ref().and_then(|group| group.not_ready_because.clone());
    let group = group.map(|text| Alert {
        alert: AlertKind::Group,
        pipeline: None,
        text,
    });
    let invalid = report.invalid_files.iter().map(|file| Alert {
        alert: AlertKind::InvalidFile,
        pipeline: None,
        text: diagnosis!(
            "the change has no effect, and the next start would fail: {}",
            file.errors.join("; ")
        ),
    });
    let slots = report.abandoned_slots.iter().map(|slot| Alert {
        alert: AlertKind::AbandonedSlot,
        pipeline: None,
        text: slot.text.clone(),
    });
    let pipelines = report.pipelines.iter();
    pipelines
        .flat_map(|pipeline| find_pipeline_alerts(pipeline, report.now, thresholds))
        .chain(invalid)
        .chain(slots)
        .chain(group)
        .collect()
}

fn find_pipeline_alerts(p: &PipelineReport, now: u64, thresholds: &AlertThresholds) -> Vec<Alert> {
    let mut alerts = Vec::new();
    let mut alert = |alert, text| {
        alerts.push(Alert {
            alert,
            pipeline: Some(p.name.clone()),
            text,
        });
    };
    raise_fault_alerts(p, now, thresholds, &mut alert);
    raise_limit_alerts(p, thresholds, &mut alert);
    alerts
}

fn raise_fault_alerts(p: &PipelineReport, now: u64, t: &AlertThresholds, mut alert: impl FnMut(AlertKind, Diagnosis)) {
    let for_seconds = now.saturating_sub(p.since);
    match &p.source {
        State::Failed { reason } => alert(AlertKind::Failed, reason.clone()),
        State::Starting | State::Waiting { .. } => {
            if t.stalled.limit_if_reached(Duration::from_secs(for_seconds)).is_some() {
                let reason = p
                    .not_ready_because
                    .clone()
                    .unwrap_or_else(|| "the reason is not known".into());
                alert(
                    AlertKind::Down,
                    diagnosis!("not streaming for {}: {reason}", format_age(for_seconds)),
                );
            }
        }
        State::Streaming | State::Paused | State::StandBy { .. } | State::Draining | State::Stopped => {}
    }
    for sink in p
        .sinks
        .iter()
        .filter(|sink| sink.has_failed && !p.source.is_stopped_or_failed())
    {
        let reason = sink.trouble.clone().unwrap_or_default();
        alert(
            AlertKind::Failed,
            diagnosis!(
                "sink `{}` has a fault that lasts until `tailpost reload`, unless the sink recovers by itself: {reason}",
                sink.id
            ),
        );
    }
    if let Some(hold) = &p.hold {
        alert(AlertKind::Held, hold.describe());
    }
    for line in &p.denied {
        alert(AlertKind::Denied, line.clone());
    }
    for line in &p.not_captured {
        alert(AlertKind::NotCaptured, line.clone());
    }
    if let Some(text) = p.describe_events_left_out_by_config() {
        alert(AlertKind::LeftOut, text);
    }
    for sink in &p.sinks {
        for text in &sink.dropped {
            alert(AlertKind::Dropped, diagnosis!("sink `{}`: {text}", sink.id));
        }
    }
    if let Some(text) = p.describe_unmarked_rows() {
        alert(AlertKind::UnmarkedRows, text);
    }
    if let Some(text) = p.describe_rows_kept_by_cleanup() {
        alert(AlertKind::KeptRows, text);
    }
    if let Some(text) = p.describe_recent_refill(now) {
        alert(AlertKind::Refilled, text);
    }
    if let Some(text) = &p.temporary_checkpoint {
        alert(AlertKind::TemporaryCheckpoint, text.clone());
    }
    if let Some((kind, text)) = describe_log_at_risk(p) {
        alert(kind, text);
    }
}

fn raise_limit_alerts(p: &PipelineReport, t: &AlertThresholds, mut alert: impl FnMut(AlertKind, Diagnosis)) {
    let counted = |count: u64, what: &str, limit: u64| diagnosis!("{count} {what}, limit {limit}");
    if t.dead_letters.limit_if_reached(p.open_dead_letters).is_some()
        && let Some(text) = p.describe_open_dead_letters()
    {
        alert(AlertKind::DeadLetters, text);
    }
    if let Some(limit) = t.skipped.limit_if_reached(p.skipped_by_policy_count()) {
        let what = "events were skipped by an error policy since the process started";
        let text = counted(p.skipped_by_policy_count(), what, limit);
        alert(AlertKind::Skipped, text.with_remedy(SkipReason::POLICY_REMEDY));
    }
    if let Some(limit) = t.restarts.limit_if_reached(p.restarts) {
        let text = counted(p.restarts, "restarts since the process started", limit);
        let last = p.last_error.as_ref().map(|error| diagnosis!("; last error: {error}"));
        alert(AlertKind::Restarts, diagnosis!("{text}{}", last.unwrap_or_default()));
    }
    let retrying = p.sinks.iter().filter_map(|sink| Some(sink.retry.as_ref()?.keys)).sum();
    if let Some(limit) = t.retrying.limit_if_reached(retrying) {
        let text = counted(retrying, "events are being retried", limit);
        alert(
            AlertKind::Retrying,
            text.with_remedy("see `tailpost status` for the oldest of them, and their errors"),
        );
    }
    let waiting = p.count_waiting_events();
    if let Some(limit) = t.pending_events.limit_if_reached(waiting) {
        let text = counted(waiting, "events were read and are waiting to be published", limit);
        alert(AlertKind::PendingEvents, text);
    }
    let aged = |seconds: f64| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
    let oldest = aged(p.oldest_unpublished_seconds);
    if let Some(limit) = t.oldest_unpublished.limit_if_reached(oldest) {
        let (age, limit) = (format_age(oldest.as_secs()), format_duration(limit));
        let text = diagnosis!("the oldest unpublished event is {age} old, limit {limit}");
        alert(AlertKind::OldestUnpublished, text);
    }
    let stalled = aged(p.stalled_seconds);
    if let Some(limit) = t.stalled.limit_if_reached(stalled) {
        let (age, limit) = (format_age(stalled.as_secs()), format_duration(limit));
        let because = p.not_ready_because.as_ref();
        let because = because.map(|because| diagnosis!(": {because}")).unwrap_or_default();
        let text = diagnosis!("no progress for {age}, limit {limit}{because}");
        alert(AlertKind::Stalled, text);
    }
    if let Some(bytes) = p.lag_bytes
        && let Some(limit) = t.lag.limit_if_reached(bytes)
    {
        let text = diagnosis!(
            "{} of the database's log are not acknowledged, limit {}",
            format_rounded_size(bytes),
            format_size(limit)
        );
        alert(AlertKind::Lag, text);
    }
}

#[cfg(test)]
mod tests;
