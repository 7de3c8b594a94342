//! The steps of one connection to a PostgreSQL server.
//!
//! A started stream is the lock, because the server allows one reader per slot. A missing or unusable slot cannot be locked:
//! the instance that creates the new slot wins, and the others start over.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_config::{PostgresSourceConfig, PostgresStart};
use tailpost_core::position::{
    Checkpoint, History, Landmark, LogPosition, Lsn, PostgresPosition, ReaderIdentity, SlotIdentity,
};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, RecoveryAction};
use tailpost_core::scope::Scope;
use tailpost_source::contract::StreamRequest;
use tailpost_source::error::Remedies;
use tailpost_source::ownership::EarlierRuns;
use tailpost_source::ownership::waiting_rows::StartPoint;
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::{
    FirstStartAnswer, LogServer, ReadTerms, ReaderPast, ReaderProfile, StartObstacle, StartPlan, WantedPosition,
    WantedStart,
};
use tailpost_source::{LogChannel, PositionOrTraces, SourceError};
use tailpost_state::earlier_runs::EarlierRunTrace;
use tailpost_table_access::comparison::RowComparison;

use super::decision::{catch_up_with_copied_slot, start_in_slot, traces_on_server};
use super::ownership::SlotOwnershipCheck;
use super::setup::{
    PostgresStartPlan, StartSettings, check_same_server, check_slot_kind, plan_start, slot_failover_advice,
};
use super::slot_creation::copy_slot;
use super::slot_lock;
use crate::assemble::DatabaseFacts;
use crate::connection::client::ReplicationClient;
use crate::connection::server_choice::{ConnectedServer, UsableServerSearch};
use crate::error::PostgresError;
use crate::publication::age::{passes_missing_publication, probe_changes};
use crate::publication::moments::SeenCatalog;
use crate::publication::{PublicationCoverage, readers};
use crate::reading::read_wal;
use crate::stream::commit_wait::ask_for_server_start;
use crate::stream::socket::ReplicationSocket;

const SLOT_POLLS_PER_SECOND: u32 = 10;

/// A server, and the pipeline that wants to read its slot.
pub struct WalServer {
    pub(crate) config: Arc<PostgresSourceConfig>,
    pub(crate) reader: Arc<ReaderProfile>,
    pub(crate) selector: ChangeSelector,
    pub(crate) reached: ConnectedServer,
    pub(super) own_slot: SlotIdentity,
    /// The replication connection, until a stream is started on it.
    pub(crate) client: Option<ReplicationClient>,
    /// A stream at the slot's position, which locks the slot against other readers.
    pub(super) holding: Option<ReplicationSocket>,
    pub(super) past: ReaderPast,
    /// When the server of the stream was started. It is 0 until there is a stream.
    pub(crate) server_started_us: i64,
    /// The warning that the publication may have missed rows since the last run.
    pub(super) missed_rows_warning: Option<String>,
    pub(super) may_alter_publication: bool,
    pub(super) has_first_start_note: bool,
    is_slot_usable: bool,
    has_loaded_checkpoint: bool,
    /// Whether this start claims a shared checkpoint, although it cannot lock the slot.
    claims_without_lock: bool,
    /// The DSN's other servers; `None` in `tailpost check`, which looks at each server by itself.
    search: Option<UsableServerSearch>,
}

/// The way to begin at the wanted position.
pub struct SlotStart {
    pub(crate) plan: PostgresStartPlan,
    /// The value of `start` that applies. The slot may hold events, so the file's value does not always apply.
    pub(crate) setting: PostgresStart,
    pub(super) unpublished_log: Option<UnpublishedLog>,
}

/// The place of the unread transactions from a time when the publication did not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnpublishedLog {
    /// They come next, so they are a gap.
    Next,
    /// The stream sends the events before them, which no flag gives up, and then halts.
    Later,
}

