//! Checks that this server's binlog can carry the changes of every table that the pipeline selects.

mod filters;
mod outbox_columns;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use filters::try_first_supported_query;
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::packet::to_text_row;
use tailpost_config as config;
use tailpost_config::NamePattern;
use tailpost_core::event::SelectedAs;
use tailpost_core::report::{ACCOUNT, Diagnosis, diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_facts::SourceHandle;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::{TableCoverageResult, describe_unselected_outbox, unselected_outbox_patterns};
use tailpost_source::{DatabaseError, TableCoverageReport};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::filters::ReplicationFilters;
use crate::assemble::tables::{SYSTEM_SCHEMAS, TABLE_TYPES};
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::role::ReplicationStatus;
use crate::connection::server::{Flavor, ServerVariables, quote_literal, table_patterns_to_sql_condition};
use crate::connection::unique_indexes::query_unique_indexes;
use crate::error::MysqlError;
use crate::history::schema;
use crate::history::schema::TablePresence;

/// Interval between two checks of the selected tables. DDL in the binlog also triggers a check; the interval catches
/// changes that the binlog does not show.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);
const PACE_WITH_FAULTS: Duration = Duration::from_secs(3);
/// Delay between a DDL statement and the check of the tables, so that a migration's DROP followed by CREATE raises no
/// alarm.
const DDL_CHECK_DELAY: Duration = Duration::from_secs(1);
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

/// A table or view that may match one of the configured table patterns.
#[derive(Debug, Clone)]
pub(crate) struct ListedTable {
    pub(crate) schema: String,
    pub(crate) name: String,
    /// The storage engine, or `None` for a view.
    pub(crate) engine: Option<String>,
    /// How the pipeline uses the table. `None` for a view, or if no configured pattern matches the table on this
    /// server.
    pub(crate) selection: Option<SelectedAs>,
    /// MariaDB shows only the name of a table that has an exclusive lock.
    pub(crate) is_locked: bool,
}

impl ListedTable {
    pub(crate) fn schema_and_name(&self) -> (&str, &str) {
        (&self.schema, &self.name)
    }

    pub(crate) fn full_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }
}

/// Checks the selected tables periodically and after DDL. Each check opens its own connection, so that a slow answer
/// cannot cause the loss of the pipeline's lock.
pub(crate) async fn watch_selected_tables(
    endpoint: MysqlEndpoint,
    config: Arc<config::MysqlSourceConfig>,
    ddl_seen: Arc<Notify>,
    report: TableCoverageReport,
    source_handle: SourceHandle,
    progress_timeout: Duration,
) {
    loop {
        let pace = if report.has_faults() {
            PACE_WITH_FAULTS
        } else {
            progress_timeout.clamp(PACE_WITH_FAULTS, CHECK_INTERVAL)
        };
        if timeout(pace, ddl_seen.notified()).await.is_ok() {
            sleep(DDL_CHECK_DELAY).await;
        }
        let compared = async {
            let mut client = endpoint.connect().await?;
            let variables = ServerVariables::query(&mut client).await?;
            let compared = check_selected_tables(&mut client, &config, &variables).await;
            client.close().await;
            compared
        };
        match compared.await {
            Ok((mut comparison, _)) => {
                report.report_replica(&source_handle, comparison.stopped_replica.take(), progress_timeout);
                report.report_coverage_changes(&source_handle, comparison);
            }
            Err(error) => {
                log_failure!(
                    debug,
                    error = error,
                    "cannot check whether the selected tables are captured"
                );
            }
        }
    }
}

