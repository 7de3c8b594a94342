//! Decides whether the slot and the checkpoint are this pipeline's, and where a start without a checkpoint begins.

use std::collections::BTreeSet;

use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::login::application_name;
use tailpost_config as config;
use tailpost_config::PostgresStart;
use tailpost_core::position::{Checkpoint, History, Landmark, LogPosition, Lsn, PostgresPosition, SlotIdentity};
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_core::scope::Scope;
use tailpost_source::RecoveryOverride;
use tailpost_source::ownership::{
    ApprovedStart, EarlierRuns, IdentityLocks, LockHolder, OwnerEvidence, PipelineIdentity, RECHECK_DELAY,
};
use tailpost_state::StateFileKind;
use tailpost_state::earlier_runs::EarlierRunTrace;
use tokio::time::sleep;

use super::decision::{BusySlot, SlotEvidence, SlotRules, start_in_slot};
use super::setup::{ClusterFacts, StartSettings, check_same_server, slot_failover_advice};
use crate::connection::client::ReplicationClient;
use crate::connection::control::{ControlConnection, SlotFacts, column_value, first_cell};
use crate::error::PostgresError;
use crate::publication::age::check_publication_predates_slot;
use crate::publication::moments::SeenCatalog;
use crate::publication::readers;
use crate::publication::remembered::WatchedOutboxes;

/// A pipeline that wants to read its slot on one server.
#[derive(Clone, Copy)]
pub(crate) struct SlotOwnershipCheck<'a> {
    pub(crate) identity: &'a PipelineIdentity,
    pub(crate) config: &'a config::PostgresSourceConfig,
    pub(crate) control: &'a ControlConnection,
    pub(crate) server: &'a ClusterFacts,
}

/// The terms for a start, with what is known of earlier runs.
#[derive(Debug)]
pub(crate) struct SlotAdmission {
    pub(crate) approved_start: ApprovedStart,
    /// The place that shows an earlier run of a pipeline without a checkpoint.
    pub(crate) has_run: Option<String>,
    /// The furthest position that this earlier run is known to have reached.
    pub(crate) reached: Option<Lsn>,
    /// A description of the gap that the operator accepted, if any.
    pub(crate) gap: Option<Diagnosis>,
    /// The catalog when the pipeline last looked.
    pub(crate) seen: SeenCatalog,
    /// The patterns of that time.
    pub(crate) selected: Option<Scope>,
    /// The tables that the pipeline has read as outboxes.
    pub(crate) outboxes: WatchedOutboxes,
}

