//! Polls the server while the stream runs: the end of the log, the slot and the publication. The monitor also answers
//! the stream's catalog lookups.
//!
//! The monitor has its own connection, which also reveals a shutdown: a fast shutdown ends ordinary connections with
//! `admin_shutdown` before it waits for replication connections.

pub(crate) mod horizon;
mod large_transaction;
pub(crate) mod lookup;
pub(crate) mod outbox_size;
pub(crate) mod replay_slot;
pub(crate) mod standby;
pub(crate) mod table_watch;

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use large_transaction::LargeTransactionWatch;
use lookup::{LookupRequest, LookupRequests};
use table_watch::{CatalogMoments, TableCoverageWatch};
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::tls;
use tailpost_config::PostgresSourceConfig;
use tailpost_core::position::{Lsn, PublicationRevision};
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_facts::{Fact, RetainedLog, SourceHandle};
use tailpost_source::TableCoverageReport;
use tailpost_source::channel::horizons::HorizonWatch;
use tailpost_source::select::ChangeSelector;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_postgres::error::SqlState;
use tokio_util::sync::CancellationToken;

use super::connection::control::{ControlConnection, WalsenderState};
use super::error::PostgresError;
use super::publication::adoption::TableAdopter;
use super::publication::moments::SeenCatalog;
use super::stream::starter::ReplicationStarter;
use super::stream::{commit_wait, synchronous};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Under `run --dev`, a test waits for the rows of a new table.
const DEV_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An observation of the server that is older than this is stale.
const MAX_OBSERVATION_AGE: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// The server's state at the monitor's last poll.
#[derive(Debug, Clone, Default)]
pub(crate) struct PostgresObservation {
    pub(crate) at: Option<Instant>,
    pub(crate) wal_status: Option<String>,
    pub(crate) active_pid: Option<i32>,
    pub(crate) log_end: Lsn,
    /// `None` unless the server of our walsender is or was a standby.
    pub(crate) timeline: Option<u32>,
    /// The state of the server process that sends our stream.
    pub(crate) walsender: Option<WalsenderState>,
    pub(crate) shutting_down: bool,
    /// `None` until the server of our walsender has answered.
    pub(crate) has_synchronous_standbys: Option<bool>,
    pub(crate) slot_confirmed: Lsn,
    pub(crate) slot_restart: Lsn,
    /// `max_slot_wal_keep_size`; read only while confirmations need a new stream.
    pub(crate) slot_limit: Option<u64>,
    /// The latest position to confirm for which the monitor has checked `synchronous_standby_names`.
    pub(crate) examined: Lsn,
    /// The latest position that the running stream may confirm without acting as a synchronous standby.
    pub(crate) cleared: Lsn,
    /// The publication's state at the last comparison of the tables.
    pub(crate) revision: Option<PublicationRevision>,
    /// The outboxes at that comparison.
    pub(crate) outbox_ids: BTreeSet<u32>,
    /// Whether the log got no rows of one of them.
    pub(crate) has_outbox_outside_log: bool,
    /// The end of the log before that comparison.
    pub(crate) catalog_checked: Lsn,
    /// Counts those comparisons.
    pub(crate) catalog_looks: u64,
}

/// The state that the stream shares with the monitor.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StreamState {
    /// The process id of the stream's walsender.
    pub(crate) pid: i32,
    /// The position that the stream wants to confirm.
    pub(crate) offered: Lsn,
}

impl PostgresObservation {
    /// Whether our walsender still holds the slot. If so, a silent stream only means that the server has nothing to
    /// send.
    pub(crate) fn is_walsender_alive(&self, pid: i32) -> bool {
        self.active_pid == Some(pid) && self.is_fresh()
    }

    /// Whether this observation is recent enough to rely on.
    pub(crate) fn is_fresh(&self) -> bool {
        self.at.is_some_and(|at| at.elapsed() < MAX_OBSERVATION_AGE)
    }
}

/// The task that polls the server while the stream runs.
#[derive(Debug)]
pub(crate) struct PostgresMonitor {
    pub(crate) starter: ReplicationStarter,
    pub(crate) selector: ChangeSelector,
    pub(crate) source_handle: SourceHandle,
    pub(crate) report: TableCoverageReport,
    /// Identifies the server of the stream.
    pub(crate) server_started_us: i64,
    /// The catalog when the stream started.
    pub(crate) seen: SeenCatalog,
    pub(crate) moments: CatalogMoments,
    pub(crate) stream: watch::Receiver<StreamState>,
    pub(crate) horizons: Option<HorizonWatch>,
    pub(crate) progress_timeout: Duration,
}

