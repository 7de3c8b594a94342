//! The findings of `tailpost check` about the selected tables and their rows in the binlog.

use std::time::Duration;

use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config as config;
use tailpost_config::MysqlStart;
use tailpost_config::pipeline::EventIdField;
use tailpost_core::event::SelectedAs;
use tailpost_core::report::finding::{Finding, FindingLevel};
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::contract::FirstStart;
use tailpost_source::progress::table_progress::with_progress;
use tailpost_source::select::ChangeSelector;
use tokio::time::timeout;

use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::MysqlServerInfo;
use crate::error::MysqlError;
use crate::history::ColumnNameResolver;
use crate::history::log_reader::LogReader;
use crate::history::schema::quoted_table_name;
use crate::monitor::coverage::ListedTable;
use crate::monitor::{auto_increment, coverage};
use crate::sql::ddl::split_schema_and_table;
use crate::start::binlog_mismatch::next_transaction;
use crate::start::given_position::resolve_start_position;

/// Maximum time that `tailpost check` spends reading the binlog.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn check_table_selection(
    client: &mut MysqlClient,
    config: &config::MysqlSourceConfig,
    facts: &MysqlServerInfo,
    is_first_start: bool,
    findings: &mut Vec<Finding>,
) -> Result<(), MysqlError> {
    let (comparison, tables) = coverage::check_selected_tables(client, config, &facts.variables).await?;
    // Report the outboxes only if there is no fault. Otherwise "rows go to the binlog" could be untrue.
    for table in tables
        .iter()
        .filter(|table| table.selection == Some(SelectedAs::Outbox) && comparison.faults.is_empty())
    {
        findings.push(outbox_engine_finding(table));
        let name_case = facts.variables.name_case();
        if let Some(id) = config
            .outbox_fields
            .event_id_field(name_case, &table.schema, &table.name)
        {
            findings.extend(check_id_auto_increment_restart(client, table, id).await?);
        }
    }
    findings.extend(comparison.into_findings(is_first_start));
    // Since 9.6, MySQL logs changes made by foreign key cascades, unless `innodb_native_foreign_keys` is on.
    if facts.variables.get("innodb_native_foreign_keys") == Some("OFF") {
        return Ok(());
    }
    for table in with_progress("checking the foreign keys", &tables) {
        if table.selection == Some(SelectedAs::Table) && has_cascading_foreign_key(client, &table.full_name()).await? {
            let text = diagnosis!(
                "this server does not write changes by a foreign key's CASCADE or SET NULL to its binlog, so they are \
                 not published"
            )
            .with_remedy("let the application change those rows itself");
            findings.push(Finding::warning(format!("table {}", table.full_name()), text));
        }
    }
    Ok(())
}

/// Whether a foreign key of the table has CASCADE or SET NULL. Uses SHOW CREATE TABLE, because MariaDB's
/// information_schema hides foreign keys from a user who may only SELECT.
async fn has_cascading_foreign_key(client: &mut MysqlClient, table: &str) -> Result<bool, MysqlError> {
    let statement = format!("SHOW CREATE TABLE {}", quoted_table_name(table));
    let rows = match client.query("read a table's definition", &statement).await {
        Err(MysqlClientError::Server { source, .. }) if !source.is_transient() => return Ok(false),
        rows => rows?,
    };
    let mut lines = rows.iter().flatten().flatten().flat_map(|text| text.lines());
    Ok(lines.any(|line| line.contains(" FOREIGN KEY ") && (line.contains(" CASCADE") || line.contains(" SET NULL"))))
}