/// Checks the selected tables against the server. Returns the problems found and the tables that were checked.
pub(crate) async fn check_selected_tables(
    client: &mut MysqlClient,
    config: &config::MysqlSourceConfig,
    variables: &ServerVariables,
) -> Result<(TableCoverageResult, Vec<ListedTable>), MysqlError> {
    let selector = ChangeSelector::for_mysql(config).with_name_case(variables.name_case());
    let mut tables = list_tables_with_retries(client, &selector).await?;
    let filters = ReplicationFilters::query(client, variables).await?;
    let replication = ReplicationStatus::query(client).await?;
    let mut comparison = TableCoverageResult {
        stopped_replica: replication.find_stopped_replica(variables),
        warnings: Vec::from_iter(replication.failed_applier_warning(variables)),
        ..TableCoverageResult::default()
    };
    for pattern in selector.table_patterns() {
        let matches = |table: &ListedTable| {
            table.selection.is_some() && pattern.matches_with_case(selector.name_case(), &table.schema, &table.name)
        };
        if !tables.iter().any(matches) {
            explain_unmatched_pattern(client, &config.dsn, pattern, &tables, variables, &mut comparison).await?;
            // Check the server's filters for the missing table too: it may be hidden from the user, or be created
            // later.
            let named = pattern.as_str().split_once('.').filter(|_| pattern.is_literal());
            comparison
                .faults
                .extend(named.and_then(|(schema, name)| filters.describe_filter_excluding_table(schema, name)));
        }
    }
    tables.retain(|table| table.selection.is_some());
    for table in &tables {
        comparison.tables.insert(table.full_name());
        comparison
            .faults
            .extend(filters.describe_filter_excluding_table(&table.schema, &table.name));
    }
    // A later check covers the locked tables.
    tables.retain(|table| !table.is_locked);
    comparison.faults.extend(
        tables
            .iter()
            .filter_map(|table| unreplicated_engine_message(table, variables)),
    );
    let (outboxes, captured): (Vec<_>, Vec<_>) = tables
        .iter()
        .partition(|table| table.selection == Some(SelectedAs::Outbox));
    let names = Vec::from_iter(outboxes.iter().chain(&captured).map(|table| table.schema_and_name()));
    let asked = if config.outbox_fields.needs_columns_of_captured_tables() {
        names.len()
    } else {
        outboxes.len()
    };
    let columns = outbox_columns::COLUMNS.run(client, &names[..asked]).await?;
    let described = Vec::from_iter(outboxes.iter().chain(&captured).copied().zip(&columns));
    comparison.add_column_problems(outbox_columns::compare_captured_tables(
        &described,
        &config.outbox_fields,
        selector.name_case(),
    ));
    let names = &names[..outboxes.len()];
    let indexes = query_unique_indexes(client, names).await?;
    for ((table, rows), mut indexes) in outboxes.into_iter().zip(columns).zip(indexes) {
        // A table that keeps no rows has no conflicts.
        indexes.retain(|_| table.engine.as_deref() != Some("BLACKHOLE"));
        let (fields, (schema, name)) = (&config.outbox_fields, table.schema_and_name());
        indexes.retain(|index| fields.can_index_swallow_events(selector.name_case(), schema, name, index));
        let risky = indexes
            .first()
            .map(|index| (format!("{schema}.{name}"), index.name.clone()));
        comparison.risky_indexes.extend(risky);
        let problems = outbox_columns::find_column_problems(rows, &indexes, fields, selector.name_case(), table);
        comparison.add_column_problems(problems);
    }
    for pattern in unselected_outbox_patterns(&config.outbox, config.dsn.database.as_deref(), selector.name_case()) {
        let listed = list_matching_tables(client, &selector, &[&pattern]).await?;
        let unselected = listed.iter().find(|table| {
            table.selection.is_none() && pattern.matches_with_case(selector.name_case(), &table.schema, &table.name)
        });
        comparison
            .warnings
            .extend(unselected.map(|table| describe_unselected_outbox(&table.full_name())));
    }
    filters.add_binlog_setting_findings(&selector, variables, &mut comparison);
    Ok((comparison, tables))
}

