//! Decides which slots and publications go with a removed pipeline, and drops them.
//!
//! A name in the pipeline file proves nothing. An object goes only if a record shows that tailpost created it, and nothing
//! shows another user.

use std::sync::Arc;

use async_trait::async_trait;
use tailpost_config::{PostgresSourceConfig, SourceConfig};
use tailpost_core::position::{Checkpoint, LogPosition, Lsn, Position, ReaderIdentity};
use tailpost_core::report::leftover::{Leftover, LeftoverKind, ReasonToKeep};
use tailpost_source::SourceError;
use tailpost_source::contract::{DatabaseLeftovers, DatabaseRemovalStep, OwnershipEvidence};
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::ReaderPast;
use tokio_postgres::error::SqlState;

use super::PostgresError;
use super::connection::control::{CREATION_LINE, SlotFacts, column_value, first_cell, quote_identifier};
use super::connection::server_choice::{ConnectedServer, UsableServerSearch};
use super::dev_slot::has_code;
use super::open_writers::{find_long_running_writer_xids, query_possibly_selected_oids};
use super::publication::PublicationCoverage;
use super::publication::readers::{SlotReader, forget_slot_reader, query_slot_readers};
use super::publication::remembered::{RememberedOutbox, WatchedOutboxes};
use super::start::ownership::SlotOwnershipCheck;

const NOT_CREATED: &str = "nothing shows that tailpost created it";

/// One change, on the connection that has found it to be safe.
struct PostgresRemovalStep {
    server: Arc<ConnectedServer>,
    change: DatabaseChange,
}

enum DatabaseChange {
    Statement(String),
    ForgetReader { publication: String },
}

#[async_trait]
impl DatabaseRemovalStep for PostgresRemovalStep {
    async fn run(&self) -> Result<(), SourceError> {
        let ConnectedServer { control, starter, .. } = &*self.server;
        match &self.change {
            DatabaseChange::Statement(statement) => {
                let statements =
                    format!("SET LOCAL lock_timeout = '10s'; SET LOCAL synchronous_commit = local; {statement}");
                Ok(control.execute("drop it", &statements).await?)
            }
            DatabaseChange::ForgetReader { publication } => {
                Ok(forget_slot_reader(control, publication, &starter.config.slot).await?)
            }
        }
    }
}

async fn connect(config: &PostgresSourceConfig) -> Result<ConnectedServer, PostgresError> {
    let config = Arc::new(config.clone());
    Ok(Box::pin(UsableServerSearch::new(&config)?.connect_to_next()).await?.0)
}

/// PostgreSQL drops a database's slots with it.
pub(crate) async fn is_database_dropped(config: &PostgresSourceConfig) -> bool {
    connect(config)
        .await
        .is_err_and(|error| has_code(&error, &SqlState::INVALID_CATALOG_NAME))
}

/// `None` for a position in another server's log.
fn lsn_if_same_server(position: &Position, server: &ConnectedServer) -> Option<Lsn> {
    match position.log_position() {
        LogPosition::Postgres(saved) if saved.system_identifier == server.starter.server.system_identifier => {
            Some(saved.base)
        }
        _ => None,
    }
}

pub(crate) async fn is_slot_idle(config: &PostgresSourceConfig, saved: &Checkpoint) -> Option<bool> {
    let server = connect(config).await.ok()?;
    lsn_if_same_server(saved, &server)?;
    let slot = server
        .control
        .query_slot(&saved.reader_identity()?.file.slot.as_ref()?.name)
        .await
        .ok()?;
    Some(slot.is_some_and(|slot| slot.active_pid.is_none()))
}

pub(crate) async fn list_former_outboxes_not_in_publication(
    config: &PostgresSourceConfig,
    saved: &ReaderIdentity,
) -> Result<Vec<String>, PostgresError> {
    let server = connect(config).await?;
    Ok(
        WatchedOutboxes::query(&server.control, &config.publication, saved, &saved.file.selected)
            .await?
            .unpublished,
    )
}

