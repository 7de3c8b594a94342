//! Opens a binlog stream: chooses the server, takes the lock, checks the settings and decides the start position.

use std::collections::BTreeSet;
use std::time::Duration;

use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::{BinlogDumpConnection, MysqlClient};
use tailpost_clients::password::MYSQL_ACCESS_DENIED;
use tailpost_config as config;
use tailpost_config::{CheckpointConfig, MysqlStart};
use tailpost_core::event::SelectedAs;
use tailpost_core::position::{BinlogCoordinates, History, MysqlBase, MysqlPosition};
use tailpost_core::report::{Diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_source::table_coverage::TableCoverageResult;
use tailpost_source::{LogChannel, PipelineIdentity, RecoveryOverride, SourceOptions};

use super::binlog_mismatch;
use super::ownership::BinlogOwnershipCheck;
use super::setup::{plan_start, plan_start_after_binlog_mismatch};
use crate::assemble::GtidSwitch;
use crate::connection::dump;
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::{Flavor, MysqlServerInfo, query_gtids_at, require_event_start_at_offset};
use crate::error::MysqlError;
use crate::history::InitialTableDefinition;
use crate::history::schema::SchemaConnection;
use crate::monitor;
use crate::monitor::coverage;
use crate::monitor::coverage::ListedTable;
use crate::monitor::lock::{HeldLock, PipelineLock};
use crate::sql::ddl::fold_name_case;

/// The server sends a heartbeat after this much time without an event.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of tables whose columns are queried at the start. Other tables are looked up at their first row.
const MAX_SEEDS: usize = 64;

/// A started binlog stream, with its lock and the facts gathered while opening it.
#[derive(Debug)]
pub(crate) struct MysqlConnection {
    pub(crate) held: HeldLock,
    pub(crate) started: BinlogDumpConnection,
    pub(crate) endpoint: MysqlEndpoint,
    pub(crate) facts: MysqlServerInfo,
    pub(crate) position: MysqlPosition,
    pub(crate) history: History,
    /// A description of the gap in the binlog that the operator accepted, if any.
    pub(crate) gap: Option<Diagnosis>,
    /// The end of the binlog when the stream started.
    pub(crate) log_end: BinlogCoordinates,
    pub(crate) comparison: TableCoverageResult,
    /// The selected tables' definitions from information_schema, or `None` if the server logs column names.
    pub(crate) seeds: Option<Vec<InitialTableDefinition>>,
    pub(crate) gtid_switch: Option<GtidSwitch>,
}

/// A server on which this instance holds the pipeline's lock.
#[derive(Debug)]
pub(crate) struct LockedServer {
    pub(crate) held: HeldLock,
    pub(crate) endpoint: MysqlEndpoint,
}

/// Connects and takes the lock that keeps other instances of the pipeline out.
///
/// # Errors
/// Returns [`MysqlError::InUse`] if another instance holds the lock. A foreign checkpoint is refused before the lock is
/// taken, because its own pipeline needs that lock.
pub(crate) async fn connect_and_lock(
    config: &config::MysqlSourceConfig,
    identity: &PipelineIdentity,
    recovery: RecoveryOverride,
    log: &LogChannel,
) -> Result<LockedServer, MysqlError> {
    let (endpoint, mut client) =
        MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    let ownership_check = BinlogOwnershipCheck {
        identity,
        endpoint: &endpoint,
    };
    let asking = &mut client;
    identity
        .check_checkpoint_owner_once(log, move |saved| {
            ownership_check.reject_other_pipelines_checkpoint(asking, saved, recovery)
        })
        .await?;
    let held = PipelineLock::for_pipeline(identity)
        .acquire(client, identity, identity.has_checkpoint(log))
        .await;
    // A holder that may not share this instance's checkpoint could begin unseen. A takeover must not skip its events.
    let may_begin_unseen = match held {
        Err(MysqlError::InUse { .. }) => identity
            .pipeline()
            .is_some_and(|own| own.checkpoint == CheckpointConfig::File),
        Err(MysqlError::LockBusy { .. }) => true,
        _ => false,
    };
    if may_begin_unseen && config.start == MysqlStart::Latest {
        identity.note_run_of_other_instance();
    }
    Ok(LockedServer { held: held?, endpoint })
}

/// Decides the start position and starts the binlog stream.
///
/// `refused` is the server's error from the previous attempt, if the operator accepted such a gap with `--accept-gap`.
pub(crate) async fn open_binlog_stream(
    config: &config::MysqlSourceConfig,
    locked: LockedServer,
    (from, history): (Option<&MysqlPosition>, History),
    options: SourceOptions,
    refused: Option<&MysqlError>,
) -> Result<MysqlConnection, MysqlError> {
    let LockedServer { mut held, endpoint } = locked;
    let control = &mut held.client;
    // Query the server only after reading the checkpoint. The previous instance may have saved a position that is newer
    // than an earlier answer.
    let facts = MysqlServerInfo::query(control).await?;
    if !options.again {
        require_supported_binlog_format(config, &facts)?;
    }
    let fresh = from.is_none() || options.recovery == RecoveryOverride::FromSlot;
    if fresh && matches!(config.start, MysqlStart::Gtid(_) | MysqlStart::File { .. }) {
        warn_of_prepared_xa(control).await;
    }
    let start_place = match &config.start {
        MysqlStart::File { file, position } if fresh => Some(BinlogCoordinates {
            file: file.as_str().into(),
            pos: *position,
        }),
        _ => None,
    };
    let mismatch = match from.filter(|_| !fresh && !options.recovery.refills_up_to_end_of_log()) {
        Some(saved) => {
            held.keep_alive_during(binlog_mismatch::find_binlog_mismatch(&endpoint, &facts, saved))
                .await??
        }
        None => None,
    };
    let unread_from = mismatch.as_ref().and_then(|mismatch| mismatch.unread_from.as_ref());
    let start_gtids = match (start_place.as_ref().or(unread_from), facts.flavor) {
        (Some(place), Flavor::Mariadb) => query_gtids_at(&mut held.client, place).await?,
        _ => None,
    };
    let mut plan = match from.zip(mismatch) {
        Some((saved, mismatch)) => {
            plan_start_after_binlog_mismatch(saved, &facts, mismatch, start_gtids.as_ref(), options.recovery)?
        }
        None => plan_start(
            from,
            &facts,
            &config.start,
            start_gtids.as_ref(),
            options.recovery,
            refused,
        )?,
    };
    plan.position.mark.galera_node = config.galera_node.as_deref().map(Into::into);
    let control = &mut held.client;
    if let (Some(place), Flavor::Mysql) = (start_place, facts.flavor) {
        require_event_start_at_offset(control, place).await?;
    }
    let gtid_switch = match (&plan.position.base, facts.flavor) {
        (MysqlBase::File(_), Flavor::Mysql) => monitor::query_executed_gtids_and_log_end(control).await?,
        _ => None,
    };
    let (comparison, tables) = coverage::check_selected_tables(control, config, &facts.variables).await?;
    let seeds = if facts.variables.logs_column_names() {
        None
    } else {
        Some(
            held.keep_alive_during(query_missing_table_definitions(
                &endpoint,
                tables,
                &plan.position,
                facts.variables.name_case(),
            ))
            .await??,
        )
    };
    let mut replication = endpoint.connect().await?;
    for statement in dump::session_setup_statements(facts.flavor, plan.position.stream_start().0, options.stall_timeout)
    {
        replication
            .query("prepare the connection for reading the binlog", &statement)
            .await?;
    }
    register_as_replica(&mut replication, config.server_id).await?;
    let command = dump::build_binlog_dump_command(config.server_id, plan.position.stream_start());
    let started = replication.start_binlog_dump(&command).await?;
    Ok(MysqlConnection {
        held,
        started,
        endpoint,
        log_end: facts.binlog_end(),
        facts,
        history: from
            .map(|saved| plan.continue_history(saved, history, options.recovery))
            .unwrap_or_default(),
        position: plan.position,
        gap: plan.gap,
        comparison,
        seeds,
        gtid_switch,
    })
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
