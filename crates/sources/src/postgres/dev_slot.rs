//! The slot and the publication of `run --dev`.
//!
//! A temporary slot ends with its connection, but a stream connects again after a backfill or a slow target. So a session
//! of its own holds the slot, and each stream reads a copy.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tailpost_base::config::{PostgresSourceConfig, PostgresStart, SlotKind, SourceConfig};
use tailpost_base::status::SourceStatus;
use tailpost_io::clients::postgres::PostgresClientError;
use tailpost_io::clients::postgres::endpoint::PostgresEndpoint;
use tailpost_io::clients::tls;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;

use super::PostgresError;
use super::connection::control::{ControlConnection, first_cell};
use super::publication::temporary::{create_dev_publication, drop_publication};
use super::start::long_wait::{IdleConnection, StartStep};
use super::start::wal_level::require_logical_decoding;
use crate::SourceError;

const ACTION: &str = "manage the temporary slot";
/// The time that a reset script has between the end of the slot and its `DROP DATABASE`.
const TIME_TO_DROP: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(200);
const FOLLOW: Duration = Duration::from_secs(1);

/// A restored dump or a copied database has the publication's name too, but not these ids.
const PUBLICATION_ID: &str = "(SELECT concat_ws(' ', d.oid, p.oid) FROM pg_database d, pg_publication p \
     WHERE datname = current_database() AND pubname = $1)";

pub(crate) struct DevSlot {
    /// The slot that the pipeline file names.
    real_slot: String,
    reader: Arc<PostgresSourceConfig>,
    /// `None` while there is no slot.
    session: Option<ControlConnection>,
    /// `None` before the first slot.
    last: Option<SeenDatabase>,
    /// Whether the server has said that the database does not exist.
    was_missing: bool,
}

#[derive(PartialEq, Eq)]
struct SeenDatabase {
    server_start: String,
    /// `None` if the publication is gone.
    publication_id: Option<String>,
}

/// The database in which a new slot begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotOrigin {
    /// Its rows are older than this process, or were read before.
    KnownDatabase,
    /// It was created while this process ran. The stream brings all its rows.
    NewDatabase,
}

impl DevSlot {
    /// `temporary` has the settings of a temporary reader.
    pub(crate) fn new(real: &PostgresSourceConfig, temporary: &PostgresSourceConfig) -> Self {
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
        }
    }

    /// The settings with which a stream reads the open slot.
    pub(crate) fn reader(&self) -> SourceConfig {
        SourceConfig::Postgres(Box::new(PostgresSourceConfig {
            slot_kind: SlotKind::CopyOfDev(self.reader.publication.clone()),
            ..self.reader.as_ref().clone()
        }))
    }

    /// Creates the slot, and a publication unless the last one is still there. Both have the same name.
    pub(crate) async fn open(&mut self, status: &SourceStatus) -> Result<SlotOrigin, SourceError> {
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
        let is_new = !is_same && (self.last.is_some() || self.was_missing);
        if !is_same {
            create_dev_publication(&session, Arc::make_mut(&mut self.reader), is_new).await?;
        }
        let seen = self.look(&session).await?;
        let name = &self.reader.publication;
        let create = format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput', true)");
        let creating = session.execute(ACTION, &create);
        StartStep::Slot
            .run_and_report_if_slow(creating, IdleConnection::None, status)
            .await?;
        if is_same {
            tracing::warn!(
                "the database is the same as before, so the events since the end of the last slot can be lost"
            );
        } else if self.last.is_none() {
            let database = session.query_database_name().await?.replace('\'', "''");
            tracing::info!(
                "before it drops the database, a reset script must run: SELECT pg_terminate_backend(active_pid, 5000) \
                 FROM pg_replication_slots WHERE temporary AND database = '{database}'"
            );
        }
        (self.session, self.last) = (Some(session), Some(seen));
        Ok(if is_new {
            SlotOrigin::NewDatabase
        } else {
            SlotOrigin::KnownDatabase
        })
    }

    /// Moves the slot along with the stream's copy, so that the server can drop its log. Also ends the stream if a restore
    /// has replaced the publication. Cancel safe.
    pub(crate) async fn follow_stream(&self) -> Infallible {
        let (Some(session), Some(last)) = (&self.session, &self.last) else {
            return std::future::pending().await;
        };
        let sql = format!(
            "SELECT CASE WHEN {PUBLICATION_ID} IS DISTINCT FROM $3 THEN pg_terminate_backend(stream.active_pid) \
             WHEN stream.confirmed_flush_lsn > held.confirmed_flush_lsn \
             THEN pg_replication_slot_advance($1, stream.confirmed_flush_lsn) IS NULL END \
             FROM pg_replication_slots held, pg_replication_slots stream WHERE held.slot_name = $1 AND stream.slot_name = $2"
        );
        let PostgresSourceConfig { publication, slot, .. } = &*self.reader;
        loop {
            sleep(FOLLOW).await;
            // A lost session matters only when the stream connects again.
            let _ = session
                .query_rows(ACTION, &sql, &[publication, slot, &last.publication_id])
                .await;
        }
    }

    /// Whether a new stream can go on from this slot, after the last one has failed. If not, the slot ends. If somebody has
    /// ended the stream on purpose, this returns only when that person has had time to drop the database.
    pub(crate) async fn outlasts(&mut self, error: &SourceError) -> bool {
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
            sleep(LOOK).await;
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
    pub(crate) async fn close(self) {
        if let Ok(session) = self.connect().await {
            let _ = drop_publication(&session, &self.reader.publication).await;
        }
    }

    /// Opens only one connection. `DROP DATABASE` waits for the open connections and holds up each new one, so it would
    /// fail if one connection waited for another.
    async fn connect(&self) -> Result<ControlConnection, PostgresError> {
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

    async fn look(&self, session: &ControlConnection) -> Result<SeenDatabase, PostgresError> {
        let sql = format!("SELECT pg_postmaster_start_time()::text, {PUBLICATION_ID}");
        let rows = session.query_rows(ACTION, &sql, &[&self.reader.publication]).await?;
        Ok(SeenDatabase {
            server_start: first_cell(&rows, ACTION)?,
            publication_id: rows.first().and_then(|row| row.try_get(1).ok()),
        })
    }
}

fn has_code(error: &PostgresError, code: &SqlState) -> bool {
    error.as_server_error().is_some_and(|answer| answer.code == code.code())
}
