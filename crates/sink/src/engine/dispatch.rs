//! Takes events from the ordering queues, sends several requests concurrently, and retries failed requests.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tailpost_config::backoff::retry_delay;
use tailpost_config::syntax::quantity::format_duration;
use tailpost_config::{ErrorPolicy, RetryConfig};
use tailpost_core::acks::{Acks, RefusalReport, Seq};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::record::Record;
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tailpost_facts::{Counter, Fact, PassingAnswer, RequiredAccess, SinkHandles};
use tailpost_time::timer::sleep_until_or_forever;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::busy_key::BusyKeyDetector;
use super::dropped_duplicates::DroppedDuplicates;
use super::ordering_queues::{DeliveryJob, OrderingQueues, QueuedRecord, RecordsPerKey};
use super::outage::OutageEvidence;
use super::pause::TargetPause;
use super::requeue::requeue_later_records_of_key;
use super::retried::{RetriedJob, RetriedJobs};
use super::verdict::{AttemptFailure, AttemptVerdicts, DeliveryVerdict, mentions_certificate_refusal};
use super::{ConcurrencyLimit, EngineSettings, TargetClient, retry_limits};

/// If attempts are unlimited, a failing batch is split into single events after this many attempts.
const BATCH_ATTEMPTS: u32 = 5;
/// Events that wait for a reader send nothing to the target, so their retries need no long delay.
const MAX_UNREAD_DELAY: Duration = Duration::from_secs(2);
/// The delay of an event that has used its attempts, while its topic has not been missing for long enough.
const MAX_MISSING_DELAY: Duration = Duration::from_secs(5);

/// A message to the dispatcher task.
#[derive(Debug)]
pub(super) enum DispatchCommand {
    Item(QueuedRecord),
    /// The refused record with this sequence number has been stored as a dead letter or skipped.
    Released(Seq),
    /// The refused record is held, and so are the later records of its ordering key.
    Held(Seq),
    /// An operator gave this record up.
    Withdrawn(Seq),
    /// The pipeline halts at this record.
    StopBefore(Seq),
}

/// A refused request, and its events that are not settled yet.
#[derive(Debug)]
struct RefusedJob {
    job: DeliveryJob,
    open: Vec<Seq>,
    error: DeliveryError,
}

/// The task that sends and retries a sink's requests.
pub(super) struct Dispatcher<C> {
    target: Arc<C>,
    queues: OrderingQueues,
    per_key: RecordsPerKey,
    retry: RetryConfig,
    concurrency: ConcurrencyLimit,
    acks: Acks,
    handles: Arc<SinkHandles>,
    under_way: JoinSet<(DeliveryJob, AttemptVerdicts, Duration)>,
    /// Jobs that wait for a retry, by due time. The number in the key separates jobs with the same time.
    waiting: BTreeMap<(Instant, u64), DeliveryJob>,
    number: u64,
    /// Refused jobs keep their ordering queues blocked until settled. If such an event is delivered again, no later
    /// event with its key may have overtaken it.
    refused: Vec<RefusedJob>,
    /// Records that an operator gave up. Each is refused only when its turn comes, to keep the order of its key.
    withdrawn: BTreeSet<Seq>,
    /// The record at which the pipeline halts. Only earlier records get further attempts.
    halts_at: Option<Seq>,
    retried: RetriedJobs,
    pause: TargetPause,
    dropped: DroppedDuplicates,
    busy_key: BusyKeyDetector,
    outage: OutageEvidence,
    on_rejected: ErrorPolicy,
}

/// The dispatcher must stop, because the sink was dropped or a fatal error was reported.
struct DispatchEnd;

impl<C: TargetClient> Dispatcher<C> {
    pub(super) fn new(client: C, settings: EngineSettings, acks: Acks, handles: Arc<SinkHandles>) -> Self {
        Self {
            target: Arc::new(client),
            queues: OrderingQueues::new(settings.limits),
            per_key: settings.limits.per_key,
            retry: settings.retry,
            concurrency: settings.concurrency,
            acks,
            handles,
            under_way: JoinSet::new(),
            waiting: BTreeMap::new(),
            number: 0,
            refused: Vec::new(),
            withdrawn: BTreeSet::new(),
            halts_at: None,
            retried: RetriedJobs::default(),
            pause: TargetPause::default(),
            dropped: DroppedDuplicates::default(),
            busy_key: BusyKeyDetector::default(),
            outage: OutageEvidence::default(),
            on_rejected: settings.on_rejected,
        }
    }

