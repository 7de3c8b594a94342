//! Makes the report of a pipeline from its folded facts and its handles.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use tailpost_core::position::Position;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_facts::{Counter, InFlight, Obstacle, PipelinePart, SinkHandles, State, Totals};

use super::fold::{FoldedSinkFacts, PipelineFacts};
use super::readiness::{NotReady, PartProblems, RestartWait};
use super::stall::{Circumstances, Stall, judge_progress};
use super::{PipelineStatus, readiness};
use crate::report::{
    BackfillReport, Events, Measurements, OldestEvent, Pending, PipelineReport, PositionsReport, RetryReport,
    SinkReport, States, is_at_work, seconds_until, unix_seconds,
};

const MAX_RETRIED_EVENTS: usize = 5;

impl PipelineStatus {
    /// The report without the readiness limits of the command line.
    pub(crate) fn snapshot(&self) -> PipelineReport {
        self.snapshot_tolerating_retries(None)
    }

    /// Up to `max_attempts` failed attempts against a reachable target do not affect readiness.
    pub(crate) fn snapshot_tolerating_retries(&self, max_attempts: Option<u32>) -> PipelineReport {
        // The lock comes before the counts, so that those include every record that was sent before a pause.
        let (facts, handles) = (self.facts.lock(), &self.handles);
        let all_totals = Vec::from_iter(handles.sinks.iter().map(|sink| sink.counts.totals()));
        let in_flight = Vec::from_iter(handles.sinks.iter().map(|sink| sink.counts.in_flight()));
        let sinks = Vec::from_iter(
            (0..in_flight.len())
                .map(|index| self.sink_report(&facts, index, &all_totals[index], in_flight[index], max_attempts)),
        );
        let totals = &all_totals[0];
        let mut dead_lettered = BTreeMap::<String, u64>::new();
        for (reason, count) in all_totals.iter().flat_map(|totals| &totals.dead_lettered) {
            *dead_lettered.entry((*reason).to_owned()).or_default() += count;
        }
        let dead: u64 = dead_lettered.values().sum();
        // Sort the youngest first, so that a quorum is judged by its fastest sinks.
        let oldest = self.values_of_counting_sinks(|sink| in_flight[sink].oldest_us.map(Reverse));
        let oldest_us = oldest.into_iter().flatten().max().map(|Reverse(oldest)| oldest);
        let stall = self.find_stall(&facts, &in_flight);
        let mut not_ready = self.list_not_ready_reasons(&facts, &sinks, stall);
        // Otherwise another instance, or the next run, may have ended the hold, and the log has grown unseen.
        let is_at_work = is_at_work(&facts.state);
        let hold = handles.hold().filter(|_| is_at_work);
        let counting_hold = handles.hold_of_counting_sinks().filter(|_| is_at_work);
        not_ready.extend(counting_hold.map(|hold| NotReady::new(PipelinePart::Pipeline, hold.describe())));
        let (state, since) = facts.displayed_state();
        let (log, saved) = (&facts.log, handles.delivered.saved());
        let (last_error, last_error_at) = facts.last_error.clone().unzip();
        let (counted_open, made_before_count) = facts.counted_dead_letters;
        let is_waiting = matches!(facts.state, State::Waiting { .. } | State::Failed { .. });
        let is_at_rest = |(facts, sink): (&FoldedSinkFacts, &InFlight)| !facts.is_sending && sink.records == 0;
        let place = |position: &Position| position.to_display_position().to_string();
        PipelineReport {
            name: handles.name.clone(),
            tenant: self.tenant.clone(),
            labels: self.labels.clone(),
            dev: handles.is_dev(),
            since: unix_seconds(since),
            ready: not_ready.is_empty(),
            not_ready_because: readiness::check_readiness(&facts.working_state().0, &not_ready).err(),
            not_ready,
            problems: Vec::new(),
            not_captured: handles.uncaptured_tables(),
            denied: if state.is_stopped_or_failed() {
                Vec::new()
            } else {
                self.list_denials()
            },
            source: state,
            left_out: handles.left_out(),
            left_out_earlier: facts.left_out_earlier,
            hold,
            temporary_checkpoint: facts.temporary_checkpoint.clone(),
            kept_rows: facts.kept_rows.clone(),
            marks: facts.marks.clone(),
            last_refill: saved
                .as_ref()
                .filter(|saved| {
                    saved
                        .reader_identity()
                        .is_some_and(|reader| !reader.gaps.is_refill_checked)
                })
                .and_then(|saved| u64::try_from(saved.last_refill_us()? / 1_000_000).ok()),
            // The count may already include some of the later letters.
            open_dead_letters: counted_open.max(dead.saturating_sub(made_before_count)),
            paused: facts.paused_since.is_some(),
            at_rest: facts.paused_since.is_some() && facts.sinks.iter().zip(&in_flight).all(is_at_rest),
            last_error_remedy: last_error.as_ref().and_then(Diagnosis::remedy),
            last_error,
            last_error_at: last_error_at.map(unix_seconds),
            retry: choose_retry_to_report(facts.retry.filter(|_| is_waiting), &sinks),
            states: States {
                pending: Pending {
                    bytes: log.pending_bytes().filter(|_| is_at_work),
                    events_read: log.pending_events(),
                },
                claimed: totals.in_flight_count(),
                published: totals.published,
                dead,
            },
            published_per_second: facts.published.per_second(Instant::now()),
            events: Events {
                received: totals.received,
                published: totals.published,
                skipped: totals
                    .skipped
                    .iter()
                    .map(|(reason, count)| (reason.label().to_owned(), count))
                    .collect(),
                dead_lettered,
                in_flight: totals.in_flight_count(),
                failed_deliveries: sinks[0].counters.of(&Counter::FailedDeliveries),
            },
            in_flight_records: self
                .values_of_counting_sinks(|sink| in_flight[sink].records)
                .iter()
                .sum(),
            in_flight_bytes: self.values_of_counting_sinks(|sink| in_flight[sink].bytes).iter().sum(),
            lag_bytes: log.lag_bytes().filter(|_| is_at_work),
            lag_seconds: age_seconds(oldest_us),
            oldest_unpublished_seconds: age_seconds(oldest_us).max(age_seconds(log.oldest_pending_time_us())),
            oldest_event: oldest_pending_event(&sinks),
            stalled_seconds: stall.map_or(0.0, |stall| stall.duration.as_secs_f64()),
            positions: PositionsReport {
                read: log.read.as_ref().map(place),
                acked: log.acked.as_ref().map(place),
                saved: saved.as_ref().map(|saved| place(saved)),
                confirmed: facts.confirmed.as_ref().map(|(place, _)| place.to_string()),
            },
            backfill: saved
                .as_ref()
                .and_then(|saved| saved.backfill_position())
                .map(|backfill| BackfillReport {
                    rows: backfill.rows,
                    total: backfill.total,
                }),
            saved_position: saved.map(|saved| saved.to_string()),
            checkpoint_age_seconds: facts.saved_at.map(|at| at.elapsed().as_secs_f64()),
            server_keeps: facts.retained_log.as_ref().map(|(kept, _)| kept.clone()),
            decoding_large_transaction: facts.decoding_large_transaction,
            restarts: sinks[0].counters.of(&Counter::Restarts),
            accepted_gaps: totals.accepted_gaps,
            sinks,
            measured: Measurements {
                confirmed_age_seconds: facts.confirmed.as_ref().map(|(_, at)| at.elapsed().as_secs_f64()),
                recent_dead_letters: facts
                    .recent_dead_letters
                    .as_ref()
                    .map_or(0, |recent| recent.count_in_window(Instant::now())),
                ..facts.measured.clone()
            },
        }
    }

