//! The status lines that an operator sees for a pipeline. The terminal and the web page show the same lines.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::report::OldestEvent;
use jiff::Timestamp;
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_facts::{DEV_WARNING, Hold, PipelinePart, RetainedLog, State};

use super::problems::{Problem, ProblemKind};
use super::report::{BackfillReport, PipelineReport, SinkReport, SinkRetryReport, is_at_work};

/// Replaces a figure about the log if the pipeline is not at work.
const UNKNOWN_WHILE_STOPPED: &str = "not known, because this process does not read the log";

/// The subject of a status line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LineSubject {
    Ready,
    Mode,
    AtRest,
    NextRetry,
    LastError,
    LikelyCause,
    SinkProblem,
    Held,
    Published,
    DroppedAsRepeats,
    Dropped,
    Backfill,
    Pending,
    Claimed,
    Dead,
    DeadLetters,
    Skipped,
    LeftOut,
    TemporaryCheckpoint,
    Marks,
    UnmarkedRows,
    KeptRows,
    OldestUnpublished,
    OldestEvent,
    Retrying,
    BusyKey,
    Lag,
    Stalled,
    Delay,
    Read,
    Acked,
    Saved,
    Confirmed,
    Sink,
    ServerKeeps,
    Restarts,
    AcceptedGaps,
    LastRefill,
}