    /// Runs until the sink is dropped or the target denies the first login.
    pub(super) async fn run(mut self, mut given: mpsc::UnboundedReceiver<DispatchCommand>) {
        match timeout(self.retry.attempt_timeout, Box::pin(self.target.connect())).await {
            Ok(Err(error))
                if error.kind == DeliveryErrorKind::Refused
                    && !self.handles.access.would_wait_for(RequiredAccess::SinkLogin) =>
            {
                let access = &self.handles.access;
                access.set_denial(RequiredAccess::SinkLogin, Some(error.text.clone()));
                return self.acks.report_sink_broken(error);
            }
            Ok(Err(error)) => log_failure!(
                warn,
                error = error,
                "the sink is not connected; it tries again with the first event"
            ),
            // After a timeout, the first attempt tells what is wrong.
            Err(_) => {}
            Ok(Ok(())) => self.handles.access.record_success(RequiredAccess::SinkLogin),
        }
        while self.run_dispatch_iteration(&mut given).await.is_ok() {}
    }

    async fn run_dispatch_iteration(
        &mut self,
        given: &mut mpsc::UnboundedReceiver<DispatchCommand>,
    ) -> Result<(), DispatchEnd> {
        // Take all queued messages before a request starts, so that the events that are ready can share it.
        while let Ok(next) = given.try_recv() {
            self.execute_command(next);
        }
        let held_until = self.pause.ends_at(Instant::now());
        match held_until {
            None => self.start_requests(),
            Some(end) => self.fail_expired_jobs_during_pause(end),
        }
        // At the concurrency limit, set no retry timer: a due job must wait for a running request to end.
        let has_room = self.under_way.len() < self.concurrency.limit || held_until.is_some();
        let first = self.waiting.first_key_value().filter(|_| has_room);
        let first = first.map(|((at, _), _)| *at);
        let next = match (held_until, self.retry.give_up_after) {
            (Some(end), Some(_)) => Some(first.map_or(end, |at| at.min(end))),
            _ => held_until.or(first),
        };
        let could_send_more = has_room && held_until.is_none() && self.retried.status_summary().is_none();
        self.busy_key
            .report_busy_key_if_due(&self.queues, could_send_more, &self.handles);
        let next = next.into_iter().chain(self.busy_key.next_look).min();
        tokio::select! {
            first = given.recv() => self.execute_command(first.ok_or(DispatchEnd)?),
            Some(ended) = self.under_way.join_next() => match ended {
                Ok((job, verdicts, took)) => {
                    self.adapt_concurrency(&verdicts, took);
                    self.settle_or_retry_job(job, verdicts);
                }
                Err(error) => {
                    let (kind, text) = (DeliveryErrorKind::Unavailable, format!("the task of a delivery attempt failed: {error}"));
                    self.acks.report_sink_broken(DeliveryError::new(kind, text));
                    return Err(DispatchEnd);
                }
            },
            () = sleep_until_or_forever(next) => {}
        }
        Ok(())
    }

    fn execute_command(&mut self, given: DispatchCommand) {
        let seq = match given {
            DispatchCommand::Item(mut item) => {
                self.target.note_queued_record(&item.record);
                item.bytes = self.target.record_size_in_request(&item.record);
                return self.queues.push(item);
            }
            DispatchCommand::Withdrawn(seq) => return self.cancel_record(seq),
            DispatchCommand::StopBefore(seq) => return self.stop_before(seq),
            DispatchCommand::Released(seq) => seq,
            DispatchCommand::Held(seq) => {
                self.refuse_records_behind(seq);
                seq
            }
        };
        let Some(index) = self.refused.iter().position(|refused| refused.open.contains(&seq)) else {
            return;
        };
        let open = &mut self.refused[index].open;
        open.retain(|other| *other != seq);
        if open.is_empty() {
            self.queues.finish_job(self.refused.swap_remove(index).job);
        }
    }