/// A started replication stream, with the facts that were gathered while opening it.
pub struct OpenWal {
    pub(crate) link: ReplicationSocket,
    pub(crate) position: PostgresPosition,
    pub(crate) history: History,
    /// The end of the log when the stream was started.
    pub(crate) log_end: Lsn,
    pub(crate) left_out: Scope,
    pub(crate) seen: SeenCatalog,
    pub(crate) facts: DatabaseFacts,
    pub(crate) comparison: RowComparison,
    pub(crate) overrules_latest: bool,
    /// Whether the stream will halt at a transaction from a time when the publication did not exist.
    pub(crate) is_bound_to_halt: bool,
    pub(crate) may_skip_unusable_events: bool,
    /// The reader that the publication's comment must name; `None` if tailpost may not write that comment.
    pub(super) registration: Option<Arc<ReaderIdentity>>,
}

/// The patterns of the pipeline's last run.
pub(crate) fn earlier_patterns(wanted: &WantedStart) -> Option<&Scope> {
    Some(wanted.earlier_reader()?.last_run_patterns())
}

impl WalServer {
    pub(crate) async fn connect(
        config: &Arc<PostgresSourceConfig>,
        reader: &Arc<ReaderProfile>,
    ) -> Result<Self, PostgresError> {
        Self::connect_to_next(UsableServerSearch::new(config)?, reader).await
    }

    async fn connect_to_next(
        mut search: UsableServerSearch,
        reader: &Arc<ReaderProfile>,
    ) -> Result<Self, PostgresError> {
        let (reached, client) = search.connect_to_next().await?;
        Box::pin(Self::new(reached, client, reader, Some(search))).await
    }

    pub(crate) async fn new(
        mut reached: ConnectedServer,
        client: ReplicationClient,
        reader: &Arc<ReaderProfile>,
        search: Option<UsableServerSearch>,
    ) -> Result<Self, PostgresError> {
        reached.starter.identity_locks = Some(Arc::new(reader.identity_locks.clone()));
        let (config, control) = (&reached.starter.config, &reached.control);
        Ok(Self {
            own_slot: SlotOwnershipCheck {
                reader,
                config,
                control,
            }
            .query_slot_identity()
            .await?,
            selector: ChangeSelector::for_postgres(config),
            config: Arc::clone(config),
            reader: Arc::clone(reader),
            reached,
            client: Some(client),
            holding: None,
            past: ReaderPast::default(),
            server_started_us: 0,
            missed_rows_warning: None,
            may_alter_publication: false,
            has_first_start_note: false,
            is_slot_usable: false,
            has_loaded_checkpoint: false,
            claims_without_lock: false,
            search,
        })
    }

