//! Carries out a decided start: creates the publication and the slot if they are missing, and starts the stream.

use std::collections::BTreeSet;
use std::sync::Arc;

use tailpost_backfill::ExistingRowsDecision;
use tailpost_core::position::{Checkpoint, Landmark, Lsn, Position, PostgresPosition, ReaderIdentity};
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_facts::SourceHandle;
use tailpost_source::LogChannel;
use tailpost_source::contract::StreamRequest;
use tailpost_source::start::{StartPlan, WantedStart};
use tailpost_table_access::comparison::{ComparisonStart, RowComparison, find_open_gap};

use super::long_wait::{IdleConnection, StartStep};
use super::notice;
use super::same_log_check::SameLogCheck;
use super::session::{OpenWal, SlotStart, UnpublishedLog, WalServer, earlier_patterns};
use super::setup::{PostgresStartPlan, landmark_at_start};
use super::slot_creation::create_new_slot;
use crate::assemble::{DatabaseFacts, EarlierOutboxes, outbox_ids_to_remember};
use crate::error::PostgresError;
use crate::monitor::{horizon, replay_slot};
use crate::publication::adoption::TableAdopter;
use crate::publication::age::find_readable_log;
use crate::publication::remembered::WatchedOutboxes;
use crate::publication::{self, PublicationCoverage, readers};

impl WalServer {
    /// Creates or completes the publication. Its statements lock tables, so a long wait is reported.
    pub(super) async fn prepare_publication(
        &mut self,
        wanted: &WantedStart,
        request: &StreamRequest,
    ) -> Result<(), PostgresError> {
        // A refill sends the rows that the publication may have left out.
        let before = self
            .seen_catalog(wanted)
            .revision
            .filter(|_| !wanted.position.follows_refill());
        let old_rows = ExistingRowsDecision::new(&request.backfill, wanted.kept_checkpoint(), wanted.is_past_backfill);
        let (control, config, selector) = (&self.reached.control, &self.config, &self.selector);
        let preparing = Box::pin(async {
            let coverage = publication::ensure_publication(control, config, selector, wanted, request.again).await?;
            publication::add_tables_needing_no_copy(control, &coverage, &old_rows).await?;
            let warning = coverage.missed_rows_warning(before, earlier_patterns(wanted));
            Ok::<_, PostgresError>((warning, coverage.may_alter_publication()))
        });
        let idle = self
            .client
            .as_mut()
            .map_or(IdleConnection::None, IdleConnection::Replication);
        let prepared = StartStep::Publication.run_and_report_if_slow(preparing, idle, &request.source_handle);
        (self.missed_rows_warning, self.may_alter_publication) = prepared.await?;
        Ok(())
    }

    /// Writes or removes the note of a first start. It must precede each halt for a missing slot, because an operator may then
    /// create that slot.
    pub(super) async fn update_first_start_note(&mut self, wanted: &WantedStart) -> Result<(), PostgresError> {
        let ownership = self.ownership();
        let is_first_start = ownership
            .find_first_start(self.reached.slot.as_ref(), wanted)
            .await?
            .is_some();
        let may_still_owe_rows = match &wanted.checkpoint {
            Some(saved) => saved.backfill_position().is_some(),
            None => wanted.position.follows_refill(),
        };
        if is_first_start {
            ownership.write_first_start_note(self.may_alter_publication).await?;
        } else if !may_still_owe_rows {
            ownership.remove_first_start_note(self.may_alter_publication).await?;
        }
        self.has_first_start_note = is_first_start;
        Ok(())
    }