    fn refuse_records_behind(&mut self, seq: Seq) {
        let Some(refused) = self.refused.iter().find(|refused| refused.open.contains(&seq)) else {
            return;
        };
        for item in self.queues.take_records_behind(&refused.job) {
            self.withdrawn.remove(&item.seq);
            self.acks.report_refused(RefusalReport {
                seq: item.seq,
                record: item.record,
                error: refused.error.clone(),
                attempts: item.attempts,
                said: String::new(),
            });
        }
    }

    fn stop_before(&mut self, seq: Seq) {
        self.halts_at = Some(self.halts_at.map_or(seq, |known| known.min(seq)));
    }

    /// Reports an error that ends the pipeline. The job's ordering queues stay blocked.
    fn halt_at_job(&mut self, job: &DeliveryJob, error: DeliveryError) {
        let first = job.items.iter().map(|item| item.seq).min().unwrap_or_default();
        self.stop_before(first);
        self.acks.report_failed(first, error);
    }

    /// The part of the job that comes before the halt, if there is a halt. The next start sends the other records.
    fn keep_records_before_halt(&mut self, mut job: DeliveryJob) -> Option<DeliveryJob> {
        let Some(halts_at) = self.halts_at else {
            return Some(job);
        };
        let labels = Vec::from_iter(job.items.iter().map(|item| item.seq < halts_at));
        if !labels.contains(&true) {
            self.clear_retry_status(&mut job);
        }
        let trouble = job.trouble.take();
        let mut kept = None;
        for (is_earlier, part) in self.queues.split_job_by_record_label(job, labels, |_| true) {
            if is_earlier {
                kept = Some(part);
            } else {
                self.queues.finish_job(part);
            }
        }
        kept.map(|part| DeliveryJob { trouble, ..part })
    }

    fn cancel_record(&mut self, seq: Seq) {
        self.withdrawn.insert(seq);
        let waits = self.waiting.iter().find(|(_, job)| self.is_job_cancelled(job));
        if let Some(job) = waits.map(|(key, _)| *key).and_then(|key| self.waiting.remove(&key)) {
            self.fail_cancelled_job(job);
        }
    }

    fn is_job_cancelled(&self, job: &DeliveryJob) -> bool {
        !self.withdrawn.is_empty() && job.items.iter().any(|item| self.withdrawn.contains(&item.seq))
    }

    fn fail_cancelled_job(&mut self, job: DeliveryJob) {
        self.fail_job_permanently(job, &DeliveryError::given_up().text, RecordFault::GivenUp);
    }

    /// Starts requests up to the concurrency limit.
    fn start_requests(&mut self) {
        while self.under_way.len() < self.concurrency.limit {
            let now = Instant::now();
            // After a pause, send a new job first. Otherwise an event that always gets a 503 could block all other
            // events.
            let first = self.pause.clear_if_ended(now).then(|| self.take_next_batch()).flatten();
            let due = self.waiting.first_entry().filter(|entry| entry.key().0 <= now);
            let job = first
                .or_else(|| due.map(|entry| entry.remove()))
                .or_else(|| self.take_next_batch());
            let Some(job) = job else { return };
            let Some(mut job) = self.keep_records_before_halt(job) else {
                continue;
            };
            if self.is_job_cancelled(&job) {
                self.fail_cancelled_job(job);
                continue;
            }
            // Only a job that has already failed can expire here, so a job that only waited in the queue gets one
            // attempt.
            if job.trouble.is_some() && self.is_expired(&job, now) {
                self.fail_expired_job(job);
                continue;
            }
            job.attempts += 1;
            self.outage.begin_attempt(&mut job);
            let attempt = attempt_with_timeout(Arc::clone(&self.target), job, self.retry.attempt_timeout);
            self.under_way.spawn(attempt);
        }
    }