    pub(crate) fn ownership(&self) -> SlotOwnershipCheck<'_> {
        SlotOwnershipCheck {
            reader: &self.reader,
            config: &self.config,
            control: &self.reached.control,
        }
    }

    /// The settings for an ordinary start.
    pub(crate) fn settings(&self) -> StartSettings<'_> {
        StartSettings {
            slot: &self.config.slot,
            database: &self.reached.database,
            create: self.config.create || self.config.slot_kind.is_temporary(),
            start: self.config.start,
            position: WantedPosition::Next,
            is_recovery: false,
            is_refused: false,
            how_to_keep_slots: slot_failover_advice(self.reached.control.version()),
        }
    }

    pub(crate) fn active_pid(&self) -> Option<i32> {
        self.reached.slot.as_ref()?.active_pid
    }

    pub(crate) fn confirmed(&self) -> Option<Lsn> {
        self.reached.slot.as_ref()?.confirmed
    }

    /// Whether the stream starts at the slot's position although `start` is `latest`.
    pub(crate) fn overrules_latest(&self, start: &SlotStart) -> bool {
        self.config.start == PostgresStart::Latest && start.setting != PostgresStart::Latest
    }

    pub(crate) fn seen_catalog(&self, wanted: &WantedStart) -> SeenCatalog {
        if self.reader.is_temporary() {
            return SeenCatalog::default();
        }
        SeenCatalog::of_earlier_run(wanted, &self.own_slot)
    }

    pub(crate) async fn read_coverage(&self) -> Result<PublicationCoverage<'_>, PostgresError> {
        PublicationCoverage::read(&self.reached.control, &self.config, &self.selector).await
    }

    /// Whether an unfinished first start or the setup of `init` has created the slot for this pipeline.
    pub(crate) async fn is_own_new_slot(&self, wanted: &WantedStart) -> Result<bool, PostgresError> {
        let Some(slot) = &self.reached.slot else {
            return Ok(false);
        };
        Ok(wanted.has_no_past() && self.ownership().is_slot_from_setup()
            || self.ownership().find_first_start(Some(slot), wanted).await?.is_some())
    }

    /// Returns a replication connection without a stream. A stream that holds the slot ends first.
    pub(crate) async fn take_client(&mut self) -> Result<ReplicationClient, PostgresError> {
        if let Some(link) = self.holding.take() {
            link.close().await;
        }
        match self.client.take() {
            Some(client) => Ok(client),
            None => self.reached.starter.connect().await,
        }
    }

    /// Starts the stream. If another process has taken the slot meanwhile, the error says who that is.
    pub(super) async fn start_stream(&mut self, from: Lsn) -> Result<ReplicationSocket, PostgresError> {
        let mut client = self.take_client().await?;
        self.server_started_us = ask_for_server_start(&mut client).await?;
        match self.reached.starter.start_stream(client, from, None).await {
            Err(error) if error.is_slot_in_use() => {
                let slot = self.reached.control.query_slot(&self.config.slot).await?;
                Err(match slot.and_then(|slot| slot.active_pid) {
                    Some(pid) => self.ownership().diagnose_busy_slot(pid, self.past).await,
                    None => error,
                })
            }
            started => started,
        }
    }

    /// Returns true as soon as the slot's reader has ended, and false after a second.
    async fn wait_briefly_for_slot(&mut self) -> Result<bool, PostgresError> {
        // A standby instance must not keep one of the server's WAL senders.
        self.client = None;
        for _ in 0..SLOT_POLLS_PER_SECOND {
            tokio::time::sleep(Duration::from_secs(1) / SLOT_POLLS_PER_SECOND).await;
            self.reached.slot = self.reached.control.query_slot(&self.config.slot).await?;
            if self.active_pid().is_none() {
                return Ok((self.reached.slot.as_ref()).is_some_and(|slot| slot.invalidation_cause().is_none()));
            }
        }
        Ok(false)
    }

    /// Whether a stream can start at the slot's own position. The server ends it at a row that is older than the publication.
    async fn is_slot_readable(&self) -> Result<bool, PostgresError> {
        Ok(self.reached.find_rows_before_publication(Lsn::ZERO).await?.is_none())
    }

    /// Fits the saved position and its landmark to the slot.
    async fn fit_to_slot(&self, saved: &mut PostgresPosition, checkpoint: &Checkpoint) -> Result<(), PostgresError> {
        // Another publication may have other transactions, so a change of the publication ends the landmark, unless it is
        // needed now: a slot that is behind the position may be a restored one.
        let is_behind = |place| self.reached.slot.is_some() && self.confirmed() < Some(place);
        let earlier = checkpoint
            .reader_identity()
            .and_then(|reader| reader.file.slot.as_ref());
        let is_usable =
            earlier.is_some_and(|slot| slot.publication == self.config.publication || is_behind(saved.base));
        saved.landmark = saved.landmark.filter(|_| is_usable && !self.reader.is_temporary());
        if let Some(Landmark::SlotStart { at, .. }) = saved.landmark
            && self.search.is_some()
            && is_behind(at)
            && !self.is_slot_readable().await?
        {
            tracing::warn!(
                "the slot has gone back to before its publication, so its log up to {at} cannot be compared. That is \
                 harmless after a restart of the server; after a restore, the events up to there are missing"
            );
            saved.landmark = Some(Landmark::ChosenStart(at));
        }
        if let Some(confirmed) = self.confirmed() {
            let reads_rows = checkpoint.backfill_position().is_some();
            catch_up_with_copied_slot(saved, &self.config.slot_kind, confirmed, reads_rows);
        }
        Ok(())
    }

    /// Where a pipeline without a checkpoint begins in an existing slot.
    async fn choose_start_in_slot(&self, wanted: &WantedStart) -> Result<PostgresStart, PostgresError> {
        match start_in_slot(self.config.start, self.confirmed(), wanted) {
            Some(start) => Ok(start),
            None if self.is_slot_readable().await? => Ok(PostgresStart::Earliest),
            None => Err(PostgresError::LatestSkipsSlot {
                slot: self.config.slot.clone(),
                end: self.reached.starter.server.log_end,
            }),
        }
    }

    /// Looks after `from` for transactions that lack the publication, and adds their gap to `gaps` if they come next.
    async fn find_unpublished_log(
        &self,
        from: Lsn,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<Option<UnpublishedLog>, PostgresError> {
        let history = wanted.checkpoint.as_ref().map(|saved| saved.history.clone());
        // A held slot is readable, and `tailpost check` has its own line about such transactions. An earlier gap halts anyway.
        if self.holding.is_some()
            || self.search.is_none()
            || !gaps.is_empty() && !wanted.is_recovery()
            || self.config.slot_kind.is_temporary()
            || passes_missing_publication(
                self.reached.control.version(),
                &self.selector,
                &history.unwrap_or_default(),
            )
            || self.reached.find_rows_before_publication(from).await?.is_none()
        {
            return Ok(None);
        }
        let mut client = self.reached.starter.connect().await?;
        let Some(gap) = probe_changes(&mut client, &self.config, from, 1).await? else {
            return Ok(Some(UnpublishedLog::Later));
        };
        gaps.push(gap.into());
        Ok(Some(UnpublishedLog::Next))
    }
}