    pub(super) async fn open_stream(
        &mut self,
        start: &SlotStart,
        plan: &StartPlan,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(OpenWal, Checkpoint), PostgresError> {
        let (wanted, source_handle) = (&plan.wanted, &request.source_handle);
        let (config, selector) = (Arc::clone(&self.config), self.selector.clone());
        let coverage = PublicationCoverage::read(&self.reached.control, &config, &selector).await?;
        let is_own_new_slot = self.is_own_new_slot(wanted).await?;

        let rereads = self
            .confirmed()
            .is_some_and(|confirmed| coverage.has_table_addition_after(confirmed));
        let (position, same_log_check, from) = match start.plan {
            PostgresStartPlan::CreateSlot { drop_first, from } => {
                let position = Box::pin(self.create_slot(drop_first, from, source_handle)).await?;
                let base = position.base;
                (position, None, base)
            }
            PostgresStartPlan::Resume(ref position) => {
                let position = match start.unpublished_log {
                    Some(UnpublishedLog::Next) => Box::pin(self.skip_unpublished_log(position.base)).await?,
                    _ => position.clone(),
                };
                if request.once && coverage.has_tables_to_add() {
                    self.add_new_tables_to_publication(request).await?;
                }
                let same_log_check = SameLogCheck::new(&position, self.confirmed().unwrap_or_default());
                let from = same_log_check
                    .as_ref()
                    .map_or(position.base, SameLogCheck::required_stream_start_lsn);
                (position, same_log_check, if rereads { Lsn::ZERO } else { from })
            }
        };
        let link = match self.holding.take() {
            Some(link) => link,
            None => Box::pin(self.start_stream(from)).await?,
        };

        let is_unexplained = wanted.is_first_start && plan.gap.is_none() && !is_own_new_slot;
        let notice = is_unexplained.then(|| notice::no_checkpoint_notice(&self.reached, &coverage, &wanted.runs));
        for warning in notice
            .flatten()
            .into_iter()
            .chain(self.missed_rows_warning.take().map(Diagnosis::from))
        {
            log_failure!(warn, warning);
        }
        let (control, outbox_ids) = (&self.reached.control, coverage.outbox_table_oids());
        let (watched, given_up) = self.watch_former_outboxes(plan, source_handle).await?;
        let mut history = plan.history.clone();
        if let Some(reader) = history.reader.as_mut().map(Arc::make_mut) {
            reader.set_publication_revision(coverage.revision());
            reader.outboxes.outbox_ids = outbox_ids_to_remember(&watched.ids, &outbox_ids);
            reader.outboxes.renamed_outboxes = watched.renamed;
            // A new slot has waited for the open transactions, so a gap that the operator accepts lasts until now.
            plan.extend_accepted_gap_until_now(reader);
            // After a gap, the slot may be another one with the same name.
            let creates_slot = matches!(start.plan, PostgresStartPlan::CreateSlot { .. });
            let created = &mut reader.retention.created_slots;
            created.main = creates_slot || is_own_new_slot || (created.main && plan.gap.is_none());
        }
        let registration = history.reader.clone().filter(|_| self.may_alter_publication);
        if replay_slot::create_replay_slot_if_needed(control, &config).await {
            if let Some(reader) = history.reader.as_mut().map(Arc::make_mut) {
                reader.retention.created_slots.replay = true;
            }
            if !wanted.has_no_past() {
                source_handle.record_replay_slot_created();
            }
        }
        request
            .report
            .report_coverage_changes(source_handle, coverage.table_and_publication_findings());
        log.batches
            .reset_checkpoint_echo_filter(!config.state_tables.is_empty());
        if log.batches.records_horizons {
            horizon::note_server_in_history(control, &mut history).await?;
        }

        let (log_end, seen, starter) = (
            control.query_log_end().await?,
            self.seen_catalog(wanted),
            &self.reached.starter,
        );
        let mut checkpoint = history.at(Position::Postgres(position.clone()));
        let comparison_start = ComparisonStart {
            reader: &self.reader,
            plan,
            database: Arc::new(starter.clone()),
            report: &request.report,
            name_case: NameCase::Sensitive,
            log_end: log_end.into(),
            moments: coverage.moments_since(&seen, earlier_patterns(wanted)),
        };
        let is_bound_to_halt = start.unpublished_log == Some(UnpublishedLog::Later);
        let open = OpenWal {
            // A comparison would hold back the events before the gap, and wait for log that never comes.
            comparison: if is_bound_to_halt && find_open_gap(&checkpoint, true).is_none() {
                RowComparison::default()
            } else {
                RowComparison::prepare(&mut checkpoint, comparison_start, log)
            },
            facts: DatabaseFacts {
                encoding: starter.encoding,
                publication: config.publication.clone(),
                tables: coverage.known_tables(),
                earlier_outboxes: EarlierOutboxes::new(
                    &watched.ids,
                    &outbox_ids,
                    starter.server.log_end,
                    given_up,
                    source_handle,
                ),
                rereads: rereads || same_log_check.is_some(),
                same_log_check,
            },
            left_out: plan.left_out.clone(),
            seen: coverage.to_seen_catalog(&seen),
            overrules_latest: self.overrules_latest(start),
            may_skip_unusable_events: wanted.may_skip_unusable_events,
            link,
            position,
            history,
            log_end,
            is_bound_to_halt,
            registration,
        };
        Ok((open, checkpoint))
    }

    /// Creates the slot, after dropping an unusable one if `drop_first` is set. Events before `from` are skipped.
    pub(super) async fn create_slot(
        &mut self,
        drop_first: bool,
        from: Lsn,
        source_handle: &SourceHandle,
    ) -> Result<PostgresPosition, PostgresError> {
        let mut client = self.take_client().await?;
        let (control, server) = (&self.reached.control, &self.reached.starter.server);
        if drop_first {
            control.drop_slot_if_unusable(&self.config.slot).await?;
        }
        let made = create_new_slot(control, &mut client, &self.config, source_handle).await?;
        let base = made.max(from);
        let position = PostgresPosition {
            // A new slot has no earlier transaction.
            landmark: Some(landmark_at_start(base, made, 0)),
            ..PostgresPosition::at_lsn(server.system_identifier, server.timeline, base)
        };
        tracing::info!(slot = self.config.slot, position = %position, "replication slot created");
        // No checkpoint says anything about a reader of this slot.
        (self.client, self.past.has_checkpoint) = (Some(client), false);
        Ok(position)
    }

    /// Returns the position after the transactions without a publication, which begin at `from`.
    async fn skip_unpublished_log(&self, from: Lsn) -> Result<PostgresPosition, PostgresError> {
        let (mut client, server) = (self.reached.starter.connect().await?, &self.reached.starter.server);
        let base = find_readable_log(&mut client, &self.config, (from, server.log_end)).await;
        Ok(PostgresPosition {
            landmark: Some(Landmark::ChosenStart(base)),
            ..PostgresPosition::at_lsn(server.system_identifier, server.timeline, base)
        })
    }

    /// Returns the outboxes of earlier runs that the stream must watch, and the OIDs of those that the operator gives up.
    async fn watch_former_outboxes(
        &self,
        plan: &StartPlan,
        source_handle: &SourceHandle,
    ) -> Result<(WatchedOutboxes, Option<BTreeSet<u32>>), PostgresError> {
        let mut watched = WatchedOutboxes::default();
        if let Some(earlier) = &plan.wanted.last_run
            && (earlier.file.slot.as_ref()).is_some_and(|slot| slot.database_id == self.own_slot.database_id)
        {
            let (control, publication) = (&self.reached.control, &self.config.publication);
            watched = WatchedOutboxes::query(control, publication, earlier, &self.reader.patterns).await?;
        }
        let given_up = (plan.may_release_former_outbox).then(|| watched.stop_watching_reported_tables(source_handle));
        if !self.reader.is_temporary() {
            watched.warn_of_unpublished_tables();
        }
        Ok((watched, given_up))
    }

    /// Names this pipeline as the slot's reader. A failure does not stop the pipeline.
    pub(super) async fn register_as_slot_reader(&self, read_by: &Arc<ReaderIdentity>) {
        let (control, server) = (&self.reached.control, self.reached.starter.server.system_identifier);
        if let Err(error) = readers::record_slot_reader(control, &self.reader.name, server, read_by).await {
            log_failure!(
                warn,
                error = error,
                "the server does not show which pipeline reads the slot"
            );
        }
    }

    /// Adds new tables to the publication before the log's end is read, so that `--once` publishes their rows.
    async fn add_new_tables_to_publication(&self, request: &StreamRequest) -> Result<(), PostgresError> {
        let StreamRequest {
            report, source_handle, ..
        } = request;
        let adopter = TableAdopter {
            starter: &self.reached.starter,
            selector: &self.selector,
            report,
            source_handle,
        };
        let report_obstacles = |obstacles: Vec<Diagnosis>| {
            obstacles
                .into_iter()
                .for_each(|text| report.report_missed_events(source_handle, text));
        };
        Box::pin(adopter.run(report_obstacles)).await
    }
}