    fn take_next_batch(&mut self) -> Option<DeliveryJob> {
        let target = &self.target;
        self.queues
            .take_mixed_or_single_key_batch(self.concurrency.limit, &|records| target.max_ordered_batch_len(records))
    }

    /// Gives up expired and withdrawn events during a pause. They get no further attempt, because nothing is sent
    /// during a pause.
    fn fail_expired_jobs_during_pause(&mut self, pause_end: Instant) {
        if self.retry.give_up_after.is_none() && self.withdrawn.is_empty() {
            return;
        }
        let now = Instant::now().min(pause_end - Duration::from_nanos(1));
        loop {
            let due = self.waiting.first_entry().filter(|entry| entry.key().0 <= now);
            let Some(job) = due
                .map(|entry| entry.remove())
                .or_else(|| self.queues.take_mixed_batch())
            else {
                return;
            };
            if self.is_job_cancelled(&job) {
                self.fail_cancelled_job(job);
            } else if self.is_expired(&job, now) {
                self.fail_expired_job(job);
            } else {
                self.schedule_job_retry(pause_end, job);
            }
        }
    }

    fn is_expired(&self, job: &DeliveryJob, now: Instant) -> bool {
        retry_limits::retry_deadline(&self.retry, job).is_some_and(|deadline| deadline <= now)
    }

    fn fail_expired_job(&mut self, job: DeliveryJob) {
        let limit = format_duration(self.retry.give_up_after.unwrap_or_default());
        let why = diagnosis!("the target did not accept it within {limit} (`retry.give_up_after`)");
        self.fail_job_permanently(job, &why, RecordFault::Expired);
    }

    /// Refuses the job's event, and adds the last error to the reason. A batch is split into single events instead.
    fn fail_job_permanently(&mut self, mut job: DeliveryJob, why: &Diagnosis, fault: RecordFault) {
        let why = match &job.trouble {
            Some(trouble) => diagnosis!("{why}; last error: {}", trouble.why),
            None => why.to_owned(),
        };
        self.clear_retry_status(&mut job);
        match job.items.len() {
            1 => self.report_job_refused(job, why, String::new(), fault),
            _ => self.queues.requeue_records_individually(job),
        }
    }

    /// Schedules the job for `moment`, or for its deadline if that is earlier.
    fn schedule_job_retry(&mut self, moment: Instant, job: DeliveryJob) {
        let moment = retry_limits::retry_deadline(&self.retry, &job).map_or(moment, |deadline| deadline.min(moment));
        self.number += 1;
        self.waiting.insert((moment, self.number), job);
    }

    fn adapt_concurrency(&mut self, verdicts: &AttemptVerdicts, took: Duration) {
        if matches!(verdicts, AttemptVerdicts::All(DeliveryVerdict::Later { .. }))
            || took > self.retry.attempt_timeout / 10
        {
            self.concurrency.record_slow_or_failed_attempt(Instant::now());
        } else {
            self.concurrency
                .record_fast_response(self.under_way.len() + 1, Instant::now());
        }
    }

    fn settle_or_retry_job(&mut self, mut job: DeliveryJob, verdicts: AttemptVerdicts) {
        let must_keep_key_order = self.per_key != RecordsPerKey::Unlimited && job.has_duplicate_keys();
        match verdicts {
            AttemptVerdicts::All(verdict) => {
                if must_keep_key_order
                    && matches!(
                        verdict,
                        DeliveryVerdict::Later { .. } | DeliveryVerdict::Forbidden { .. }
                    )
                {
                    let verdicts = vec![verdict.clone(); job.items.len()];
                    requeue_later_records_of_key(&mut self.queues, &mut job, verdicts);
                }
                self.settle_or_retry_whole_job(job, verdict);
            }
            AttemptVerdicts::Each(mut verdicts) => {
                assert_eq!(verdicts.len(), job.items.len(), "a verdict for each record");
                if must_keep_key_order {
                    verdicts = requeue_later_records_of_key(&mut self.queues, &mut job, verdicts);
                }
                self.settle_or_retry_each_record(job, verdicts);
            }
        }
    }