impl PostgresMonitor {
    /// Polls the server until `stop` is cancelled, and reconnects when the connection is lost.
    pub(crate) async fn run(
        self,
        control: ControlConnection,
        observed: watch::Sender<PostgresObservation>,
        requests: LookupRequests,
        stop: CancellationToken,
    ) {
        let ReplicationStarter {
            config, endpoint, tls, ..
        } = &self.starter;
        let (mut tables, adopting) = TableCoverageWatch::new(
            self.seen.clone(),
            self.moments.clone(),
            TableAdopter {
                starter: &self.starter,
                selector: &self.selector,
                report: &self.report,
                source_handle: &self.source_handle,
            },
        );
        let watching = async {
            let mut control = Some(control);
            let mut asked = PendingCatalogLookups { requests, open: None };
            loop {
                let connection = match control.take() {
                    Some(connection) => Ok(connection),
                    None => ControlConnection::connect(&config.dsn, endpoint, tls).await,
                };
                let ended = match connection {
                    Ok(connection) => {
                        self.poll_until_error(connection, &observed, &mut asked, &mut tables)
                            .await
                    }
                    Err(error) => {
                        if server_sqlstate(&error) == Some(SqlState::CANNOT_CONNECT_NOW.code()) {
                            observed.send_modify(|observed| observed.shutting_down = true);
                        }
                        error
                    }
                };
                log_failure!(
                    debug,
                    error = ended,
                    "the SQL connection that monitors the server ended; reconnecting"
                );
                sleep(RECONNECT_DELAY).await;
            }
        };
        tokio::select! {
            biased; // nothing here must outlive the stream
            () = stop.cancelled() => {}
            () = watching => {}
            () = adopting => {}
        }
    }

    async fn poll_until_error(
        &self,
        mut control: ControlConnection,
        observed: &watch::Sender<PostgresObservation>,
        asked: &mut PendingCatalogLookups,
        tables: &mut TableCoverageWatch<'_>,
    ) -> PostgresError {
        let is_dev = self.starter.config.slot_kind.is_of_dev();
        let mut timer = interval(if is_dev { DEV_POLL_INTERVAL } else { POLL_INTERVAL });
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut setting_timer = interval(commit_wait::SETTING_INTERVAL);
        setting_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut stream = self.stream.clone();
        stream.mark_changed();
        let mut warned = None;
        // A primary becomes a standby only by a restart, which ends this connection.
        let is_standby = match control.is_in_recovery().await {
            Ok(is_standby) => is_standby,
            Err(error) => return error,
        };
        let mut decoding = LargeTransactionWatch::new(&self.source_handle);
        loop {
            let result = tokio::select! {
                biased; // the end of the connection before the next use of it
                ended = control.wait_until_closed() => {
                    let code = ended.as_ref().and_then(tokio_postgres::Error::code).cloned();
                    if code == Some(SqlState::ADMIN_SHUTDOWN) || code == Some(SqlState::CRASH_SHUTDOWN) {
                        observed.send_modify(|observed| observed.shutting_down = true);
                        return PostgresError::ShuttingDown;
                    }
                    return PostgresError::Client(PostgresClientError::Closed);
                }
                Ok(()) = stream.changed() => self.allow_confirm_unless_sync_standby(&control, observed, &mut warned).await,
                request = asked.next_lookup_request() => {
                    let checked = match request.checks_catalog_for {
                        Some(xid) => check_catalog_for(xid, &control, observed, tables).await,
                        None => Ok(()),
                    };
                    let (publication, started_us) = (&self.starter.config.publication, self.server_started_us);
                    let answered = match checked {
                        Ok(()) => request.query_and_answer(&control, publication, started_us).await,
                        Err(error) => Err((request, error)),
                    };
                    answered.map_err(|(request, error)| {
                        asked.open = Some(request);
                        error
                    })
                }
                _ = timer.tick() => self.poll_server(&control, is_standby, observed, tables, &mut decoding).await,
                _ = setting_timer.tick() => self.poll_synchronous_standbys(&control, observed).await,
            };
            if let Err(error) = result {
                // The statement can fail on a connection that a shutdown has just ended.
                if server_sqlstate(&error) == Some(SqlState::ADMIN_SHUTDOWN.code()) {
                    observed.send_modify(|observed| observed.shutting_down = true);
                }
                return error;
            }
        }
    }

    /// Allows the stream to confirm its offered position, unless the server would treat tailpost as a synchronous
    /// standby.
    async fn allow_confirm_unless_sync_standby(
        &self,
        control: &ControlConnection,
        observed: &watch::Sender<PostgresObservation>,
        warned: &mut Option<Diagnosis>,
    ) -> Result<(), PostgresError> {
        let offered = self.stream.borrow().offered;
        let warning = synchronous::synchronous_standby_warning(control, &self.starter.config.dsn).await?;
        if let Some(text) = &warning {
            if *warned != warning {
                log_failure!(warn, text);
            }
            let slot_limit = control.query_slot_wal_limit().await?;
            observed.send_modify(|observed| (observed.examined, observed.slot_limit) = (offered, slot_limit));
        } else {
            observed.send_modify(|observed| (observed.examined, observed.cleared) = (offered, offered));
        }
        *warned = warning;
        Ok(())
    }

    async fn poll_synchronous_standbys(
        &self,
        control: &ControlConnection,
        observed: &watch::Sender<PostgresObservation>,
    ) -> Result<(), PostgresError> {
        let found = commit_wait::query_has_synchronous_standbys(control, self.server_started_us).await?;
        observed.send_if_modified(|observed| {
            found.is_some() && std::mem::replace(&mut observed.has_synchronous_standbys, found) != found
        });
        Ok(())
    }