impl LineSubject {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Mode => "mode",
            Self::AtRest => "at rest",
            Self::NextRetry => "next retry",
            Self::LastError => "last error",
            Self::LikelyCause => "likely cause",
            Self::SinkProblem => "problem",
            Self::Held => "held",
            Self::Published => "published",
            Self::DroppedAsRepeats => "deduplicated",
            Self::Dropped => "dropped",
            Self::Backfill => "backfill",
            Self::Pending => "pending",
            Self::Claimed => "claimed",
            Self::Dead => "dead",
            Self::DeadLetters => "dead letters",
            Self::Skipped => "skipped",
            Self::LeftOut => "left out",
            Self::TemporaryCheckpoint => "checkpoint",
            Self::Marks => "marks",
            Self::UnmarkedRows => "unmarked rows",
            Self::KeptRows => "kept rows",
            Self::OldestUnpublished => "oldest unpublished",
            Self::OldestEvent => "oldest event",
            Self::Retrying => "retrying",
            Self::BusyKey => "busy key",
            Self::Lag => "lag",
            Self::Stalled => "stalled",
            Self::Delay => "delay",
            Self::Read => "read",
            Self::Acked => "acked",
            Self::Saved => "saved",
            Self::Confirmed => "confirmed",
            Self::Sink => "sink",
            Self::ServerKeeps => "server keeps",
            Self::Restarts => "restarts",
            Self::AcceptedGaps => "accepted gaps",
            Self::LastRefill => "last refill",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StatusLine {
    pub(super) fact: LineSubject,
    pub(super) text: String,
}

/// One line with the pipeline's state and the time at which it began. `now` is in seconds since 1970.
pub(super) fn describe_state_and_age(pipeline: &PipelineReport, now: u64) -> String {
    let state = pipeline.source.name().replace('_', "");
    let (since, age) = (
        format_utc_time(pipeline.since),
        format_age(now.saturating_sub(pipeline.since)),
    );
    format!("{state} since {since} ({age})")
}

/// The status lines below the headline, the most important first.
pub(super) fn status_detail_lines(pipeline: &PipelineReport) -> Vec<StatusLine> {
    let p = pipeline;
    let mut facts = Vec::new();
    let mut say = |fact, text: Option<String>| facts.extend(text.map(|text| StatusLine { fact, text }));
    let problems = p.problems.clone();
    let of_kind = |kind| {
        problems
            .iter()
            .filter(move |problem| problem.kind == kind)
            .map(|problem| problem.diagnosis().line())
    };
    let faults = Vec::from_iter(
        problems
            .iter()
            .filter(|problem| problem.keeps_from_being_ready())
            .map(Problem::diagnosis),
    );
    let ready = match &p.not_ready_because {
        Some(reason) if faults.is_empty() => format!("no: {}", reason.line()),
        Some(_) => format!("no: {}", Diagnosis::join(faults, "; ").line()),
        None => "yes".to_owned(),
    };
    say(LineSubject::Ready, Some(ready));
    say(LineSubject::Mode, p.dev.then(|| DEV_WARNING.to_owned()));
    let at_rest = if p.at_rest { "yes" } else { "not yet" };
    say(LineSubject::AtRest, p.paused.then(|| at_rest.to_owned()));
    say(LineSubject::NextRetry, describe_next_retry(p));
    of_kind(ProblemKind::LikelyCause).for_each(|line| say(LineSubject::LikelyCause, Some(line)));
    of_kind(ProblemKind::Sink).for_each(|line| say(LineSubject::SinkProblem, Some(line)));
    let error_time = p
        .last_error_at
        .map_or_else(String::new, |at| format_utc_time(at) + ": ");
    of_kind(ProblemKind::LastError).for_each(|line| say(LineSubject::LastError, Some(format!("{error_time}{line}"))));
    for line in p.hold.iter().flat_map(describe_hold) {
        say(LineSubject::Held, Some(line));
    }
    let per_second = p.published_per_second;
    say(
        LineSubject::Published,
        Some(format!(
            "{}, {per_second:.1}/s over the last minute",
            p.states.published
        )),
    );
    let repeats: u64 = p.sinks.iter().map(|sink| sink.dropped_repeats).sum();
    let repeats = (repeats > 0).then(|| format!("{repeats}, because the target had seen their ids"));
    say(LineSubject::DroppedAsRepeats, repeats);
    say(LineSubject::Backfill, p.backfill.map(describe_backfill));
    say(LineSubject::Pending, Some(describe_pending_events(p)));
    let (claimed, records, bytes) = (p.states.claimed, p.in_flight_records, format_size(p.in_flight_bytes));
    let claimed = format!("{claimed} in flight; with the sink: {records}, {bytes}");
    say(LineSubject::Claimed, Some(claimed));
    let dead = format_counts_by_reason(&p.events.dead_lettered);
    say(LineSubject::Dead, Some(format!("{dead} since the process started")));
    say(
        LineSubject::DeadLetters,
        p.describe_open_dead_letters().map(|found| found.line()),
    );
    say(LineSubject::Skipped, Some(format_counts_by_reason(&p.events.skipped)));
    say(LineSubject::LeftOut, p.left_out.as_ref().map(Diagnosis::line));
    say(
        LineSubject::TemporaryCheckpoint,
        p.temporary_checkpoint.as_ref().map(Diagnosis::line),
    );
    say(
        LineSubject::Marks,
        p.marks
            .as_ref()
            .map(|marks| format!("{} written, {} pending", marks.written, marks.pending)),
    );
    for text in p.sinks.iter().flat_map(|sink| &sink.dropped) {
        say(LineSubject::Dropped, Some(text.line()));
    }
    say(
        LineSubject::UnmarkedRows,
        p.describe_unmarked_rows().map(|found| found.line()),
    );
    say(
        LineSubject::KeptRows,
        p.describe_rows_kept_by_cleanup().map(|found| found.line()),
    );
    let oldest = match p.oldest_unpublished_seconds {
        seconds if seconds > 0.0 => format!("{} old", format_seconds(seconds)),
        _ if !is_at_work(&p.source) => UNKNOWN_WHILE_STOPPED.to_owned(),
        _ if p.hold.is_some() => "none but the held events".to_owned(),
        _ => "none".to_owned(),
    };
    say(LineSubject::OldestUnpublished, Some(oldest));
    let event_error = of_kind(ProblemKind::OldestEvent).next();
    say(
        LineSubject::OldestEvent,
        p.oldest_event
            .as_ref()
            .map(|event| describe_oldest_event(event, event_error)),
    );
    describe_retried_events(p)
        .into_iter()
        .for_each(|line| say(LineSubject::Retrying, Some(line)));
    p.sinks
        .iter()
        .for_each(|sink| say(LineSubject::BusyKey, describe_backlogged_key(sink)));
    let bytes = describe_log_bytes(p, p.lag_bytes);
    let seconds = (p.lag_seconds > 0.0).then(|| format!("; oldest event in flight: {}", format_seconds(p.lag_seconds)));
    say(LineSubject::Lag, Some(bytes + &seconds.unwrap_or_default()));
    let stalled = (p.stalled_seconds >= 1.0).then(|| format!("no progress for {}", format_seconds(p.stalled_seconds)));
    say(LineSubject::Stalled, stalled);
    let delay =
        "PostgreSQL is decoding a large transaction, which may be of any table; events after its commit wait for it";
    say(
        LineSubject::Delay,
        p.decoding_large_transaction.then(|| delay.to_owned()),
    );
    for (fact, place) in [
        (LineSubject::Read, &p.positions.read),
        (LineSubject::Acked, &p.positions.acked),
        (LineSubject::Saved, &p.positions.saved),
        (LineSubject::Confirmed, &p.positions.confirmed),
    ] {
        let age = p.checkpoint_age_seconds.filter(|_| fact == LineSubject::Saved);
        let age = age.map(|age| format!(" ({} ago)", format_seconds(age)));
        say(fact, place.clone().map(|place| place + &age.unwrap_or_default()));
    }
    if p.sinks.len() > 1 {
        p.sinks
            .iter()
            .for_each(|one| say(LineSubject::Sink, Some(describe_sink(one))));
    }
    let when = if is_at_work(&p.source) { "" } else { "last seen: " };
    let kept = p.server_keeps.as_ref().map(describe_retained_log);
    say(LineSubject::ServerKeeps, kept.map(|kept| format!("{when}{kept}")));
    say(LineSubject::Restarts, Some(p.restarts.to_string()));
    let gaps = (p.accepted_gaps > 0).then(|| p.accepted_gaps.to_string());
    say(LineSubject::AcceptedGaps, gaps);
    let refill = p.last_refill.map(format_utc_time);
    say(
        LineSubject::LastRefill,
        refill.map(|time| time + "; it could not send rows that were deleted before"),
    );
    facts
}

/// One line for the whole hold, and one for each event that it names. The reason why the pipeline is not ready has the first
/// event's cause.
fn describe_hold(hold: &Hold) -> Vec<String> {
    let (events, until) = (count_of(hold.events, "events"), format_utc_time(hold.until));
    let mut lines = vec![format!("{events}, until {until} at most; the other keys go on")];
    lines.extend(hold.blocking.iter().enumerate().map(|(index, event)| {
        let named = [("type", &event.event_type), ("key", &event.key), ("sink", &event.sink)];
        let named = String::from_iter(
            named
                .iter()
                .filter_map(|(name, text)| Some(format!("{name} {}, ", text.as_ref()?))),
        );
        let cause = (index > 0).then(|| format!(": {}", event.cause.line()));
        let (id, behind) = (&event.id, count_of(event.events_behind, "events"));
        format!("id {id}, {named}with {behind} behind it{}", cause.unwrap_or_default())
    }));
    lines
}

fn describe_backfill(BackfillReport { rows, total }: BackfillReport) -> String {
    match total {
        Some(total) => format!(
            "{rows} of {} ({} %)",
            count_of(total, "rows"),
            rows * 100 / total.max(rows).max(1)
        ),
        None => "the rows are being counted".to_owned(),
    }
}

fn describe_oldest_event(event: &OldestEvent, error: Option<String>) -> String {
    let OldestEvent {
        position,
        sink,
        attempts,
        ..
    } = event;
    // The id comes from the application, so replace control characters that could manipulate a terminal.
    let id = event
        .id
        .as_ref()
        .map(|id| format!("id {}, ", id.replace(char::is_control, "\u{fffd}")));
    let target = event.target.as_ref().map(|target| format!(" to {target}"));
    let error = error.map(|error| format!("; last error: {error}"));
    let key = event.key.as_ref().map(|key| format!("key {key}, "));
    let [id, key, target, error] = [id, key, target, error].map(Option::unwrap_or_default);
    format!("{id}{key}at {position}, for sink {sink}{target}, attempts {attempts}{error}")
}

/// One line for each retried event but the oldest. A line does not repeat the cause of the line before it.
fn describe_retried_events(p: &PipelineReport) -> Vec<String> {
    let oldest = p.oldest_event.as_ref();
    let mut previous = oldest.and_then(|event| Some(event.last_error.as_ref()?.cause()));
    let mut lines = Vec::new();
    for sink in &p.sinks {
        let is_shown = oldest.is_some_and(|oldest| {
            oldest.sink == sink.id && sink.retried_events.first().is_some_and(|first| first.id == oldest.id)
        });
        for event in sink.retried_events.iter().skip(usize::from(is_shown)) {
            let id = event
                .id
                .as_ref()
                .map(|id| format!("id {}, ", id.replace(char::is_control, "\u{fffd}")));
            let key = event.key.as_ref().map(|key| format!("key {key}, "));
            let [id, key] = [id, key].map(Option::unwrap_or_default);
            let cause = event.last_error.cause();
            let error = if previous.replace(cause) == Some(cause) {
                "the same error".to_owned()
            } else {
                format!("last error: {cause}")
            };

            lines.push(format!(
                "{id}{key}for sink {}, attempts {}; {error}",
                sink.id, event.attempts
            ));
        }
    }
    lines
}

fn describe_backlogged_key(sink: &SinkReport) -> Option<String> {
    let busy = sink.busy_key.as_ref()?;
    let key = busy.key.as_deref().unwrap_or("one ordering key");
    Some(format!(
        "{key}: {} events wait for each other in sink {}",
        busy.waiting_events, sink.id
    ))
}

/// The status line for one sink of a pipeline with several sinks.
fn describe_sink(sink: &SinkReport) -> String {
    let mut text = format!("{}: published {}", sink.id, sink.published);
    let mut add = |more: String| text.push_str(&more);
    match (sink.required, sink.lost) {
        (true, _) => {}
        (false, lost) => add(format!(", not waited for, lost {lost}")),
    }
    if sink.behind > 0 {
        add(format!(", {} behind", count_of(sink.behind, "events")));
    }
    if sink.dead > 0 {
        add(format!(", dead {}", sink.dead));
    }
    if sink.skipped_by_policy > 0 {
        add(format!(", skipped by policy {}", sink.skipped_by_policy));
    }
    if sink.oldest_unpublished_seconds > 0.0 {
        add(format!(
            ", oldest in flight {}",
            format_seconds(sink.oldest_unpublished_seconds)
        ));
    }
    if sink.trouble.is_some() {
        add("; fails".to_owned());
    }
    if let Some(retry) = &sink.retry {
        add(format!("; {}", describe_retries(retry)));
    }
    text
}

fn describe_next_retry(p: &PipelineReport) -> Option<String> {
    let of_sink = || {
        let waits = p.not_ready.iter().any(|found| found.part == PipelinePart::Sink);
        waits.then(|| "the sink's client reconnects automatically every few seconds".to_owned())
    };
    let Some(retry) = &p.retry else { return of_sink() };
    let Some(id) = &retry.sink else {
        return Some(format!(
            "attempt {} of the {} in {}, at {}",
            retry.attempt,
            retry.part.name(),
            format_seconds(retry.next_in_seconds),
            format_utc_time(retry.next_at)
        ));
    };
    let sink = p.sinks.iter().find(|sink| sink.id == *id)?;
    Some(format!("sink {id}: {}", describe_retries(sink.retry.as_ref()?)))
}

/// Describes the deliveries that a sink is retrying.
fn describe_retries(retry: &SinkRetryReport) -> String {
    let times = match retry.attempt {
        1 => "once".to_owned(),
        attempts => format!("{attempts} times"),
    };
    let at = format_utc_time(retry.next_at);
    let next = match retry.next_in_seconds {
        seconds if seconds > 0.0 => format!("in {}, at {at}", format_seconds(seconds)),
        _ => format!("due since {at}"),
    };
    format!("tried {times}, next attempt {next}; blocked keys: {}", retry.keys)
}

fn describe_pending_events(p: &PipelineReport) -> String {
    let pending = &p.states.pending;
    let bytes = describe_log_bytes(p, pending.bytes);
    if !is_at_work(&p.source) {
        return bytes;
    }
    format!("{bytes}; {} read and waiting to be sent", pending.events_read)
}

fn describe_log_bytes(p: &PipelineReport, bytes: Option<u64>) -> String {
    match bytes {
        Some(bytes) => format!("{} of log", format_size(bytes)),
        None if is_at_work(&p.source) => "not known yet".to_owned(),
        None => UNKNOWN_WHILE_STOPPED.to_owned(),
    }
}

/// The sum, followed by the count of each reason that has occurred.
fn format_counts_by_reason(counts: &BTreeMap<String, u64>) -> String {
    let total: u64 = counts.values().sum();
    let reasons = counts.iter().filter(|(_, count)| **count > 0);
    let reasons: Vec<String> = reasons.map(|(reason, count)| format!("{reason} {count}")).collect();
    if reasons.is_empty() {
        total.to_string()
    } else {
        format!("{total} ({})", reasons.join(", "))
    }
}

fn describe_retained_log(kept: &RetainedLog) -> String {
    match kept {
        RetainedLog::Slot {
            slot,
            bytes,
            wal_status,
            left_bytes,
            ..
        } => {
            let left = left_bytes
                .map(|left| format!(", {} left", format_size(left)))
                .unwrap_or_default();
            let bytes = bytes.map_or("nothing".to_owned(), format_size);
            let status = wal_status.as_deref().unwrap_or("not known");
            format!("{bytes} of WAL for slot {slot}, wal_status {status}{left}")
        }
        RetainedLog::Binlog {
            oldest_file,
            files,
            bytes,
            ..
        } => format!(
            "binlog from {oldest_file} onwards, files: {files}, {}",
            format_size(*bytes)
        ),
        RetainedLog::Oplog {
            bytes,
            window_seconds,
            left_seconds,
        } => format!(
            "{} of oplog, which keeps the checkpoint for about {} more, of {}",
            format_size(*bytes),
            format_age(*left_seconds),
            format_age(*window_seconds)
        ),
    }
}

/// A pipeline's overall health, used to choose a colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StatusSeverity {
    Good,
    /// The pipeline is idle on purpose, or has a problem that may go away by itself.
    Waits,
    /// The pipeline has failed, and an operator must act.
    Bad,
}

