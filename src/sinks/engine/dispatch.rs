//! Takes events from the ordering queues, sends several requests concurrently, and retries failed requests.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::dropped::DroppedRepeats;
use super::ordering_queues::{Job, OrderingQueues, QueuedRecord};
use super::pause::TargetPause;
use super::retried::{RetriedJob, RetriedJobs};
use super::verdict::{AnswerVerdict, Failed, Verdicts};
use super::{EngineSettings, TargetClient, schedule};
use crate::clients::backoff::delay;
use crate::clients::tls;
use crate::config::Retry;
use crate::config::syntax::quantity::show_duration;
use crate::model::acks::{Acks, Refused, Seq};
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::report::diagnosis::Diagnosis;
use crate::model::report::error_text::shown_text;
use crate::model::time::timer::until;
use crate::status::{Access, PipelineStatus};

/// If attempts are unlimited, a failing batch is split into single events after this many attempts.
const BATCH_ATTEMPTS: u32 = 5;

/// A message to the dispatcher task.
#[derive(Debug)]
pub(super) enum DispatchCommand {
    Item(QueuedRecord),
    /// The refused record with this sequence number has been stored as a dead letter or skipped.
    Released(Seq),
    /// An operator gave this record up.
    Withdrawn(Seq),
}

/// A refused request, and its events that are not settled yet.
#[derive(Debug)]
struct RefusedJob {
    job: Job,
    open: Vec<Seq>,
}

/// The task that sends and retries a sink's requests.
pub(super) struct Dispatcher<C> {
    target: Arc<C>,
    queues: OrderingQueues,
    retry: Retry,
    concurrency: usize,
    acks: Acks,
    status: Arc<PipelineStatus>,
    under_way: JoinSet<(Job, Verdicts)>,
    /// Jobs that wait for a retry, by due time. The number in the key separates jobs with the same time.
    waiting: BTreeMap<(Instant, u64), Job>,
    number: u64,
    /// Refused jobs keep their ordering queues blocked until settled. If such an event is delivered again, no later
    /// event with its key may have overtaken it.
    refused: Vec<RefusedJob>,
    /// Records that an operator gave up. Each is refused only when its turn comes, to keep the order of its key.
    withdrawn: BTreeSet<Seq>,
    troubled: RetriedJobs,
    hold: TargetPause,
    dropped: DroppedRepeats,
}

/// The dispatcher must stop, because the sink was dropped or a fatal error was reported.
struct DispatchEnd;

impl<C: TargetClient> Dispatcher<C> {
    pub(super) fn new(client: C, settings: EngineSettings, acks: Acks, status: Arc<PipelineStatus>) -> Self {
        Self {
            target: Arc::new(client),
            queues: OrderingQueues::new(settings.limits),
            retry: settings.retry,
            concurrency: settings.concurrency,
            acks,
            status,
            under_way: JoinSet::new(),
            waiting: BTreeMap::new(),
            number: 0,
            refused: Vec::new(),
            withdrawn: BTreeSet::new(),
            troubled: RetriedJobs::default(),
            hold: TargetPause::default(),
            dropped: DroppedRepeats::default(),
        }
    }

    /// Runs until the sink is dropped or the target denies access.
    pub(super) async fn run(mut self, mut given: mpsc::UnboundedReceiver<DispatchCommand>) {
        match timeout(self.retry.attempt_timeout, Box::pin(self.target.connect())).await {
            Ok(Err(error)) if error.kind == DeliveryErrorKind::Refused && !self.status.waits_for(Access::SinkLogin) => {
                return self.acks.broken(error);
            }
            Ok(Err(error)) => tracing::warn!(%error, "the sink is not connected; it tries again with the first event"),
            // After a timeout, the first attempt tells what is wrong.
            Err(_) => {}
            Ok(Ok(())) => self.status.access_works(Access::SinkLogin),
        }
        while self.step(&mut given).await.is_ok() {}
    }

    async fn step(&mut self, given: &mut mpsc::UnboundedReceiver<DispatchCommand>) -> Result<(), DispatchEnd> {
        // Take all queued messages before a request starts, so that the events that are ready can share it.
        while let Ok(next) = given.try_recv() {
            self.take(next);
        }
        let held_until = self.hold.end(Instant::now());
        match held_until {
            None => self.start_requests(),
            Some(end) => self.give_up_during_pause(end),
        }
        // At the concurrency limit, set no retry timer: a due job must wait for a running request to end.
        let has_room = self.under_way.len() < self.concurrency || held_until.is_some();
        let first = self.waiting.first_key_value().filter(|_| has_room);
        let first = first.map(|((at, _), _)| *at);
        let next = match (held_until, self.retry.give_up_after) {
            (Some(end), Some(_)) => Some(first.map_or(end, |at| at.min(end))),
            _ => held_until.or(first),
        };
        tokio::select! {
            first = given.recv() => self.take(first.ok_or(DispatchEnd)?),
            Some(ended) = self.under_way.join_next() => match ended {
                Ok((job, Verdicts::All(verdict))) => self.settle(job, verdict)?,
                Ok((job, Verdicts::Each(verdicts))) => self.settle_each(job, verdicts)?,
                Err(error) => {
                    let (kind, text) = (DeliveryErrorKind::Unavailable, format!("the task of a delivery attempt failed: {error}"));
                    self.acks.broken(DeliveryError { kind, text });
                    return Err(DispatchEnd);
                }
            },
            () = until(next) => {}
        }
        Ok(())
    }

