//! Sends several events of one key to JetStream at once, in a way that lets the server keep their order.
//!
//! A run never judges an event. An event that may be at fault is sent again alone, without the headers of a run.

mod method;
mod streams;

use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::header::{NATS_EXPECTED_LAST_MESSAGE_ID, NATS_EXPECTED_LAST_SEQUENCE, NATS_MESSAGE_ID};
use futures_util::StreamExt;
use method::OrderedBatchMethod;
pub(super) use method::{choose_ordered_batch_method, is_too_old_for_ordered_batches};
pub(super) use streams::KnownStreams;
use streams::{OrderedBatchPlan, OrderedBatchSupport, SETTINGS_AGE};
use tailpost_clients::nats::NatsConnection;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_sink::engine::{AttemptFailure, DeliveryJob, DeliveryVerdict};
use tokio::time::{Instant, timeout};

use super::answers::StreamAnswer;
use super::{JetstreamClient, build_headers};

const AFTER_FAILED_LOOKUP: Duration = Duration::from_secs(30);
/// The server logs each question that it denies.
const AFTER_DENIED_LOOKUP: Duration = Duration::from_secs(600);
/// No stream reaches this sequence number.
const IMPOSSIBLE_SEQUENCE: &str = "900000000000000000";
const ACCEPTED: Option<StreamAnswer> = Some(StreamAnswer::Clear(DeliveryVerdict::Accepted));

fn postponed_answer(alone: bool) -> Option<StreamAnswer> {
    Some(StreamAnswer::Clear(DeliveryVerdict::Postponed { alone }))
}

impl JetstreamClient {
    /// A cancelled call leaves `None` for each record that the stream may have. [`postpone_unstored_records`] must follow.
    pub(super) async fn publish_ordered_batch(
        &self,
        connection: &NatsConnection,
        job: &DeliveryJob,
        answers: &mut [Option<StreamAnswer>],
    ) {
        answers.fill(postponed_answer(false));
        let plan = self.lock_known_streams().plan_ordered_batch(&mut job.records());
        // The connection may lead to another server than at the look-up.
        let is_cluster = connection.client.server_info().cluster.is_some();
        let Some(plan) = plan.filter(|plan| plan.method != OrderedBatchMethod::Chain || !is_cluster) else {
            answers[0] = postponed_answer(true);
            return;
        };
        let answers = &mut answers[..plan.length];
        match plan.method {
            OrderedBatchMethod::Chain => self.publish_with_expected_last_ids(connection, job, answers).await,
            OrderedBatchMethod::AtomicBatch => self.publish_atomic_batch(connection, job, answers).await,
        }
        self.note_ordered_batch_result(&plan, answers);
    }

    fn build_headers_of_first_records(&self, job: &DeliveryJob, count: usize) -> Vec<HeaderMap> {
        job.records()
            .take(count)
            .map(|record| build_headers(&self.config, record))
            .collect()
    }

    async fn publish_with_expected_last_ids(
        &self,
        connection: &NatsConnection,
        job: &DeliveryJob,
        answers: &mut [Option<StreamAnswer>],
    ) {
        let mut headers = self.build_headers_of_first_records(job, answers.len());
        let mut previous_id = None;
        for headers in &mut headers {
            if let Some(id) = previous_id {
                headers.insert(NATS_EXPECTED_LAST_MESSAGE_ID, id);
            }
            previous_id = headers.get(NATS_MESSAGE_ID).cloned();
        }
        let mut waiting = {
            let mut turn = self.lock_send_order();
            // A reused id can be the stream's last although the chain is broken, so no message may build on it.
            if let Some(at) = turn.remember_ids_and_find_duplicate(job) {
                headers.truncate(at + 1);
            }
            answers[..headers.len()].fill(None);
            turn.start_in_order(self.prepare_requests(connection, job, headers))
        };
        while let Some((at, answer)) = waiting.next().await {
            answers[at] = Some(answer);
        }
    }

    async fn publish_atomic_batch(
        &self,
        connection: &NatsConnection,
        job: &DeliveryJob,
        answers: &mut [Option<StreamAnswer>],
    ) {
        // The server refuses a batch that has an id twice.
        let reused = self.lock_send_order().remember_ids_and_find_duplicate(job);
        let count = reused.unwrap_or(usize::MAX).clamp(1, answers.len());
        let answers = &mut answers[..count];
        let mut headers = self.build_headers_of_first_records(job, count);
        let batch_id = format!("{:016x}", rand::random::<u64>());
        for (number, headers) in (1_usize..).zip(&mut headers) {
            headers.insert("Nats-Batch-Id", batch_id.as_str());
            headers.insert("Nats-Batch-Sequence", number.to_string().as_str());
        }
        headers[count - 1].insert("Nats-Batch-Commit", "1");
        answers.fill(None);
        let replies = self.publish_and_await_answers(connection, job, headers).await;
        // Only the last message is acknowledged. The others get an empty answer.
        let is_staged = |reply: &Option<StreamAnswer>| *reply == Some(StreamAnswer::NoStream);
        if replies[count - 1] == ACCEPTED && replies[..count - 1].iter().all(is_staged) {
            return answers.fill(ACCEPTED);
        }
        if let Some(cut) = replies.iter().find(|reply| is_connection_broken(reply.as_ref())) {
            return answers.fill(cut.clone());
        }
        // One repeat fails the whole batch, and a crash of tailpost causes thousands. Find them all at once: a message
        // with an impossible condition is never stored, but the server first checks its size and its id.
        let mut headers = self.build_headers_of_first_records(job, count);
        for headers in &mut headers {
            headers.insert(NATS_EXPECTED_LAST_SEQUENCE, IMPOSSIBLE_SEQUENCE);
        }
        answers.clone_from_slice(&self.publish_and_await_answers(connection, job, headers).await);
        // The headers of a batch can make a message too large that passes this test.
        for (answer, reply) in answers.iter_mut().zip(replies) {
            if *answer == Some(StreamAnswer::RunBroken) && is_refusal(reply.as_ref()) {
                *answer = reply;
            }
        }
    }