#[async_trait]
impl LogServer for WalServer {
    type Position = PostgresPosition;
    type Start = SlotStart;
    type Stream = OpenWal;

    fn slot(&self) -> Option<&SlotIdentity> {
        Some(&self.own_slot)
    }

    fn lacks_slot(&self) -> bool {
        self.reached.slot.is_none()
    }

    async fn recognise(&mut self, saved: &PostgresPosition) -> Result<Option<StartObstacle>, SourceError> {
        let error = check_same_server(saved, &self.reached.starter.server).err();
        Ok(error.map(|error| StartObstacle::Foreign(error.into())))
    }

    /// The stream is started early only if the checkpoint must still be claimed. Otherwise it is enough that the slot is idle.
    async fn lock(&mut self, past: ReaderPast, log: &LogChannel) -> Result<(), SourceError> {
        if let Some((original, client)) = self.config.slot_kind.original().zip(self.client.as_mut()) {
            self.reached.slot = copy_slot(&self.reached.control, client, original, &self.config.slot).await?;
        }
        self.past = past;
        self.is_slot_usable = (self.reached.slot.as_ref())
            .is_some_and(|slot| check_slot_kind(slot, self.settings()).is_ok() && slot.invalidation_cause().is_none());
        if let Some(pid) = self.active_pid().filter(|_| self.is_slot_usable) {
            let busy = self.ownership().diagnose_busy_slot(pid, past).await;
            let stands_by = busy.recovery_action() == RecoveryAction::StandBy && !log.is_start_position_known();
            if !stands_by || !self.wait_briefly_for_slot().await? {
                return Err(busy.into());
            }
        }
        if log.is_start_position_known() {
            return Ok(());
        }
        if self.is_slot_usable && self.is_slot_readable().await? {
            self.holding = Some(self.start_stream(Lsn::ZERO).await?);
        }
        self.claims_without_lock = self.holding.is_none();
        Ok(())
    }

