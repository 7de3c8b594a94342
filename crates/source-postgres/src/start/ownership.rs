//! Asks the server whose the slot is.

use std::collections::BTreeSet;

use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::login::application_name;
use tailpost_config as config;
use tailpost_core::position::SlotIdentity;
use tailpost_core::report::log_failure;
use tailpost_source::OwnershipError;
use tailpost_source::ownership::{EarlierRuns, IdentityLocks, LockHolder, RECHECK_DELAY};
use tailpost_source::start::{ReaderPast, ReaderProfile};
use tailpost_state::StateFileKind;
use tailpost_state::earlier_runs::TraceOrigin;
use tokio::time::sleep;

use super::decision::{BusySlot, SlotEvidence};
use crate::connection::client::ReplicationClient;
use crate::connection::control::{ControlConnection, column_value, first_cell};
use crate::error::PostgresError;
use crate::publication::readers;

/// A pipeline that wants to read its slot on one server.
#[derive(Clone, Copy)]
pub(crate) struct SlotOwnershipCheck<'a> {
    pub(crate) reader: &'a ReaderProfile,
    pub(crate) config: &'a config::PostgresSourceConfig,
    pub(crate) control: &'a ControlConnection,
}

impl SlotOwnershipCheck<'_> {
    pub(super) async fn query_slot_identity(self) -> Result<SlotIdentity, PostgresError> {
        const ACTION: &str = "read the name of the current database";
        let sql = "SELECT datname::text, oid FROM pg_database WHERE datname = current_database()";
        let rows = self.control.query_rows(ACTION, sql, &[]).await?;
        Ok(SlotIdentity {
            name: self.config.slot.clone(),
            database: first_cell(&rows, ACTION)?,
            database_id: rows.first().map_or(Ok(0), |row| column_value(row, 1, ACTION))?,
            publication: self.config.publication.clone(),
            revision: None,
        })
    }

    /// Call this after reading the traces: another instance creates the slot first, and then its traces.
    pub(super) async fn query_slot_evidence(self, runs: &EarlierRuns) -> Result<SlotEvidence, PostgresError> {
        let name = &self.config.slot;
        let mut slots = SlotEvidence {
            own: self.control.query_slot(name).await?,
            ..SlotEvidence::default()
        };
        if !runs.own.is_empty() {
            return Ok(slots);
        }
        for trace in &runs.alike {
            let Some(earlier) = trace.read_by.as_ref().and_then(|read_by| read_by.file.slot.as_ref()) else {
                continue;
            };
            if earlier.name == *name {
                return Ok(slots);
            }
            if let Some(other) = self.control.query_slot(&earlier.name).await?
                && other.active_pid.is_none()
            {
                slots.idle.insert(earlier.name.clone(), other.confirmed);
            }
        }
        if let Some(note) = (self.reader.state_file(StateFileKind::ForeignSlot)).filter(|_| slots.own.is_some())
            && let Some(slot) = note.read().filter(|seen| seen == name)
        {
            let place = TraceOrigin::File(note.path).to_string();
            slots.seen_in_use = Some(Box::new(OwnershipError::SlotSeenInUse { slot, place }));
        }
        Ok(slots)
    }

    pub(super) async fn warn_of_abandoned_slot(self, earlier: &SlotIdentity) -> Result<(), PostgresError> {
        if self.control.query_slot(&earlier.name).await?.is_some() {
            tracing::warn!(
                "this pipeline no longer reads {earlier}, which makes the server keep its log. Unless another pipeline \
                 reads it, run SELECT pg_drop_replication_slot('{}')",
                earlier.name
            );
        }
        Ok(())
    }

    /// The error for a slot that the process `pid` reads. Only behind the same pipeline is it a reason to stand by.
    pub(crate) async fn diagnose_busy_slot(self, pid: i32, past: ReaderPast) -> PostgresError {
        self.slot_holder_error(pid, past).await.unwrap_or_else(|error| error)
    }

    async fn slot_holder_error(self, pid: i32, past: ReaderPast) -> Result<PostgresError, PostgresError> {
        let slot = self.config.slot.clone();
        let (mut holder, application) = self.identify_slot_holder(pid).await?;
        if holder.is_other_pipeline() {
            sleep(RECHECK_DELAY).await;
            (holder, _) = self.identify_slot_holder(pid).await?;
        }
        let is_older_self = past.has_checkpoint && application.as_deref() == Some(application_name(&self.config.dsn));
        let last_reader = match holder {
            LockHolder::Similar | LockHolder::OtherName => readers::query_slot_readers(self.control).await?,
            _ => Vec::new(),
        };
        let last_reader = last_reader.into_iter().find(|reader| reader.slot() == slot);
        let busy = BusySlot {
            slot,
            pid,
            holder,
            application,
            last_reader,
            is_older_self,
        };
        let error = busy.into_error(self.reader, past);
        if !past.has_checkpoint && matches!(error, PostgresError::Ownership(_)) {
            self.reader
                .write_state_file_for_later_starts(StateFileKind::ForeignSlot, &self.config.slot);
        }
        // A slot has no position while it is being created, and vanishes if its creator ends then.
        if matches!(error, PostgresError::SlotActive { .. })
            && let Some(slot) = self.control.query_slot(&self.config.slot).await?
            && slot.confirmed.is_some()
        {
            self.reader.note_run_of_other_instance();
        }
        Ok(error)
    }

    /// Identifies a process by its identity lock. Also returns its `application_name`, which is `None` if the process has ended.
    async fn identify_slot_holder(self, pid: i32) -> Result<(LockHolder, Option<String>), PostgresError> {
        const ACTION: &str = "find out who reads the replication slot";
        let sql = "SELECT coalesce(application_name, ''), ARRAY(SELECT (classid::int8 << 32) | objid::int8 FROM pg_locks \
                   WHERE locktype = 'advisory' AND objsubid = 1 AND pid = $1) FROM pg_stat_activity WHERE pid = $1";
        let rows = self.control.query_rows(ACTION, sql, &[&pid]).await?;
        let Some(row) = rows.first() else {
            return Ok((LockHolder::Unknown, None));
        };
        let held = BTreeSet::from_iter(column_value::<Vec<i64>>(row, 1, ACTION)?);
        Ok((
            self.reader.identity_locks.identify_holder(&held),
            Some(column_value(row, 0, ACTION)?),
        ))
    }
}

/// Takes the identity locks, which last as long as the connection. They are shared, so nobody waits for them.
pub(crate) async fn take_identity_locks(
    client: &mut ReplicationClient,
    identity_locks: &IdentityLocks,
) -> Result<(), PostgresError> {
    let locks = identity_locks
        .locks_to_hold()
        .map(|number| format!("pg_try_advisory_lock_shared({number}::int8)"));
    match client
        .query(&format!("SELECT {}", locks.collect::<Vec<_>>().join(", ")))
        .await
    {
        Err(error @ PostgresError::Client(PostgresClientError::Server { .. })) => {
            log_failure!(
                debug,
                error = error,
                "cannot take the locks by which a standby instance knows this pipeline"
            );
            Ok(())
        }
        result => result.map(drop),
    }
}
