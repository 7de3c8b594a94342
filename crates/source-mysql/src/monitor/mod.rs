//! Watches the server while the binlog streams: checks that we still hold the pipeline's lock, and finds the end of the
//! binlog.

pub(crate) mod auto_increment;
pub(crate) mod coverage;
pub(crate) mod horizon;
pub(crate) mod lock;
pub(crate) mod outbox_size;
pub(crate) mod retention;

use std::time::Duration;

use horizon::TransactionList;
use lock::{LockConnection, LockVerifiedAt};
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{BinlogCoordinates, LogCoordinates};
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_facts::{Fact, SourceHandle};
use tailpost_source::BatchSender;
use tailpost_source::channel::horizons::{HorizonWatch, OpenTransactions};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::assemble::GtidSwitch;
use super::connection::server::{ServerVariables, parse_first_row_cell, query_binlog_files};
use super::error::MysqlError;
use super::stream::progress::ReportedBinlogEnd;
use super::stream::semi_sync::{self, SemiSyncWaitPoint};

/// The monitor queries the end of the binlog once per this number of lock checks.
const LOOKS_PER_LISTING: u32 = 2;
/// The same for the expiry of the binlog, which rarely changes.
const LOOKS_PER_EXPIRY: u32 = 5 * LOOKS_PER_LISTING;

/// The monitor's latest observations of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MysqlObservation {
    lock: LockState,
    /// The end of the binlog, or `None` if it was not queried yet.
    log_end: Option<ReportedBinlogEnd>,
    wait_point: Option<SemiSyncWaitPoint>,
    gtid_switch: Option<GtidSwitch>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum LockState {
    Held(LockVerifiedAt),
    Lost { reason: Diagnosis },
}

/// Polls the server and publishes its observations to the binlog stream.
#[derive(Debug)]
pub(crate) struct MysqlMonitor {
    held: LockConnection,
    source_handle: SourceHandle,
    observed: watch::Sender<MysqlObservation>,
    /// Whether the position has no GTIDs and the monitor still waits for the server to enable them.
    awaits_gtids: bool,
    /// `None` if the stream records no horizons, or if the user may not list transactions.
    horizons: Option<HorizonWatch>,
    /// See [`retention::query_window_seconds`].
    window_seconds: Option<u64>,
}

/// The binlog stream's handle for reading the monitor's observations.
#[derive(Debug)]
pub(crate) struct MonitorHandle {
    observations: watch::Receiver<MysqlObservation>,
    lock: LockStatusView,
}

/// A view of the lock's state, which decides whether a batch may go to the relay.
#[derive(Debug, Clone)]
pub(crate) struct LockStatusView(watch::Receiver<MysqlObservation>);

impl MysqlMonitor {
    pub(crate) fn new(
        held: LockConnection,
        source_handle: SourceHandle,
        wait_point: Option<SemiSyncWaitPoint>,
        awaits_gtids: bool,
        horizons: Option<HorizonWatch>,
    ) -> (Self, MonitorHandle) {
        let (observed, observations) = watch::channel(MysqlObservation {
            lock: LockState::Held(held.last_verified_at()),
            log_end: None,
            wait_point,
            gtid_switch: None,
        });
        let lock = LockStatusView(observations.clone());
        (
            Self {
                held,
                source_handle,
                observed,
                awaits_gtids,
                horizons,
                window_seconds: None,
            },
            MonitorHandle { observations, lock },
        )
    }