    fn take(&mut self, given: DispatchCommand) {
        let seq = match given {
            DispatchCommand::Item(mut item) => {
                item.bytes = self.target.bytes_of(&item.record);
                return self.queues.push(item);
            }
            DispatchCommand::Withdrawn(seq) => return self.withdraw(seq),
            DispatchCommand::Released(seq) => seq,
        };
        let Some(index) = self.refused.iter().position(|refused| refused.open.contains(&seq)) else {
            return;
        };
        let open = &mut self.refused[index].open;
        open.retain(|other| *other != seq);
        if open.is_empty() {
            self.queues.done(self.refused.swap_remove(index).job);
        }
    }

    fn withdraw(&mut self, seq: Seq) {
        self.withdrawn.insert(seq);
        let waits = self.waiting.iter().find(|(_, job)| self.is_withdrawn(job));
        if let Some(job) = waits.map(|(key, _)| *key).and_then(|key| self.waiting.remove(&key)) {
            self.give_up_withdrawn(job);
        }
    }

    fn is_withdrawn(&self, job: &Job) -> bool {
        !self.withdrawn.is_empty() && job.items.iter().any(|item| self.withdrawn.contains(&item.seq))
    }

    fn give_up_withdrawn(&mut self, job: Job) {
        self.give_up(job, &DeliveryError::given_up().text, RecordFault::GivenUp);
    }

    /// Starts requests up to the concurrency limit.
    fn start_requests(&mut self) {
        while self.under_way.len() < self.concurrency {
            let now = Instant::now();
            // After a pause, send a new job first. Otherwise an event that always gets a 503 could block all other
            // events.
            let first = self.hold.take_ended(now).then(|| self.queues.take()).flatten();
            let due = self.waiting.first_entry().filter(|entry| entry.key().0 <= now);
            let job = first
                .or_else(|| due.map(|entry| entry.remove()))
                .or_else(|| self.queues.take());
            let Some(mut job) = job else { return };
            if self.is_withdrawn(&job) {
                self.give_up_withdrawn(job);
                continue;
            }
            // Only a job that has already failed can expire here, so a job that only waited in the queue gets one
            // attempt.
            if job.trouble.is_some() && self.is_expired(&job, now) {
                self.expire(job);
                continue;
            }
            job.attempts += 1;
            let attempt = attempt(Arc::clone(&self.target), job, self.retry.attempt_timeout);
            self.under_way.spawn(attempt);
        }
    }

    /// Gives up expired and withdrawn events during a pause. They get no further attempt, because nothing is sent
    /// during a pause.
    fn give_up_during_pause(&mut self, pause_end: Instant) {
        if self.retry.give_up_after.is_none() && self.withdrawn.is_empty() {
            return;
        }
        let now = Instant::now().min(pause_end - Duration::from_nanos(1));
        loop {
            let due = self.waiting.first_entry().filter(|entry| entry.key().0 <= now);
            let Some(job) = due.map(|entry| entry.remove()).or_else(|| self.queues.take()) else {
                return;
            };
            if self.is_withdrawn(&job) {
                self.give_up_withdrawn(job);
            } else if self.is_expired(&job, now) {
                self.expire(job);
            } else {
                self.wait_until(pause_end, job);
            }
        }
    }

    fn is_expired(&self, job: &Job, now: Instant) -> bool {
        schedule::deadline(&self.retry, job).is_some_and(|deadline| deadline <= now)
    }

    fn expire(&mut self, job: Job) {
        let limit = show_duration(self.retry.give_up_after.unwrap_or_default());
        let why = format!("the target did not accept it within {limit} (`retry.give_up_after`)");
        self.give_up(job, &why, RecordFault::Expired);
    }

    /// Refuses the job's event, and adds the last error to the reason. A batch is split into single events instead.
    fn give_up(&mut self, mut job: Job, why: &str, fault: RecordFault) {
        let why = match &job.trouble {
            Some(trouble) => format!("{why}; last error: {}", trouble.why),
            None => why.to_owned(),
        };
        self.clear_retry_status(&mut job);
        match job.items.len() {
            1 => self.refuse(job, why, String::new(), fault),
            _ => self.queues.split(job),
        }
    }