/// Lists the tables, and retries if a pattern matches none. MariaDB lists tables by their files, and ALTER TABLE
/// briefly removes a table's file. There are always a few retries, and more if the named table can be opened.
pub(crate) async fn list_tables_with_retries(
    client: &mut MysqlClient,
    selector: &ChangeSelector,
) -> Result<Vec<ListedTable>, MysqlError> {
    const FEWEST_REPEATS: u32 = 2;
    const MAX_REPEATS: u32 = 20;
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    let patterns = Vec::from_iter(selector.table_patterns());
    let mut tables = list_matching_tables(client, selector, &patterns).await?;
    for repeats in 0..MAX_REPEATS {
        let mut may_appear = false;
        for pattern in selector.table_patterns() {
            if !tables
                .iter()
                .any(|table| pattern.matches_with_case(NameCase::Insensitive, &table.schema, &table.name))
            {
                let is_full_name = pattern.is_literal() && pattern.as_str().contains('.');
                may_appear |= repeats < FEWEST_REPEATS
                    || (is_full_name
                        && schema::query_whether_table_is_gone_or_hidden(client, pattern.as_str())
                            .await?
                            .is_none());
            }
        }
        if !may_appear {
            break;
        }
        sleep(POLL_INTERVAL).await;
        tables = list_matching_tables(client, selector, &patterns).await?;
    }
    Ok(tables)
}

pub(crate) fn require_known_engines(tables: &[ListedTable]) -> Result<(), MysqlError> {
    if tables.iter().any(|table| table.is_locked && table.selection.is_some()) {
        return Err(MysqlClientError::lock_timeout("describe the selected tables").into());
    }
    Ok(())
}

/// Lists the tables and views that match one of the patterns, ignoring case.
async fn list_matching_tables(
    client: &mut MysqlClient,
    selector: &ChangeSelector,
    patterns: &[&NamePattern],
) -> Result<Vec<ListedTable>, MysqlError> {
    let from = format!(
        "FROM information_schema.TABLES WHERE TABLE_SCHEMA NOT IN ({}) AND ({})",
        SYSTEM_SCHEMAS.map(quote_literal).join(", "),
        table_patterns_to_sql_condition(patterns.iter().copied())
    );
    let statement = format!(
        "/*M! SET STATEMENT lock_wait_timeout = 1 FOR */ \
         SELECT TABLE_SCHEMA, TABLE_NAME, IF(TABLE_TYPE IN ({TABLE_TYPES}), COALESCE(ENGINE, ''), NULL) {from} ORDER BY 1, 2"
    );
    let mut rows = Vec::new();
    let mut take = |row| rows.push(to_text_row(row));
    let listed = timeout(
        LISTING_TIMEOUT,
        client.for_each_row("list the tables", &statement, &mut take),
    )
    .await;
    let has_locked = match listed
        .unwrap_or(Err(MysqlClientError::Silent {
            silence: LISTING_TIMEOUT,
        }))
        .map_err(MysqlError::from)
    {
        Err(error) if error.fault().is_lock_timeout && !rows.is_empty() => true,
        listed => listed.map(|()| false)?,
    };
    let described = rows.len();
    // On a connection that holds the pipeline's lock, MariaDB leaves a locked table out. Its name alone needs no lock.
    if client.version().contains(Flavor::Mariadb.name()) {
        let mut names = client
            .query(
                "list the tables",
                &format!("SELECT TABLE_SCHEMA, TABLE_NAME, '' {from}"),
            )
            .await?;
        let known = BTreeSet::from_iter(rows.iter().map(|row| row.get(..2)));
        names.retain(|row| !known.contains(&row.get(..2)));
        rows.append(&mut names);
    }
    let tables = rows.into_iter().enumerate().filter_map(|(at, row)| {
        let mut cells = row.into_iter();
        let schema = cells.next()??;
        let name = cells.next()??;
        let engine = cells.next()?;
        let selection = selector.table_role(&schema, &name).filter(|_| engine.is_some());
        Some(ListedTable {
            is_locked: at >= described || has_locked && engine.as_deref() == Some(""),
            schema,
            name,
            engine,
            selection,
        })
    });
    Ok(tables.collect())
}