    async fn await_checkpoint(
        &mut self,
        loading: BoxFuture<'_, Result<PositionOrTraces, SourceError>>,
        request: &StreamRequest,
    ) -> Result<PositionOrTraces, SourceError> {
        let control = &mut self.reached.control;
        let loaded = match &mut self.holding {
            None => loading.await?,
            Some(link) => {
                let loaded =
                    match slot_lock::await_start_position(loading, link, control, &self.config, request.stall_timeout)
                        .await
                    {
                        // The slot's lock is lost, so the checkpoint can no longer be trusted.
                        Err(error @ SourceError::Database(_)) => return Err(SourceError::TakenOver(Box::new(error))),
                        loaded => loaded?,
                    };
                // Another instance could have advanced the slot before we locked it.
                self.reached.slot = control.query_slot(&self.config.slot).await?;
                if self.reached.slot.as_ref().and_then(|slot| slot.active_pid) != Some(link.pid()) {
                    // We lost the slot, for example while this process was paused. Another instance may have changed it since.
                    let closed = PostgresError::Client(PostgresClientError::Closed);
                    return Err(SourceError::TakenOver(Box::new(closed.into())));
                }
                loaded
            }
        };
        // Before we locked the slot, another instance may have saved a position beyond the old end of the log.
        self.reached.starter.server.log_end = control.query_log_end().await?;
        self.has_loaded_checkpoint = true;
        Ok(loaded)
    }

    async fn query_traces(&mut self) -> Result<Vec<EarlierRunTrace>, SourceError> {
        let readers = readers::query_slot_readers(&self.reached.control).await?;
        Ok(traces_on_server(
            &readers,
            &self.reader.name,
            &self.reached.starter.server,
        ))
    }

    async fn compare_traces(&mut self, runs: &mut EarlierRuns) -> Result<Option<StartObstacle>, SourceError> {
        let server = &self.reached.starter.server;
        runs.keep_traces_of_log(&self.reader, |saved| {
            matches!(saved.log_position(), LogPosition::Postgres(saved) if check_same_server(saved, server).is_ok())
        });
        let slots = self.ownership().query_slot_evidence(runs).await?;
        Ok(slots.find_obstacle(runs, &self.reader.name, &self.config.slot, server))
    }

    fn new_slot_point(&self, wanted: &WantedStart) -> Option<StartPoint> {
        let point = self.ownership().point_of_undecided_start(wanted);
        point.filter(|_| self.reached.slot.is_none() && wanted.has_no_past())
    }

    async fn prepare(&mut self, wanted: &WantedStart, request: &StreamRequest) -> Result<(), SourceError> {
        if let Some(saved) = wanted.saved_position().filter(|_| !wanted.position.follows_refill()) {
            check_same_server(&saved, &self.reached.starter.server)?;
        }
        let earlier = wanted.earlier_reader().and_then(|earlier| earlier.file.slot.as_ref());
        if let Some(earlier) =
            earlier.filter(|slot| wanted.position == WantedPosition::Afresh && slot.name != self.config.slot)
        {
            self.ownership().warn_of_abandoned_slot(earlier).await?;
        }
        Box::pin(self.prepare_publication(wanted, request)).await?;
        Ok(self.update_first_start_note(wanted).await?)
    }

    async fn check_wanted(
        &mut self,
        wanted: &WantedStart,
        findings: &mut Vec<Finding>,
    ) -> Result<ControlFlow<()>, SourceError> {
        Ok(self.check_past(wanted, findings).await?)
    }