    /// Schedules the job for `moment`, or for its deadline if that is earlier.
    fn wait_until(&mut self, moment: Instant, job: Job) {
        let moment = schedule::deadline(&self.retry, &job).map_or(moment, |deadline| deadline.min(moment));
        self.number += 1;
        self.waiting.insert((moment, self.number), job);
    }

    /// Settles a job whose records have verdicts of their own.
    fn settle_each(&mut self, mut job: Job, verdicts: Vec<AnswerVerdict>) -> Result<(), DispatchEnd> {
        assert_eq!(verdicts.len(), job.items.len(), "a verdict for each record");
        if let Some(first) = verdicts.first()
            && (first.is_shared() || verdicts.len() == 1)
            && verdicts.iter().all(|verdict| verdict == first)
        {
            return self.settle(job, first.clone());
        }
        // Keep the old failure in the status until the parts have added theirs, so that it is not logged again.
        let mut whole = Job {
            trouble: job.trouble.take(),
            ..Job::default()
        };
        for (verdict, part) in self.queues.divide(job, verdicts, AnswerVerdict::is_shared) {
            self.settle(part, verdict)?;
        }
        self.clear_retry_status(&mut whole);
        Ok(())
    }

    fn settle(&mut self, mut job: Job, verdict: AnswerVerdict) -> Result<(), DispatchEnd> {
        if !matches!(verdict, AnswerVerdict::Accepted | AnswerVerdict::Repeat) {
            self.status.count(|totals| totals.failed += job.items.len() as u64);
        }
        let verdict = match verdict {
            AnswerVerdict::Forbidden { why, access } if self.status.waits_for(access) => {
                AnswerVerdict::later(Failed::Denied, why)
            }
            AnswerVerdict::Later {
                why,
                how: Failed::Unreached | Failed::Cut,
                ..
            } if tls::quotes_refusal(&why) => AnswerVerdict::later(Failed::Certificate, Diagnosis::of(why).cause),
            verdict => verdict,
        };
        if let AnswerVerdict::Later { why, said, after, how } = verdict {
            self.later(job, why, said, after, how);
            return Ok(());
        }
        self.clear_retry_status(&mut job);
        match verdict {
            AnswerVerdict::Later { .. } => {}
            AnswerVerdict::Accepted | AnswerVerdict::Repeat => {
                if verdict == AnswerVerdict::Repeat {
                    self.dropped.note(&job, &self.status, &self.acks);
                }
                self.hold.accepted();
                self.status.access_works(Access::SinkWrite);
                for item in &job.items {
                    self.withdrawn.remove(&item.seq);
                }
                self.acks.acked_in_any_order(job.items.iter().map(|item| item.seq));
                self.queues.done(job);
            }
            AnswerVerdict::Refused { .. } if job.items.len() > 1 => self.queues.split(job),
            AnswerVerdict::Refused { why, said, fault } => self.refuse(job, why, said, fault),
            AnswerVerdict::Suspect => self.queues.split(job),
            AnswerVerdict::Fatal { why } => {
                self.acks.broken(DeliveryError::fatal(why));
                return Err(DispatchEnd);
            }
            AnswerVerdict::Forbidden { why, .. } => {
                self.acks.broken(DeliveryError::refused(why));
                return Err(DispatchEnd);
            }
        }
        Ok(())
    }

    /// Removes the job from the retries that the status shows.
    fn clear_retry_status(&mut self, job: &mut Job) {
        let Some(trouble) = job.trouble.take() else { return };
        self.troubled.remove(&trouble);
        self.status.sink_retried(self.troubled.shown());
        self.status.earliest_retried(self.troubled.earliest());
    }