    /// Sends the job's first records with these headers, and waits for all answers.
    async fn publish_and_await_answers(
        &self,
        connection: &NatsConnection,
        job: &DeliveryJob,
        headers: Vec<HeaderMap>,
    ) -> Vec<Option<StreamAnswer>> {
        let mut answers = vec![None; headers.len()];
        let requests = self.prepare_requests(connection, job, headers);
        let mut waiting = self.lock_send_order().start_in_order(requests);
        while let Some((at, answer)) = waiting.next().await {
            answers[at] = Some(answer);
        }
        answers
    }

    /// A bad event or a repeat breaks only one run, so it does not shorten the next ones.
    fn note_ordered_batch_result(&self, plan: &OrderedBatchPlan, answers: &[Option<StreamAnswer>]) {
        let is_repeat = |answer: &Option<StreamAnswer>| *answer == Some(StreamAnswer::Clear(DeliveryVerdict::Repeat));
        let is_whole = answers
            .iter()
            .all(|answer| *answer == ACCEPTED || *answer == postponed_answer(false));
        let is_explained = answers
            .iter()
            .any(|answer| is_repeat(answer) || is_refusal(answer.as_ref()));
        self.lock_known_streams()
            .adapt_ordered_batch_limit(plan, !is_whole && !is_explained);
    }

    /// Reads the settings of a stream that has a busy key, if they are due.
    pub(super) async fn refresh_ordered_batch_support(&self, time_limit: Duration) {
        let Some(stream) = self.lock_known_streams().take_stream_to_look_up() else {
            return;
        };
        let without_runs = |why| OrderedBatchSupport {
            method: Err(why),
            subjects: Vec::new(),
            read_at: Instant::now(),
        };
        let (support, next_after) = match timeout(time_limit, Box::pin(self.fetch_ordered_batch_support(&stream))).await
        {
            Ok(Ok(Some(support))) => (support, SETTINGS_AGE),
            Ok(Err(error)) if error.kind == DeliveryErrorKind::Refused => (
                without_runs("runs need the permission to publish to `$JS.API.STREAM.INFO.*`"),
                AFTER_DENIED_LOOKUP,
            ),
            _ => (
                without_runs("the server does not show the stream's settings"),
                AFTER_FAILED_LOOKUP,
            ),
        };
        let method = support.method;
        let stream = &*stream;
        if self
            .lock_known_streams()
            .store_ordered_batch_support(stream, support, next_after)
        {
            match method {
                Ok(_) => tracing::info!(stream, "a busy key is sent in runs"),
                Err(reason) => tracing::info!(stream, reason, "a busy key moves one event per round trip"),
            }
        }
    }

    async fn fetch_ordered_batch_support(&self, stream: &str) -> Result<Option<OrderedBatchSupport>, DeliveryError> {
        let connection = self.lease_connection(&self.run_questions).await?;
        let settings = connection.fetch_stream_settings(stream).await?;
        let server = connection.client.server_info();
        connection.mark_connection_reusable();
        Ok(settings.map(|settings| OrderedBatchSupport {
            method: choose_ordered_batch_method(&self.config, &server, &settings),
            subjects: settings.subjects,
            read_at: Instant::now(),
        }))
    }
}

fn is_refusal(answer: Option<&StreamAnswer>) -> bool {
    matches!(answer, Some(StreamAnswer::Clear(DeliveryVerdict::Refused { .. })))
}

fn is_connection_broken(answer: Option<&StreamAnswer>) -> bool {
    matches!(
        answer,
        Some(StreamAnswer::Clear(DeliveryVerdict::Later {
            how: AttemptFailure::Cut,
            ..
        }))
    )
}

/// Turns each error of a run into a postponement. If the run made no progress, its first record goes alone to tell why.
pub(super) fn postpone_unstored_records(answers: &mut [Option<StreamAnswer>]) {
    for (at, answer) in answers.iter_mut().enumerate() {
        let is_delivered = matches!(answer, Some(StreamAnswer::Clear(verdict)) if verdict.is_delivered());
        if answer.is_some() && !is_delivered && !is_connection_broken(answer.as_ref()) {
            *answer = postponed_answer(at == 0 || is_refusal(answer.as_ref()));
        }
    }
}