    /// Settles a job whose records have verdicts of their own.
    fn settle_or_retry_each_record(&mut self, mut job: DeliveryJob, verdicts: Vec<DeliveryVerdict>) {
        if let Some(first) = verdicts.first()
            && (first.allows_retry_as_batch() || verdicts.len() == 1)
            && verdicts.iter().all(|verdict| verdict == first)
        {
            return self.settle_or_retry_whole_job(job, first.clone());
        }
        // Keep the old failure in the status until the parts have added theirs, so that it is not logged again.
        let mut whole = DeliveryJob {
            trouble: job.trouble.take(),
            ..DeliveryJob::default()
        };
        for (verdict, part) in
            self.queues
                .split_job_by_record_label(job, verdicts, DeliveryVerdict::allows_retry_as_batch)
        {
            self.settle_or_retry_whole_job(part, verdict);
        }
        self.clear_retry_status(&mut whole);
    }

    fn settle_or_retry_whole_job(&mut self, mut job: DeliveryJob, verdict: DeliveryVerdict) {
        if !verdict.is_delivered() {
            self.handles
                .reporter
                .count(Counter::FailedDeliveries, job.items.len() as u64);
        }
        let verdict = match verdict {
            DeliveryVerdict::Forbidden { why, access } if self.handles.access.waits_after_refusal(access) => {
                DeliveryVerdict::retry_later(AttemptFailure::Denied, why)
            }
            DeliveryVerdict::Later {
                why,
                how: AttemptFailure::Unreached | AttemptFailure::Cut,
                ..
            } if mentions_certificate_refusal(why.cause()) => {
                DeliveryVerdict::retry_later(AttemptFailure::Certificate, why.without_remedies())
            }
            verdict => verdict,
        };
        // Neither a halt nor a replay passes an event for good, so they need no evidence.
        let may_be_outage = matches!(verdict, DeliveryVerdict::Later { how, .. } if self.outage.note_failure(&mut job, how))
            && self.on_rejected != ErrorPolicy::Halt
            && !job.records().any(Record::is_replay);
        let verdict = match verdict {
            DeliveryVerdict::Later {
                why,
                said,
                how: AttemptFailure::RefusedOrBroken,
                ..
            } if !may_be_outage || job.items.len() > 1 => {
                let fault = RecordFault::Refused;
                DeliveryVerdict::Refused { why, said, fault }
            }
            DeliveryVerdict::Later { why, said, after, how } => {
                let how = self.outage.review_blame(&mut job, how);
                return self.retry_or_give_up(job, (why, said), after, how, may_be_outage);
            }
            verdict => verdict,
        };
        self.clear_retry_status(&mut job);
        match verdict {
            DeliveryVerdict::Later { .. } => {}
            DeliveryVerdict::Accepted | DeliveryVerdict::Repeat => {
                if verdict == DeliveryVerdict::Repeat {
                    self.dropped
                        .report_job_dropped_as_duplicate(&job, &self.handles, &self.acks);
                }
                self.pause.reset_backoff();
                missing_topic_answers(&job).for_each(|answer| self.handles.access.answers.forget(&answer));
                self.outage.note_accepted(&job);
                self.handles.access.record_success(RequiredAccess::SinkWrite);
                for item in &job.items {
                    self.withdrawn.remove(&item.seq);
                }
                self.acks
                    .report_acked_out_of_order(job.items.iter().map(|item| item.seq));
                self.queues.finish_job(job);
            }
            DeliveryVerdict::Refused { .. } if job.items.len() > 1 => self.queues.requeue_in_smaller_batches(job),
            DeliveryVerdict::Refused { why, said, fault } => self.report_job_refused(job, why, said, fault),
            DeliveryVerdict::Suspect | DeliveryVerdict::Postponed { .. } => self.queues.requeue_in_smaller_batches(job),
            DeliveryVerdict::Fatal { why } => self.halt_at_job(&job, DeliveryError::fatal(why)),
            DeliveryVerdict::Forbidden { why, .. } => self.halt_at_job(&job, DeliveryError::refused(why)),
        }
    }