    /// Watches the server until `stop` is cancelled or the pipeline's lock is lost.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let reason = tokio::select! {
            biased; // check the stop first: the monitor must not outlive the stream
            () = stop.cancelled() => return,
            reason = self.poll_until_lock_lost() => reason,
        };
        self.observed
            .send_modify(|observed| observed.lock = LockState::Lost { reason });
    }

    /// Polls the server until the lock is lost, and returns the reason for the loss.
    async fn poll_until_lock_lost(&mut self) -> Diagnosis {
        let mut looks = 0_u32;
        loop {
            match self.verify_lock_and_poll_server(looks).await {
                Ok(()) => looks = looks.wrapping_add(1),
                Err(MysqlError::LockLost { reason }) => return reason,
                // After a failed statement the connection is given up, so its lock is lost too.
                Err(error) => return error.diagnosis(),
            }
        }
    }

    async fn verify_lock_and_poll_server(&mut self, looks: u32) -> Result<(), MysqlError> {
        self.held.wait_until_check_due().await?;
        let seen = self.held.verify_held().await?;
        self.observed
            .send_modify(|observed| observed.lock = LockState::Held(seen));
        let asking = timeout(lock::CHECK_TIMEOUT, self.poll_server_state(looks)).await;
        asking.unwrap_or(Err(MysqlError::Client(MysqlClientError::Silent {
            silence: lock::CHECK_TIMEOUT,
        })))
    }

    /// `None` if no report is wanted, or if the server gives none.
    async fn query_wanted_report(&mut self) -> Result<Option<OpenTransactions>, MysqlError> {
        const ATTEMPTS: u32 = 3;
        for attempt in 1..=ATTEMPTS {
            if !self.horizons.as_ref().is_some_and(HorizonWatch::wants_report) {
                break;
            }
            match horizon::query_open_transactions(&mut self.held.client).await? {
                TransactionList::Current(open) => return Ok(Some(open)),
                TransactionList::Useless(_) => self.horizons = None,
                // Another pipeline with the same pace would otherwise read the list just before us every time.
                TransactionList::Unknown if attempt < ATTEMPTS => {
                    sleep(Duration::from_millis(rand::random_range(120..800))).await;
                }
                TransactionList::Unknown => {}
            }
        }
        Ok(None)
    }

    pub(crate) async fn poll_server_state(&mut self, looks: u32) -> Result<(), MysqlError> {
        let open = self.query_wanted_report().await?;
        let client = &mut self.held.client;
        let wait_point = SemiSyncWaitPoint::from_variables(
            &ServerVariables::from_show_statement(client, semi_sync::SETTINGS).await?,
        );
        self.observed.send_modify(|observed| observed.wait_point = wait_point);
        if self.awaits_gtids
            && let Some(switch) = query_executed_gtids_and_log_end(client).await?
        {
            self.awaits_gtids = false;
            self.observed
                .send_modify(|observed| observed.gtid_switch = Some(switch));
        }
        if open.is_none() && !looks.is_multiple_of(LOOKS_PER_LISTING) {
            return Ok(());
        }
        let asked = Instant::now();
        let files = query_binlog_files(client).await?;
        if looks.is_multiple_of(LOOKS_PER_EXPIRY) {
            self.window_seconds = retention::query_window_seconds(client).await?;
        }
        // Otherwise the supervisor asks, because reading the binlog could delay the next check of the lock.
        if (self.window_seconds.is_none()
            || retention::is_in_open_file(&files, self.source_handle.delivered_position().as_deref()))
            && let Some(kept) = retention::describe_files(&files, self.window_seconds, 0)
        {
            self.source_handle.set_retained_log(kept);
        }
        let files: Vec<LogCoordinates> = files.iter().map(BinlogCoordinates::log_coordinates).collect();
        let end = files.last().map(|place| ReportedBinlogEnd { place: *place, asked });
        if let (Some(watch), Some(open), Some(end)) = (&self.horizons, open, files.last()) {
            watch.report(open, *end);
        }
        self.observed.send_modify(|observed| observed.log_end = end);
        self.source_handle.report(Fact::LogFiles(files));
        Ok(())
    }
}