/// The statement that lets the DSN's user read the tables of a pattern. GRANT has no wildcards for tables.
pub(crate) fn build_grant_select_sql(pattern: &NamePattern, dsn: &config::MysqlDsn) -> String {
    let in_default_database = || Some((dsn.database.as_deref()?, pattern.as_str()));
    let tables = match pattern.as_str().split_once('.').or_else(in_default_database) {
        Some((schema, table)) if pattern.is_literal() => schema::quoted_table_name(&format!("{schema}.{table}")),
        Some((schema, _)) if !schema.contains(['*', '%', '?']) => format!("`{}`.*", schema.replace('`', "``")),
        _ => "*.*".to_owned(),
    };
    format!("GRANT SELECT ON {tables} TO {ACCOUNT}")
}

async fn explain_unmatched_pattern(
    client: &mut MysqlClient,
    dsn: &config::MysqlDsn,
    pattern: &NamePattern,
    tables: &[ListedTable],
    variables: &ServerVariables,
    comparison: &mut TableCoverageResult,
) -> Result<(), MysqlError> {
    let is_near = |table: &&ListedTable| {
        pattern.matches_with_case(NameCase::Insensitive, &table.schema, &table.name)
            && (table.engine.is_some() || pattern.is_literal())
    };
    if let Some(near) = tables.iter().find(is_near) {
        let name = near.full_name();
        comparison.faults.push(match near.engine {
            None => diagnosis!("`{name}` is a view, and the binlog never has rows of a view")
                .with_remedy("list the underlying tables in the pipeline file instead"),
            Some(_) => diagnosis!(
                "`{pattern}` matches no table, because this server distinguishes upper case from lower case in table \
                 names"
            )
            .with_remedy(format!("spell the name as in `{name}`")),
        });
        return Ok(());
    }
    let mut names = Vec::new();
    if pattern.is_literal() {
        let statement = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES LIMIT 10000";
        names.extend(
            client
                .query("list the tables", statement)
                .await?
                .into_iter()
                .flatten()
                .flatten(),
        );
    }
    let text = diagnosis!(
        "`{pattern}` matches no table that the DSN's user can see{}",
        pattern.hint_at_similar_table(&names)
    )
    .with_remedy(format!(
        "if the table was renamed, add its new name to the pipeline file, and keep the old one until the pipeline has \
         caught up. Otherwise correct the name, create the table, or run {}",
        build_grant_select_sql(pattern, dsn)
    ));
    let is_gone = if pattern.is_literal() {
        pattern.as_str().contains('.')
            && matches!(
                schema::query_whether_table_is_gone_or_hidden(client, pattern.as_str()).await?,
                Some(TablePresence::Gone)
            )
    } else {
        true
    };
    // If the binlog has column names, tailpost needs no privilege on the table. A hidden table is then only a warning.
    if is_gone || !variables.logs_column_names() {
        comparison.unmatched.push((pattern.clone(), text));
    } else {
        comparison.warnings.push(text);
    }
    Ok(())
}

/// Reports a table that does not use InnoDB on a cluster, because clusters replicate only InnoDB tables.
fn unreplicated_engine_message(table: &ListedTable, variables: &ServerVariables) -> Option<Diagnosis> {
    let engine = table.engine.as_deref().filter(|engine| *engine != "InnoDB")?;
    let effect = match variables.galera_node() {
        Some(_) => "Galera does not replicate: rows written on other nodes never arrive",
        None if variables.is_in_replication_group() => "Group Replication refuses to write to",
        None => return None,
    };
    let name = table.full_name();
    // ALTER TABLE ... ENGINE of a BLACKHOLE table never ends on the other Galera nodes.
    let remedy = match engine {
        "BLACKHOLE" => "drop it and create it again with".to_owned(),
        _ => format!("ALTER TABLE {name}"),
    };
    Some(
        diagnosis!("`{name}` is a {engine} table, which {effect}").with_remedy(format!(
            "{remedy} ENGINE = InnoDB, with a primary key. An outbox stays empty if the application deletes each row \
             in the transaction that inserts it"
        )),
    )
}
