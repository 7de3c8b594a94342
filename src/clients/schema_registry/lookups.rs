//! Fetches the schemas that processors ask for. It also decides when a cached answer is too old, because processors
//! have no clock.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::client::RegistryClient;
use super::{CachedAnswerKind, RegistryAnswer, RegistryError, SchemaId, SchemaRequest};
use crate::clients::backoff::Backoff;
use crate::config::{BackoffConfig, SchemaRegistry};
use crate::status::{PipelineStatus, RequiredAccess};

/// After this time, answers that can change are fetched again: the `latest` version, and schemas that were missing.
const AGE: Duration = Duration::from_secs(60);
/// A cached answer can reject an event only if it arrived at least this long after the event's commit. The margin
/// covers clock differences, so a schema registered for the event is not missed. Each new invalid event then costs one
/// request, but a whole backlog of invalid events costs only one.
const CERTAIN: Duration = Duration::from_secs(10);
/// For this long after a failed request, an old cached answer is used without asking the registry again.
const AWAY: Duration = Duration::from_secs(10);
/// The maximum number of answers whose arrival time is remembered. It is at least the size of the schema cache.
const MOST_TIMES: usize = 1000;
/// The backoff between requests to a registry that is unreachable.
const RESTART: BackoffConfig = BackoffConfig {
    base_delay: Duration::from_millis(200),
    max_delay: Duration::from_secs(30),
    multiplier: 2.0,
    jitter: (0.5, 1.0),
};

/// Fetches schemas for the processors, one request at a time, and retries while a registry is unreachable.
#[derive(Debug)]
pub(crate) struct SchemaLookups {
    /// The registries that have not answered yet.
    silent: VecDeque<Arc<SchemaRegistry>>,
    clients: Vec<RegistryClient>,
    /// When each answer arrived. The key is the registry's index in `clients` and the schema's id.
    times: HashMap<(usize, SchemaId), SystemTime>,
    aged: Instant,
    under_way: Option<RegistryRequest>,
    retry_at: Option<Instant>,
    /// When the last request failed.
    failed_at: Option<Instant>,
    backoff: Backoff,
}

#[derive(Debug)]
struct RegistryRequest {
    /// The registry's index in `clients`, and the requested schema. Without a schema, the request only checks that the
    /// registry answers.
    of: (usize, Option<SchemaId>),
    task: JoinHandle<Result<RegistryAnswer, RegistryError>>,
}

impl Drop for RegistryRequest {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SchemaLookups {
    /// Prepares to check, one after the other, that these registries answer.
    pub(crate) fn new(registries: impl IntoIterator<Item = Arc<SchemaRegistry>>) -> Self {
        Self {
            silent: registries.into_iter().collect(),
            clients: Vec::new(),
            times: HashMap::new(),
            aged: Instant::now(),
            under_way: None,
            retry_at: None,
            failed_at: None,
            backoff: Backoff::new(RESTART),
        }
    }

    /// Returns true once per `AGE`, when the cached answers that can change must be refreshed.
    pub(crate) fn restart_refresh_timer_if_due(&mut self) -> bool {
        let is_due = self.aged.elapsed() >= AGE;
        if is_due {
            self.aged = Instant::now();
        }
        is_due
    }

    /// Whether some registry has not answered yet, and so must be contacted even if no event waits for a schema.
    pub(crate) fn any_registry_never_answered(&self) -> bool {
        !self.silent.is_empty()
    }

