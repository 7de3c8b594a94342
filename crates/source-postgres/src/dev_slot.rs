//! The slot and the publication of `run --dev`.
//!
//! A temporary slot ends with its connection, but a stream connects again after a backfill or a slow target. So a session
//! of its own holds the slot, and each stream reads a copy.
//!
//! The slot ends rather than hold old WAL. A new slot in the same database then [catches up](tailpost_source::table_coverage::dev_catch_up) on the rows.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::tls;
use tailpost_config::{PostgresSourceConfig, PostgresStart, SlotKind, SourceConfig};
use tailpost_core::position::{Checkpoint, LogPosition, Lsn};
use tailpost_facts::SourceHandle;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::dev_catch_up::DevCatchUp;
use tailpost_source::{LogChannel, SourceError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;

use super::PostgresError;
use super::connection::control::{ControlConnection, WAIT_FOR_LOCKS, column_value, first_cell, parse_lsn};
use super::publication::PublicationCoverage;
use super::publication::temporary::{create_dev_publication, drop_publication, empty_dev_publication};
use super::start::long_wait::{IdleConnection, StartStep};
use super::start::wal_level::require_logical_decoding;

const ACTION: &str = "manage the temporary slot";
/// The time that a reset script has between the end of the slot and its `DROP DATABASE`.
pub(crate) const TIME_TO_DROP: Duration = Duration::from_secs(10);
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The slot may hold this much WAL for any time. It is one segment of the usual size, which the server keeps anyway.
const HARMLESS_WAL_BYTES: u64 = 16 << 20;
/// The server ends the slot's session after this much silence, as when this process is suspended.
pub(crate) const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// A transaction id before which all transactions of this database have ended.
const FIRST_OPEN_XID: &str = "
SELECT xid::text::oid FROM (SELECT pg_snapshot_xmax(pg_current_snapshot())::xid
  UNION ALL SELECT backend_xid FROM pg_stat_activity WHERE datname = current_database()
  UNION ALL SELECT transaction FROM pg_prepared_xacts WHERE database = current_database()) open (xid)
WHERE xid IS NOT NULL ORDER BY age(xid) DESC LIMIT 1";

/// A restored dump or a copied database has the publication's name too, but not these ids.
const PUBLICATION_ID: &str = "(SELECT concat_ws(' ', d.oid, p.oid) FROM pg_database d, pg_publication p \
     WHERE datname = current_database() AND pubname = $1)";

pub struct DevSlot {
    /// The slot that the pipeline file names.
    real_slot: String,
    reader: Arc<PostgresSourceConfig>,
    /// `None` while there is no slot.
    session: Option<ControlConnection>,
    /// `None` before the first slot.
    last: Option<SeenDatabase>,
    /// Whether the server has said that the database does not exist.
    was_missing: bool,
    catch_up: DevCatchUp,
    /// The rows of all earlier transactions are delivered, or older than this process. `None` if all rows are new.
    first_unsent_xid: Option<u32>,
    /// The next value of `first_unsent_xid`, once the slot has passed this position.
    next_unsent_xid: Option<(u32, Lsn)>,
    /// Since when the slot has been far behind, without a delivery.
    stuck_since: Option<Instant>,
    /// Whether the slot was ended because it held old WAL.
    is_released: bool,
}

#[derive(PartialEq, Eq)]
pub struct SeenDatabase {
    server_start: String,
    /// `None` if the publication is gone.
    publication_id: Option<String>,
}

/// The database in which a new slot begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotDatabase {
    /// Its rows are older than this process.
    Known,
    /// The last slot was in it. The stream brings the rows that were written since.
    Same,
    /// It was created while this process ran. The stream brings all its rows.
    New,
}

impl DevSlot {
    /// `temporary` has the settings of a temporary reader.
    pub fn new(real: &PostgresSourceConfig, temporary: &PostgresSourceConfig) -> Self {
        Self {
            real_slot: real.slot.clone(),
            reader: Arc::new(PostgresSourceConfig {
                // The real pipeline's publication must never be touched.
                publication: temporary.slot.clone(),
                create: true,
                start: PostgresStart::Earliest,
                ..temporary.clone()
            }),
            session: None,
            last: None,
            was_missing: false,
            catch_up: DevCatchUp::default(),
            first_unsent_xid: None,
            next_unsent_xid: None,
            stuck_since: None,
            is_released: false,
        }
    }

    pub fn catch_up(&self) -> DevCatchUp {
        self.catch_up.clone()
    }

    /// The settings with which a stream reads the open slot.
    pub fn reader(&self) -> SourceConfig {
        SourceConfig::Postgres(Box::new(self.reader_config()))
    }

    fn reader_config(&self) -> PostgresSourceConfig {
        PostgresSourceConfig {
            slot_kind: SlotKind::CopyOfDev(self.reader.publication.clone()),
            ..self.reader.as_ref().clone()
        }
    }

