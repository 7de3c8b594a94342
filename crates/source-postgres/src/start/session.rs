//! Opens a replication stream: chooses the server, checks the slot and the publication, and finds the start position.

use std::sync::Arc;

use tailpost_backfill::ExistingRowsDecision;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_config as config;
use tailpost_config::PostgresStart;
use tailpost_core::position::{History, Landmark, Lsn, PostgresPosition};
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_core::scope::Scope;
use tailpost_facts::SourceHandle;
use tailpost_source::backfill_plan::BackfillPlan;
use tailpost_source::select::ChangeSelector;
use tailpost_source::{LogChannel, PositionOrTraces, RecoveryOverride, SourceError, checkpoint_to_source_position};
use tailpost_table_access::comparison::Moment;

use super::decision::{catch_up_with_copied_slot, describe_accepted_gap};
use super::first_start::alert_while_slot_is_missing;
use super::long_wait::{IdleConnection, StartStep};
use super::missing_publication::plan_for_missing_publication;
use super::ownership::{SlotAdmission, SlotOwnershipCheck};
use super::same_log_check::SameLogCheck;
use super::setup::{PostgresStartPlan, StartSettings, check_slot_kind, log_identity_marker_at_start, plan_start};
use super::slot_creation::{copy_slot, create_new_slot};
use super::{notice, slot_lock};
use crate::assemble::{DatabaseFacts, EarlierOutboxes, outbox_ids_to_remember};
use crate::connection::client::ReplicationClient;
use crate::connection::control::ControlConnection;
use crate::connection::server_choice::{ConnectedServer, UsableServerSearch};
use crate::error::PostgresError;
use crate::monitor::{horizon, replay_slot};
use crate::publication::adoption::TableAdopter;
use crate::publication::age::{check_publication_predates_slot, passes_missing_publication};
use crate::publication::moments::SeenCatalog;
use crate::publication::{PublicationCoverage, readers};
use crate::stream::socket::ReplicationSocket;
use crate::stream::starter::ReplicationStarter;
use crate::{SlotReader, publication};

/// A started replication stream, with its control connection.
#[derive(Debug)]
pub(crate) struct PostgresConnection {
    pub(crate) control: ControlConnection,
    pub(crate) link: ReplicationSocket,
    pub(crate) starter: ReplicationStarter,
    pub(crate) database: String,
    /// End of the log when the stream was started.
    pub(crate) log_end: Lsn,
    pub(crate) start: StreamStart,
}

/// Where a stream starts, and on which terms.
#[derive(Debug)]
pub(crate) struct StreamStart {
    pub(crate) position: PostgresPosition,
    pub(crate) history: History,
    /// The operator's flag, if it has taken effect.
    pub(crate) recovery: RecoveryOverride,
    /// A description of the gap in the log that the operator accepted, if any.
    pub(crate) gap: Option<Diagnosis>,
    /// The earlier patterns that the pipeline file lacks.
    pub(crate) left_out: Scope,
    /// The changes of the catalog since the last run, and the catalog after them.
    pub(crate) moments: Vec<Moment>,
    pub(crate) seen: SeenCatalog,
    /// Whether the stream starts at the slot's position although `start` is `latest`.
    pub(crate) is_against_start: bool,
    /// Whether the stream will halt at a transaction from a time when the publication did not exist.
    pub(crate) is_bound_to_halt: bool,
    pub(crate) facts: DatabaseFacts,
    may_alter_publication: bool,
}

/// The start's facts about the rows that the tables already have.
struct RowsAtStart {
    decision: Option<ExistingRowsDecision>,
    /// Whether the start must still decide about the waiting rows.
    is_first_start: bool,
    /// Whether the checkpoint is in a backfill.
    are_being_sent: bool,
}

/// Starts a stream on the first usable server of the DSN.
pub(crate) async fn open_wal_stream(
    source: &SlotReader,
    selector: &ChangeSelector,
    log: &mut LogChannel,
) -> Result<PostgresConnection, SourceError> {
    let may_lack_slot = !source.identity.is_temporary_reader() && !source.identity.has_checkpoint(log);
    let source_handle = log.source_handle.clone();
    let opening = Box::pin(open_on_first_usable_server(source, selector, log));
    if may_lack_slot {
        alert_while_slot_is_missing(&source.config, &source_handle, opening).await
    } else {
        opening.await
    }
}