impl<'a> SlotOwnershipCheck<'a> {
    /// The settings for a start without an operator's flag.
    pub(crate) fn start_settings(self, database: &'a str) -> StartSettings<'a> {
        StartSettings {
            slot: &self.config.slot,
            database,
            create: self.config.create || self.config.slot_kind.is_temporary(),
            start: self.config.start,
            recovery: RecoveryOverride::Nothing,
            refused: None,
            how_to_keep_slots: slot_failover_advice(self.control.version()),
        }
    }

    /// Compares the pipeline with its checkpoint, or else with the `traces` of earlier runs and those on the server.
    ///
    /// # Errors
    /// The slot or the checkpoint is another pipeline's, or an earlier run's slot is gone.
    pub(crate) async fn check_ownership(
        self,
        from: Option<&Checkpoint>,
        traces: Vec<EarlierRunTrace>,
        recovery: RecoveryOverride,
    ) -> Result<SlotAdmission, PostgresError> {
        let own = self.query_slot_identity().await?;
        let rules = SlotRules {
            identity: self.identity,
            own: &own,
            server: self.server,
        };
        let runs = match from {
            None if !self.identity.is_temporary_reader() => {
                let readers = readers::query_slot_readers(self.control).await?;
                rules.select_earlier_runs(traces, readers)
            }
            _ => EarlierRuns::default(),
        };
        let evidence = from.map(OwnerEvidence::Checkpoint).or(runs.ownership_evidence());
        let approved_start = self
            .identity
            .check_pipeline_may_start(Some(&own), from, &runs, recovery)?;
        let earlier_slot = evidence.and_then(|earlier| earlier.reader_identity()?.file.slot.as_ref());
        let outboxes = match &approved_start.last_run {
            Some(earlier)
                if earlier
                    .file
                    .slot
                    .as_ref()
                    .is_some_and(|slot| slot.database_id == own.database_id) =>
            {
                WatchedOutboxes::query(
                    self.control,
                    &own.publication,
                    earlier,
                    self.identity.selected_patterns(),
                )
                .await?
            }
            _ => WatchedOutboxes::default(),
        };
        let mut admission = SlotAdmission {
            has_run: runs.own.first().map(|trace| trace.place.to_string()),
            reached: rules.last_known_position(&runs).map(|last| last.position),
            gap: None,
            seen: SeenCatalog::of_earlier_run(earlier_slot, from, &own, self.identity),
            selected: evidence
                .and_then(OwnerEvidence::reader_identity)
                .map(|earlier| earlier.last_run_patterns().clone()),
            outboxes,
            approved_start,
        };
        if admission.approved_start.recovery == RecoveryOverride::FromSlot {
            if let Some(earlier) = earlier_slot.filter(|earlier| earlier.name != own.name) {
                self.warn_of_abandoned_slot(earlier).await?;
            }
        } else if let Some(LogPosition::Postgres(saved)) = from.map(|saved| saved.log_position()) {
            if !admission.approved_start.recovery.is_refill() {
                check_same_server(saved, self.server)?;
            }
        } else {
            let slots = self.query_slot_evidence(&runs).await?;
            admission.gap = rules.judge_earlier_runs(&runs, slots, admission.approved_start.recovery)?;
        }
        Ok(admission)
    }

    /// The position's landmark. Another publication may have other transactions, so a change of the publication ends the
    /// landmark, unless it is needed now: a slot that is behind the position may be a restored one.
    pub(crate) fn usable_log_identity_marker(
        self,
        position: &PostgresPosition,
        history: &History,
        slot: Option<&SlotFacts>,
    ) -> Option<Landmark> {
        let is_same_stream = history.reader.as_ref()?.file.slot.as_ref()?.publication == self.config.publication;
        let is_behind = slot.is_some_and(|slot| slot.confirmed < Some(position.base));
        position
            .landmark
            .filter(|_| (is_same_stream || is_behind) && !self.identity.is_temporary_reader())
    }

    /// Where a pipeline without a checkpoint begins in an existing slot. The slot may hold its events, so `start` does not
    /// simply apply. `connect` opens a replication connection.
    pub(crate) async fn choose_start_in_slot(
        self,
        slot: &SlotFacts,
        admission: &SlotAdmission,
        connect: impl Future<Output = Result<ReplicationClient, PostgresError>>,
    ) -> Result<PostgresStart, PostgresError> {
        if self.identity.is_temporary_reader() {
            return Ok(self.config.start);
        }
        if let Some(start) = start_in_slot(self.config.start, slot.confirmed, admission) {
            return Ok(start);
        }
        // A slot that is older than the publication cannot be read.
        let obstacle = check_publication_predates_slot(self.control, connect, self.config, Lsn::ZERO).await?;
        obstacle.map_or(Ok(PostgresStart::Earliest), |_| {
            let (slot, end) = (self.config.slot.clone(), self.server.log_end);
            Err(PostgresError::LatestSkipsSlot { slot, end })
        })
    }

    async fn query_slot_identity(self) -> Result<SlotIdentity, PostgresError> {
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
    async fn query_slot_evidence(self, runs: &EarlierRuns) -> Result<SlotEvidence, PostgresError> {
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
        if slots.own.is_some() {
            slots.seen_in_use = self.identity.error_if_other_pipeline_used_slot(name);
        }
        Ok(slots)
    }

    async fn warn_of_abandoned_slot(self, earlier: &SlotIdentity) -> Result<(), PostgresError> {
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
    /// `has_checkpoint` says whether this pipeline has run before.
    pub(crate) async fn diagnose_busy_slot(self, pid: i32, has_checkpoint: bool) -> PostgresError {
        self.slot_holder_error(pid, has_checkpoint)
            .await
            .unwrap_or_else(|error| error)
    }

    async fn slot_holder_error(self, pid: i32, has_checkpoint: bool) -> Result<PostgresError, PostgresError> {
        let slot = self.config.slot.clone();
        let (mut holder, application) = self.identify_slot_holder(pid).await?;
        if holder.is_other_pipeline() {
            sleep(RECHECK_DELAY).await;
            (holder, _) = self.identify_slot_holder(pid).await?;
        }
        let is_older_self = has_checkpoint && application.as_deref() == Some(application_name(&self.config.dsn));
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
        let error = busy.into_error(self.identity, has_checkpoint);
        if !has_checkpoint && matches!(error, PostgresError::Ownership(_)) {
            self.identity
                .write_state_file_for_later_starts(StateFileKind::ForeignSlot, &self.config.slot);
        }
        // A slot has no position while it is being created, and vanishes if its creator ends then.
        if matches!(error, PostgresError::SlotActive { .. })
            && let Some(slot) = self.control.query_slot(&self.config.slot).await?
            && slot.confirmed.is_some()
        {
            self.identity.note_run_of_other_instance();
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
            self.identity.identity_locks().identify_holder(&held),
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
