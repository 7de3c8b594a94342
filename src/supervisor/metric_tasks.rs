//! Background tasks that count stored dead letters and outbox rows for the metrics.
//!
//! The tasks count only after a metrics scrape, so an unmonitored process queries no server. If a count fails, its
//! metric is absent and nothing else is affected. Only after `give-up --stopped` are dead letters counted without a scrape.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::Instrument;

use crate::config::{Pipeline, SourceConfig};
use crate::model::report::error_text::error_chain;
use crate::model::report::shell::pipeline_arguments;
use crate::sources::database;
use crate::status::{PipelineStatus, State};
use crate::stores::dead_letters::DeadLetterCounter;
use crate::stores::marks::{OneLineStateFile, StateFileKind};

/// Minimum time between two counts of a local file. `REMOTE_PACE` applies to counts that query a server.
const LOCAL_PACE: Duration = Duration::from_secs(1);
const REMOTE_PACE: Duration = Duration::from_secs(30);

/// Starts the counting tasks. They run until the set is shut down.
pub(super) fn start_metric_tasks(
    pipeline: &Pipeline,
    file: &Path,
    state_dir: &Path,
    status: &Arc<PipelineStatus>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let given_up = || DeadLetterCounter::for_given_up_events_file(&pipeline.name, state_dir);
    if let Some(census) = given_up() {
        tasks.spawn(warn_of_given_up_events(census, pipeline_arguments(file, state_dir)).in_current_span());
    }
    if let Some(census) = DeadLetterCounter::new(pipeline, state_dir).or_else(given_up) {
        tasks.spawn(count_dead_letters(census, MetricTaskState::new(status)).in_current_span());
    }
    let note = OneLineStateFile::new(state_dir, &pipeline.name, StateFileKind::GivenUp);
    if note.read().is_some() {
        let stores = DeadLetterCounter::new(pipeline, state_dir)
            .into_iter()
            .chain(given_up())
            .collect();
        tasks.spawn(
            update_open_dead_letter_count_until_zero(stores, note, MetricTaskState::new(status)).in_current_span(),
        );
    }
    if pipeline.source.selects_outbox_tables() {
        tasks.spawn(measure_outbox_tables(pipeline.source.clone(), MetricTaskState::new(status)).in_current_span());
    }
    tasks
}

async fn warn_of_given_up_events(mut census: DeadLetterCounter, arguments: String) {
    if let Ok(Ok(counts)) = spawn_blocking(move || census.count()).await
        && counts.open > 0
    {
        tracing::warn!(
            count = counts.open,
            "given-up events wait in the state folder. Remedy: send them with `tailpost dlq replay {arguments} --given-up --all`"
        );
    }
}

/// The counters of this process lack an event that another process has given up. Deletes the `note` at the end.
async fn update_open_dead_letter_count_until_zero(
    mut stores: Vec<DeadLetterCounter>,
    note: OneLineStateFile,
    mut counter: MetricTaskState,
) {
    let pace = if stores.iter().any(DeadLetterCounter::is_remote) {
        REMOTE_PACE
    } else {
        LOCAL_PACE
    };
    loop {
        let counting = spawn_blocking(move || {
            let open: Result<u64, _> = stores
                .iter_mut()
                .map(|store| store.count().map(|counts| counts.open))
                .sum();
            (open, stores)
        });
        let Ok((counted, same)) = counting.await else { return };
        stores = same;
        if let Some(open) = counter.ok_or_log_once("dead letters", counted) {
            counter.status.set_open_dead_letters_after_give_up(open);
            if open == 0 {
                // If the note stays, the next start only counts once more.
                let _ = std::fs::remove_file(&note.path);
                return;
            }
        }
        sleep(pace).await;
    }
}

async fn count_dead_letters(mut census: DeadLetterCounter, mut counter: MetricTaskState) {
    let pace = if census.is_remote() { REMOTE_PACE } else { LOCAL_PACE };
    while counter.wait_for_scrape().await {
        let Ok((counted, same)) = spawn_blocking(move || (census.count(), census)).await else {
            return counter.status.set_dead_letter_counts(None);
        };
        census = same;
        let letters = counter.ok_or_log_once("dead letters", counted);
        counter.status.set_dead_letter_counts(letters);
        sleep(pace).await;
    }
}

async fn measure_outbox_tables(source: SourceConfig, mut counter: MetricTaskState) {
    while counter.wait_for_scrape().await {
        let measured = database::fetch_outbox_sizes(&source).await;
        let sizes = counter.ok_or_log_once("outbox rows", measured);
        counter.status.set_outbox_sizes(sizes.unwrap_or_default());
        sleep(REMOTE_PACE).await;
    }
}

/// State that each counting task needs.
struct MetricTaskState {
    status: Arc<PipelineStatus>,
    scrapes: watch::Receiver<()>,
    is_failing: bool,
}

impl MetricTaskState {
    fn new(status: &Arc<PipelineStatus>) -> Self {
        Self {
            status: Arc::clone(status),
            scrapes: status.subscribe_to_scrapes(),
            is_failing: false,
        }
    }

    /// Waits for the next metrics scrape. A stand-by ignores scrapes and leaves the counting to the active instance.
    async fn wait_for_scrape(&mut self) -> bool {
        while self.scrapes.changed().await.is_ok() {
            if !matches!(self.status.state(), State::Starting | State::StandBy { .. }) {
                return true;
            }
        }
        false
    }

    /// Logs the first of several failures in a row.
    fn ok_or_log_once<T>(&mut self, what: &str, result: Result<T, impl Error>) -> Option<T> {
        if let (false, Err(error)) = (std::mem::replace(&mut self.is_failing, result.is_err()), &result) {
            tracing::info!(cause = %error_chain(error), "cannot count {what} for the metrics; events are not affected");
        }
        result.ok()
    }
}