async fn open_on_first_usable_server(
    source: &SlotReader,
    selector: &ChangeSelector,
    log: &mut LogChannel,
) -> Result<PostgresConnection, SourceError> {
    let opening = StreamOpener {
        source,
        config: &source.config,
        selector,
        source_handle: log.source_handle.clone(),
        backfill: log.diversion.as_ref().map(|diversion| Arc::clone(diversion.plan())),
    };
    let mut choice = UsableServerSearch::new(&source.config)?;
    loop {
        let (reached, client) = choice.connect_to_next().await?;
        match Box::pin(opening.open_on_server(reached, client, log)).await {
            Err(error) => choice.skip_server(error.into_own()?)?,
            opened => return opened,
        }
    }
}

/// The settings shared by the attempts to open a stream on each of the DSN's servers.
struct StreamOpener<'a> {
    source: &'a SlotReader,
    config: &'a Arc<config::PostgresSourceConfig>,
    source_handle: SourceHandle,
    backfill: Option<Arc<BackfillPlan>>,
    selector: &'a ChangeSelector,
}

/// The replication connection, before and after START_REPLICATION.
enum ReplicationPhase {
    Asking {
        client: ReplicationClient,
        /// Whether the pipeline is known to have a checkpoint.
        has_checkpoint: bool,
    },
    /// A stream started at the slot's position, to lock the slot against other readers.
    Holding(ReplicationSocket),
}