    async fn poll_server(
        &self,
        control: &ControlConnection,
        is_standby: bool,
        observed: &watch::Sender<PostgresObservation>,
        tables: &mut TableCoverageWatch<'_>,
        decoding: &mut LargeTransactionWatch<'_>,
    ) -> Result<(), PostgresError> {
        let end = control.query_log_end().await?;
        self.source_handle.report(Fact::LogFiles(vec![end.into()]));
        if let Some(slot) = control.query_slot(&self.starter.config.slot).await? {
            self.source_handle
                .set_retained_log(slot.to_retained_log(&self.starter.config.slot, end));
            let pid = self.stream.borrow().pid;
            let walsender = control.query_walsender(pid).await?;
            decoding
                .poll_and_report(control, &self.starter.config.slot, &walsender)
                .await;
            let mut timeline = None;
            if is_standby && slot.active_pid == Some(pid) {
                timeline = standby::query_timeline(control).await?;
            }
            observed.send_modify(|observed| {
                *observed = PostgresObservation {
                    timeline,
                    at: Some(Instant::now()),
                    wal_status: slot.wal_status,
                    active_pid: slot.active_pid,
                    log_end: end,
                    walsender: Some(walsender),
                    shutting_down: false,
                    slot_confirmed: slot.confirmed.unwrap_or_default(),
                    slot_restart: slot.restart.unwrap_or_default(),
                    ..std::mem::take(observed)
                };
            });
        }
        let mut stopped = None;
        if is_standby {
            stopped = standby::query_stopped_standby(control, &self.starter.endpoint.address()).await?;
        }
        self.report
            .report_replica(&self.source_handle, stopped, self.progress_timeout);
        check_catalog_after(end, control, observed, tables).await?;
        if tables.allows_horizon() {
            horizon::report_open_transactions(control, self.horizons.as_ref()).await?;
        }
        Ok(())
    }
}

/// Needs no WAL sender. Of several servers, takes the first that has the slot itself, and not a standby's copy.
pub(crate) async fn connect_and_query_retained_log(
    config: &PostgresSourceConfig,
) -> Result<Option<RetainedLog>, PostgresError> {
    let tls = tls::client_config(&config.dsn.ssl, tls::LIBPQ)?;
    let mut result = Ok(None);
    for endpoint in PostgresEndpoint::list_from_dsn(&config.dsn) {
        match ControlConnection::connect(&config.dsn, &endpoint, &tls).await {
            Ok(control) => {
                if let Some(slot) = control.query_slot(&config.slot).await?
                    && !(slot.synced && control.is_in_recovery().await?)
                {
                    return Ok(Some(slot.to_retained_log(&config.slot, control.query_log_end().await?)));
                }
            }
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Reports the changes of the catalog, including those that the streamed transaction `xid` has made.
async fn check_catalog_for(
    xid: u32,
    control: &ControlConnection,
    observed: &watch::Sender<PostgresObservation>,
    tables: &mut TableCoverageWatch<'_>,
) -> Result<(), PostgresError> {
    let log_end = control.query_log_end().await?;
    check_catalog_after(log_end, control, observed, tables).await?;
    // The transaction may bring an outbox back, and its events must not overtake the rows that the log lacks.
    if tables.has_outbox_outside_log {
        control.wait_until_visible(xid).await?;
        check_catalog_after(log_end, control, observed, tables).await?;
    }
    Ok(())
}

/// The stream gets the catalog's moments before it sees the state that follows them.
async fn check_catalog_after(
    log_end: Lsn,
    control: &ControlConnection,
    observed: &watch::Sender<PostgresObservation>,
    tables: &mut TableCoverageWatch<'_>,
) -> Result<(), PostgresError> {
    tables.poll_publication_coverage(control).await?;
    observed.send_modify(|observed| {
        (observed.revision, observed.catalog_checked) = (tables.seen.revision, log_end);
        observed.outbox_ids.clone_from(&tables.outbox_ids);
        observed.has_outbox_outside_log = tables.has_outbox_outside_log;
        observed.catalog_looks += 1;
    });
    Ok(())
}

/// The stream's unanswered catalog lookups.
struct PendingCatalogLookups {
    requests: LookupRequests,
    /// A lookup to retry, because the connection failed before it was answered.
    open: Option<LookupRequest>,
}

impl PendingCatalogLookups {
    /// Waits for the next lookup, forever if the stream is gone. Cancel safe.
    async fn next_lookup_request(&mut self) -> LookupRequest {
        if let Some(request) = self.open.take() {
            return request;
        }
        match self.requests.recv().await {
            Some(request) => request,
            None => pending().await,
        }
    }
}

/// The SQLSTATE, if the error came from the server.
fn server_sqlstate(error: &PostgresError) -> Option<&str> {
    match error {
        PostgresError::Client(PostgresClientError::Server { source, .. }) => Some(&source.code),
        _ => None,
    }
}
