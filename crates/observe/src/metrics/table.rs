//! Every metric with its labels and meaning, in the order of docs/reference/metrics.md.

use std::fmt;

use tailpost_core::sequence_fault::SequenceFault;
use tailpost_core::skip::SkipReason;
use tailpost_facts::{Counter, OutboxSize};

use crate::report::is_at_work;

use super::{
    AddCount, AddSample, DeadLetterReason, Metric, MetricReading, PipelineReport, RetainedLog, SinkReport, State,
};

/// The definitions of all metrics.
pub(crate) const METRICS: &[Metric] = &[
    Metric {
        name: "events_received",
        labels: &[],
        help: "Changes that the source received, including those that it skips",
        reading: MetricReading::Counter(|_, s, add| add(&[], s.events.received)),
    },
    Metric {
        name: "events_published",
        labels: &["sink"],
        help: "Events that the sink acknowledged",
        reading: MetricReading::Counter(|_, s, add| add_sink_counters(s, add, |sink| sink.published)),
    },
    Metric {
        name: "events_dropped_as_repeats",
        labels: &["sink"],
        help: "Published events that JetStream dropped because it had seen their ids",
        reading: MetricReading::Counter(|_, s, add| add_sink_counters(s, add, |sink| sink.dropped_repeats)),
    },
    Metric {
        name: "events_skipped",
        labels: &["reason"],
        help: "Changes that were received but skipped",
        reading: MetricReading::Counter(|_, s, add| {
            let mut skipped = s.events.skipped.iter();
            skipped.try_for_each(|(reason, count)| add(&[("reason", reason)], *count))
        }),
    },
    Metric {
        name: "events_skipped_by_policy",
        labels: &["sink"],
        help: "Undelivered events whose error policy is `skip`",
        reading: MetricReading::Counter(|_, s, add| add_sink_counters(s, add, |sink| sink.skipped_by_policy)),
    },
    Metric {
        name: "events_dead_lettered",
        labels: &["reason"],
        help: "Events that were stored as dead letters",
        // Export every reason from 0 on, because Prometheus' `increase` misses the first value of a new series.
        reading: MetricReading::Counter(|_, s, add| {
            DeadLetterReason::ALL.into_iter().try_for_each(|reason| {
                let count = s.events.dead_lettered.get(reason.label());
                add(&[("reason", reason.label())], count.copied().unwrap_or(0))
            })
        }),
    },
    Metric {
        name: "dead_letter_notices",
        labels: &["outcome"],
        help: "Notifications to `dead_letter.notify`: `taken` or `failed`",
        reading: MetricReading::Counter(|_, s, add| {
            add(&[("outcome", "taken")], sum_of_sinks(s, &Counter::NoticesTaken))?;
            add(&[("outcome", "failed")], sum_of_sinks(s, &Counter::NoticesFailed))
        }),
    },
    Metric {
        name: "events_processed",
        labels: &["processor"],
        help: "Events that a processor accepted or filtered out, including duplicates",
        reading: MetricReading::Counter(|_, s, add| {
            s.sinks[0]
                .counters
                .0
                .iter()
                .try_for_each(|(counter, count)| match counter {
                    Counter::Processed(processor) => add(&[("processor", processor)], *count),
                    _ => Ok(()),
                })
        }),
    },
    Metric {
        name: "sequence_faults",
        labels: &["kind"],
        help: "Events that fail `validate.sequence`: `repeat`, `gap` or `backwards`",
        reading: MetricReading::Counter(|_, s, add| {
            SequenceFault::ALL.into_iter().try_for_each(|fault| {
                let count = sum_of_sinks(s, &Counter::SequenceFaults(fault));
                add(&[("kind", fault.label())], count)
            })
        }),
    },
    Metric {
        name: "idempotency_conflicts",
        labels: &[],
        help: "Events that fail `validate.unique`",
        reading: MetricReading::Counter(|_, s, add| add(&[], sum_of_sinks(s, &Counter::KeyConflicts))),
    },
    Metric {
        name: "events_failed",
        labels: &["sink"],
        help: "Failed deliveries, counted before any retry or error policy",
        reading: MetricReading::Counter(|_, s, add| {
            add_sink_counters(s, add, |sink| sink.counters.of(&Counter::FailedDeliveries))
        }),
    },
    Metric {
        name: "network_errors",
        labels: &["sink"],
        help: "Connections to the target that failed or broke",
        reading: MetricReading::Counter(|_, s, add| {
            add_sink_counters(s, add, |sink| sink.counters.of(&Counter::NetworkErrors))
        }),
    },
    Metric {
        name: "timeouts",
        labels: &["sink"],
        help: "Requests that the target did not answer in time",
        reading: MetricReading::Counter(|_, s, add| {
            add_sink_counters(s, add, |sink| sink.counters.of(&Counter::Timeouts))
        }),
    },
    Metric {
        name: "events_lost",
        labels: &["sink"],
        help: "Events that a sink may have missed, because the checkpoint does not wait for it",
        reading: MetricReading::Counter(|_, s, add| add_sink_counters(s, add, |sink| sink.lost)),
    },
    Metric {
        name: "restarts",
        labels: &[],
        help: "Restarts of a source or sink",
        reading: MetricReading::Counter(|_, s, add| add(&[], s.restarts)),
    },
    Metric {
        name: "accepted_gaps",
        labels: &[],
        help: "Gaps in the database's log that an operator accepted",
        reading: MetricReading::Counter(|_, s, add| add(&[], s.accepted_gaps)),
    },
    Metric {
        name: "pending_bytes",
        labels: &[],
        help: "Size of the database's log after the events in flight",
        reading: MetricReading::Gauge(|s| s.states.pending.bytes.map(|bytes| bytes as f64)),
    },
    Metric {
        name: "retrying_events",
        labels: &[],
        help: "Events that an HTTP or queue sink is retrying. Each blocks its ordering key",
        reading: MetricReading::Gauge(|s| {
            Some(
                s.sinks
                    .iter()
                    .filter_map(|sink| Some(sink.retry.as_ref()?.keys as f64))
                    .fold(0.0, |sum, keys| sum + keys),
            )
        }),
    },
    Metric {
        name: "pending_events",
        labels: &[],
        help: "Events that were read and wait to be sent. Unread events are not counted",
        reading: MetricReading::Gauge(|s| is_at_work(&s.source).then_some(s.states.pending.events_read as f64)),
    },
    Metric {
        name: "in_flight_events",
        labels: &[],
        help: "Events received, but not yet published, skipped or dead-lettered",
        reading: MetricReading::Gauge(|s| Some(s.events.in_flight as f64)),
    },
    Metric {
        name: "in_flight_records",
        labels: &[],
        help: "Sent records without a final result",
        reading: MetricReading::Gauge(|s| Some(s.in_flight_records as f64)),
    },
    Metric {
        name: "in_flight_bytes",
        labels: &[],
        help: "Size of the unacknowledged records, including queue overhead",
        reading: MetricReading::Gauge(|s| Some(s.in_flight_bytes as f64)),
    },
    Metric {
        name: "dead_letters",
        labels: &[],
        help: "Dead letters stored since the process started",
        reading: MetricReading::Gauge(|s| Some(s.states.dead as f64)),
    },
    Metric {
        name: "dead_letters_stored",
        labels: &["state"],
        help: "Dead letters in the store: `open` or `replayed`",
        reading: MetricReading::Gauges(|s, add| {
            let Some(letters) = s.measured.stored_dead_letters else {
                return Ok(());
            };
            add(&[("state", "open")], letters.open as f64)?;
            add(&[("state", "replayed")], letters.replayed as f64)
        }),
    },
    Metric {
        name: "outbox_table_rows",
        labels: &["table"],
        help: "Estimated rows of an outbox table",
        reading: MetricReading::Gauges(|s, add| add_table_gauges(s, add, |size| size.rows)),
    },
    Metric {
        name: "outbox_table_bytes",
        labels: &["table"],
        help: "Size of an outbox table, with indexes and partitions",
        reading: MetricReading::Gauges(|s, add| add_table_gauges(s, add, |size| size.bytes)),
    },
    Metric {
        name: "oldest_unpublished_seconds",
        labels: &[],
        help: "Age of the oldest event that was read and is not finished, or 0",
        reading: MetricReading::Gauge(|s| Some(s.oldest_unpublished_seconds)),
    },
    Metric {
        name: "source_lag_bytes",
        labels: &[],
        help: "Size of the database's log after the acknowledged position",
        reading: MetricReading::Gauge(|s| s.lag_bytes.map(|bytes| bytes as f64)),
    },
    Metric {
        name: "source_lag_seconds",
        labels: &[],
        help: "Age of the oldest event in flight, or 0",
        reading: MetricReading::Gauge(|s| Some(s.lag_seconds)),
    },
    Metric {
        name: "stalled_seconds",
        labels: &[],
        help: "Time without evidence of progress, or 0",
        reading: MetricReading::Gauge(|s| Some(s.stalled_seconds)),
    },
    Metric {
        name: "retained_bytes",
        labels: &[],
        help: "Size of the slot's WAL, of all binlog files, or of the oplog",
        reading: MetricReading::Gauge(|s| {
            s.server_keeps
                .as_ref()
                .filter(|_| is_at_work(&s.source))
                .and_then(RetainedLog::bytes)
                .map(|bytes| bytes as f64)
        }),
    },
    Metric {
        name: "slot_left_bytes",
        labels: &[],
        help: "WAL that PostgreSQL may write before it gives the slot up",
        reading: MetricReading::Gauge(|s| Some(s.server_keeps.as_ref()?.slot_bytes()?.0 as f64)),
    },
    Metric {
        name: "slot_limit_bytes",
        labels: &[],
        help: "PostgreSQL's max_slot_wal_keep_size",
        reading: MetricReading::Gauge(|s| Some(s.server_keeps.as_ref()?.slot_bytes()?.1? as f64)),
    },
    Metric {
        name: "binlog_left_seconds",
        labels: &[],
        help: "Time until the checkpoint's binlog file expires",
        reading: MetricReading::Gauge(|s| Some(s.server_keeps.as_ref()?.binlog_seconds()?.0 as f64)),
    },
    Metric {
        name: "binlog_window_seconds",
        labels: &[],
        help: "Time for which the server keeps a closed binlog file",
        reading: MetricReading::Gauge(|s| Some(s.server_keeps.as_ref()?.binlog_seconds()?.1 as f64)),
    },
    Metric {
        name: "oplog_left_seconds",
        labels: &[],
        help: "Estimated time until MongoDB's oplog drops the checkpoint",
        reading: MetricReading::Gauge(|s| Some(s.server_keeps.as_ref()?.oplog_seconds()?.0 as f64)),
    },
    Metric {
        name: "oplog_window_seconds",
        labels: &[],
        help: "Estimated time for which MongoDB's oplog keeps an entry",
        reading: MetricReading::Gauge(|s| Some(s.server_keeps.as_ref()?.oplog_seconds()?.1 as f64)),
    },
    Metric {
        name: "checkpoint_age_seconds",
        labels: &[],
        help: "Time since the checkpoint was saved",
        reading: MetricReading::Gauge(|s| s.checkpoint_age_seconds),
    },
    Metric {
        name: "confirmed_age_seconds",
        labels: &[],
        help: "Time since a position was confirmed to PostgreSQL",
        reading: MetricReading::Gauge(|s| s.measured.confirmed_age_seconds),
    },
    Metric {
        name: "up",
        labels: &[],
        help: "1 while the pipeline streams",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(s.source == State::Streaming))),
    },
    Metric {
        name: "ready",
        labels: &[],
        help: "1 while the pipeline streams and its sink and checkpoint store work. Ignores the --ready-max flags",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(s.ready))),
    },
    Metric {
        name: "access_denied",
        labels: &[],
        help: "1 while the pipeline waits for refused credentials, privileges or certificates",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(!s.denied.is_empty()))),
    },
    Metric {
        name: "not_captured",
        labels: &[],
        help: "1 while changes of a selected table do not arrive",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(!s.not_captured.is_empty()))),
    },
    Metric {
        name: "held_events",
        labels: &[],
        help: "Events that cannot be sent, and the later events of their keys",
        reading: MetricReading::Gauge(|s| Some(s.hold.as_ref().map_or(0.0, |hold| hold.events as f64))),
    },
    Metric {
        name: "temporary_checkpoint",
        labels: &[],
        help: "1 if the default checkpoint is a file that ends with the container",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(s.temporary_checkpoint.is_some()))),
    },
    Metric {
        name: "left_out_events",
        labels: &[],
        help: "Events skipped because a table or prefix was removed from the pipeline file; 0 once that is confirmed",
        reading: MetricReading::Gauge(|s| {
            let count = s
                .left_out
                .as_ref()
                .and(s.events.skipped.get(SkipReason::LeftOut.label()).copied());
            Some(count.unwrap_or(0).max(s.left_out_earlier.into()) as f64)
        }),
    },
    Metric {
        name: "sink_up",
        labels: &["sink"],
        help: "1 while the sink has no known problem",
        reading: MetricReading::Gauges(|s, add| add_sink_gauges(s, add, |sink| bool_as_gauge(sink.trouble.is_none()))),
    },
    Metric {
        name: "sink_oldest_unpublished_seconds",
        labels: &["sink"],
        help: "Age of the sink's oldest event in flight, or 0",
        reading: MetricReading::Gauges(|s, add| add_sink_gauges(s, add, |sink| sink.oldest_unpublished_seconds)),
    },
    Metric {
        name: "paused",
        labels: &[],
        help: "1 while the pipeline is paused",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(s.paused))),
    },
    Metric {
        name: "state",
        labels: &["state"],
        help: "1 for the current state, 0 for the others",
        reading: MetricReading::Gauges(|s, add| {
            let mut names = State::NAMES.iter();
            names.try_for_each(|name| add(&[("state", *name)], bool_as_gauge(*name == s.source.name())))
        }),
    },
    Metric {
        name: "backfill_rows_done",
        labels: &[],
        help: "Rows that a running backfill or refill has finished",
        reading: MetricReading::Gauge(|s| Some(s.backfill?.rows as f64)),
    },
    Metric {
        name: "backfill_rows_expected",
        labels: &[],
        help: "Rows that a running backfill or refill counted at its start",
        reading: MetricReading::Gauge(|s| Some(s.backfill?.total? as f64)),
    },
    Metric {
        name: "last_refill_timestamp_seconds",
        labels: &[],
        help: "When the last refill of a gap began, counted from 1970; 0 if there was none",
        reading: MetricReading::Gauge(|s| s.saved_position.as_ref().and(Some(s.last_refill.unwrap_or(0) as f64))),
    },
    Metric {
        name: "replay_kept_bytes",
        labels: &[],
        help: "WAL that PostgreSQL keeps for `replay.keep`",
        reading: MetricReading::Gauge(|s| Some(s.measured.replay_kept_bytes? as f64)),
    },
    Metric {
        name: "marks_written",
        labels: &[],
        help: "Outbox rows that were marked as published or as dead letters",
        reading: MetricReading::Counter(|_, s, add| add(&[], s.marks.as_ref().map_or(0, |marks| marks.written))),
    },
    Metric {
        name: "marks_pending",
        labels: &[],
        help: "Outbox rows that wait for their mark",
        reading: MetricReading::Gauge(|s| Some(s.marks.as_ref()?.pending as f64)),
    },
    Metric {
        name: "dropping_events",
        labels: &[],
        help: "1 if a target or its consumers have dropped events since the last reload",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(s.sinks.iter().any(|sink| !sink.dropped.is_empty())))),
    },
    Metric {
        name: "marks_failing",
        labels: &[],
        help: "1 while delivered rows do not get their marks",
        reading: MetricReading::Gauge(|s| Some(bool_as_gauge(s.marks.as_ref()?.text.is_some()))),
    },
    Metric {
        name: "cleanup_rows",
        labels: &[],
        help: "Delivered outbox rows that the cleanup deleted",
        reading: MetricReading::Counter(|_, s, add| add(&[], sum_of_sinks(s, &Counter::CleanedRows))),
    },
    Metric {
        name: "cleanup_partitions",
        labels: &[],
        help: "Outbox partitions that the cleanup dropped",
        reading: MetricReading::Counter(|_, s, add| add(&[], sum_of_sinks(s, &Counter::DroppedPartitions))),
    },
    Metric {
        name: "cleanup_kept_rows",
        labels: &[],
        help: "Old outbox rows that stay, because nothing shows their delivery",
        reading: MetricReading::Gauge(|s| Some(s.kept_rows.as_ref()?.rows as f64)),
    },
    Metric {
        name: "cleanup_notes_bytes",
        labels: &[],
        help: "Size of the list of delivered rows, which `cleanup.max_notes_bytes` limits",
        reading: MetricReading::Gauge(|s| Some(s.measured.notes_bytes? as f64)),
    },
    Metric {
        name: "cleanup_failures",
        labels: &[],
        help: "Cleanup runs that failed",
        reading: MetricReading::Counter(|_, s, add| add(&[], sum_of_sinks(s, &Counter::CleanupFailures))),
    },
    Metric {
        name: "delivery_seconds",
        labels: &[],
        help: "Time from sending a record to its acknowledgement",
        reading: MetricReading::Histogram(|s| &s.measured.delivery),
    },
    Metric {
        name: "end_to_end_seconds",
        labels: &[],
        help: "Time from the commit to the sink's acknowledgement",
        reading: MetricReading::Histogram(|s| &s.measured.end_to_end),
    },
    Metric {
        name: "retry_delay_seconds",
        labels: &[],
        help: "Delays before an HTTP retry, or before a restart of a source or sink",
        reading: MetricReading::Histogram(|s| &s.measured.retry_delays),
    },
    Metric {
        name: "spans_dropped",
        labels: &[],
        help: "Spans that did not reach the OpenTelemetry collector",
        reading: MetricReading::Counter(|status, _, add| {
            add(
                &[],
                status
                    .handles
                    .outputs
                    .tracer
                    .as_ref()
                    .map_or(0, |tracer| tracer.dropped_count()),
            )
        }),
    },
    Metric {
        name: "dispatch_records_dropped",
        labels: &[],
        help: "Dispatch records that did not reach the OpenTelemetry collector",
        reading: MetricReading::Counter(|status, _, add| {
            add(
                &[],
                status
                    .handles
                    .outputs
                    .dispatches
                    .as_ref()
                    .map_or(0, |queue| queue.dropped_count()),
            )
        }),
    },
    Metric {
        name: "pipeline_info",
        labels: &["tenant", "label_...", "annotation_..."],
        help: "Always 1; carries the pipeline's tenant, labels and annotations",
        reading: MetricReading::Info,
    },
];

fn bool_as_gauge(holds: bool) -> f64 {
    f64::from(u8::from(holds))
}

fn sum_of_sinks(s: &PipelineReport, counter: &Counter) -> u64 {
    s.sinks.iter().map(|sink| sink.counters.of(counter)).sum()
}

fn add_sink_counters(s: &PipelineReport, add: &mut AddCount<'_>, count: fn(&SinkReport) -> u64) -> fmt::Result {
    let mut sinks = s.sinks.iter();
    sinks.try_for_each(|sink| add(&[("sink", sink.id.as_str())], count(sink)))
}

fn add_sink_gauges(s: &PipelineReport, add: &mut AddSample<'_>, value: fn(&SinkReport) -> f64) -> fmt::Result {
    let mut sinks = s.sinks.iter();
    sinks.try_for_each(|sink| add(&[("sink", sink.id.as_str())], value(sink)))
}

fn add_table_gauges(s: &PipelineReport, add: &mut AddSample<'_>, value: fn(&OutboxSize) -> u64) -> fmt::Result {
    let mut sizes = s.measured.outbox_sizes.iter();
    sizes.try_for_each(|size| add(&[("table", size.table.as_str())], value(size) as f64))
}
