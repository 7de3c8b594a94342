//! Asks again for the answers that can change. This runs beside the relay, so a registry that hangs delays no event.

use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;

use tailpost_facts::SinkHandles;
use tokio::time::{Instant, timeout_at};

use super::id_changes::report_id_changes;
use super::outage::{OutageReporter, RETRY};
use super::{RegistryClient, RegistryError};
use tailpost_config::backoff::Backoff;
use tailpost_encoding::registry::{RegistryAndFormat, RegistryAnswerCache, SchemaPurpose, SchemaQuery};

/// How often the age of the answers is tested within one `refresh_interval`.
const ROUNDS_PER_INTERVAL: u32 = 10;

/// Returns the first error that a person must fix.
pub(super) async fn keep_answers_fresh(
    registries: Vec<RegistryAndFormat>,
    outages: OutageReporter,
    handles: Arc<SinkHandles>,
) -> RegistryError {
    let Err(error) = run_refresh_loop(&registries, &outages, &handles).await;
    error
}

async fn run_refresh_loop(
    registries: &[RegistryAndFormat],
    outages: &OutageReporter,
    handles: &SinkHandles,
) -> Result<Infallible, RegistryError> {
    let mut refreshers = registries
        .iter()
        .map(RegistryRefresher::new)
        .collect::<Result<Vec<_>, _>>()?;
    let intervals = registries.iter().map(|used| used.registry.timing.refresh_interval);
    let pause = intervals.min().unwrap_or(RETRY.max_delay) / ROUNDS_PER_INTERVAL;
    loop {
        for refresher in &mut refreshers {
            refresher.send_due_requests(handles).await?;
        }
        if refreshers.iter().all(|refresher| refresher.retry_at.is_none()) {
            outages.report_success(handles);
        }
        let retries = refreshers.iter().filter_map(|refresher| refresher.retry_at);
        let next_round_at = retries.fold(Instant::now() + pause, Instant::min);
        if timeout_at(next_round_at, outages.wait_for_unblocked_event())
            .await
            .is_ok()
        {
            refreshers.iter_mut().for_each(RegistryRefresher::end_outage);
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum RefreshRequest {
    /// Contacts a registry that has never answered, so that a wrong URL or login shows before the first event.
    FormatSupport,
    Answer(SchemaQuery),
}

struct RegistryRefresher {
    client: RegistryClient,
    used: RegistryAndFormat,
    is_format_confirmed: bool,
    /// These requests take turns, one after each delay. The other requests do not wait for them.
    failed: VecDeque<RefreshRequest>,
    /// `None` if no request has failed.
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// All older answers are due, because the registry may have been rebuilt during the outage.
    outage_ended_at: Option<Instant>,
}

impl RegistryRefresher {
    fn new(used: &RegistryAndFormat) -> Result<Self, RegistryError> {
        Ok(Self {
            client: RegistryClient::new(&used.registry)?,
            used: used.clone(),
            is_format_confirmed: false,
            failed: VecDeque::new(),
            retry_at: None,
            backoff: Backoff::new(RETRY),
            outage_ended_at: None,
        })
    }

    async fn send_due_requests(&mut self, handles: &SinkHandles) -> Result<(), RegistryError> {
        if self.retry_at.take_if(|at| *at <= Instant::now()).is_some()
            && let Some(request) = self.failed.pop_front()
        {
            self.client.reload_certificates();
            if self.send_or_queue_for_retry(request, handles).await? {
                self.end_outage();
            }
        }
        let mut due = self.list_due_requests();
        self.failed.retain(|request| due.remove(request));
        for request in due {
            self.send_or_queue_for_retry(request, handles).await?;
        }
        if self.used.purpose == SchemaPurpose::Encoding {
            report_id_changes(&self.used.registry, self.used.format, handles);
        }
        if self.failed.is_empty() {
            self.retry_at = None;
            self.backoff.reset();
        } else if self.retry_at.is_none() {
            self.retry_at = Some(Instant::now() + self.backoff.next_delay());
        }
        Ok(())
    }

    fn end_outage(&mut self) {
        self.failed.clear();
        self.outage_ended_at = Some(Instant::now());
    }

    fn list_due_requests(&self) -> HashSet<RefreshRequest> {
        let known = RegistryAnswerCache::shared_for_registry(&self.used.registry);
        if !self.is_format_confirmed && known.is_empty() {
            return HashSet::from([RefreshRequest::FormatSupport]);
        }
        let interval = self.used.registry.timing.refresh_interval;
        let age = self.outage_ended_at.map_or(interval, |at| at.elapsed().min(interval));
        let queries = known.queries_to_refresh(age).into_iter();
        queries
            .filter(|query| (query.format, query.purpose) == (self.used.format, self.used.purpose))
            .map(RefreshRequest::Answer)
            .collect()
    }

    /// Returns true if the registry has answered.
    async fn send_or_queue_for_retry(
        &mut self,
        request: RefreshRequest,
        handles: &SinkHandles,
    ) -> Result<bool, RegistryError> {
        let result = match &request {
            RefreshRequest::FormatSupport => self.client.check_format_is_supported(self.used.format).await,
            RefreshRequest::Answer(query) => self.client.refresh_answer(query).await,
        };
        if let Err(error) = result {
            OutageReporter::report_if_retryable(error, handles)?;
            self.failed.push_back(request);
            return Ok(false);
        }
        self.is_format_confirmed = true;
        Ok(true)
    }
}