    /// Removes the job from the retries that the status shows.
    fn clear_retry_status(&mut self, job: &mut DeliveryJob) {
        let Some(trouble) = job.trouble.take() else { return };
        self.retried.remove(&trouble);
        self.handles.obstacles.set_retry(self.retried.status_summary());
        self.handles
            .reporter
            .report(Fact::RetriedEvents(self.retried.failed_attempts_of_oldest_jobs()));
    }

    fn retry_or_give_up(
        &mut self,
        mut job: DeliveryJob,
        (why, said): (Diagnosis, String),
        after: Option<Duration>,
        how: AttemptFailure,
        may_be_outage: bool,
    ) {
        self.count_failure(how);
        if matches!(how, AttemptFailure::Overloaded | AttemptFailure::Denied) {
            self.pause.begin(Instant::now(), after.unwrap_or_default(), |count| {
                retry_delay(&self.retry.delays, count)
            });
        }
        let retry = retry_limits::job_retry_settings(&self.retry, &job);
        let attempts = job.attempts;
        let max = retry.max_attempts;
        let is_batch = job.items.len() > 1;
        job.failures.count(how, is_batch);
        // Limit a batch's attempts even if retries are unlimited, so that one bad event cannot block the others for
        // ever.
        let has_used_attempts = max
            .or(is_batch.then_some(BATCH_ATTEMPTS))
            .is_some_and(|max| job.failures.toward_max_attempts() >= max);
        let answers = &self.handles.access.answers;
        let is_enough = match how {
            // By default a lasting answer needs no further attempts, or each event would hold its key for all of them.
            AttemptFailure::Missing => {
                missing_topic_answers(&job).all(|answer| answers.has_lasted(answer))
                    && (has_used_attempts || retry == RetryConfig::default())
            }
            _ => has_used_attempts,
        };
        if is_enough && (is_batch || !may_be_outage) {
            self.clear_retry_status(&mut job);
            let why = diagnosis!("{why}; it was tried {}", count_of(attempts, "times"));
            return if is_batch {
                self.queues.requeue_records_individually(job);
            } else {
                self.report_job_refused(job, why, said, how.to_record_fault());
            };
        }
        job.items
            .iter()
            .for_each(|item| self.acks.report_failed_attempt(item.seq, attempts, &why));
        let wait = match retry_delay(&retry.delays, attempts) {
            delay if how == AttemptFailure::Unread => delay.min(MAX_UNREAD_DELAY),
            delay if has_used_attempts && !is_enough => delay.min(MAX_MISSING_DELAY),
            delay => delay.max(after.unwrap_or_default()),
        };
        self.handles.reporter.report(Fact::RetryDelay(wait));
        let events = job.items.len();
        let wait_ms = wait.as_millis();
        self.number += 1;
        let why = match C::remedy_for_failure(how) {
            _ if is_enough => {
                diagnosis!("{why}; the target accepts no other event either, so tailpost waits, as in an outage")
                    .with_remedy(
                        "check the target. If only this event is at fault, `tailpost give-up` makes it a dead letter",
                    )
            }
            Some(advice) => diagnosis!("{why}; {advice}"),
            None => why,
        };
        let first = job.items.iter().min_by_key(|item| item.seq);
        let trouble = RetriedJob {
            is_denied: Reverse(matches!(how, AttemptFailure::Denied | AttemptFailure::Certificate)),
            attempts: Reverse(attempts),
            at: SystemTime::now() + wait,
            number: self.number,
            keys: job.key_count(),
            is_reached: how != AttemptFailure::Unreached,
            why: why.clone(),
            first: first.map_or(Seq(0), |item| item.seq),
            key: first
                .and_then(|item| item.record.unencoded_key())
                .map(|key| one_line_excerpt(key)),
            event_id: first.and_then(|item| Some(one_line_excerpt(item.record.metadata.as_ref()?.event_id.as_bytes()))),
            answer: said,
        };
        let has_changed = !self.retried.has_job_with_error(&why);
        if let Some(before) = job.trouble.replace(trouble.clone()) {
            self.retried.remove(&before);
        }
        self.retried.add(trouble);
        self.handles.reporter.report(Fact::Error(&why));
        self.handles.obstacles.set_retry(self.retried.status_summary());
        self.handles
            .reporter
            .report(Fact::RetriedEvents(self.retried.failed_attempts_of_oldest_jobs()));
        // The level of a log line must be a constant.

        let message = "the delivery failed and will be retried";
        if has_changed {
            log_failure!(
                warn,
                error = why,
                attempts,
                max_attempts = max,
                events,
                wait_ms,
                "{message}"
            );
        } else {
            log_failure!(
                debug,
                error = why,
                attempts,
                max_attempts = max,
                events,
                wait_ms,
                "{message}"
            );
        }
        if self.is_job_cancelled(&job) {
            self.fail_cancelled_job(job);
        } else {
            self.schedule_job_retry(Instant::now() + wait, job);
        }
    }