impl StreamOpener<'_> {
    /// Starts a stream on one server. If the start position is not known yet, the slot is locked before the checkpoint
    /// is read. A missing or unusable slot cannot be locked: the instance that creates the new slot wins, and the
    /// others start over.
    async fn open_on_server(
        &self,
        mut reached: ConnectedServer,
        mut client: ReplicationClient,
        log: &mut LogChannel,
    ) -> Result<PostgresConnection, SourceError> {
        let identity = &self.source.identity;
        if let Some(original) = self.config.slot_kind.original() {
            reached.slot = copy_slot(&reached.control, &mut client, original, &self.config.slot).await?;
        }
        reached.starter.identity_locks = Some(Arc::new(identity.identity_locks()));
        let ownership_check = self.slot_ownership_check(&reached);
        let recovery = self.source.options.recovery;
        let compare = |saved| async move {
            ownership_check
                .check_ownership(Some(&saved), Vec::new(), recovery)
                .await
                .map(drop)
        };
        identity.check_checkpoint_owner_once(log, compare).await?;
        let lock_first = !log.is_start_position_known();
        let has_checkpoint = identity.has_checkpoint(log);
        let can_be_held = reached.slot.as_ref().is_some_and(|slot| {
            let kind = check_slot_kind(slot, self.start_settings(&reached, recovery));
            kind.is_ok() && slot.invalidation_cause().is_none()
        });
        if let Some(pid) = reached
            .slot
            .as_ref()
            .and_then(|slot| slot.active_pid)
            .filter(|_| can_be_held)
        {
            return Err(ownership_check.diagnose_busy_slot(pid, has_checkpoint).await.into());
        }
        let holds = lock_first && can_be_held && self.is_slot_readable(&reached).await?;
        let (beginning, replication) = if holds {
            let mut link = self.start_stream(&reached, client, Lsn::ZERO, has_checkpoint).await?;
            let beginning = self
                .await_start_position_with_slot_locked(&mut reached, &mut link, log)
                .await?;
            (beginning, ReplicationPhase::Holding(link))
        } else {
            (
                identity.load_start_position(log).await?,
                ReplicationPhase::Asking { client, has_checkpoint },
            )
        };
        // Read the log's end again: before we locked the slot, another instance may have saved a position beyond the
        // old end.
        reached.starter.server.log_end = reached.control.query_log_end().await?;
        let (link, mut start) = match self
            .check_ownership_and_start_stream(&reached, replication, beginning, log)
            .await
        {
            Err(error)
                if matches!(error.own(), Some(PostgresError::SlotAhead { .. }))
                    && can_be_held
                    && !reached.in_recovery =>
            {
                return Err(error);
            }
            // The checkpoint was read without a lock on the slot, so another instance may have taken over.
            Err(error) if lock_first && !holds && log.may_have_stale_checkpoint() && error.fault().may_be_overtaken => {
                return Err(SourceError::TakenOver(Box::new(error)));
            }
            Err(error) if reached.in_recovery => {
                return Err(error
                    .into_own::<PostgresError>()?
                    .into_retryable_if_standby_specific(reached.starter.endpoint.address())
                    .into());
            }
            settled => settled?,
        };
        if log.batches.records_horizons {
            horizon::note_server_in_history(&reached.control, &mut start.history).await?;
        }
        Ok(PostgresConnection {
            log_end: reached.control.query_log_end().await?,
            control: reached.control,
            link,
            starter: reached.starter,
            database: reached.database,
            start,
        })
    }

    /// Whether a stream can start at the slot's own position. The server ends it at a row that is older than the
    /// publication.
    async fn is_slot_readable(&self, reached: &ConnectedServer) -> Result<bool, PostgresError> {
        let config = self.config;
        let control = &reached.control;
        let starter = &reached.starter;
        let connect = Box::pin(ReplicationClient::connect(&config.dsn, &starter.endpoint, &starter.tls));
        Ok(check_publication_predates_slot(control, connect, config, Lsn::ZERO)
            .await?
            .is_none())
    }

    /// Gets the start position while `link` locks the slot, and then reads the slot again.
    async fn await_start_position_with_slot_locked(
        &self,
        reached: &mut ConnectedServer,
        link: &mut ReplicationSocket,
        log: &mut LogChannel,
    ) -> Result<PositionOrTraces, SourceError> {
        log.source_handle.set_starting();
        let identity = &self.source.identity;
        let slot = &self.config.slot;
        let timeout = self.source.options.stall_timeout;
        let beginning = match slot_lock::await_start_position(
            identity,
            link,
            &mut reached.control,
            self.config,
            timeout,
            log,
        )
        .await
        {
            // The slot's lock is lost, so the checkpoint can no longer be trusted.
            Err(error @ SourceError::Database(_)) => return Err(SourceError::TakenOver(Box::new(error))),
            beginning => beginning?,
        };
        // Another instance could have advanced the slot before we locked it.
        reached.slot = reached.control.query_slot(slot).await?;
        if reached.slot.as_ref().and_then(|slot| slot.active_pid) != Some(link.pid()) {
            // We lost the slot, for example while this process was paused. Another instance may have changed it since.
            return Err(SourceError::TakenOver(Box::new(
                PostgresError::Client(PostgresClientError::Closed).into(),
            )));
        }
        Ok(beginning)
    }

    async fn check_ownership_and_start_stream(
        &self,
        reached: &ConnectedServer,
        replication: ReplicationPhase,
        PositionOrTraces { from, traces }: PositionOrTraces,
        log: &mut LogChannel,
    ) -> Result<(ReplicationSocket, StreamStart), SourceError> {
        let ownership_check = self.slot_ownership_check(reached);
        let admission = ownership_check
            .check_ownership(from.as_ref(), traces.found, self.source.options.recovery)
            .await?;
        let recovery = admission.approved_start.recovery;
        let is_past_backfill = admission.approved_start.is_past_backfill();
        let old_rows = self
            .backfill
            .as_ref()
            .map(|plan| ExistingRowsDecision::new(plan, from.as_ref(), recovery, is_past_backfill));
        let reads_rows = from.as_ref().and_then(|saved| saved.backfill_position()).is_some();
        let history = from.as_ref().map(|saved| saved.history.clone()).unwrap_or_default();
        let mut from: Option<PostgresPosition> =
            checkpoint_to_source_position(from.as_ref(), admission.approved_start.recovery)?;
        if let Some(from) = &mut from {
            from.landmark = ownership_check.usable_log_identity_marker(from, &history, reached.slot.as_ref());
            if let (Some(Landmark::SlotStart { at, .. }), Some(slot)) = (from.landmark, &reached.slot)
                && slot.confirmed < Some(at)
                && !self.is_slot_readable(reached).await?
            {
                tracing::warn!(
                    "the slot has gone back to before its publication, so its log up to {at} cannot be compared. That \
                     is harmless after a restart of the server; after a restore, the events up to there are missing"
                );
                from.landmark = Some(Landmark::ChosenStart(at));
            }
            if let Some(confirmed) = reached.slot.as_ref().and_then(|slot| slot.confirmed) {
                catch_up_with_copied_slot(from, &self.config.slot_kind, confirmed, reads_rows);
            }
        }
        let identity = &self.source.identity;
        let first_start = match from {
            None => {
                ownership_check
                    .find_first_start(reached.slot.as_ref(), &admission)
                    .await?
            }
            Some(_) => None,
        };
        // A refusal must come before anything is created.
        if let (Some(point), None) = (&first_start, &reached.slot) {
            identity.judge_first_start(point, recovery).await?;
        }
        let rows = RowsAtStart {
            decision: old_rows,
            is_first_start: first_start.is_some(),
            are_being_sent: reads_rows,
        };
        let (link, start) = self
            .ensure_slot_and_stream(reached, replication, (from.as_ref(), history), admission, rows)
            .await?;
        // The new slot has waited for the open transactions, and lacks their rows.
        if let Some(point) = &first_start {
            log.batches.owes_waiting_rows = identity.judge_first_start(point, recovery).await?.is_some();
            if !log.batches.owes_waiting_rows {
                ownership_check
                    .remove_first_start_note(start.may_alter_publication)
                    .await?;
            }
        }
        Ok((link, start))
    }

    /// Checks the publication and the slot, creates them if they are missing, and starts the stream unless it already
    /// runs.
    async fn ensure_slot_and_stream(
        &self,
        reached: &ConnectedServer,
        mut replication: ReplicationPhase,
        (from, history): (Option<&PostgresPosition>, History),
        admission: SlotAdmission,
        rows: RowsAtStart,
    ) -> Result<(ReplicationSocket, StreamStart), PostgresError> {
        let config = self.config;
        let recovery = admission.approved_start.recovery;
        let ConnectedServer { starter, slot, .. } = reached;
        let is_first = from.is_none() && admission.has_run.is_none();
        let preparing = self.prepare_publication(reached, &mut replication, is_first, &admission, rows.decision);
        let (coverage, risk) = Box::pin(preparing).await?;
        let ownership_check = self.slot_ownership_check(reached);
        let may_alter_publication = coverage.may_alter_publication();
        if rows.is_first_start {
            ownership_check.write_first_start_note(may_alter_publication).await?;
        } else if !rows.are_being_sent {
            ownership_check.remove_first_start_note(may_alter_publication).await?;
        }
        let is_own_new_slot =
            slot.is_some() && (rows.is_first_start || is_first && ownership_check.is_slot_from_setup());
        let mut wanted = self.start_settings(reached, recovery);
        if let (None, Some(slot)) = (from, slot) {
            let connect = Box::pin(ReplicationClient::connect(&config.dsn, &starter.endpoint, &starter.tls));
            wanted.start = self
                .slot_ownership_check(reached)
                .choose_start_in_slot(slot, &admission, connect)
                .await?;
        }

        let mut plan = plan_start(from, &starter.server, slot.as_ref(), wanted)?;
        // If this connection already holds the slot, the slot is readable and needs no check for a missing publication.
        let is_bound_to_halt = matches!(replication, ReplicationPhase::Asking { .. })
            && !config.slot_kind.is_temporary()
            && !passes_missing_publication(reached.control.version(), self.selector, &history)
            && Box::pin(plan_for_missing_publication(reached, &mut plan, recovery)).await?;
        let mut history = from
            .map(|saved| plan.continue_history(saved, history, recovery))
            .unwrap_or_default();
        let creates_slot = matches!(plan, PostgresStartPlan::CreateSlot { .. });
        let skips_slot = from.is_none() && slot.is_some() && wanted.start == PostgresStart::Latest;
        let (PostgresStartPlan::Resume { gap, .. } | PostgresStartPlan::CreateSlot { gap, .. }) = &plan;
        let gap = gap.clone().or_else(|| describe_accepted_gap(&admission, skips_slot));
        let confirmed = slot.as_ref().and_then(|slot| slot.confirmed);
        let rereads = confirmed.is_some_and(|confirmed| coverage.has_table_addition_after(confirmed));

        let starting = self.start_as_planned(reached, replication, plan, &coverage, rereads);
        let (link, position, recognition) = Box::pin(starting).await?;
        let is_unexplained =
            from.is_none() && gap.is_none() && !is_own_new_slot && !self.source.identity.is_temporary_reader();
        let notice = is_unexplained.then(|| notice::no_checkpoint_notice(config, &coverage, &admission, slot.as_ref()));
        for warning in notice.flatten().into_iter().chain(risk.map(Diagnosis::from)) {
            log_failure!(warn, warning);
        }
        let moments = coverage.moments_since(&admission.seen, admission.selected.as_ref());
        let seen = coverage.to_seen_catalog(&admission.seen);
        let has_gap = gap.is_some() || history.compared.as_ref().is_some_and(|compared| compared.has_gap());
        let applying = self.apply_admission(reached, admission, &coverage, has_gap, &mut history);
        let (left_out, earlier_outboxes) = Box::pin(applying).await;
        if let Some(read_by) = history.reader.as_mut().map(Arc::make_mut) {
            // After a gap, the slot may be another one with the same name.
            let created = &mut read_by.retention.created_slots;
            created.main = creates_slot || is_own_new_slot || (created.main && gap.is_none());
        }
        self.register_as_slot_reader(reached, &coverage, &history).await;
        self.ensure_replay_slot(reached, &mut history, is_first).await;
        if from.is_none() {
            self.source.report.note_first_start();
        }
        self.source
            .report
            .report_coverage_changes(&self.source_handle, coverage.table_and_publication_findings());
        let start = StreamStart {
            position,
            history,
            recovery,
            gap,
            left_out,
            moments,
            seen,
            may_alter_publication,
            is_bound_to_halt,
            is_against_start: config.start == PostgresStart::Latest && wanted.start != PostgresStart::Latest,
            facts: DatabaseFacts {
                encoding: starter.encoding,
                publication: config.publication.clone(),
                tables: coverage.known_tables(),
                earlier_outboxes,
                rereads: rereads || recognition.is_some(),
                recognition,
            },
        };
        Ok((link, start))
    }

    /// Creates or completes the publication. Also returns a warning if the publication may have missed rows.
    async fn prepare_publication<'w>(
        &'w self,
        reached: &'w ConnectedServer,
        replication: &mut ReplicationPhase,
        is_first: bool,
        admission: &SlotAdmission,
        old_rows: Option<ExistingRowsDecision>,
    ) -> Result<(PublicationCoverage<'w>, Option<String>), PostgresError> {
        let control = &reached.control;
        let again = self.source.options.again;
        let ensuring = Box::pin(publication::ensure_publication(
            control,
            self.config,
            self.selector,
            (is_first, admission.approved_start.recovery),
            again,
        ));
        let mut coverage = self
            .run_publication_change_report_if_slow(ensuring, replication)
            .await?;
        // A refill sends the rows that the publication may have left out.
        let before = admission
            .seen
            .revision
            .filter(|_| !admission.approved_start.recovery.is_refill());
        let risk = coverage.missed_rows_warning(before, admission.selected.as_ref());
        if let Some(old_rows) = old_rows {
            let adding = publication::add_tables_needing_no_copy(control, &coverage, &old_rows);
            if Box::pin(self.run_publication_change_report_if_slow(adding, replication)).await? {
                coverage = PublicationCoverage::read(control, self.config, self.selector).await?;
            }
        }
        Ok((coverage, risk))
    }

    /// `rereads` says whether the stream must begin at the slot's position, even if the plan's position is later.
    async fn start_as_planned(
        &self,
        reached: &ConnectedServer,
        replication: ReplicationPhase,
        plan: PostgresStartPlan,
        coverage: &PublicationCoverage<'_>,
        rereads: bool,
    ) -> Result<(ReplicationSocket, PostgresPosition, Option<SameLogCheck>), PostgresError> {
        let position = match plan {
            PostgresStartPlan::Resume { position, .. } => position,
            PostgresStartPlan::CreateSlot { drop_first, from, .. } => {
                let (link, position) = self.start_in_new_slot(reached, replication, drop_first, from).await?;
                return Ok((link, position, None));
            }
        };
        if self.source.options.once && coverage.has_tables_to_add() {
            self.add_new_tables_to_publication(&reached.starter).await?;
        }
        let confirmed = reached.slot.as_ref().and_then(|slot| slot.confirmed);
        let recognition = SameLogCheck::new(&position, confirmed.unwrap_or_default());
        let link = match replication {
            ReplicationPhase::Holding(link) => link,
            ReplicationPhase::Asking { client, has_checkpoint } => {
                let start = recognition
                    .as_ref()
                    .map_or(position.base, SameLogCheck::required_stream_start_lsn);
                let start = if rereads { Lsn::ZERO } else { start };
                self.start_stream(reached, client, start, has_checkpoint).await?
            }
        };
        Ok((link, position, recognition))
    }

    /// Puts the terms of the start into effect, and into `history`. Returns the patterns and the outboxes of earlier runs
    /// that the stream must watch.
    async fn apply_admission(
        &self,
        reached: &ConnectedServer,
        admission: SlotAdmission,
        coverage: &PublicationCoverage<'_>,
        has_gap: bool,
        history: &mut History,
    ) -> (Scope, EarlierOutboxes) {
        let identity = &self.source.identity;
        let approved_start = admission.approved_start.with_publication_revision(coverage.revision());
        identity.apply_delete_unpublished_setting_if_new(&approved_start).await;
        let outbox_ids = coverage.outbox_table_oids();
        let mut watched = admission.outboxes;
        let given_up = approved_start
            .accept_gap_applies_to_former_outboxes(has_gap)
            .then(|| watched.stop_watching_reported_tables());
        if !identity.is_temporary_reader() {
            watched.warn_of_unpublished_tables();
        }
        let earlier_outboxes =
            EarlierOutboxes::new(&watched.ids, &outbox_ids, reached.starter.server.log_end, given_up);
        let (read_by, left_out) = approved_start.into_reader_and_excluded_scope(identity, has_gap, &self.source_handle);
        history.reader = read_by;
        if let Some(read_by) = history.reader.as_mut().map(Arc::make_mut) {
            read_by.outboxes.outbox_ids = outbox_ids_to_remember(&watched.ids, &outbox_ids);
            read_by.outboxes.renamed_outboxes = watched.renamed;
        }
        (left_out, earlier_outboxes)
    }

    async fn ensure_replay_slot(&self, reached: &ConnectedServer, history: &mut History, is_first: bool) {
        if replay_slot::create_replay_slot_if_needed(&reached.control, self.config).await {
            if let Some(read_by) = history.reader.as_mut().map(Arc::make_mut) {
                read_by.retention.created_slots.replay = true;
            }
            if !is_first {
                self.source_handle.record_replay_slot_created();
            }
        }
    }

    /// Runs statements that lock tables, and reports it if they have to wait.
    async fn run_publication_change_report_if_slow<T>(
        &self,
        change: impl Future<Output = T>,
        replication: &mut ReplicationPhase,
    ) -> T {
        let idle = match replication {
            ReplicationPhase::Asking { client, .. } => IdleConnection::Replication(client),
            ReplicationPhase::Holding(_) => IdleConnection::None,
        };
        StartStep::Publication
            .run_and_report_if_slow(change, idle, &self.source_handle)
            .await
    }

    /// Creates the slot, after dropping an unusable one if `drop_first` is set. Events before `from` are skipped.
    async fn start_in_new_slot(
        &self,
        reached: &ConnectedServer,
        replication: ReplicationPhase,
        drop_first: bool,
        from: Lsn,
    ) -> Result<(ReplicationSocket, PostgresPosition), PostgresError> {
        let config = self.config;
        let control = &reached.control;
        let starter = &reached.starter;
        let mut client = match replication {
            ReplicationPhase::Asking { client, .. } => client,
            // The slot became unusable while we held it.
            ReplicationPhase::Holding(link) => {
                link.close().await;
                ReplicationClient::connect(&config.dsn, &starter.endpoint, &starter.tls).await?
            }
        };
        if drop_first {
            control.drop_slot_if_unusable(&config.slot).await?;
        }
        let made = create_new_slot(control, &mut client, config, &self.source_handle).await?;
        let base = made.max(from);
        let position = PostgresPosition {
            // A new slot has no earlier transaction.
            landmark: Some(log_identity_marker_at_start(base, made, 0)),
            ..PostgresPosition::at_lsn(starter.server.system_identifier, starter.server.timeline, base)
        };
        tracing::info!(slot = config.slot, position = %position, "replication slot created");
        Ok((self.start_stream(reached, client, base, false).await?, position))
    }

    /// Starts the stream. If another process has taken the slot meanwhile, the error says who that is.
    async fn start_stream(
        &self,
        reached: &ConnectedServer,
        client: ReplicationClient,
        from: Lsn,
        has_checkpoint: bool,
    ) -> Result<ReplicationSocket, PostgresError> {
        match reached.starter.start_stream(client, from, None).await {
            Err(error) if error.is_slot_in_use() => {
                let slot = reached.control.query_slot(&self.config.slot).await?;
                Err(match slot.and_then(|slot| slot.active_pid) {
                    Some(pid) => {
                        self.slot_ownership_check(reached)
                            .diagnose_busy_slot(pid, has_checkpoint)
                            .await
                    }
                    None => error,
                })
            }
            started => started,
        }
    }

    /// Names this pipeline as the slot's reader. A failure does not stop the pipeline.
    async fn register_as_slot_reader(
        &self,
        reached: &ConnectedServer,
        coverage: &PublicationCoverage<'_>,
        history: &History,
    ) {
        let control = &reached.control;
        let name = self.source.identity.name();
        if let Some(read_by) = history.reader.as_ref().filter(|_| coverage.may_alter_publication())
            && let Err(error) =
                readers::record_slot_reader(control, name, reached.starter.server.system_identifier, read_by).await
        {
            log_failure!(
                warn,
                error = error,
                "the server does not show which pipeline reads the slot"
            );
        }
    }

    fn slot_ownership_check<'w>(&'w self, reached: &'w ConnectedServer) -> SlotOwnershipCheck<'w> {
        SlotOwnershipCheck {
            identity: &self.source.identity,
            config: self.config,
            control: &reached.control,
            server: &reached.starter.server,
        }
    }

    fn start_settings<'w>(&'w self, reached: &'w ConnectedServer, recovery: RecoveryOverride) -> StartSettings<'w> {
        StartSettings {
            recovery,
            refused: self.source.refused.as_deref(),
            ..self.slot_ownership_check(reached).start_settings(&reached.database)
        }
    }

    /// Adds new tables to the publication before the log's end is read, so that `--once` publishes their rows.
    async fn add_new_tables_to_publication(&self, starter: &ReplicationStarter) -> Result<(), PostgresError> {
        let adopter = TableAdopter {
            starter,
            selector: self.selector,
            report: &self.source.report,
            source_handle: &self.source_handle,
        };
        let report_obstacles = |obstacles: Vec<Diagnosis>| {
            obstacles
                .into_iter()
                .for_each(|text| self.source.report.report_missed_events(&self.source_handle, text));
        };
        Box::pin(adopter.run(report_obstacles)).await
    }
}