    /// Waits for the answer to `question`, and retries while the registry is unreachable. Without a question, waits
    /// until a registry answers for the first time. `committed_us` is the waiting event's commit time, in microseconds
    /// since 1970.
    ///
    /// Cancel safe: the request continues, and its result is used if the next question is the same.
    ///
    /// # Errors
    /// The request failed for a reason that a person must fix.
    pub(crate) async fn wait_for_answer(
        &mut self,
        question: Option<&SchemaRequest>,
        committed_us: i64,
        status: &PipelineStatus,
    ) -> Result<RegistryAnswer, RegistryError> {
        let registry = question.map(|question| &question.registry).or(self.silent.front());
        let Some(registry) = registry.map(Arc::clone) else {
            return std::future::pending().await;
        };
        let index = self.find_or_create_client(&registry)?;
        let known_is_enough = question.is_some_and(|question| match question.known {
            CachedAnswerKind::Nothing => false,
            CachedAnswerKind::Old => self.failed_at.is_some_and(|at| at.elapsed() < AWAY),
            CachedAnswerKind::Doubted => {
                let committed = UNIX_EPOCH + Duration::from_micros(u64::try_from(committed_us).unwrap_or(0));
                let came = self.times.get(&(index, question.id.clone()));
                came.is_some_and(|came| *came >= committed + CERTAIN)
            }
        });
        if known_is_enough {
            return Ok(RegistryAnswer::Unchanged);
        }
        loop {
            if let Some(at) = self.retry_at {
                sleep_until(at).await;
                self.retry_at = None;
            }
            let error = match self.start_or_resume_request(index, question).await {
                Ok(answer) => {
                    self.silent.retain(|silent| !Arc::ptr_eq(silent, &registry));
                    self.clear_failure(status);
                    status.record_access_success(RequiredAccess::Registry);
                    if let Some(question) = question {
                        self.record_lookup_time(index, &question.id);
                    }
                    return Ok(answer);
                }
                Err(error @ RegistryError::Refused { .. })
                    if status.record_access_denial(RequiredAccess::Registry, &error.to_string()) =>
                {
                    error
                }
                Err(error) if !error.is_transient() => return Err(error),
                Err(error) => error,
            };
            // A new client reads renewed certificate files.
            if let Ok(client) = RegistryClient::new(&registry) {
                self.clients[index] = client;
            }
            self.failed_at = Some(Instant::now());
            if status.set_registry_problem(Some(error.to_string())) {
                tracing::warn!(%error, "a request to the schema registry failed; retrying");
            }
            if question.is_some_and(|question| question.known == CachedAnswerKind::Old) {
                // The registry is unreachable, so keep using the old cached answer.
                return Ok(RegistryAnswer::Unchanged);
            }
            self.retry_at = Some(Instant::now() + self.backoff.next_delay());
        }
    }

    /// The index of the registry's client in `clients`. The client is created on first use.
    fn find_or_create_client(&mut self, registry: &Arc<SchemaRegistry>) -> Result<usize, RegistryError> {
        if let Some(index) = self.clients.iter().position(|client| client.is_for_registry(registry)) {
            return Ok(index);
        }
        self.clients.push(RegistryClient::new(registry)?);
        Ok(self.clients.len() - 1)
    }

    /// Starts a request, or continues to wait for it if the same request is already running.
    async fn start_or_resume_request(
        &mut self,
        index: usize,
        question: Option<&SchemaRequest>,
    ) -> Result<RegistryAnswer, RegistryError> {
        let of = (index, question.map(|question| question.id.clone()));
        if self.under_way.as_ref().is_some_and(|request| request.of != of) {
            self.under_way = None;
        }
        let request = match &mut self.under_way {
            Some(request) => request,
            None => {
                let (client, id) = (self.clients[index].clone(), of.1.clone());
                let task = tokio::spawn(async move {
                    match id {
                        Some(id) => client.fetch_and_compile_schema(&id).await,
                        None => client.check_registry().await.map(|()| RegistryAnswer::Unchanged),
                    }
                });
                self.under_way.insert(RegistryRequest { of, task })
            }
        };
        let ended = (&mut request.task).await;
        self.under_way = None;
        // The task is aborted only when its request is dropped, so a join error here must be a panic.
        ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    fn clear_failure(&mut self, status: &PipelineStatus) {
        self.backoff.reset();
        self.failed_at = None;
        if status.set_registry_problem(None) {
            tracing::info!("the schema registry answers again");
        }
    }

    fn record_lookup_time(&mut self, index: usize, id: &SchemaId) {
        if self.times.len() >= MOST_TIMES {
            self.times.clear();
        }
        self.times.insert((index, id.clone()), SystemTime::now());
    }
}