/// Returns the server's executed GTIDs and the end of its binlog, or `None` if MySQL's `gtid_mode` is not ON.
pub(crate) async fn query_executed_gtids_and_log_end(
    client: &mut MysqlClient,
) -> Result<Option<GtidSwitch>, MysqlError> {
    let rows = client
        .query(
            "read the server's GTIDs",
            "SELECT @@GLOBAL.gtid_executed FROM DUAL WHERE @@GLOBAL.gtid_mode = 'ON'",
        )
        .await?;
    if rows.is_empty() {
        return Ok(None);
    }
    let executed = parse_first_row_cell(&rows, 0, "gtid_executed", "a GTID set")?;
    // Query the end of the binlog after the GTIDs, so that all those transactions lie before that end.
    let end = query_binlog_files(client)
        .await?
        .last()
        .map(BinlogCoordinates::log_coordinates);
    Ok(end.map(|end| GtidSwitch { executed, end }))
}

impl MonitorHandle {
    pub(crate) fn semi_sync_wait_point(&self) -> Option<SemiSyncWaitPoint> {
        self.observations.borrow().wait_point
    }

    pub(crate) fn executed_gtids_and_log_end(&self) -> Option<GtidSwitch> {
        self.observations.borrow().gtid_switch.clone()
    }

    /// Waits for a new observation from the monitor. Returns at once if the monitor has ended. Cancel safe.
    pub(crate) async fn wait_for_status_update(&mut self) {
        // Ignore the error: the caller's next lock check detects that the monitor has ended.
        let _ = self.observations.changed().await;
    }

    /// Returns a separate view of the lock, which can be used while [`MonitorHandle::wait_for_status_update`] is awaited.
    pub(crate) fn clone_lock_status_view(&self) -> LockStatusView {
        self.lock.clone()
    }

    /// The end of the binlog as the server last reported it.
    pub(crate) fn log_end(&self) -> Option<ReportedBinlogEnd> {
        self.observations.borrow().log_end
    }

    /// Waits until the monitor has checked the lock again.
    ///
    /// # Errors
    /// Returns [`MysqlError::LockLost`] if the lock is lost.
    pub(crate) async fn recheck_lock(&mut self) -> Result<(), MysqlError> {
        let before = self.observations.borrow_and_update().lock.clone();
        // The check must be recent too. An answer that was in transit while this process was paused proves nothing.
        while !self.lock.is_certainly_held()? || self.observations.borrow_and_update().lock == before {
            self.wait_for_status_update().await;
        }
        Ok(())
    }
}

impl LockStatusView {
    /// Whether the last lock check is so recent that we must still hold the lock. `false` means that a new check is
    /// needed, for example after the process was paused.
    ///
    /// # Errors
    /// Returns [`MysqlError::LockLost`] if the lock is lost or the monitor has ended.
    pub(crate) fn is_certainly_held(&self) -> Result<bool, MysqlError> {
        let reason = match &self.0.borrow().lock {
            LockState::Lost { reason } => reason.clone(),
            LockState::Held(seen) if self.0.has_changed().is_ok() => return Ok(seen.is_fresh()),
            LockState::Held(_) => "the task that monitors the lock has ended".into(),
        };
        Err(MysqlError::LockLost { reason })
    }

