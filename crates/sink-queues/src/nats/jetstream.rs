//! Publishes to JetStream, and finds out why a message gets no acknowledgement.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::{HeaderMap, Request, RequestErrorKind};
use futures_util::StreamExt;
use futures_util::future::join_all;
use tailpost_clients::known_servers::set_randomize_first_server;
use tailpost_clients::nats::{NatsConnection, encode_headers};
use tailpost_config::NatsConfig;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;
use tailpost_sink::engine::{AttemptFailure, AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient};
use tokio::time::{Instant, timeout_at};

use super::answers::{self, StreamAnswer};
use super::consumers::StreamConsumers;
use super::header_order::with_server_headers_first;
use super::requests::RequestSequencer;
use super::runs::{KnownStreams, postpone_unstored_records};
use super::stream_visibility::StreamVisibility;
use super::{build_headers, no_stream_error_text, refuse_invalid_subject, too_large_verdict};
use crate::shared_connection::{ConnectionLease, SharedConnection};

/// A subject that only a plain subscriber listens to gets no answer at all. After this time, its stream is looked up.
const STREAM_CHECK_DELAY: Duration = Duration::from_secs(2);
/// The bytes that a stream in files needs for a message, beside its subject, headers and payload.
const STORED_BYTES: usize = 34;

#[derive(Debug)]
pub(crate) struct JetstreamClient {
    pub(super) config: NatsConfig,
    name: String,
    attempt_timeout: Duration,
    connection: SharedConnection<NatsConnection>,
    /// Questions have their own connection, so that a refused question concerns no message.
    questions: SharedConnection<NatsConnection>,
    /// A user may be allowed to list the streams and not to read their settings. That refusal must fail no other question.
    pub(super) run_questions: SharedConnection<NatsConnection>,
    pub(super) consumers: StreamConsumers,
    visibility: Mutex<StreamVisibility>,
    known_streams: Mutex<KnownStreams>,
    sequencer: Mutex<RequestSequencer>,
}

/// For some subjects, whether each has a stream.
type StreamLookups<'a> = HashMap<&'a str, Result<bool, DeliveryError>>;

impl TargetClient for JetstreamClient {
    async fn connect(&self) -> Result<(), DeliveryError> {
        self.lease_connection(&self.connection)
            .await?
            .mark_connection_reusable();
        Ok(())
    }

    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        // The engine's own time limit would also discard the answers that have come.
        let end = Instant::now() + self.attempt_timeout.mul_f64(0.95);
        let connection = match self.lease_connection(&self.connection).await {
            Ok(connection) => connection,
            Err(error) => return AttemptVerdicts::All(error.into()),
        };
        let mut answers = vec![None; job.items.len()];
        let mut lookups = StreamLookups::new();
        let is_run = job.has_duplicate_keys();
        let publishing = async {
            if is_run {
                self.publish_ordered_batch(&connection, job, &mut answers).await;
            } else {
                self.publish_job(&connection, job, &mut answers, &mut lookups).await;
            }
            self.refresh_ordered_batch_support(STREAM_CHECK_DELAY).await;
        };
        let failure = tokio::select! {
            biased; // answers that have arrived count, even if the connection failed after them
            _ = timeout_at(end, publishing) => None,
            error = connection.wait_for_failure() => Some(error),
        };
        if is_run {
            postpone_unstored_records(&mut answers);
        }
        connection.remember_announced_servers(&self.config);
        // A server that is cut off from its cluster still takes connections.
        let may_be_cut_off = answers
            .iter()
            .all(|answer| matches!(answer, None | Some(StreamAnswer::NoStream)))
            && lookups.values().all(Result::is_err);
        set_randomize_first_server(&self.config.servers, may_be_cut_off);
        // The library would remember an unanswered request for as long as its connection lives.
        if !may_be_cut_off && answers.iter().all(Option::is_some) {
            connection.mark_connection_reusable();
        }
        let verdict = |(record, answer): (&Record, _)| match (answer, &failure) {
            (Some(StreamAnswer::Clear(verdict) | StreamAnswer::NoRoom { otherwise: verdict, .. }), _) => verdict,
            (None, Some(error)) if error.kind == DeliveryErrorKind::Refused => {
                DeliveryVerdict::forbidden(error.text.clone())
            }
            (None, Some(error)) => DeliveryVerdict::retry_later(AttemptFailure::Cut, error.text.clone()),
            (answer, _) => self.no_stream_verdict(&record.topic, answer.is_none(), &lookups),
        };
        AttemptVerdicts::Each(job.records().zip(answers).map(verdict).collect())
    }

    fn max_ordered_batch_len(&self, records: &mut dyn Iterator<Item = &Record>) -> usize {
        self.lock_known_streams()
            .plan_ordered_batch(records)
            .map_or(0, |plan| plan.length)
    }

    fn target_name(&self, _: &DeliveryJob) -> String {
        self.name.clone()
    }
}