    fn later(&mut self, mut job: Job, why: String, said: String, after: Option<Duration>, how: Failed) {
        self.status.count(|totals| {
            totals.network_errors += u64::from(matches!(how, Failed::Unreached | Failed::Cut | Failed::Certificate));
            totals.timeouts += u64::from(how == Failed::TimedOut);
        });
        if matches!(how, Failed::Overloaded | Failed::Denied) {
            self.hold.begin(Instant::now(), after.unwrap_or_default(), |count| {
                delay(&self.retry.delays, count)
            });
        }
        let retry = schedule::settings(&self.retry, &job);
        let (attempts, most) = (job.attempts, retry.max_attempts);
        let is_batch = job.items.len() > 1;
        job.reached += u32::from(how.counts(C::CAN_FAIL_ON_AN_EVENT) || (is_batch && how.counts_for_a_batch()));
        // Limit a batch's attempts even if retries are unlimited, so that one bad event cannot block the others for
        // ever.
        let is_enough = most
            .or(is_batch.then_some(BATCH_ATTEMPTS))
            .is_some_and(|most| job.reached >= most);
        if is_enough {
            self.clear_retry_status(&mut job);
            let why = Diagnosis::of(why).and("; ", format!("it was tried {attempts} times"));
            return match is_batch {
                true => self.queues.split(job),
                false => self.refuse(job, why.to_string(), said, how.fault()),
            };
        }
        job.items
            .iter()
            .for_each(|item| self.acks.tried(item.seq, attempts, &why));
        let wait = delay(&retry.delays, attempts).max(after.unwrap_or_default());
        self.status.delivery_delayed(wait);
        let (events, wait_ms) = (job.items.len(), wait.as_millis());
        self.number += 1;
        let why: Arc<str> = match C::remedy(how) {
            Some(remedy) => Arc::from(Diagnosis::of(why).and("; ", remedy).to_string()),
            None => Arc::from(why),
        };
        let first = job.items.iter().min_by_key(|item| item.seq);
        let trouble = RetriedJob {
            is_denied: Reverse(matches!(how, Failed::Denied | Failed::Certificate)),
            attempts: Reverse(attempts),
            at: SystemTime::now() + wait,
            number: self.number,
            keys: job.key_count(),
            is_reached: how != Failed::Unreached,
            why: Arc::clone(&why),
            first: first.map_or(Seq(0), |item| item.seq),
            key: first.and_then(|item| item.record.key.as_deref()).map(shown_text),
        };
        let is_news = !self.troubled.is_known(&why);
        if let Some(before) = job.trouble.replace(trouble.clone()) {
            self.troubled.remove(&before);
        }
        self.troubled.add(trouble);
        self.status.sink_retry(self.troubled.shown(), &why);
        self.status.earliest_retried(self.troubled.earliest());
        // The level of a log line must be a constant.
        let (error, message) = (&*why, "the delivery failed and will be retried");
        match is_news {
            true => tracing::warn!(error, attempts, most, events, wait_ms, "{message}"),
            false => tracing::debug!(error, attempts, most, events, wait_ms, "{message}"),
        }
        match self.is_withdrawn(&job) {
            true => self.give_up_withdrawn(job),
            false => self.wait_until(Instant::now() + wait, job),
        }
    }

    fn refuse(&mut self, mut job: Job, why: String, said: String, fault: RecordFault) {
        let open = job.items.iter().map(|item| item.seq).collect();
        for item in std::mem::take(&mut job.items) {
            self.withdrawn.remove(&item.seq);
            self.acks.refused(Refused {
                seq: item.seq,
                record: item.record,
                error: DeliveryError {
                    kind: DeliveryErrorKind::Record(fault),
                    text: why.clone(),
                },
                attempts: job.attempts,
                said: said.clone(),
            });
        }
        self.refused.push(RefusedJob { job, open });
    }
}

/// Makes one attempt, and gives it up after `limit`.
async fn attempt(client: Arc<impl TargetClient>, job: Job, limit: Duration) -> (Job, Verdicts) {
    let verdicts = timeout(limit, client.attempt(&job)).await.unwrap_or_else(|_| {
        let why = format!(
            "{} did not answer within {limit:?} (`retry.attempt_timeout`); it may have processed the request anyway",
            client.name(&job)
        );
        Verdicts::All(AnswerVerdict::later(Failed::TimedOut, why))
    });
    (job, verdicts)
}

impl<C> Drop for Dispatcher<C> {
    fn drop(&mut self) {
        self.status.sink_retried(None);
        self.status.earliest_retried(None);
        if std::thread::panicking() {
            let (kind, text) = (
                DeliveryErrorKind::Unavailable,
                "the sink's task failed; this is a bug in tailpost".to_owned(),
            );
            self.acks.broken(DeliveryError { kind, text });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::sinks::engine::tests::{Scripted, settings, window_and_status};

    #[tokio::test(start_paused = true)]
    async fn a_due_retry_waits_for_room_without_polling() {
        let (window, status) = window_and_status();
        let client = Scripted::new(|_| AnswerVerdict::Accepted);
        let settings = EngineSettings {
            concurrency: 1,
            ..settings()
        };
        let mut dispatcher = Dispatcher::new(client, settings, window.acks(), status);
        dispatcher.under_way.spawn(pending());
        dispatcher.waiting.insert((Instant::now(), 0), Job::default());
        #[expect(clippy::disallowed_methods, reason = "nothing is sent")]
        let (_sender, mut given) = mpsc::unbounded_channel();
        let step = timeout(Duration::from_secs(60), dispatcher.step(&mut given)).await;
        assert!(step.is_err(), "it came by for nothing");
    }
}
