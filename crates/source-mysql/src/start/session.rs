//! The steps of one connection to a MySQL or MariaDB server.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::{BinlogDumpConnection, MysqlClient};
use tailpost_clients::password::MYSQL_ACCESS_DENIED;
use tailpost_config as config;
use tailpost_config::{CheckpointConfig, MysqlStart};
use tailpost_core::event::SelectedAs;
use tailpost_core::position::{Checkpoint, History, MysqlBase, MysqlPosition, Position};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, RecoveryAction, diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;
use tailpost_source::contract::StreamRequest;
use tailpost_source::ownership::EarlierRuns;
use tailpost_source::start::{
    FirstStartAnswer, LogServer, ReadTerms, ReaderPast, ReaderProfile, StartObstacle, StartPlan, WantedPosition,
    WantedStart,
};
use tailpost_source::table_coverage::renamed_outboxes::RenamedOutboxes;
use tailpost_source::{LogChannel, PositionOrTraces, SourceError};
use tailpost_table_access::comparison::{ComparisonStart, RowComparison};

use super::binlog_mismatch::find_binlog_mismatch;
use super::earlier_runs::{drop_unrelated_traces, first_start_notice};
use super::given_position::{describe_start_point, locate_start};
use super::setup::{
    continue_history, explain_binlog_mismatch, find_resume_position, other_server_error, replace_checkpoint,
};
use crate::assemble::GtidSwitch;
use crate::connection::dump;
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::{Flavor, MysqlServerInfo};
use crate::error::MysqlError;
use crate::history::InitialTableDefinition;
use crate::history::schema::SchemaConnection;
use crate::monitor;
use crate::monitor::coverage;
use crate::monitor::coverage::ListedTable;
use crate::monitor::lock::{LockConnection, PipelineLock};
use crate::reading::read_binlog;
use crate::sql::ddl::fold_name_case;
use crate::table_access::StreamedServer;

/// The server sends a heartbeat after this much time without an event.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of tables whose columns are queried at the start. Other tables are looked up at their first row.
const MAX_SEEDS: usize = 64;

/// A server, and the pipeline that wants to read it.
pub struct BinlogServer {
    pub(crate) config: Arc<config::MysqlSourceConfig>,
    pub(crate) reader: Arc<ReaderProfile>,
    pub(crate) endpoint: MysqlEndpoint,
    pub(crate) control: LockConnection,
    /// The facts are `None` until a step needs them.
    facts: Option<Arc<MysqlServerInfo>>,
}

/// A started binlog stream, with the facts that were gathered while opening it.
pub struct OpenBinlog {
    pub(crate) dump: BinlogDumpConnection,
    pub(crate) facts: Arc<MysqlServerInfo>,
    pub(crate) position: MysqlPosition,
    pub(crate) history: History,
    pub(crate) left_out: Scope,
    pub(crate) renamed_outboxes: RenamedOutboxes,
    pub(crate) comparison: RowComparison,
    /// The selected tables' definitions from information_schema, or `None` if the server logs column names.
    pub(crate) seeds: Option<Vec<InitialTableDefinition>>,
    pub(crate) gtid_switch: Option<GtidSwitch>,
}

impl BinlogServer {
    pub(crate) async fn connect(
        config: &Arc<config::MysqlSourceConfig>,
        reader: &Arc<ReaderProfile>,
    ) -> Result<Self, MysqlError> {
        let (endpoint, client) =
            MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
        Ok(Self::new(config, reader, endpoint, client))
    }

    pub(crate) fn new(
        config: &Arc<config::MysqlSourceConfig>,
        reader: &Arc<ReaderProfile>,
        endpoint: MysqlEndpoint,
        client: MysqlClient,
    ) -> Self {
        Self {
            config: Arc::clone(config),
            reader: Arc::clone(reader),
            endpoint,
            control: LockConnection::new(reader, client),
            facts: None,
        }
    }

    async fn facts(&mut self) -> Result<Arc<MysqlServerInfo>, MysqlError> {
        Ok(Arc::clone(match &mut self.facts {
            Some(facts) => facts,
            unknown => unknown.insert(Arc::new(MysqlServerInfo::query(&mut self.control.client).await?)),
        }))
    }
}

#[async_trait]
impl LogServer for BinlogServer {
    type Position = MysqlPosition;
    type Start = MysqlPosition;
    type Stream = OpenBinlog;

    async fn recognise(&mut self, saved: &MysqlPosition) -> Result<Option<StartObstacle>, SourceError> {
        let facts = self.facts().await?;
        if saved.server.is_same(&facts.identity) {
            return Ok(None);
        }
        Ok(other_server_error(saved, &facts).map(StartObstacle::Gap))
    }