/// Looks for rows that a first start would read but whose column names it could not determine.
pub(super) async fn check_rows_with_unknown_columns(
    endpoint: &MysqlEndpoint,
    config: &config::MysqlSourceConfig,
    facts: &MysqlServerInfo,
    first_start: FirstStart<'_>,
) -> Result<Vec<Finding>, MysqlError> {
    const SUBJECT: &str = "old rows";
    if config.start == MysqlStart::Latest {
        return Ok(Vec::new());
    }
    let selector = ChangeSelector::for_mysql(config).with_name_case(facts.variables.name_case());
    let previewing = Box::pin(async {
        let position = resolve_start_position(config, config.start.clone()).await?;
        let first = next_transaction(&mut LogReader::open_after(endpoint, position.stream_start()).await?).await?;
        let from = first.map_or_else(|| facts.binlog_end(), |first| first.start);
        ColumnNameResolver::new(endpoint.clone(), selector.clone())
            .find_rows_with_unknown_columns(from, facts.binlog_end().log_coordinates())
            .await
    });
    let flawed = match timeout(PREVIEW_TIMEOUT, previewing).await {
        Ok(Ok(Some(flawed))) => flawed,
        // This is only a warning: if a checkpoint exists in Kafka, `start` is unused and may point to a purged binlog.
        Ok(Err(error)) => {
            return Ok(vec![Finding::warning(
                SUBJECT,
                diagnosis!("a start without a checkpoint would fail: {error}"),
            )]);
        }
        Ok(Ok(None)) | Err(_) => {
            let text = format!(
                "the search for ALTER TABLE statements in the binlog timed out after {} s, or found too many versions of \
                 the tables; a later position in `start` skips the old rows",
                PREVIEW_TIMEOUT.as_secs()
            );
            return Ok(vec![Finding::warning(SUBJECT, text)]);
        }
    };
    let judged = flawed.into_iter().filter_map(|rows| {
        let (schema, name) = split_schema_and_table(&rows.table);
        Some((
            (first_start.judge)(&rows.unreadable_reason, selector.table_role(schema, name)?),
            rows,
        ))
    });
    let mut invalid: Vec<_> = judged.filter(|(verdict, _)| *verdict != FindingLevel::Good).collect();
    let Some(behind) = invalid
        .iter()
        .map(|(_, rows)| rows.behind.clone())
        .max_by_key(|place| place.log_coordinates())
    else {
        return Ok(vec![Finding::good(
            SUBJECT,
            "the needed column names are known for all rows of a first start",
        )]);
    };
    invalid.dedup_by(|(_, later), (_, earlier)| {
        (&later.table, &later.unreadable_reason) == (&earlier.table, &earlier.unreadable_reason)
    });
    let findings = invalid.into_iter().map(|(verdict, rows)| Finding {
        verdict,
        subject: SUBJECT.to_owned(),
        diagnosis: diagnosis!(
            "rows of `{}` from {} on would be invalid events at a start without a checkpoint: {}",
            rows.table,
            rows.from,
            rows.unreadable_reason.reason.cause()
        )
        .with_remedy(format!(
            "skip them and all earlier rows with `start: {{file: {}, pos: {}}}`, or set `errors.invalid` to \
             dead_letter",
            behind.file, behind.pos
        )),
    });
    Ok(findings.collect())
}

fn outbox_engine_finding(table: &ListedTable) -> Finding {
    let subject = format!("outbox {}", table.full_name());
    match table.engine.as_deref().unwrap_or_default() {
        "BLACKHOLE" => Finding::good(subject, "BLACKHOLE: rows go to the binlog only"),
        engine => Finding::good(
            subject,
            format!("{engine}: rows stay in the table until something deletes them"),
        ),
    }
}

/// `None` unless the outbox's column for the event id is a counter that restarts.
async fn check_id_auto_increment_restart(
    client: &mut MysqlClient,
    table: &ListedTable,
    id: &EventIdField,
) -> Result<Option<Finding>, MysqlError> {
    let may_restart = table.engine.as_deref() != Some("InnoDB");
    let Some(column) = id.name().filter(|_| may_restart) else {
        return Ok(None);
    };
    let restart = auto_increment::query_auto_increment_restart(client, &table.full_name(), column).await?;
    Ok(restart.map(|restart| {
        let subject = format!("event ids of {}", table.full_name());
        let found = format!(
            "the AUTO_INCREMENT column `{column}` restarts {}",
            restart.describe_when_counter_restarts()
        );
        match id {
            EventIdField::Default => Finding::good(
                subject,
                format!(
                    "the AUTO_INCREMENT column `{column}` restarts, so each id comes from the position in the binlog"
                ),
            ),
            EventIdField::Named(_) | EventIdField::Joined { .. } | EventIdField::None => Finding::warning(
                subject,
                diagnosis!("{found}, so different events get the same id unless the application sets it")
                    .with_remedy("write `columns: {event_id: null}` in the outbox processor"),
            ),
        }
    }))
}