    /// Waits for room in the relay's channel, then sends the batch only if we certainly still hold the lock. The wait
    /// can be long, and the process may be paused during it. Cancel safe.
    pub(crate) async fn send_batch_if_held(&self, batch: &mut Option<LogBatch>, batches: &mut BatchSender) {
        let sure = || self.is_certainly_held().is_ok_and(|sure| sure);
        batches.send_batch_if(batch, sure).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;
    use tailpost_core::position::Checkpoint;

    use tailpost_core::position::{ByFile, MysqlBase, MysqlPosition, Position, ServerIdentity};
    use tailpost_core::skip::SkipCounts;
    use tokio::sync::mpsc;
    use tokio::time::advance;

    use super::*;

    fn seen_now() -> (watch::Sender<MysqlObservation>, MonitorHandle) {
        let (sender, observations) = watch::channel(MysqlObservation {
            lock: LockState::Held(LockVerifiedAt::now()),
            log_end: None,
            wait_point: None,
            gtid_switch: None,
        });
        let lock = LockStatusView(observations.clone());
        (sender, MonitorHandle { observations, lock })
    }

    fn look(sender: &watch::Sender<MysqlObservation>) {
        sender.send_modify(|observed| observed.lock = LockState::Held(LockVerifiedAt::now()));
    }

    fn lost(sender: &watch::Sender<MysqlObservation>) {
        let reason = "gone".to_owned();
        sender.send_modify(|observed| observed.lock = LockState::Lost { reason: reason.into() });
    }

    fn batch() -> Option<LogBatch> {
        let place = BinlogCoordinates {
            file: "binlog.000001".into(),
            pos: 4,
        };
        let position = MysqlPosition {
            server: ServerIdentity { uuid: None, id: 1 },
            base: MysqlBase::File(ByFile),
            place,
            partial: Vec::new(),
            reread: None,
            mark: Default::default(),
            tables: None,
        };
        Some(LogBatch {
            events: Vec::new(),
            skipped: SkipCounts::default(),
            end: Checkpoint::without_history(Position::Mysql(Box::new(position))),
            more_follows: false,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_no_longer_counts_as_certainly_held_when_its_last_check_is_too_old() {
        let (sender, watched) = seen_now();
        let lock = watched.clone_lock_status_view();
        assert!(lock.is_certainly_held().unwrap());
        advance(Duration::from_millis(7_900)).await;
        assert!(lock.is_certainly_held().unwrap());
        advance(Duration::from_millis(200)).await;
        assert!(!lock.is_certainly_held().unwrap());
        look(&sender);
        assert!(lock.is_certainly_held().unwrap());
        lost(&sender);
        let error = lock.is_certainly_held().unwrap_err().diagnosis().line();
        assert!(error.contains("was lost: gone"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_counts_as_lost_once_its_monitor_has_ended() {
        let (sender, mut watched) = seen_now();
        drop(sender);
        watched.wait_for_status_update().await;
        let error = watched
            .clone_lock_status_view()
            .is_certainly_held()
            .unwrap_err()
            .diagnosis()
            .line();
        assert!(error.contains("was lost"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_batch_is_not_sent_until_a_fresh_check_confirms_that_the_lock_is_still_held() {
        let (sender, watched) = seen_now();
        let lock = watched.clone_lock_status_view();
        let (out, mut relay) = mpsc::channel(1);
        let mut batches = BatchSender::new(out, None);
        let mut first = batch();
        lock.send_batch_if_held(&mut first, &mut batches).await;
        assert!(first.is_none());
        let mut second = batch();
        let waiting = async {
            lock.send_batch_if_held(&mut second, &mut batches).await;
        };
        // As after the process was suspended: the channel has room before any new check of the lock arrives.
        let stopped = async {
            advance(Duration::from_secs(60)).await;
            relay.recv().await.expect("the first");
        };
        tokio::join!(waiting, stopped);
        assert!(second.is_some(), "it was handed over on an old word");
        look(&sender);
        lock.send_batch_if_held(&mut second, &mut batches).await;
        assert!(second.is_none());
        relay.recv().await.expect("the second");
        lost(&sender);
        let mut third = batch();
        lock.send_batch_if_held(&mut third, &mut batches).await;
        assert!(third.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn recheck_lock_ignores_a_check_that_started_before_the_call() {
        let (sender, mut watched) = seen_now();
        let early = LockVerifiedAt::now();
        advance(Duration::from_secs(30)).await;
        let asked = Instant::now();
        let answer = async { watched.recheck_lock().await.map(|()| asked.elapsed()) };
        let monitor = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // This check was in progress when the process was suspended.
            sender.send_modify(|observed| observed.lock = LockState::Held(early));
            tokio::time::sleep(Duration::from_secs(1)).await;
            look(&sender);
        };
        let (answer, ()) = tokio::join!(answer, monitor);
        assert_eq!(answer.unwrap(), Duration::from_secs(2));
        let (answer, ()) = tokio::join!(watched.recheck_lock(), async { lost(&sender) });
        assert!(matches!(answer, Err(MysqlError::LockLost { .. })));
    }
}