pub(crate) async fn has_publication_changed(
    config: &PostgresSourceConfig,
    saved: &ReaderIdentity,
) -> Result<bool, PostgresError> {
    let server = connect(config).await?;
    let selector = ChangeSelector::for_postgres(config);
    let coverage = PublicationCoverage::read(&server.control, config, &selector).await?;
    let revision = saved.file.slot.as_ref().and_then(|slot| slot.revision);
    Ok(coverage
        .describe_risk(revision, Some(&saved.file.selected), true)
        .is_some())
}

pub(crate) async fn find_objects_to_remove(
    config: &PostgresSourceConfig,
    evidence: OwnershipEvidence<'_>,
) -> Result<DatabaseLeftovers, PostgresError> {
    let server = Arc::new(connect(config).await?);
    let ownership = SlotOwnershipCheck {
        reader: evidence.reader,
        config,
        control: &server.control,
    };
    let mut readers = query_slot_readers(&server.control).await?;
    readers.retain(|reader| reader.system_identifier == server.starter.server.system_identifier);
    let planner = LeftoverRemovalPlanner {
        config,
        evidence,
        server: &server,
        readers,
    };
    let mut leftovers = DatabaseLeftovers::default();
    let mut other_user = None;
    if let Some(slot) = &server.slot {
        other_user = planner.other_user_of_slot(&config.slot, slot);
        if let Some(pid) = slot.active_pid.filter(|_| slot.confirmed.is_none()) {
            leftovers.reader = Some(format!(
                "pid {pid} is still creating slot `{}`. If no instance runs, end that with SELECT \
                 pg_terminate_backend({pid})",
                config.slot
            ));
        } else if let Some(pid) = slot.active_pid {
            match ownership
                .diagnose_busy_slot(pid, ReaderPast::of_command(evidence.saved.is_some()))
                .await
            {
                PostgresError::Ownership(_) => other_user = Some(format!("another pipeline reads it, as pid {pid}")),
                PostgresError::SlotBusy { application, .. } if evidence.saved.is_none() => {
                    other_user = Some(format!("`{application}` reads it, as pid {pid}"));
                }
                _ => leftovers.reader = Some(format!("pid {pid} reads slot `{}`", config.slot)),
            }
        }
        leftovers.may_hold_events = other_user.is_none();
        let risk = planner.reason_to_keep_main_slot(slot);
        leftovers
            .found
            .push(planner.plan_slot_removal(&config.slot, other_user.clone(), risk));
    }
    if leftovers.reader.is_none() {
        leftovers.risk = Box::pin(planner.reason_events_may_be_unpublished(other_user.as_deref())).await?;
        leftovers
            .unchecked
            .extend(planner.describe_outboxes_not_in_publication().await?);
    }
    let slot_stays = leftovers
        .found
        .first()
        .and_then(|slot| slot.removal.as_ref().err())
        .cloned();
    let replay_name = config.replay_slot_name();
    // The server would cut a longer name, and might then find the main slot.
    if replay_name.len() <= PostgresSourceConfig::MAX_SLOT
        && let Some(slot) = server.control.query_slot(&replay_name).await?
    {
        let other_user = planner.other_user_of_slot(&replay_name, &slot).or(other_user);
        let is_created = evidence.saved.is_some()
            && planner
                .own_slot_reader_records()
                .any(|own| own.retention.created_slots.replay);
        let risk = match &server.slot {
            _ if !is_created => Some(NOT_CREATED),
            Some(main) if planner.is_idle_and_ahead_of_checkpoint(main) => {
                Some("the new reader of the main slot may need it")
            }
            _ => None,
        };
        leftovers
            .found
            .push(planner.plan_slot_removal(&replay_name, other_user, risk));
    }
    leftovers
        .found
        .extend(planner.plan_publication_removals(slot_stays.as_ref()).await?);
    Ok(leftovers)
}

struct LeftoverRemovalPlanner<'a> {
    config: &'a PostgresSourceConfig,
    evidence: OwnershipEvidence<'a>,
    server: &'a Arc<ConnectedServer>,
    /// The last reader of each slot on this server.
    readers: Vec<SlotReader>,
}