    fn count_failure(&self, how: AttemptFailure) {
        if matches!(
            how,
            AttemptFailure::Unreached | AttemptFailure::Cut | AttemptFailure::CutByEvent | AttemptFailure::Certificate
        ) {
            self.handles.reporter.count(Counter::NetworkErrors, 1);
        }
        if matches!(how, AttemptFailure::TimedOut | AttemptFailure::TimedOutByEvent) {
            self.handles.reporter.count(Counter::Timeouts, 1);
        }
    }

    fn report_job_refused(&mut self, mut job: DeliveryJob, why: Diagnosis, said: String, fault: RecordFault) {
        let open = job.items.iter().map(|item| item.seq).collect();
        let error = DeliveryError::new(DeliveryErrorKind::Record(fault), why);
        for item in std::mem::take(&mut job.items) {
            self.withdrawn.remove(&item.seq);
            self.acks.report_refused(RefusalReport {
                seq: item.seq,
                record: item.record,
                error: error.clone(),
                attempts: job.attempts,
                said: said.clone(),
            });
        }
        self.refused.push(RefusedJob { job, open, error });
    }
}

/// Also returns the time that the attempt took.
async fn attempt_with_timeout(
    client: Arc<impl TargetClient>,
    job: DeliveryJob,
    limit: Duration,
) -> (DeliveryJob, AttemptVerdicts, Duration) {
    let begun = Instant::now();
    let verdicts = client.attempt_within(&job, limit).await;
    (job, verdicts, begun.elapsed())
}

impl<C> Drop for Dispatcher<C> {
    fn drop(&mut self) {
        self.handles.obstacles.set_retry(None);
        self.handles.reporter.report(Fact::BusyKey(None));
        self.handles.reporter.report(Fact::RetriedEvents(Vec::new()));
        if std::thread::panicking() {
            let kind = DeliveryErrorKind::Unavailable;
            let text = "the sink's task failed; this is a bug in tailpost".to_owned();
            self.acks.report_sink_broken(DeliveryError::new(kind, text));
        }
    }
}

/// For each record, the answer that its topic is missing.
fn missing_topic_answers(job: &DeliveryJob) -> impl Iterator<Item = PassingAnswer> {
    job.records()
        .map(|record| PassingAnswer::NoTopic(Arc::clone(&record.topic)))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::engine::tests::{Scripted, acks_and_handles, settings};

    #[tokio::test(start_paused = true)]
    async fn a_due_retry_waits_at_the_concurrency_limit_without_busy_looping() {
        let (acks, handles) = acks_and_handles();
        let client = Scripted::new(|_| DeliveryVerdict::Accepted);
        let settings = EngineSettings {
            concurrency: ConcurrencyLimit::fixed(1),
            ..settings()
        };
        let mut dispatcher = Dispatcher::new(client, settings, acks, handles);
        dispatcher.under_way.spawn(pending());
        dispatcher.waiting.insert((Instant::now(), 0), DeliveryJob::default());
        #[expect(clippy::disallowed_methods, reason = "nothing is sent")]
        let (_sender, mut given) = mpsc::unbounded_channel();
        let step = timeout(Duration::from_secs(60), dispatcher.run_dispatch_iteration(&mut given)).await;
        assert!(step.is_err(), "it came by for nothing");
    }
}