    fn sink_report(
        &self,
        pipeline: &PipelineFacts,
        index: usize,
        totals: &Totals,
        in_flight: InFlight,
        max_attempts: Option<u32>,
    ) -> SinkReport {
        let (sink, facts) = (&self.handles.sinks[index], &pipeline.sinks[index]);
        // Between two sessions, the state itself has the leading sink's reason.
        let denial = sink
            .access
            .sink_denial()
            .filter(|_| index > 0 || !matches!(pipeline.state, State::Waiting { .. }));
        let gone = sink
            .obstacles
            .cause_of(Obstacle::SinkFailed)
            .or(sink.obstacles.cause_of(Obstacle::SinkDown));
        // A sink that has ended retries nothing.
        let (retry, retry_cause) = sink.obstacles.retry().filter(|_| gone.is_none()).unzip();
        let obstacle = gone.or(denial).or(sink.obstacles.cause_of(Obstacle::Sink));
        let oldest_event = describe_oldest_event(sink, facts, obstacle.as_ref());
        let fault = sink.losses.loss().or(obstacle);
        let retried = facts.retried_events.iter().take(MAX_RETRIED_EVENTS);
        SinkReport {
            id: sink.id.clone(),
            required: sink.required,
            has_only_tolerated_retries: fault.is_none()
                && retry
                    .is_some_and(|retry| retry.is_reached && !retry.is_denied && Some(retry.attempts) <= max_attempts),
            trouble: fault.or(retry_cause),
            has_failed: sink.obstacles.has(Obstacle::SinkFailed) || sink.losses.has_loss(),
            refuses_all: sink.refusals.warning(),
            busy_key: facts.busy_key.clone(),
            dropped: sink.losses.dropped(),
            retry: retry.map(Into::into),
            retried_events: retried.map(|failed| (&**failed).into()).collect(),
            published: totals.published,
            dropped_repeats: totals.dropped_repeats,
            dead: totals.dead_letter_count(),
            skipped_by_policy: totals.skipped.skipped_by_policy_count(),
            lost: totals.lost,
            behind: sink.hold.events_behind(),
            in_flight_records: in_flight.records,
            oldest_unpublished_seconds: age_seconds(in_flight.oldest_us),
            oldest_event: oldest_event.filter(|_| !pipeline.state.is_stopped_or_failed()),
            counters: facts.counters.clone(),
        }
    }