impl LeftoverRemovalPlanner<'_> {
    fn build_removal_step(&self, change: DatabaseChange) -> Box<dyn DatabaseRemovalStep> {
        Box::new(PostgresRemovalStep {
            server: Arc::clone(self.server),
            change,
        })
    }

    fn is_this_pipeline(&self, reader: &SlotReader) -> bool {
        let own = self.evidence.reader;
        // After `position set --selection`, the server has the earlier patterns until the next run.
        let saved = self.evidence.saved.and_then(Checkpoint::reader_identity);
        let mut own_patterns = saved
            .iter()
            .flat_map(|saved| &saved.selection.replaced)
            .chain([&own.patterns]);
        reader.pipeline == own.name
            && reader.slot() == self.config.slot
            && own_patterns.any(|own| reader.read_by.file.selected.overlaps(own))
    }

    /// The facts that this pipeline has recorded about the file's slot, in its checkpoint and on the server.
    fn own_slot_reader_records(&self) -> impl Iterator<Item = &Arc<ReaderIdentity>> {
        let on_server = self
            .readers
            .iter()
            .filter(|reader| self.is_this_pipeline(reader))
            .map(|reader| &reader.read_by);
        let records = on_server.chain(self.evidence.saved.and_then(Checkpoint::reader_identity));
        records.filter(|read_by| {
            read_by
                .file
                .slot
                .as_ref()
                .is_some_and(|slot| slot.name == self.config.slot)
        })
    }

    fn saved_lsn(&self) -> Option<Lsn> {
        lsn_if_same_server(self.evidence.saved?, self.server)
    }

    /// The name of a pipeline in the same directory that may read this database, and whose source fits the condition.
    fn find_sibling_pipeline(&self, uses: impl Fn(&PostgresSourceConfig) -> bool) -> Option<&String> {
        self.evidence.neighbours.iter().find_map(|neighbour| {
            let SourceConfig::Postgres(other) = &neighbour.pipeline.source else {
                return None;
            };
            let is_elsewhere = neighbour.has_all_values
                && other
                    .dsn
                    .config
                    .get_dbname()
                    .is_some_and(|name| name != self.server.database);
            (!is_elsewhere && uses(other)).then_some(&neighbour.pipeline.name)
        })
    }

    fn other_user_of_slot(&self, name: &str, slot: &SlotFacts) -> Option<String> {
        if slot.database.as_ref() != Some(&self.server.database) || slot.plugin.as_deref() != Some("pgoutput") {
            return Some("it belongs to another database or program".to_owned());
        }
        let last_reader = self
            .readers
            .iter()
            .find(|reader| reader.slot() == name && !self.is_this_pipeline(reader));
        let user = last_reader
            .map(|reader| &reader.pipeline)
            .or_else(|| self.renamed_pipeline_using_slot(name));
        user.or_else(|| self.find_sibling_pipeline(|other| other.slot == name))
            .map(|user| format!("pipeline `{user}` uses it"))
    }

    /// A renamed pipeline has the checkpoint before it has read the slot.
    fn renamed_pipeline_using_slot(&self, name: &str) -> Option<&String> {
        let successor = self.evidence.traces.iter().find(|trace| {
            let marked_slot = trace.read_by.as_ref().and_then(|read_by| read_by.file.slot.as_ref());
            let reached = trace
                .position()
                .and_then(|position| lsn_if_same_server(position, self.server));
            trace.pipeline != self.evidence.reader.name
                && marked_slot.is_some_and(|slot| slot.name == name)
                && reached.is_some()
                && reached >= self.saved_lsn()
        });
        successor.map(|trace| &trace.pipeline)
    }

    async fn reason_events_may_be_unpublished(
        &self,
        other_user: Option<&str>,
    ) -> Result<Option<String>, PostgresError> {
        let (name, Some(saved)) = (&self.config.slot, self.saved_lsn()) else {
            return Ok(None);
        };
        let Some(slot) = &self.server.slot else {
            return Ok(Some(format!(
                "slot `{name}` is gone; `tailpost check` says how to recover its events"
            )));
        };
        let is_ahead = slot.confirmed > Some(saved);
        if let Some(user) = other_user {
            let was_read_by_other = self
                .readers
                .iter()
                .any(|reader| reader.slot() == name && !self.is_this_pipeline(reader));
            let is_taken_over = slot.active_pid.is_some()
                || (is_ahead && was_read_by_other)
                || self.renamed_pipeline_using_slot(name).is_some();
            return Ok((!is_taken_over).then(|| format!(
                "slot `{name}` stays because {user}, but this pipeline has its newest checkpoint; after a renaming, run the \
                 new file once, remove the old name, and delete the old file"
            )));
        }
        if is_ahead {
            return Ok(Some(format!(
                "slot `{name}` is ahead of the checkpoint; check --state-dir"
            )));
        }
        let selector = ChangeSelector::for_postgres(self.config);
        let coverage = PublicationCoverage::read(&self.server.control, self.config, &selector).await?;
        let tables = coverage.tables_awaiting_copy().join(", ");
        if !tables.is_empty() {
            return Ok(Some(format!("only the pipeline's next run reads the rows of {tables}")));
        }
        let table_ids = [coverage.selected_table_ids(), self.outbox_oids_from_checkpoint()].concat();
        let table_ids = query_possibly_selected_oids(&self.server.control, table_ids, &selector).await?;
        let writers =
            find_long_running_writer_xids(&self.server.control, &table_ids, selector.selects_any_message_prefix())
                .await?;
        if let Some(xid) = writers.first() {
            return Ok(Some(format!(
                "transaction {xid} is still open, and may have written events"
            )));
        }
        let Some(read_by) = self.evidence.saved.and_then(Checkpoint::reader_identity) else {
            return Ok(None);
        };
        let revision = read_by.file.slot.as_ref().and_then(|slot| slot.revision);
        let narrowed = self.evidence.describe_deselected_patterns();
        Ok(narrowed.or_else(|| coverage.describe_risk(revision, Some(&read_by.file.selected), true)))
    }

    fn outbox_oids_from_checkpoint(&self) -> Vec<u32> {
        let read_by = self.evidence.saved.and_then(Checkpoint::reader_identity);
        read_by
            .iter()
            .flat_map(|read_by| &read_by.outboxes.outbox_ids)
            .copied()
            .collect()
    }

    /// The log has no rows of a former outbox that has left the publication.
    async fn describe_outboxes_not_in_publication(&self) -> Result<Option<String>, PostgresError> {
        let ids = self.outbox_oids_from_checkpoint();
        let tables = RememberedOutbox::query_by_ids(&self.server.control, &ids, &self.config.publication).await?;
        let unpublished = tables.into_iter().filter(|table| !table.is_published);
        let mut names = Vec::from_iter(unpublished.map(|table| table.name));
        names.sort();
        let names = names.join("`, `");
        Ok((!names.is_empty())
            .then(|| format!("whether these outboxes got events after they left the publication: `{names}`")))
    }

    fn reason_to_keep_main_slot(&self, slot: &SlotFacts) -> Option<&'static str> {
        if !self
            .own_slot_reader_records()
            .any(|own| own.retention.created_slots.main)
        {
            return Some(NOT_CREATED);
        }
        if self.saved_lsn().is_none() {
            return Some("no checkpoint shows that it is still the pipeline's slot; check --state-dir");
        }
        self.is_idle_and_ahead_of_checkpoint(slot)
            .then_some("it is ahead of the checkpoint, so somebody else has read it or created it anew")
    }

    fn is_idle_and_ahead_of_checkpoint(&self, slot: &SlotFacts) -> bool {
        slot.active_pid.is_none() && slot.confirmed > self.saved_lsn()
    }

    fn plan_slot_removal(
        &self,
        name: &str,
        other_user: Option<String>,
        risk: Option<&str>,
    ) -> Leftover<Box<dyn DatabaseRemovalStep>> {
        let statement = format!("SELECT pg_drop_replication_slot('{name}');");
        let removal = match (other_user, risk) {
            (Some(user), _) => Err(ReasonToKeep::still_needed(user)),
            (None, Some(risk)) => Err(ReasonToKeep::needs_manual_removal(risk, statement)),
            (None, None) => Ok(self.build_removal_step(DatabaseChange::Statement(statement))),
        };
        Leftover::new(LeftoverKind::Slot, format!("slot `{name}`"), removal)
    }

    /// The file's publication, and the pipeline's trace on each publication that stays.
    async fn plan_publication_removals(
        &self,
        slot_stays: Option<&ReasonToKeep>,
    ) -> Result<Vec<Leftover<Box<dyn DatabaseRemovalStep>>>, PostgresError> {
        const ACTION: &str = "read the publications";
        let sql = "SELECT pubname::text, coalesce(obj_description(oid, 'pg_publication'), ''), \
                   pg_has_role(pubowner, 'USAGE') AND NOT pg_is_in_recovery() FROM pg_publication ORDER BY 1";
        let mut found = Vec::new();
        for row in self.server.control.query_rows(ACTION, sql, &[]).await? {
            let (name, comment): (&str, &str) = (column_value(&row, 0, ACTION)?, column_value(&row, 1, ACTION)?);
            let may_change: bool = column_value(&row, 2, ACTION)?;
            let mut stays = true;
            if name == self.config.publication {
                let removal = self.decide_publication_removal(comment, may_change, slot_stays).await?;
                stays = removal.is_err();
                found.push(Leftover::new(
                    LeftoverKind::Publication,
                    format!("publication `{name}`"),
                    removal,
                ));
            }
            let has_trace = comment
                .lines()
                .filter_map(SlotReader::parse)
                .any(|reader| self.is_this_pipeline(&reader));
            // The trace protects a slot for as long as that slot exists.
            if has_trace && stays && slot_stays.is_none() {
                let removal = if may_change {
                    Ok(self.build_removal_step(DatabaseChange::ForgetReader {
                        publication: name.to_owned(),
                    }))
                } else {
                    Err(ReasonToKeep::still_needed(
                        "only the owner can change it, on the primary",
                    ))
                };
                found.push(Leftover::new(
                    LeftoverKind::Mark,
                    format!("the pipeline's line in the comment on publication `{name}`"),
                    removal,
                ));
            }
        }
        Ok(found)
    }

    async fn decide_publication_removal(
        &self,
        comment: &str,
        may_change: bool,
        slot_stays: Option<&ReasonToKeep>,
    ) -> Result<Result<Box<dyn DatabaseRemovalStep>, ReasonToKeep>, PostgresError> {
        let name = &self.config.publication;
        let reader = comment
            .lines()
            .filter_map(SlotReader::parse)
            .find(|reader| !self.is_this_pipeline(reader));
        let user = reader
            .as_ref()
            .map(|reader| &reader.pipeline)
            .or_else(|| self.find_sibling_pipeline(|other| other.publication == *name));
        if let Some(user) = user {
            return Ok(Err(ReasonToKeep::still_needed(format!("pipeline `{user}` uses it"))));
        }
        let statement = format!("DROP PUBLICATION {};", quote_identifier(name));
        let risk = match slot_stays {
            Some(kept) if kept.statement.is_none() => {
                return Ok(Err(ReasonToKeep::still_needed("the slot's reader may use it")));
            }
            _ if !comment.lines().any(|line| line == CREATION_LINE) => NOT_CREATED.to_owned(),
            Some(_) => "the slot stays, and needs it".to_owned(),
            None if !may_change => "only the owner can drop it, on the primary".to_owned(),
            None => match self.query_slot_with_unknown_reader().await? {
                Some(slot) => format!("the unknown reader of slot `{slot}` may use it"),
                None => return Ok(Ok(self.build_removal_step(DatabaseChange::Statement(statement)))),
            },
        };
        Ok(Err(ReasonToKeep::needs_manual_removal(risk, statement)))
    }

    /// The server does not record which publication a slot is read with. Only tailpost's traces tell that.
    async fn query_slot_with_unknown_reader(&self) -> Result<Option<String>, PostgresError> {
        const ACTION: &str = "list the replication slots";
        let sql = "SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database() \
                   AND plugin = 'pgoutput' AND NOT (temporary AND starts_with(slot_name, 'tailpost_')) ORDER BY 1)";
        let slots: Vec<String> = first_cell(&self.server.control.query_rows(ACTION, sql, &[]).await?, ACTION)?;
        let is_known = |slot: &str| slot == self.config.slot || self.readers.iter().any(|reader| reader.slot() == slot);
        Ok(slots
            .into_iter()
            .find(|slot| !is_known(slot) && !slot.strip_suffix("_replay").is_some_and(is_known)))
    }
}