    /// Creates the slot, and a publication unless the last one is still there. Both have the same name. If the pipeline
    /// `owes_backfill`, that sends the rows again, so there is no need to catch up.
    pub async fn open(
        &mut self,
        log: &LogChannel,
        stall_timeout: Duration,
        owes_backfill: bool,
    ) -> Result<SlotDatabase, SourceError> {
        let sent = log.batches.last_sent_position();
        if let Some(sent) = sent.filter(|_| self.is_released) {
            wait_until_delivered(sent, log.confirmed.clone(), &log.source_handle).await;
        }
        (self.is_released, self.stuck_since, self.next_unsent_xid) = (false, None, None);
        let session = self.connect().await;
        let session =
            session.inspect_err(|error| self.was_missing |= has_code(error, &SqlState::INVALID_CATALOG_NAME))?;
        if session.query_slot(&self.real_slot).await?.is_some() {
            return Err(SourceError::RealPipeline(format!(
                "its slot `{}` exists",
                self.real_slot
            )));
        }
        require_logical_decoding(&session, false).await?;
        let now = self.look(&session).await?;
        let is_same = (self.last.as_ref()).is_some_and(|last| last.publication_id == now.publication_id);
        let is_new_database = !is_same && (self.last.is_some() || self.was_missing);
        let origin = match (is_new_database, is_same && !owes_backfill) {
            (true, _) => SlotDatabase::New,
            (false, true) => SlotDatabase::Same,
            (false, false) => SlotDatabase::Known,
        };
        if !is_same {
            create_dev_publication(&session, Arc::make_mut(&mut self.reader), is_new_database).await?;
            self.catch_up.forget();
            self.first_unsent_xid = (!is_new_database).then_some(query_first_open_xid(&session).await?);
        } else if origin == SlotDatabase::Same {
            empty_dev_publication(&session, &self.reader.publication).await?;
            let sent_before = match sent.map(|saved| saved.log_position()) {
                Some(LogPosition::Postgres(sent)) => Some(sent.base),
                _ => None,
            };
            self.catch_up.begin(self.first_unsent_xid, sent_before);
        }
        let seen = self.look(&session).await?;
        let timeout = stall_timeout.max(MIN_SESSION_TIMEOUT).as_millis();
        session
            .execute(ACTION, &format!("SET idle_session_timeout = {timeout}"))
            .await?;
        let name = &self.reader.publication;
        let create = format!("{WAIT_FOR_LOCKS}; SELECT pg_create_logical_replication_slot('{name}', 'pgoutput', true)");
        let creating = session.execute(ACTION, &create);
        StartStep::Slot
            .run_and_report_if_slow(creating, IdleConnection::None, &log.source_handle)
            .await?;
        if is_same {
            tracing::warn!(
                "the database is the same as before, so tailpost sends the rows that were written since the last slot. \
                 Messages and deleted rows of that time are lost"
            );
        } else if self.last.is_none() {
            let database = session.query_database_name().await?.replace('\'', "''");
            tracing::info!(
                "before it drops the database, a reset script must run: SELECT pg_terminate_backend(active_pid, 5000) \
                 FROM pg_replication_slots WHERE temporary AND database = '{database}'"
            );
        }
        (self.session, self.last) = (Some(session), Some(seen));
        Ok(origin)
    }

    /// Moves the slot along with the stream's copy, so that the server can drop its log. Also ends the stream if a restore
    /// has replaced the publication, or if nothing is `delivered` for `stall_timeout` while the log grows. Cancel safe.
    pub async fn follow_stream(
        &mut self,
        mut delivered: watch::Receiver<Option<Checkpoint>>,
        stall_timeout: Duration,
    ) -> Infallible {
        delivered.mark_unchanged();
        loop {
            sleep(FOLLOW_INTERVAL).await;
            if delivered.has_changed().unwrap_or(false) {
                delivered.mark_unchanged();
                self.stuck_since = None;
            }
            // A lost session matters only when the stream connects again.
            let _ = self.advance_or_release(stall_timeout).await;
        }
    }

    async fn advance_or_release(&mut self, stall_timeout: Duration) -> Result<(), PostgresError> {
        let (Some(session), Some(last)) = (&self.session, &self.last) else {
            return Ok(());
        };
        let sql = format!(
            "SELECT CASE WHEN {PUBLICATION_ID} IS DISTINCT FROM $3 THEN pg_terminate_backend(stream.active_pid) \
             WHEN stream.confirmed_flush_lsn > held.confirmed_flush_lsn \
             THEN pg_replication_slot_advance($1, stream.confirmed_flush_lsn) IS NULL END \
             FROM pg_replication_slots held, pg_replication_slots stream WHERE held.slot_name = $1 AND stream.slot_name = $2"
        );
        let PostgresSourceConfig { publication, slot, .. } = &*self.reader;
        session
            .query_rows(ACTION, &sql, &[publication, slot, &last.publication_id])
            .await?;
        let (held, end) = query_slot_and_log_end(session, publication).await?;
        if let Some((xid, _)) = self.next_unsent_xid.take_if(|(_, at)| *at <= held) {
            self.first_unsent_xid = Some(xid);
        }
        if self.next_unsent_xid.is_none() {
            // The order matters: each row of an earlier transaction, or its copy, must lie before the position.
            let xid = query_first_open_xid(session).await?;
            let selector = ChangeSelector::for_postgres(&self.reader);
            let reader = self.reader_config();
            if !PublicationCoverage::read(session, &reader, &selector)
                .await?
                .has_tables_to_add()
            {
                self.next_unsent_xid = Some((xid, query_slot_and_log_end(session, publication).await?.1));
            }
        }
        if end.0.saturating_sub(held.0) < HARMLESS_WAL_BYTES {
            self.stuck_since = None;
        } else if self.stuck_since.get_or_insert_with(Instant::now).elapsed() >= stall_timeout {
            let end_stream = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1";
            session.query_rows(ACTION, end_stream, &[slot]).await?;
            tracing::warn!(
                "nothing was sent for `stall_timeout`, so --dev drops its slot, and the server can remove its old WAL"
            );
            (self.session, self.is_released) = (None, true);
        }
        Ok(())
    }

