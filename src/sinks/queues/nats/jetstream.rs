//! Publishes to JetStream, and finds out why a message gets no acknowledgement.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::{Request, RequestErrorKind};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::answers::{self, StreamAnswer};
use super::sight::StreamSight;
use super::{headers, no_stream, refusal_of_subject, too_large};
use crate::clients::nats::{NatsConnection, header_bytes};
use crate::config::NatsConfig;
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::record::Record;
use crate::sinks::engine::{AnswerVerdict, Failed, Job, TargetClient, Verdicts};
use crate::sinks::queues::link::{Lease, SharedConnection};

/// A subject that only a plain subscriber listens to gets no answer at all. After this time, its stream is looked up.
const SILENCE: Duration = Duration::from_secs(2);
/// The bytes that a stream in files needs for a message, beside its subject, headers and payload.
const STORED_BYTES: usize = 34;

#[derive(Debug)]
pub(in crate::sinks::queues) struct JetstreamClient {
    config: NatsConfig,
    name: String,
    attempt_timeout: Duration,
    connection: SharedConnection<NatsConnection>,
    /// Questions have their own connection, so that a refused question concerns no message.
    questions: SharedConnection<NatsConnection>,
    sight: Mutex<StreamSight>,
}

/// For some subjects, whether each has a stream.
type Lookups<'a> = HashMap<&'a str, Result<bool, DeliveryError>>;

impl TargetClient for JetstreamClient {
    async fn connect(&self) -> Result<(), DeliveryError> {
        self.lease(&self.connection).await?.keep();
        Ok(())
    }

    async fn attempt(&self, job: &Job) -> Verdicts {
        // The engine's own time limit would also discard the answers that have come.
        let end = Instant::now() + self.attempt_timeout.mul_f64(0.95);
        let connection = match self.lease(&self.connection).await {
            Ok(connection) => connection,
            Err(error) => return Verdicts::All(error.into()),
        };
        let (mut answers, mut lookups) = (vec![None; job.items.len()], Lookups::new());
        let failure = tokio::select! {
            biased; // answers that have arrived count, even if the connection failed after them
            _ = timeout_at(end, self.store_all(&connection, job, &mut answers, &mut lookups)) => None,
            error = connection.failed() => Some(error),
        };
        connection.learn_servers(&self.config);
        // A server that is cut off from its cluster still takes connections.
        let may_be_cut_off = answers
            .iter()
            .all(|answer| matches!(answer, None | Some(StreamAnswer::NoStream)))
            && lookups.values().all(Result::is_err);
        self.config.servers.doubt_order(may_be_cut_off);
        // The library would remember an unanswered request for as long as its connection lives.
        if !may_be_cut_off && answers.iter().all(Option::is_some) {
            connection.keep();
        }
        let verdict = |(record, answer): (&Record, _)| match (answer, &failure) {
            (Some(StreamAnswer::Clear(verdict) | StreamAnswer::NoRoom { otherwise: verdict, .. }), _) => verdict,
            (None, Some(error)) if error.kind == DeliveryErrorKind::Refused => {
                AnswerVerdict::forbidden(error.text.clone())
            }
            (None, Some(error)) => AnswerVerdict::later(Failed::Cut, error.text.clone()),
            (answer, _) => self.without_stream(&record.topic, answer.is_none(), &lookups),
        };
        Verdicts::Each(job.records().zip(answers).map(verdict).collect())
    }

    fn name(&self, _: &Job) -> String {
        self.name.clone()
    }
}

impl JetstreamClient {
    pub(in crate::sinks::queues) fn new(config: &NatsConfig, attempt_timeout: Duration) -> Self {
        Self {
            name: format!("NATS {}", config.servers),
            config: config.clone(),
            attempt_timeout,
            connection: SharedConnection::default(),
            questions: SharedConnection::default(),
            sight: Mutex::default(),
        }
    }