    async fn inspect(
        &mut self,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<(SlotStart, History), SourceError> {
        let mut saved = wanted.kept_checkpoint().zip(wanted.saved_position());
        if let Some((checkpoint, position)) = &mut saved {
            self.fit_to_slot(position, checkpoint).await?;
        }
        let mut settings = self.settings();
        (settings.position, settings.is_recovery) = (wanted.position, wanted.is_recovery());
        settings.is_refused = wanted.is_refused;
        let (server, slot) = (&self.reached.starter.server, self.reached.slot.as_ref());
        let takes_slot_over = wanted.checkpoint.is_none() && slot.is_some() && !self.reader.is_temporary();
        if takes_slot_over {
            settings.start = self.choose_start_in_slot(wanted).await?;
        }
        let plan = plan_start(
            saved.as_ref().map(|(_, position)| position),
            server,
            slot,
            settings,
            gaps,
        )?;
        let mut unpublished_log = None;
        if let PostgresStartPlan::Resume(position) = &plan {
            if takes_slot_over && wanted.is_first_start && settings.start == PostgresStart::Latest {
                let cause = "`start: latest` skips the events that the slot holds".to_owned();
                let remedies = Remedies::default();
                gaps.push(SourceError::Refused { cause, remedies });
            }
            unpublished_log = Box::pin(self.find_unpublished_log(position.base, wanted, gaps)).await?;
        }
        let history = saved.map(|(checkpoint, position)| plan.continue_history(&position, checkpoint.history.clone()));
        let start = SlotStart {
            plan,
            setting: settings.start,
            unpublished_log,
        };
        Ok((start, history.unwrap_or_default()))
    }

    async fn open(
        &mut self,
        start: &SlotStart,
        plan: &StartPlan,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(OpenWal, Checkpoint), SourceError> {
        Ok(Box::pin(self.open_stream(start, plan, request, log)).await?)
    }

    async fn create_slot_early(&mut self, start: &SlotStart, request: &StreamRequest) -> Result<(), SourceError> {
        if let PostgresStartPlan::CreateSlot { drop_first, from } = start.plan {
            Box::pin(self.create_slot(drop_first, from, &request.source_handle)).await?;
        }
        Ok(())
    }

    async fn check_stream(
        &mut self,
        start: &SlotStart,
        plan: &StartPlan,
        findings: &mut Vec<Finding>,
    ) -> Result<(), SourceError> {
        Ok(Box::pin(self.check_copy_of_slot(start, &plan.wanted, findings)).await?)
    }

    async fn describe_first_start(
        &mut self,
        _start: &SlotStart,
        wanted: &WantedStart,
    ) -> Result<FirstStartAnswer, SourceError> {
        // `tailpost check` leaves the decision to an instance that is reading the slot.
        if self.search.is_none() && self.active_pid().is_some() {
            return Ok(FirstStartAnswer::default());
        }
        let point = self
            .ownership()
            .find_first_start(self.reached.slot.as_ref(), wanted)
            .await?;
        Ok(FirstStartAnswer { point, notice: None })
    }

    async fn announce_start(&mut self, open: &mut OpenWal, owes_rows: bool) -> Result<(), SourceError> {
        // The comment says which work of a first start is done, so it is written only after that work.
        if let Some(reader) = &open.registration {
            self.register_as_slot_reader(reader).await;
        }
        if self.has_first_start_note && !owes_rows {
            self.ownership()
                .remove_first_start_note(self.may_alter_publication)
                .await?;
        }
        Ok(())
    }

    async fn fall_back(mut self, error: SourceError, log: &LogChannel) -> Result<Self, SourceError> {
        let in_recovery = self.reached.in_recovery;
        let is_certain =
            matches!(error.own(), Some(PostgresError::SlotAhead { .. })) && self.is_slot_usable && !in_recovery;
        // The checkpoint was read without a lock on the slot, so another instance may have taken over.
        if self.claims_without_lock && log.may_have_stale_checkpoint() && error.fault().may_be_overtaken && !is_certain
        {
            return Err(SourceError::TakenOver(Box::new(error)));
        }
        let mut error = error.into_own::<PostgresError>()?;
        if in_recovery && self.has_loaded_checkpoint {
            error = error.into_retryable_if_standby_specific(self.reached.starter.endpoint.address());
        }
        let (search, reader) = (self.search.take(), Arc::clone(&self.reader));
        drop(self);
        let Some(mut search) = search else {
            return Err(error.into());
        };
        search.skip_server(error)?;
        Ok(Self::connect_to_next(search, &reader).await?)
    }

    async fn read(
        self,
        open: OpenWal,
        terms: ReadTerms,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        Box::pin(read_wal(self, open, terms, request, log)).await
    }
}