    /// Whether a new stream can go on from this slot, after the last one has failed. If not, the slot ends. If somebody has
    /// ended the stream on purpose, this returns only when that person has had time to drop the database.
    pub async fn outlasts(&mut self, error: &SourceError, stall_timeout: Duration) -> bool {
        // A stream that fails at once never lets `follow_stream` look.
        let _ = self.advance_or_release(stall_timeout).await;
        let Some(session) = self.session.take() else {
            return false;
        };
        let is_ended = error.own().is_some_and(|error| match error {
            PostgresError::ShuttingDown | PostgresError::NothingKept { .. } => true,
            // The publication is older than the slot, so it was dropped. A session may still see it, because a
            // transaction is in the log a moment before it is visible.
            PostgresError::PublicationTooYoung { .. } => true,
            _ => has_code(error, &SqlState::ADMIN_SHUTDOWN),
        });
        if !is_ended && error.fault().gap.is_none() && self.look(&session).await.ok() == self.last {
            self.session = Some(session);
            return true;
        }
        drop(session);
        let since = Instant::now();
        while since.elapsed() < TIME_TO_DROP {
            sleep(POLL_INTERVAL).await;
            if let Ok(session) = self.connect().await
                && let Ok(seen) = self.look(&session).await
                && Some(seen) != self.last
            {
                break;
            }
        }
        false
    }

    /// Removes the slot and the publication. If the server is away, the next start removes the publication.
    pub async fn close(self) {
        if let Ok(session) = self.connect().await {
            let _ = drop_publication(&session, &self.reader.publication).await;
        }
    }

    /// Opens only one connection. `DROP DATABASE` waits for the open connections and holds up each new one, so it would
    /// fail if one connection waited for another.
    pub async fn connect(&self) -> Result<ControlConnection, PostgresError> {
        let dsn = &self.reader.dsn;
        let tls = tls::client_config(&dsn.ssl, tls::LIBPQ)?;
        let mut connected = Err(PostgresClientError::Closed.into());
        for endpoint in PostgresEndpoint::list_from_dsn(dsn) {
            if connected.is_err() {
                connected = ControlConnection::connect(dsn, &endpoint, &tls).await;
            }
        }
        connected
    }

    pub async fn look(&self, session: &ControlConnection) -> Result<SeenDatabase, PostgresError> {
        let sql = format!("SELECT pg_postmaster_start_time()::text, {PUBLICATION_ID}");
        let rows = session.query_rows(ACTION, &sql, &[&self.reader.publication]).await?;
        Ok(SeenDatabase {
            server_start: first_cell(&rows, ACTION)?,
            publication_id: rows.first().and_then(|row| row.try_get(1).ok()),
        })
    }
}

async fn query_first_open_xid(session: &ControlConnection) -> Result<u32, PostgresError> {
    first_cell(&session.query_rows(ACTION, FIRST_OPEN_XID, &[]).await?, ACTION)
}

/// The log's end includes the commits that are not flushed yet.
async fn query_slot_and_log_end(session: &ControlConnection, slot: &str) -> Result<(Lsn, Lsn), PostgresError> {
    let sql = "SELECT confirmed_flush_lsn::text, pg_current_wal_insert_lsn()::text FROM pg_replication_slots \
               WHERE slot_name = $1";
    let rows = session.query_rows(ACTION, sql, &[&slot]).await?;
    let held = parse_lsn(first_cell(&rows, ACTION)?, ACTION)?;
    Ok((held, parse_lsn(column_value(&rows[0], 1, ACTION)?, ACTION)?))
}

/// A new slot would only hold WAL again.
pub(crate) async fn wait_until_delivered(
    sent: &Checkpoint,
    mut delivered: watch::Receiver<Option<Checkpoint>>,
    source_handle: &SourceHandle,
) {
    source_handle.set_waiting("--dev has dropped its slot, and opens another when the target accepts events".into());
    let has_arrived = |at: &Option<Checkpoint>| at.as_ref().is_some_and(|at| at.is_at_same_place(sent));
    // The channel closes when the session ends.
    let _ = delivered.wait_for(has_arrived).await;
    source_handle.set_starting();
}

pub fn has_code(error: &PostgresError, code: &SqlState) -> bool {
    error.as_server_error().is_some_and(|answer| answer.code == code.code())
}
