//! Fetches the schema that an event waits for.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tailpost_config::SchemaRegistry;
use tailpost_facts::SinkHandles;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::id_changes::report_id_changes;
use super::outage::{OutageReporter, RETRY};
use super::refresh::keep_answers_fresh;
use super::{RegistryClient, RegistryError};
use tailpost_config::backoff::Backoff;
use tailpost_encoding::registry::{
    RegistryAndFormat, RegistryAnswer, RegistryAnswerCache, SchemaPurpose, SchemaQuery, SchemaRequest,
};

/// A known answer can reject an event only if it was asked for at least this long after the event's commit. The margin
/// covers clock differences, so a schema registered for the event is not missed. Each new invalid event then costs one
/// request, but a whole backlog of invalid events costs only one.
const CLOCK_MARGIN: Duration = Duration::from_secs(10);

/// Fetches schemas for the processors, one request at a time, and retries while a registry is unreachable.
#[derive(Debug)]
pub struct SchemaFetcher {
    clients: Vec<RegistryClient>,
    started_at: Instant,
    running: Option<RunningRequest>,
    retry_at: Option<Instant>,
    backoff: Backoff,
    outages: OutageReporter,
    /// This task ends only with an error that a person must fix.
    refresher: Option<AbortOnDropHandle<RegistryError>>,
}

#[derive(Debug)]
struct RunningRequest {
    client_index: usize,
    query: SchemaQuery,
    task: AbortOnDropHandle<Result<RegistryAnswer, RegistryError>>,
}

impl SchemaFetcher {
    /// For a command that ends by itself: nothing is fetched unless an event waits.
    pub fn without_refresher() -> Self {
        Self {
            clients: Vec::new(),
            started_at: Instant::now(),
            running: None,
            retry_at: None,
            backoff: Backoff::new(RETRY),
            outages: OutageReporter::default(),
            refresher: None,
        }
    }

    /// Also starts a task that contacts these registries and keeps their answers fresh.
    pub fn with_refresher(registries: Vec<RegistryAndFormat>, handles: &Arc<SinkHandles>) -> Self {
        let mut lookups = Self::without_refresher();
        if !registries.is_empty() {
            let refreshing = keep_answers_fresh(registries, lookups.outages.clone(), Arc::clone(handles));
            lookups.refresher = Some(AbortOnDropHandle::new(tokio::spawn(refreshing.in_current_span())));
        }
        lookups
    }

    pub fn has_last_request_failed(&self) -> bool {
        self.outages.is_event_blocked_by_outage()
    }

    pub fn has_refresher(&self) -> bool {
        self.refresher.is_some()
    }

    /// Waits for the answer, and retries while the registry is unreachable. Without a request, waits for a failure of
    /// the refresher. `committed_us` is the waiting event's commit time, in microseconds since 1970.
    ///
    /// Cancel safe: the request continues, and its result is used if the next request is the same.
    ///
    /// # Errors
    /// A request failed for a reason that a person must fix.
    pub async fn wait_for_answer(
        &mut self,
        request: Option<&SchemaRequest>,
        committed_us: i64,
        handles: &SinkHandles,
    ) -> Result<RegistryAnswer, RegistryError> {
        let Some(request) = request else {
            return Err(self.wait_for_refresher_failure().await);
        };
        let is_new_request = self.running.is_none() && self.retry_at.is_none();
        if is_new_request && let Some(answer) = self.find_recent_answer(request, committed_us) {
            return Ok(answer);
        }
        let index = self.find_or_create_client(&request.registry)?;
        loop {
            if let Some(at) = self.retry_at {
                sleep_until(at).await;
                self.retry_at = None;
            }
            let result = self.start_or_resume_request(index, &request.query).await;
            if request.query.purpose == SchemaPurpose::Encoding {
                report_id_changes(&request.registry, request.query.format, handles);
            }
            self.outages.set_event_blocked_by_outage(result.is_err());
            match result {
                Ok(answer) => {
                    self.backoff.reset();
                    self.outages.report_success(handles);
                    return Ok(answer);
                }
                Err(error) => OutageReporter::report_if_retryable(error, handles)?,
            }
            self.clients[index].reload_certificates();
            self.retry_at = Some(Instant::now() + self.backoff.next_delay());
        }
    }

    /// An answer from an earlier session is not recent: an operator may have registered a schema before the restart.
    fn find_recent_answer(&self, request: &SchemaRequest, committed_us: i64) -> Option<RegistryAnswer> {
        let known = RegistryAnswerCache::shared_for_registry(&request.registry).find(&request.query)?;
        let committed = UNIX_EPOCH + Duration::from_micros(u64::try_from(committed_us).unwrap_or(0));
        let is_after_commit = known.asked_at.elapsed() + CLOCK_MARGIN <= committed.elapsed().ok()?;
        (is_after_commit && known.asked_at >= self.started_at).then_some(known.answer)
    }

    async fn wait_for_refresher_failure(&mut self) -> RegistryError {
        let Some(refresher) = &mut self.refresher else {
            return std::future::pending().await;
        };
        let error = join_task(refresher).await;
        self.refresher = None;
        error
    }

    /// The index of the registry's client in `clients`.
    fn find_or_create_client(&mut self, registry: &Arc<SchemaRegistry>) -> Result<usize, RegistryError> {
        if let Some(index) = self
            .clients
            .iter()
            .position(|client| Arc::ptr_eq(&client.config, registry))
        {
            return Ok(index);
        }
        self.clients.push(RegistryClient::new(registry)?);
        Ok(self.clients.len() - 1)
    }

    async fn start_or_resume_request(
        &mut self,
        client_index: usize,
        query: &SchemaQuery,
    ) -> Result<RegistryAnswer, RegistryError> {
        self.running
            .take_if(|running| (running.client_index, &running.query) != (client_index, query));
        let running = self.running.get_or_insert_with(|| {
            let (client, asked) = (self.clients[client_index].clone(), query.clone());
            let task = tokio::spawn(async move { client.fetch_and_cache_answer(&asked).await });
            RunningRequest {
                client_index,
                query: query.clone(),
                task: AbortOnDropHandle::new(task),
            }
        });
        let result = join_task(&mut running.task).await;
        self.running = None;
        result
    }
}

/// Passes a panic on. While its handle exists, a task is cancelled only by the runtime's end, which ends the caller too.
async fn join_task<T>(task: &mut AbortOnDropHandle<T>) -> T {
    match task.await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}