pub(super) fn status_severity(pipeline: &PipelineReport) -> StatusSeverity {
    match &pipeline.source {
        State::Failed { .. } => StatusSeverity::Bad,
        State::Streaming if pipeline.ready => StatusSeverity::Good,
        _ => StatusSeverity::Waits,
    }
}

/// Formats a Unix time as a date and time in UTC.
pub(super) fn format_utc_time(unix_seconds: u64) -> String {
    let seconds = i64::try_from(unix_seconds).unwrap_or(i64::MAX);
    match Timestamp::from_second(seconds) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        Err(_) => format!("{unix_seconds} s after 1970"),
    }
}

fn format_seconds(seconds: f64) -> String {
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) if duration < Duration::from_secs(60) => format!("{seconds:.1} s"),
        Ok(duration) => format_age(duration.as_secs()),
        Err(_) => format!("{seconds} s"),
    }
}

/// Formats a duration in its two largest units, such as `3 h 20 min`.
pub(super) fn format_age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

pub(super) fn format_size(bytes: u64) -> String {
    let mut value = bytes as f64;
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    for unit in ["KiB", "MiB", "GiB"] {
        value /= 1024.0;
        if value < 1024.0 {
            return format!("{value:.1} {unit}");
        }
    }
    format!("{:.1} TiB", value / 1024.0)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use tailpost_facts::{SinkRetry, SourceHandle};

    use super::*;
    use crate::ready::ReadinessLimits;
    use crate::report::Report;
    use crate::report::tests::{eventful, retry};

    #[test]
    fn a_retry_is_shown_with_its_attempts_and_time() {
        let status = eventful();
        SourceHandle::new(status.handles.clone()).record_stream_start();
        let told = |attempts, at| {
            status.handles.leading().obstacles.set_retry(Some((
                SinkRetry {
                    at,
                    ..retry(attempts, true)
                },
                &"answers 500".into(),
            )));
            let mut report = Report::from_pipelines([&*status], &ReadinessLimits::default());
            describe_next_retry(&report.pipelines.remove(0)).unwrap()
        };
        let soon = retry(3, true).at;
        let text = told(3, soon);
        assert!(text.starts_with("sink k1: tried 3 times, next attempt in "), "{text}");
        assert!(text.ends_with(" UTC; blocked keys: 2"), "{text}");
        assert_eq!(
            told(1, UNIX_EPOCH),
            "sink k1: tried once, next attempt due since 1970-01-01 00:00:00 UTC; blocked keys: 2"
        );
    }

    #[test]
    fn ages_and_sizes_are_shown_in_human_readable_units() {
        for (seconds, text) in [
            (0, "0 s"),
            (59, "59 s"),
            (61, "1 min 1 s"),
            (7260, "2 h 1 min"),
            (200_000, "2 d 7 h"),
        ] {
            assert_eq!(format_age(seconds), text);
        }
        assert_eq!(
            (format_seconds(0.25), format_seconds(90.5)),
            ("0.2 s".into(), "1 min 30 s".into())
        );
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1536, "1.5 KiB"),
            (16 << 20, "16.0 MiB"),
            (3 << 30, "3.0 GiB"),
            (u64::MAX, "16777216.0 TiB"),
        ] {
            assert_eq!(format_size(bytes), text);
        }
        assert_eq!(format_utc_time(1_700_000_000), "2023-11-14 22:13:20 UTC");
    }
}