    /// Whether the checkpoint can wait for this sink.
    fn is_counting(&self, sink: &SinkHandles) -> bool {
        sink.required || self.handles.quorum.is_some()
    }

    /// Collects a value from each sink that counts for the pipeline: all required sinks or, with a quorum of n, the n
    /// sinks with the smallest values.
    fn values_of_counting_sinks<T: Ord>(&self, value_by_index: impl Fn(usize) -> T) -> Vec<T> {
        let (sinks, quorum) = (&self.handles.sinks, self.handles.quorum);
        let counting = (0..sinks.len()).filter(|index| self.is_counting(&sinks[*index]));
        let mut values = Vec::from_iter(counting.map(value_by_index));
        values.sort();
        values.truncate(quorum.unwrap_or(usize::MAX));
        values
    }

    fn find_stall(&self, facts: &PipelineFacts, in_flight: &[InFlight]) -> Option<Stall> {
        // A sink without records in flight sorts first, and one that has never settled a record sorts last.
        let busy_sinks = self.values_of_counting_sinks(|sink| {
            (in_flight[sink].records > 0).then_some(Reverse(facts.sinks[sink].settled_at))
        });
        let present = Circumstances {
            waits_for_sinks: facts.log.waits_for_sinks(),
            settled_at: busy_sinks.into_iter().flatten().max().and_then(|Reverse(at)| at),
            may_rest: facts.paused_since.is_some() && facts.log.lag_bytes().unwrap_or(0) == 0,
        };
        judge_progress(&facts.log.evidence, present, Instant::now())
    }

    fn list_not_ready_reasons(
        &self,
        facts: &PipelineFacts,
        sinks: &[SinkReport],
        stall: Option<Stall>,
    ) -> Vec<NotReady> {
        let handles = &self.handles;
        let [source, start, checkpoint, audit] =
            [Obstacle::Source, Obstacle::Start, Obstacle::Checkpoint, Obstacle::Audit]
                .map(|obstacle| handles.obstacles.cause_of(obstacle));
        let mut counting = handles.sinks.iter().filter(|sink| self.is_counting(sink));
        let registry = counting.find_map(|sink| sink.obstacles.cause_of(Obstacle::Registry));
        let sink = self.describe_blocking_sink_problems(sinks, true);
        let troubles = PartProblems {
            source: source.as_ref(),
            is_source_waiting_for_room: facts.is_source_waiting_for_room,
            start_obstacle: start.as_ref(),
            not_captured: &handles.uncaptured_tables(),
            sink: sink.as_ref(),
            checkpoint: checkpoint.as_ref(),
            audit: audit.as_ref(),
            registry: registry.as_ref(),
        };
        let is_paused = facts.displayed_state().0 == State::Paused;
        let mut reasons =
            readiness::not_ready_reasons(&facts.working_state().0, is_paused, facts.retry.as_ref(), &troubles);
        // A part's own reason says more than the stall that follows from it, and tolerated retries are no stall.
        let is_tolerated = |stall: &Stall| {
            stall.part == PipelinePart::Sink && self.describe_blocking_sink_problems(sinks, false).is_some()
        };
        let stall =
            stall.filter(|stall| reasons.is_empty() && stall.duration >= self.stall_limit && !is_tolerated(stall));
        reasons.extend(stall.map(Stall::to_not_ready));
        reasons
    }