    async fn lock(&mut self, past: ReaderPast, _log: &LogChannel) -> Result<(), SourceError> {
        let acquired = self.control.acquire(&self.reader, past).await;
        // A holder that may not share this instance's checkpoint could begin unseen. A takeover must not skip its events.
        let may_begin_unseen = match acquired {
            Err(MysqlError::InUse { .. }) => {
                (self.reader.pipeline()).is_some_and(|own| own.checkpoint == CheckpointConfig::File)
            }
            Err(MysqlError::LockBusy { .. }) => true,
            _ => false,
        };
        if may_begin_unseen && self.config.start == MysqlStart::Latest {
            self.reader.note_run_of_other_instance();
        }
        Ok(acquired?)
    }

    async fn await_checkpoint(
        &mut self,
        loading: BoxFuture<'_, Result<PositionOrTraces, SourceError>>,
        _request: &StreamRequest,
    ) -> Result<PositionOrTraces, SourceError> {
        self.facts = None;
        let kept = self.keep_lock_during(loading).await;
        kept.map_err(|lost| SourceError::TakenOver(Box::new(lost)))?
    }

    async fn compare_traces(&mut self, runs: &mut EarlierRuns) -> Result<Option<StartObstacle>, SourceError> {
        let comparing = Box::pin(drop_unrelated_traces(runs, &self.reader, &self.endpoint));
        self.control.keep_alive_during(comparing).await??;
        Ok(None)
    }

    async fn prepare(&mut self, wanted: &WantedStart, request: &StreamRequest) -> Result<(), SourceError> {
        if !request.again {
            let facts = self.facts().await?;
            require_supported_binlog_format(&self.config, &facts)?;
        }
        let is_stated = matches!(self.config.start, MysqlStart::Gtid(_) | MysqlStart::File { .. });
        if is_stated && wanted.kept_checkpoint().is_none() {
            warn_of_prepared_xa(&mut self.control.client).await;
        }
        Ok(())
    }