    async fn lease<'a>(
        &self,
        shared: &'a SharedConnection<NatsConnection>,
    ) -> Result<Lease<'a, NatsConnection>, DeliveryError> {
        shared
            .lease(NatsConnection::is_open, NatsConnection::connect(&self.config))
            .await
    }

    /// Fills in each answer as it comes, so a cancelled call leaves those that came.
    async fn store_all<'a>(
        &self,
        connection: &NatsConnection,
        job: &'a Job,
        answers: &mut [Option<StreamAnswer>],
        lookups: &mut Lookups<'a>,
    ) {
        let mut waiting = FuturesUnordered::new();
        for (at, record) in job.records().enumerate() {
            waiting.push(async move { (at, self.store(connection, record).await) });
        }
        let silent_at = Instant::now() + SILENCE.min(self.attempt_timeout / 3);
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
            *lookups = timeout_at(Instant::now() + self.attempt_timeout / 3, self.look_up(subjects))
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
        self.refuse_oversized(job, answers).await;
        if let Some((record, Some(StreamAnswer::Clear(AnswerVerdict::Accepted)))) = job.records().zip(&*answers).next()
            && self.sight().wants(&record.topic)
        {
            let found = self.look_up([&*record.topic].into()).await;
            self.sight().learn(found.into_values().flatten().next());
        }
    }

    fn sight(&self) -> MutexGuard<'_, StreamSight> {
        self.sight.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn store(&self, connection: &NatsConnection, record: &Record) -> StreamAnswer {
        if let Some(verdict) = refusal_of_subject(&record.topic) {
            return StreamAnswer::Clear(verdict);
        }
        let request = Request::new().headers(headers(&self.config, record)).timeout(None);
        let request = request.payload(record.value.clone().unwrap_or_default());
        match connection.client.send_request(record.topic.to_string(), request).await {
            Ok(answer) => answers::read(&self.name, &record.topic, &answer.payload),
            Err(error) => StreamAnswer::Clear(match error.kind() {
                RequestErrorKind::NoResponders => return StreamAnswer::NoStream,
                RequestErrorKind::MaxPayloadExceeded => too_large(&self.name, record, connection.client.max_payload()),
                _ => AnswerVerdict::cut(&self.name, &error),
            }),
        }
    }

    async fn look_up<'a>(&self, subjects: HashSet<&'a str>) -> Lookups<'a> {
        if self.sight().is_partial {
            return Lookups::new();
        }
        let Ok(questions) = self.lease(&self.questions).await else {
            return Lookups::new();
        };
        let asked: Vec<_> = subjects.iter().map(|subject| questions.streams_of(subject)).collect();
        let streams = join_all(asked).await;
        if streams.iter().all(Result::is_ok) {
            questions.keep();
        }
        subjects
            .into_iter()
            .zip(streams.into_iter().map(|streams| Ok(!streams?.is_empty())))
            .collect()
    }

    /// Tells a subject without a stream from a stream that is only away, for example during an election.
    fn without_stream(&self, subject: &str, is_silent: bool, lookups: &Lookups<'_>) -> AnswerVerdict {
        let (name, limit) = (&self.name, self.attempt_timeout);
        let remedy = match lookups.get(subject) {
            Some(Ok(false)) => return AnswerVerdict::later(Failed::Missing, no_stream(name, subject)),
            _ if is_silent => {
                let why =
                    format!("{name} did not answer within {limit:?} (`retry.attempt_timeout`) for subject `{subject}`");
                return AnswerVerdict::later(Failed::TimedOut, why);
            }
            Some(Err(error)) if error.kind == DeliveryErrorKind::Refused => {
                "create the stream, or start its servers. tailpost can tell these cases apart only if the user may \
                 publish to `$JS.API.STREAM.NAMES`"
            }
            _ => "start the servers of the stream with JetStream enabled, and let no subscriber reply to the subject",
        };
        AnswerVerdict::later(
            Failed::Busy,
            format!("no stream on {name} answers for subject `{subject}`. Remedy: {remedy}"),
        )
    }

    /// Refuses each message that is larger than its whole stream. The server answers as if the stream were full.
    async fn refuse_oversized(&self, job: &Job, answers: &mut [Option<StreamAnswer>]) {
        let mut limits = HashMap::new();
        for (item, answer) in job.items.iter().zip(answers) {
            let (record, Some(StreamAnswer::NoRoom { stream, .. })) = (&item.record, &answer) else {
                continue;
            };
            if !limits.contains_key(stream) {
                limits.insert(stream.clone(), self.max_bytes(stream).await);
            }
            let payload = record.value.as_deref().unwrap_or_default();
            let bytes =
                STORED_BYTES + record.topic.len() + header_bytes(&headers(&self.config, record)).len() + payload.len();
            if let Some(limit) = limits[stream].filter(|limit| bytes >= *limit) {
                let why = format!(
                    "the message needs {bytes} bytes, and all of stream `{stream}` has {limit}. Remedy: raise \
                     `max_bytes` of the stream"
                );
                *answer = Some(StreamAnswer::Clear(AnswerVerdict::refused(RecordFault::TooLarge, why)));
            }
        }
    }

    /// `None` if the stream has no such limit, or does not tell it.
    async fn max_bytes(&self, stream: &str) -> Option<usize> {
        let questions = self.lease(&self.questions).await.ok()?;
        let settings = questions.stream(stream).await.ok()?;
        questions.keep();
        usize::try_from(settings?.max_bytes).ok().filter(|limit| *limit > 0)
    }
}