    /// Describes the sink problems that keep the pipeline's position from advancing.
    fn describe_blocking_sink_problems(&self, sinks: &[SinkReport], tolerates_retries: bool) -> Option<Diagnosis> {
        let told = |sink: &SinkReport| {
            let trouble = sink
                .trouble
                .clone()
                .filter(|_| !(tolerates_retries && sink.has_only_tolerated_retries))?;
            Some(match sinks.len() {
                1 => trouble,
                _ => diagnosis!("sink `{}`: {trouble}", sink.id),
            })
        };
        let Some(size) = self.handles.quorum else {
            return sinks.iter().filter(|sink| sink.required).find_map(told);
        };
        let troubles: Vec<Diagnosis> = sinks.iter().filter_map(told).collect();
        let well = sinks.len() - troubles.len();
        let troubles = Diagnosis::join(troubles, "; ");
        (well < size).then(|| diagnosis!("`commit_policy` needs {size} working sinks, but has only {well}: {troubles}"))
    }

    fn list_denials(&self) -> Vec<Diagnosis> {
        let retries = self.handles.sinks.iter().filter_map(|sink| sink.obstacles.retry());
        let of_retries = retries.filter(|(retry, _)| retry.is_denied).map(|(_, cause)| cause);
        let mut denials = Vec::new();
        for denial in self
            .handles
            .access_histories()
            .flat_map(|access| access.denials().into_values())
            .chain(of_retries)
        {
            // One refusal can stop both the sink and its checkpoint.
            if !denials.contains(&denial) {
                denials.push(denial);
            }
        }
        denials
    }
}

/// The sink's `obstacle` is shown if the event has no error of its own.
fn describe_oldest_event(
    sink: &SinkHandles,
    facts: &FoldedSinkFacts,
    obstacle: Option<&Diagnosis>,
) -> Option<OldestEvent> {
    let event = facts.oldest.as_ref()?;
    let failed = facts
        .retried_events
        .first()
        .filter(|failed| Some(failed.seq) == event.seq);
    Some(OldestEvent {
        id: event.id.clone(),
        position: event.position.clone(),
        sink: sink.id.clone(),
        target: event.target.clone(),
        key: failed.and_then(|failed| failed.key.clone()),
        attempts: failed.map_or(u32::from(event.seq.is_some()), |failed| failed.count),
        last_error: failed.map(|failed| &failed.last_error).or(obstacle).cloned(),
    })
}

/// The retry to report: a pending restart if there is one, otherwise the delivery with the most attempts.
fn choose_retry_to_report(retry: Option<RestartWait>, sinks: &[SinkReport]) -> Option<RetryReport> {
    let of_part = retry.map(|retry| RetryReport {
        part: retry.part,
        attempt: retry.attempt,
        next_at: unix_seconds(retry.at),
        next_in_seconds: seconds_until(retry.at),
        sink: None,
        keys: None,
    });
    of_part.or_else(|| {
        let retries = sinks.iter().filter_map(|sink| Some((sink, sink.retry.as_ref()?)));
        let (sink, retry) = retries.max_by_key(|(_, retry)| retry.attempt)?;
        Some(RetryReport {
            part: PipelinePart::Sink,
            attempt: retry.attempt,
            next_at: retry.next_at,
            next_in_seconds: retry.next_in_seconds,
            sink: Some(sink.id.clone()),
            keys: Some(retry.keys),
        })
    })
}

/// The event that has waited longest. Events of required sinks take priority over those of other sinks.
fn oldest_pending_event(sinks: &[SinkReport]) -> Option<OldestEvent> {
    let waiting = sinks.iter().filter(|sink| sink.oldest_event.is_some());
    let oldest = waiting.max_by(|one, other| {
        let by_age = one
            .oldest_unpublished_seconds
            .total_cmp(&other.oldest_unpublished_seconds);
        one.required.cmp(&other.required).then(by_age)
    });
    oldest?.oldest_event.clone()
}

/// Seconds elapsed since `since_us` (microseconds since 1970). Returns 0 for `None`.
fn age_seconds(since_us: Option<i64>) -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_us = i64::try_from(now.as_micros()).unwrap_or(i64::MAX);
    now_us.saturating_sub(since_us.unwrap_or(now_us)).max(0) as f64 / 1e6
}