    async fn check_wanted(
        &mut self,
        wanted: &WantedStart,
        findings: &mut Vec<Finding>,
    ) -> Result<ControlFlow<()>, SourceError> {
        let past = ReaderPast::of_command(wanted.checkpoint.is_some() && wanted.continued_from.is_none());
        let lock = PipelineLock::for_pipeline(&self.reader);
        // A server that refuses locks has its own finding.
        if let Ok(Some(error)) = lock
            .error_if_held_by_other(&mut self.control.client, &self.reader, past)
            .await
        {
            match error.recovery_action() {
                RecoveryAction::Halt => return Err(error.into()),
                RecoveryAction::WaitForReader => findings.push(Finding::warning("lock", error.diagnosis())),
                _ if !past.has_checkpoint => {
                    let text =
                        diagnosis!("this instance has no checkpoint, but another instance of this pipeline is running")
                            .with_remedy("set `spec.checkpoint` of both to Kafka or to one shared store");
                    findings.push(Finding::warning("checkpoint", text));
                    return Ok(ControlFlow::Break(()));
                }
                _ => {}
            }
        }
        if let Some(place) = &wanted.continued_from {
            let text = format!("none, but the pipeline has run before: it continues from its last one in {place}");
            findings.push(Finding::warning("checkpoint", text));
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn inspect(
        &mut self,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<(MysqlPosition, History), SourceError> {
        let facts = self.facts().await?;
        let saved = wanted.kept_checkpoint().zip(wanted.saved_position::<MysqlPosition>());
        let mut start = replace_checkpoint(wanted.position, saved.is_some(), wanted.is_refused, &self.config.start);
        if let Some((checkpoint, saved)) = saved.filter(|_| wanted.position != WantedPosition::LogEnd) {
            let searching = Box::pin(find_binlog_mismatch(&self.endpoint, &facts, &saved));
            if let Some(mismatch) = self.control.keep_alive_during(searching).await?? {
                let (gap, behind_gap) = explain_binlog_mismatch(&saved, &facts, mismatch);
                gaps.push(gap.into());
                start = Some(behind_gap);
            } else if start.is_none() {
                let position = find_resume_position(&saved, &facts, gaps)?;
                if !gaps.is_empty() || wanted.position == WantedPosition::Next {
                    return Ok((position, continue_history(&saved, &facts, checkpoint.history.clone())));
                }
            }
        }
        // If a refill's gap does not show here, only the server has seen it, when it refused to stream.
        let start = start.unwrap_or(MysqlStart::Earliest);
        Ok((
            locate_start(&mut self.control.client, &facts, &start).await?,
            History::default(),
        ))
    }

    async fn open(
        &mut self,
        position: &MysqlPosition,
        plan: &StartPlan,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(OpenBinlog, Checkpoint), SourceError> {
        let facts = self.facts().await?;
        let (config, reader, endpoint, control) = (&self.config, &self.reader, &self.endpoint, &mut self.control);
        let (name_case, mut position) = (facts.variables.name_case(), position.clone());
        position.mark.galera_node = config.galera_node.as_deref().map(Into::into);
        let gtid_switch = match (&position.base, facts.flavor) {
            (MysqlBase::File(_), Flavor::Mysql) => {
                monitor::query_executed_gtids_and_log_end(&mut control.client).await?
            }
            _ => None,
        };
        let (mut coverage, tables) =
            coverage::check_selected_tables(&mut control.client, config, &facts.variables).await?;
        let mut seeds = None;
        if !facts.variables.logs_column_names() {
            let querying = Box::pin(query_missing_table_definitions(endpoint, tables, &position, name_case));
            seeds = Some(control.keep_alive_during(querying).await??);
        }
        let dump = Box::pin(start_dump(
            endpoint,
            config.server_id,
            facts.flavor,
            &position,
            request.stall_timeout,
        ))
        .await?;
        if let Some(refusal) = coverage
            .refusal
            .take()
            .filter(|_| !request.again && !reader.is_temporary())
        {
            return Err(MysqlError::UnfitOutbox(refusal).into());
        }
        request.report.report_coverage_changes(&log.source_handle, coverage);
        log.batches
            .reset_checkpoint_echo_filter(!config.state_tables.is_empty());
        if plan.wanted.may_skip_unusable_events {
            request.accepted.0.get_or_init(|| facts.binlog_end());
        }
        let mut history = plan.history.clone();
        let mut renamed_outboxes =
            RenamedOutboxes::resume(plan, &reader.patterns, NameCase::Insensitive, &log.source_handle);
        renamed_outboxes.store_in(&mut history.reader);
        let mut start = history.at(Position::Mysql(Box::new(
            position.clone().rewind_to_safe_start_offset(),
        )));
        let comparison_start = ComparisonStart {
            reader,
            plan,
            database: Arc::new(StreamedServer {
                config: Arc::clone(config),
                endpoint: endpoint.clone(),
            }),
            report: &request.report,
            name_case,
            log_end: facts.binlog_end().log_coordinates(),
            moments: Vec::new(),
        };
        let open = OpenBinlog {
            comparison: RowComparison::prepare(&mut start, comparison_start, log),
            left_out: plan.left_out.clone(),
            dump,
            facts,
            position,
            history,
            renamed_outboxes,
            seeds,
            gtid_switch,
        };
        Ok((open, start))
    }

    async fn describe_first_start(
        &mut self,
        position: &MysqlPosition,
        _wanted: &WantedStart,
    ) -> Result<FirstStartAnswer, SourceError> {
        let facts = self.facts().await?;
        let (reader, endpoint, start) = (&self.reader, &self.endpoint, &self.config.start);
        let describing = async {
            Ok(FirstStartAnswer {
                point: describe_start_point(endpoint, start, &facts).await?,
                notice: Some(first_start_notice(reader, endpoint, start, position).await),
            })
        };
        self.control.keep_alive_during(Box::pin(describing)).await?
    }

    async fn keep_lock_during<T: Send>(&mut self, work: BoxFuture<'_, T>) -> Result<T, SourceError> {
        Ok(self.control.keep_alive_during(work).await?)
    }

    async fn announce_start(&mut self, _open: &mut OpenBinlog, _owes_rows: bool) -> Result<(), SourceError> {
        Ok(self.control.announce_position().await?)
    }

    async fn fall_back(self, error: SourceError, log: &LogChannel) -> Result<Self, SourceError> {
        Err(suspect_takeover_if_lock_lost(error, log))
    }

    async fn read(
        self,
        open: OpenBinlog,
        terms: ReadTerms,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        let result = Box::pin(read_binlog(self, open, terms, request, log)).await;
        result.map_err(|error| suspect_takeover_if_lock_lost(error, log))
    }
}

/// After a lost lock, another instance may have taken over the in-flight records, and our start position may be out of date.
fn suspect_takeover_if_lock_lost(error: SourceError, log: &LogChannel) -> SourceError {
    match error.own() {
        Some(MysqlError::LockLost { .. }) if log.may_have_stale_checkpoint() => SourceError::TakenOver(Box::new(error)),
        _ => error,
    }
}

async fn start_dump(
    endpoint: &MysqlEndpoint,
    server_id: u32,
    flavor: Flavor,
    position: &MysqlPosition,
    stall_timeout: Duration,
) -> Result<BinlogDumpConnection, MysqlError> {
    let mut replication = endpoint.connect().await?;
    for statement in dump::session_setup_statements(flavor, position.stream_start().0, stall_timeout) {
        replication
            .query("prepare the connection for reading the binlog", &statement)
            .await?;
    }
    register_as_replica(&mut replication, server_id).await?;
    let command = dump::build_binlog_dump_command(server_id, position.stream_start());
    Ok(replication.start_binlog_dump(&command).await?)
}

/// Queries the definitions of the selected tables whose columns are not in the position yet, outboxes first.
async fn query_missing_table_definitions(
    endpoint: &MysqlEndpoint,
    mut tables: Vec<ListedTable>,
    position: &MysqlPosition,
    case: NameCase,
) -> Result<Vec<InitialTableDefinition>, MysqlError> {
    tables.sort_by_key(|table| table.selection != Some(SelectedAs::Outbox));
    let names = tables
        .iter()
        .take(MAX_SEEDS)
        .map(|table| fold_name_case(&table.full_name(), case));
    let names: BTreeSet<_> = names
        .filter(|name| position.tables.as_ref().is_none_or(|kept| !kept.contains_key(name)))
        .collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut catalog = SchemaConnection::connect(endpoint).await?;
    let names = catalog.leave_out_locked_tables(&names).await?;
    let snapshot = catalog.query_table_definitions(&names).await?;
    catalog.close().await;
    let seeds = snapshot
        .tables
        .into_iter()
        .map(|(name, present)| InitialTableDefinition {
            name,
            table: present.table,
            from: snapshot.from,
            to: snapshot.to,
        });
    Ok(seeds.collect())
}

/// Registers the connection as a replica.
///
/// # Errors
/// Fails if the user may not replicate, or if the command fails for another reason.
pub(crate) async fn register_as_replica(client: &mut MysqlClient, server_id: u32) -> Result<(), MysqlError> {
    let registered = client
        .run_command_expecting_ok(
            "register as a replica",
            &dump::build_register_replica_command(server_id),
        )
        .await;
    registered.map_err(|error| match error {
        // Here "access denied" does not mean a failed login. It means that the replication privilege is missing.
        MysqlClientError::Server { source, .. } if source.code == MYSQL_ACCESS_DENIED => MysqlError::MayNotReplicate {
            code: source.code,
            message: source.message,
        },
        error => error.into(),
    })
}

/// Checks that the server's global binlog format settings are usable. Applications can override them per connection, so
/// each row is checked too.
fn require_supported_binlog_format(
    config: &config::MysqlSourceConfig,
    facts: &MysqlServerInfo,
) -> Result<(), MysqlError> {
    // `binlog_format` is deprecated. A server without this setting supports only row format.
    if let Some(found) = facts.variables.get("binlog_format").filter(|format| *format != "ROW") {
        return Err(MysqlError::BinlogFormat {
            found: found.to_owned(),
            hosting: facts.variables.hosting(),
        });
    }
    match facts.variables.get("binlog_row_image") {
        Some(found) if !is_full_row_image(found) && !config.outbox.is_empty() => Err(MysqlError::RowImage {
            found: found.to_owned(),
            hosting: facts.variables.hosting(),
        }),
        _ => Ok(()),
    }
}

/// Whether this `binlog_row_image` gives all columns of a new row. MariaDB's FULL_NODUP omits only columns that an
/// UPDATE did not change, and the old row has those.
pub(crate) fn is_full_row_image(row_image: &str) -> bool {
    matches!(row_image, "FULL" | "FULL_NODUP")
}

/// Warns about XA transactions that are already prepared. Their rows were logged at XA PREPARE, so a start later in the
/// binlog misses them even if they commit afterwards.
async fn warn_of_prepared_xa(client: &mut MysqlClient) {
    match client.query("list prepared XA transactions", "XA RECOVER").await {
        Ok(prepared) if !prepared.is_empty() => tracing::warn!(
            transactions = prepared.len(),
            "the server has prepared XA transactions; the rows that they wrote before `start` are not published, \
             even if the transactions commit later"
        ),
        Ok(_) => {}
        // On MySQL, XA RECOVER needs an extra privilege, so a failure is expected.
        Err(error) => {
            log_failure!(
                debug,
                error = error,
                "cannot check the server for prepared XA transactions"
            );
        }
    }
}