impl JetstreamClient {
    pub(crate) fn new(config: &NatsConfig, attempt_timeout: Duration) -> Self {
        Self {
            name: format!("NATS {}", config.servers),
            config: config.clone(),
            attempt_timeout,
            connection: SharedConnection::default(),
            questions: SharedConnection::default(),
            run_questions: SharedConnection::default(),
            consumers: StreamConsumers::default(),
            visibility: Mutex::default(),
            known_streams: Mutex::default(),
            sequencer: Mutex::default(),
        }
    }

    pub(super) async fn lease_connection<'a>(
        &self,
        shared: &'a SharedConnection<NatsConnection>,
    ) -> Result<ConnectionLease<'a, NatsConnection>, DeliveryError> {
        shared
            .reuse_or_connect(NatsConnection::is_open, NatsConnection::connect(&self.config))
            .await
    }

    /// Fills in each answer as it comes, so a cancelled call leaves those that came.
    async fn publish_job<'a>(
        &self,
        connection: &NatsConnection,
        job: &'a DeliveryJob,
        answers: &mut [Option<StreamAnswer>],
        lookups: &mut StreamLookups<'a>,
    ) {
        let headers = job
            .records()
            .map(|record| build_headers(&self.config, record))
            .collect();
        let mut waiting = {
            let mut turn = self.lock_send_order();
            turn.remember_ids_and_find_duplicate(job);
            turn.start_in_order(self.prepare_requests(connection, job, headers))
        };
        let silent_at = Instant::now() + STREAM_CHECK_DELAY.min(self.attempt_timeout / 3);
        let _ = timeout_at(silent_at, async {
            while let Some((at, answer)) = waiting.next().await {
                answers[at] = Some(answer);
            }
        })
        .await;
        let mut subjects = HashSet::new();
        for (record, answer) in job.records().zip(&*answers) {
            if matches!(answer, None | Some(StreamAnswer::NoStream)) {
                subjects.insert(&*record.topic);
            }
        }
        if !subjects.is_empty() {
            *lookups = timeout_at(
                Instant::now() + self.attempt_timeout / 3,
                self.check_which_subjects_have_streams(subjects),
            )
            .await
            .unwrap_or_default();
        }
        let is_awaited = |at: usize| lookups.get(&*job.items[at].record.topic) != Some(&Ok(false));
        let mut awaited = (0..answers.len())
            .filter(|at| answers[*at].is_none() && is_awaited(*at))
            .count();
        while awaited > 0
            && let Some((at, answer)) = waiting.next().await
        {
            answers[at] = Some(answer);
            awaited -= usize::from(is_awaited(at));
        }
        self.refuse_records_larger_than_stream(job, answers).await;
        if let Some((record, Some(StreamAnswer::Clear(DeliveryVerdict::Accepted)))) =
            job.records().zip(&*answers).next()
            && self
                .lock_stream_visibility()
                .try_sample_subject_for_lookup(&record.topic)
        {
            let found = self.check_which_subjects_have_streams([&*record.topic].into()).await;
            self.lock_stream_visibility()
                .note_lookup_result(found.into_values().flatten().next());
        }
    }

    pub(super) fn lock_stream_visibility(&self) -> MutexGuard<'_, StreamVisibility> {
        self.visibility.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn lock_known_streams(&self) -> MutexGuard<'_, KnownStreams> {
        self.known_streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn lock_send_order(&self) -> MutexGuard<'_, RequestSequencer> {
        self.sequencer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One request for each of the job's first records that `headers` has an entry for. Nothing is sent yet.
    pub(super) fn prepare_requests(
        &self,
        connection: &NatsConnection,
        job: &DeliveryJob,
        headers: Vec<HeaderMap>,
    ) -> Vec<impl Future<Output = StreamAnswer>> {
        job.records()
            .zip(headers)
            .map(|(record, headers)| self.publish_record(connection, record, headers))
            .collect()
    }

    async fn publish_record(&self, connection: &NatsConnection, record: &Record, headers: HeaderMap) -> StreamAnswer {
        if let Some(verdict) = refuse_invalid_subject(&record.topic) {
            return StreamAnswer::Clear(verdict);
        }
        let request = Request::new().headers(with_server_headers_first(headers)).timeout(None);
        let request = request.payload(record.value.clone().unwrap_or_default());
        match connection.client.send_request(record.topic.to_string(), request).await {
            Ok(answer) => {
                self.lock_known_streams()
                    .learn_stream_from_answer(&record.topic, &answer.payload);
                answers::parse_publish_answer(&self.name, &record.topic, &answer.payload)
            }
            Err(error) => StreamAnswer::Clear(match error.kind() {
                RequestErrorKind::NoResponders => return StreamAnswer::NoStream,
                RequestErrorKind::MaxPayloadExceeded => {
                    too_large_verdict(&self.name, record, connection.client.max_payload())
                }
                _ => DeliveryVerdict::connection_broken(&self.name, &error),
            }),
        }
    }

    async fn check_which_subjects_have_streams<'a>(&self, subjects: HashSet<&'a str>) -> StreamLookups<'a> {
        if self.lock_stream_visibility().is_partial {
            return StreamLookups::new();
        }
        let Ok(questions) = self.lease_connection(&self.questions).await else {
            return StreamLookups::new();
        };
        let asked: Vec<_> = subjects
            .iter()
            .map(|subject| questions.find_streams_for_subject(subject))
            .collect();
        let streams = join_all(asked).await;
        if streams.iter().all(Result::is_ok) {
            questions.mark_connection_reusable();
        }
        subjects
            .into_iter()
            .zip(streams.into_iter().map(|streams| Ok(!streams?.is_empty())))
            .collect()
    }

    /// Tells a subject without a stream from a stream that is only away, for example during an election.
    fn no_stream_verdict(&self, subject: &str, is_silent: bool, lookups: &StreamLookups<'_>) -> DeliveryVerdict {
        let name = &self.name;
        let limit = self.attempt_timeout;
        let remedy = match lookups.get(subject) {
            Some(Ok(false)) => {
                return DeliveryVerdict::retry_later(AttemptFailure::Missing, no_stream_error_text(name, subject));
            }
            _ if is_silent => {
                let why = diagnosis!(
                    "{name} did not answer within {limit:?} (`retry.attempt_timeout`) for subject `{subject}`"
                );
                return DeliveryVerdict::retry_later(AttemptFailure::TimedOut, why);
            }
            Some(Err(error)) if error.kind == DeliveryErrorKind::Refused => {
                "create the stream, or start its servers. tailpost can tell these cases apart only if the user may \
                 publish to `$JS.API.STREAM.NAMES`"
            }
            _ => "start the servers of the stream with JetStream enabled, and let no subscriber reply to the subject",
        };
        DeliveryVerdict::retry_later(
            AttemptFailure::Busy,
            diagnosis!("no stream on {name} answers for subject `{subject}`").with_remedy(remedy),
        )
    }

    /// Refuses each message that is larger than its whole stream. The server answers as if the stream were full.
    async fn refuse_records_larger_than_stream(&self, job: &DeliveryJob, answers: &mut [Option<StreamAnswer>]) {
        let mut limits = HashMap::new();
        for (item, answer) in job.items.iter().zip(answers) {
            let (record, Some(StreamAnswer::NoRoom { stream, .. })) = (&item.record, &answer) else {
                continue;
            };
            if !limits.contains_key(stream) {
                limits.insert(stream.clone(), self.fetch_stream_max_bytes(stream).await);
            }
            let payload = record.value.as_deref().unwrap_or_default();
            let bytes = STORED_BYTES
                + record.topic.len()
                + encode_headers(&build_headers(&self.config, record)).len()
                + payload.len();
            if let Some(limit) = limits[stream].filter(|limit| bytes >= *limit) {
                let why = diagnosis!("the message needs {bytes} bytes, and all of stream `{stream}` has {limit}")
                    .with_remedy("raise `max_bytes` of the stream");
                *answer = Some(StreamAnswer::Clear(DeliveryVerdict::refused(
                    RecordFault::TooLarge,
                    why,
                )));
            }
        }
    }

    /// `None` if the stream has no such limit, or does not tell it.
    async fn fetch_stream_max_bytes(&self, stream: &str) -> Option<usize> {
        let questions = self.lease_connection(&self.questions).await.ok()?;
        let settings = questions.fetch_stream_settings(stream).await.ok()?;
        questions.mark_connection_reusable();
        usize::try_from(settings?.max_bytes).ok().filter(|limit| *limit > 0)
    }
}
