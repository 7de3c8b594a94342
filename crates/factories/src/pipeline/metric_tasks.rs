//! Background tasks that count stored dead letters and outbox rows, and watch the log that the server retains.
//!
//! Dead letters are counted at the start, and again while some are open. Any other count follows a metrics scrape, so an
//! unmonitored process queries no server. If a count fails, its metric is absent and nothing else is affected.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::{Pipeline, SourceConfig};
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_core::report::{Failure, diagnosis, log_failure};
use tailpost_facts::{DeadLetterCounts, Fact, PipelineHandles, SourceHandle, State};
use tailpost_stores::dead_letters::DeadLetterCounter;
use tailpost_stores::dead_letters::given_up::with_store_for_held_events;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::sources;

/// Minimum time between two counts of a local file. `REMOTE_PACE` applies to counts that query a server.
const LOCAL_PACE: Duration = Duration::from_secs(1);
const REMOTE_PACE: Duration = Duration::from_secs(30);
/// How often a task looks whether it has work. A stream reports the retained log more often than this.
const WATCH_PACE: Duration = Duration::from_secs(6);

/// Starts the tasks that ask the source's database. They run until the set is shut down.
pub(super) fn start_metric_tasks(pipeline: &Pipeline, handles: &Arc<PipelineHandles>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    if pipeline.source.selects_outbox_tables() {
        tasks.spawn(measure_outbox_tables(pipeline.source.clone(), MetricTaskState::new(handles)).in_current_span());
    }
    tasks.spawn(watch_retained_log(pipeline.source.clone(), MetricTaskState::new(handles)).in_current_span());
    tasks
}

/// Adds the tasks for dead letters. The checkpoint's store must be chosen, because it can take given-up events.
pub(super) fn start_counting_dead_letters(
    tasks: &mut JoinSet<()>,
    pipeline: &Pipeline,
    (file, state_dir): (&Path, &Path),
    handles: &Arc<PipelineHandles>,
) {
    let given_up = || DeadLetterCounter::for_given_up_events_file(&pipeline.name, state_dir);
    if let Some(counter) = given_up() {
        tasks.spawn(warn_of_given_up_events(counter, pipeline_arguments(file, state_dir)).in_current_span());
    }
    let mut stores = Vec::from_iter(
        DeadLetterCounter::new(pipeline, state_dir)
            .into_iter()
            .chain(given_up()),
    );
    let used = stores.len();
    for storing in pipeline
        .single_sink_pipelines()
        .filter_map(|single| with_store_for_held_events(&single))
    {
        let place = |counter: &DeadLetterCounter| counter.location().to_string();
        let counter = DeadLetterCounter::new(&storing, state_dir);
        stores.extend(counter.filter(|counter| stores.iter().all(|known| place(known) != place(counter))));
    }
    if !stores.is_empty() {
        let for_held_events = stores.split_off(used);
        tasks.spawn(count_dead_letters(stores, for_held_events, MetricTaskState::new(handles)).in_current_span());
    }
}

/// Asks the server whenever no stream does: in a backfill, between two connections, and while the target is down at the start.
async fn watch_retained_log(source: SourceConfig, mut counter: MetricTaskState) {
    loop {
        sleep(WATCH_PACE).await;
        let handles = Arc::clone(&counter.handles);
        if handles.retained_log_age() < WATCH_PACE || handles.lifecycle.is_standby() {
            continue;
        }
        let (database, saved) = (sources::of(&source), handles.delivered.position());
        let Ok(answer) = timeout(REMOTE_PACE, database.query_retained_log(saved.as_deref())).await else {
            continue;
        };
        match counter.ok_or_log_once("the log that the server retains", answer) {
            Some(Some(kept)) => SourceHandle::new(handles).set_retained_log(kept),
            // A server can block a host or an account after many refused logins.
            _ => sleep(REMOTE_PACE).await,
        }
    }
}

async fn warn_of_given_up_events(mut counter: DeadLetterCounter, arguments: String) {
    if let Ok(Ok(counts)) = spawn_blocking(move || counter.count()).await
        && counts.open > 0
    {
        log_failure!(
            warn,
            diagnosis!("given-up events wait in the state directory").with_remedy(format!(
                "send them with `tailpost dlq replay {arguments} --given-up --all`"
            )),
            count = counts.open
        );
    }
}

/// The counters of this process lack the dead letters of earlier runs and of other instances. Few pipelines ever give a
/// held event up, so the stores for such events are counted only after this process has stored a dead letter.
async fn count_dead_letters(
    mut stores: Vec<DeadLetterCounter>,
    mut for_held_events: Vec<DeadLetterCounter>,
    mut counter: MetricTaskState,
) {
    while stores.is_empty() && counter.handles.dead_letter_total() == 0 {
        sleep(WATCH_PACE).await;
    }
    let are_all_remote = stores.iter().chain(&for_held_events).all(DeadLetterCounter::is_remote);
    // A later stream start may follow another instance's run.
    let changes = |handles: &PipelineHandles| (handles.stream_start_count(), handles.dead_letter_total());
    let mut none_open_at = None;
    loop {
        let is_due = |handles: &PipelineHandles| none_open_at != Some(changes(handles));
        while !(may_count(&counter.handles.lifecycle.state(), are_all_remote) && is_due(&counter.handles)) {
            let time_limit = if is_due(&counter.handles) {
                LOCAL_PACE
            } else {
                WATCH_PACE
            };
            if timeout(time_limit, counter.wait_for_scrape(are_all_remote)).await == Ok(true) {
                break;
            }
        }
        let (starts, total) = changes(&counter.handles);
        if total > 0 {
            stores.append(&mut for_held_events);
        }
        let is_stand_by = counter.handles.lifecycle.is_standby();
        let asks_servers = !is_stand_by && stores.iter().any(DeadLetterCounter::is_remote);
        let counting = spawn_blocking(move || {
            let chosen = stores.iter_mut().filter(|store| asks_servers || !store.is_remote());
            let counts: Result<Vec<_>, _> = chosen.map(DeadLetterCounter::count).collect();
            (counts, stores)
        });
        let Ok((counted, same)) = counting.await else { return };
        stores = same;
        let letters = counter
            .ok_or_log_once("dead letters", counted)
            .map(|counts| DeadLetterCounts {
                open: counts.iter().map(|count| count.open).sum(),
                replayed: counts.iter().map(|count| count.replayed).sum(),
            });
        none_open_at = letters.filter(|letters| letters.open == 0).map(|_| (starts, total));
        counter.handles.reporter.report(Fact::DeadLettersCounted {
            counts: letters,
            made_before: total,
        });
        sleep(if asks_servers { REMOTE_PACE } else { LOCAL_PACE }).await;
    }
}

async fn measure_outbox_tables(source: SourceConfig, mut counter: MetricTaskState) {
    let is_remote = true;
    while counter.wait_for_scrape(is_remote).await {
        let measured = sources::of(&source).fetch_outbox_sizes().await;
        let sizes = counter.ok_or_log_once("outbox rows", measured);
        counter
            .handles
            .reporter
            .report(Fact::OutboxSizes(sizes.unwrap_or_default()));
        sleep(REMOTE_PACE).await;
    }
}

/// A standby instance counts only in its own files, and leaves the servers to the active instance.
fn may_count(state: &State, is_remote: bool) -> bool {
    match state {
        State::Starting => false,
        State::StandBy { .. } => !is_remote,
        _ => true,
    }
}

/// State that each counting task needs.
struct MetricTaskState {
    handles: Arc<PipelineHandles>,
    scrapes: watch::Receiver<()>,
    is_failing: bool,
}

impl MetricTaskState {
    fn new(handles: &Arc<PipelineHandles>) -> Self {
        Self {
            handles: Arc::clone(handles),
            scrapes: handles.control.subscribe_to_scrapes(),
            is_failing: false,
        }
    }

    /// Waits for the next metrics scrape at which this instance may count. Cancel safe.
    async fn wait_for_scrape(&mut self, is_remote: bool) -> bool {
        while self.scrapes.changed().await.is_ok() {
            if may_count(&self.handles.lifecycle.state(), is_remote) {
                return true;
            }
        }
        false
    }

    /// Logs the first of several failures in a row.
    fn ok_or_log_once<T>(&mut self, what: &str, result: Result<T, impl Failure>) -> Option<T> {
        if let (false, Err(error)) = (std::mem::replace(&mut self.is_failing, result.is_err()), &result) {
            log_failure!(info, cause = error, "cannot count {what}; events are not affected");
        }
        result.ok()
    }
}
