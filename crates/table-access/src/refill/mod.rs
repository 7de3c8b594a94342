//! Gathers the facts about a refill from the tables of an SQL database.

pub(crate) mod kept_rows;
pub(crate) mod migration;
pub(crate) mod rows;

use std::collections::BTreeMap;
use std::sync::Arc;

use kept_rows::find_kept_rows;
use migration::{before_bound_despite_migration, is_altered_after};
use rows::is_dated_by_server;
use tailpost_backfill::refill::risks::{OutboxOutlook, OutboxTraits, OutboxWords, RowsToRefill, TableEvidence};
use tailpost_backfill::refill::survey::{MAY_MISS_TABLES, PipelinePast, RefillOutlook, RefillSurvey};
use tailpost_config::pipeline::find_column;
use tailpost_core::position::{Checkpoint, HighestKeys, Horizon, LogCoordinates, RefilledOutbox, RowsBeforeGap};
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_source::backfill_plan::named_order;
use tailpost_source::channel::read_rows::name_in_log;
use tailpost_source::error::GapKind;
use tailpost_source::progress::table_progress::with_progress;
use tailpost_source::{SourceError, SqlDialect, TableError};

use super::backfill::plan::{TableToBackfill, pattern_matches_table};
use crate::backfill::plan::{check_order_ambiguity, plan_tables};
use crate::comparison::queries::query_highest_value;
use crate::{ColumnUse, TableConnection, TableDescription, TimeColumn};

const POSTGRES: OutboxWords = OutboxWords {
    rows: "rows",
    how_to_order: "add the column `seq bigint GENERATED ALWAYS AS IDENTITY`, which orders all later rows",
};
const MYSQL: OutboxWords = OutboxWords {
    rows: "rows",
    how_to_order: "add the column `seq BIGINT AUTO_INCREMENT UNIQUE`, which orders all later rows",
};

/// The outboxes with rows that the log did not bring.
fn missed_outboxes(past: PipelinePast<'_>) -> BTreeMap<Arc<str>, RefilledOutbox> {
    let compared = past.saved.and_then(Checkpoint::compared_outboxes);
    let missed = compared.into_iter().flat_map(|compared| compared.missed_rows());
    let refilled = missed.map(|(name, table, missed)| {
        let refilled = RefilledOutbox {
            has_had_no_event: table.awaits_first_event,
            first: missed.first.clone(),
            highest: None,
        };
        (Arc::clone(name), refilled)
    });
    refilled.collect()
}

/// Fails if the rows cannot fill a gap.
async fn list_outboxes(
    connection: &mut TableConnection,
    past: PipelinePast<'_>,
) -> Result<Vec<TableDescription>, SourceError> {
    let no_rows = |events: String| Err(TableError::NoRows { events }.into());
    let missed = missed_outboxes(past);
    let is_in_gap =
        |name: &String| !past.has_whole_log() || missed.keys().any(|missed| missed.eq_ignore_ascii_case(name));
    if let Some(table) = connection.find_table_without_storage().await?.filter(is_in_gap) {
        return no_rows(format!("the events of the BLACKHOLE table `{table}`"));
    }
    connection.require_snapshot_support()?;
    let mut tables = connection.list_tables().await?;
    if let Some(table) = connection
        .list_tables_hidden_from_user(&tables)
        .await?
        .into_iter()
        .find(is_in_gap)
    {
        return Err(TableError::Hidden { table }.into());
    }
    if past.has_whole_log() {
        tables.retain(|table| missed.contains_key(&name_in_log(&table.table)));
        let is_seen = |name: &&Arc<str>| tables.iter().any(|table| name_in_log(&table.table) == **name);
        if let Some(name) = missed.keys().find(|name| !is_seen(name)) {
            return no_rows(format!(
                "the events of `{name}`, which keeps no rows that the DSN's user can see"
            ));
        }
    }
    if tables.is_empty() {
        return no_rows("the events, because the DSN's user sees no outbox table".to_owned());
    }
    for table in &tables {
        table.require_readable_in_order()?;
        match connection.require_right_to_read(table).await {
            Err(error) if error.fault().is_table_denied => {
                let table = table.name.to_string();
                return Err(TableError::HiddenColumns { table }.into());
            }
            tried => tried?,
        }
    }
    Ok(tables)
}

/// `None` if the table has no column with the moment of a row.
fn time_column(past: PipelinePast<'_>, table: &TableDescription) -> Option<TimeColumn> {
    let fields = past.pipeline.source.outbox_fields().fields_for_table(&table.table);
    let time = table.time_column(fields.time_column, fields.time_form, "").ok();
    time.filter(|time| table.columns[time.at].usable_as != ColumnUse::Date)
}

fn describe_outbox(past: PipelinePast<'_>, table: &TableDescription, has_known_order: bool) -> OutboxTraits {
    let fields = past.pipeline.source.outbox_fields().fields_for_table(&table.table);
    OutboxTraits {
        name: table.name.to_string(),
        words: match table.dialect {
            SqlDialect::Postgres => &POSTGRES,
            SqlDialect::Mysql => &MYSQL,
        },
        has_event_ids: table.require_id_column(&fields).is_ok(),
        has_known_order,
        order_ambiguity: None,
        expires: false,
    }
}

pub(crate) async fn survey_gap(
    mut connection: TableConnection,
    past: PipelinePast<'_>,
) -> Result<RefillSurvey, SourceError> {
    let tables = list_outboxes(&mut connection, past).await?;
    let mut survey = RefillSurvey {
        may_miss_tables: !connection.warnings_of_unseen_matches().await?.is_empty(),
        ..RefillSurvey::default()
    };
    if let Some(saved) = past.saved {
        (survey.before, survey.is_same_history) = find_rows_before_gap(&mut connection, past, saved, &tables).await?;
    }
    (survey.before.missed, survey.before.has_whole_log) = (missed_outboxes(past), past.has_whole_log());
    if past.has_whole_log() {
        (survey.is_same_history, survey.may_miss_tables) = (true, false);
        survey.log_end = connection.query_log_end().await?.coordinates();
    }
    for table in &tables {
        if let Some(missed) = survey.before.missed.get_mut(&name_in_log(&table.table))
            && let Some((column, _)) = &missed.first
        {
            missed.highest = query_highest_value(&mut connection, table, column, "TRUE").await?;
        }
    }
    let (mut highest_keys, mut empty_tables) = (HighestKeys::default(), 0);
    for table in with_progress("reading the highest keys", &tables) {
        let matches = |name: &str| table.matches_name_in_log(name);
        if let Some(highest) = query_highest_key(&mut connection, table).await? {
            highest_keys.raise(&table.name, highest);
            // The counter may have begun anew.
            if Some(highest) < survey.before.keys.of(matches) {
                survey.before.keys.remove(matches);
            }
        } else if connection.count_rows_up_to(table, "TRUE", 1).await? == 0 {
            let known = past.of_outbox(&survey.before, &table.table, matches);
            survey.may_have_events_without_rows |= known.history.is_some() && known.cleaned_until_us.is_none();
            empty_tables += 1;
        }
    }
    survey.may_have_events_without_rows |= empty_tables == tables.len();
    survey.kept_rows = find_kept_rows(&mut connection, past, &tables).await?;
    let plan = past.refill_plan(survey.before.clone());
    let tables = plan_tables(&plan, &mut connection, tables, None, None).await?;
    for mut planned in with_progress("surveying the gap", tables) {
        if planned.knows_read_rows {
            planned.want_rows_from_first_uncertain(&mut connection).await?;
        }
        let mut rows = count_rows_to_refill(&mut connection, past, &survey.before, &planned).await?;
        if planned.is_order_named {
            let ambiguity = check_order_ambiguity(&plan, &mut connection, &planned).await?;
            rows.traits.order_ambiguity = ambiguity.map(|risk| risk.text);
        }
        survey.outboxes.push(rows);
    }
    if survey.outboxes.iter().any(|rows| rows.are_all) {
        survey.obstacle_to_horizons = connection.find_obstacle_to_horizons().await?;
    }
    let fresh = connection.wait_for_horizon(highest_keys.clone()).await?;
    survey.next = (fresh.or_else(|| carry_horizon_over(past, &survey.before)), highest_keys);
    connection.close().await;
    Ok(survey)
}

/// The rows before this gap also lie before a gap that follows it at once.
fn carry_horizon_over(past: PipelinePast<'_>, before: &RowsBeforeGap) -> Option<Horizon> {
    let horizons = past.saved?.horizons()?;
    Some(Horizon {
        log_end: LogCoordinates::default(),
        time_us: before.time_us.or(horizons.distrusts_times.then_some(0))?,
        xid: before.xid,
        keys: before.keys.clone(),
    })
}

/// `None` if the table is empty, or if no counter gives its keys.
async fn query_highest_key(
    connection: &mut TableConnection,
    table: &TableDescription,
) -> Result<Option<i64>, SourceError> {
    let Some(at) = table.counter_key() else { return Ok(None) };
    let mut highest = None;
    let statement = format!("SELECT max({}) FROM {}", table.columns[at].quoted, table.quoted);
    connection
        .for_each_row(&statement, &mut |mut cells| highest = cells.pop().flatten())
        .await?;
    Ok(table.parse_number(highest).ok())
}

async fn count_rows_to_refill(
    connection: &mut TableConnection,
    past: PipelinePast<'_>,
    before: &RowsBeforeGap,
    planned: &TableToBackfill,
) -> Result<RowsToRefill, SourceError> {
    let TableToBackfill {
        table, order, wanted, ..
    } = planned;
    let fields = past.pipeline.source.outbox_fields().fields_for_table(&table.table);
    let known = past.of_outbox(before, &table.table, |name| table.matches_name_in_log(name));
    let time = time_column(past, table);
    let marked_sent = fields
        .layout
        .and_then(|layout| table.rows_marked_sent_sql_filter(layout));
    let conditions = [
        "TRUE".to_owned(),
        before_bound_despite_migration(connection, table, time.as_ref(), known.start_of_unbroken_delivery()).await?,
        before_bound_despite_migration(connection, table, time.as_ref(), known.end_of_deleted_rows()).await?,
        marked_sent.unwrap_or("FALSE".to_owned()),
    ];
    let conditions = conditions.map(|condition| format!("{wanted} AND {condition}"));
    let [count, maybe_left_out, maybe_outdated, marked_sent] =
        connection.count_per_condition(table, conditions).await?;
    // A counter in the primary key is as uncertain as any other, unless the log has shown such keys before the gap.
    let (first, read_keys) = (order.columns[0], past.saved.and_then(Checkpoint::horizons));
    let may_be_new_key = table.key.contains(&first)
        && read_keys.is_none_or(|read| read.keys.of(|name| table.matches_name_in_log(name)).is_none())
        && migration::has_rows_older_than_counter(connection, table, first, time.as_ref(), wanted, Some(before))
            .await?;
    let has_known_order = planned.has_known_order && !may_be_new_key;
    let key = fields.ordering_key.and_then(|name| find_column(&table.table, name));
    let keys_with_several = match key.map(|at| &table.columns[at]) {
        _ if has_known_order || count < 2 => 0,
        Some(key) if key.usable_as != ColumnUse::Nothing => {
            let keys = format!(
                "SELECT 1 FROM {} WHERE {wanted} GROUP BY {} HAVING count(*) > 1",
                table.quoted, key.quoted
            );
            let statement = format!("SELECT count(*) FROM ({keys}) several");
            connection.query_number(table, &statement).await?
        }
        // All rows may have one key.
        _ => 1,
    };
    Ok(RowsToRefill {
        traits: describe_outbox(past, table, has_known_order),
        order: order.names.join(", "),
        count,
        are_all: !planned.knows_read_rows,
        maybe_left_out,
        maybe_outdated,
        marked_sent,
        keys_with_several,
    })
}

/// Also returns whether the server provably has the history that was read.
async fn find_rows_before_gap(
    connection: &mut TableConnection,
    past: PipelinePast<'_>,
    saved: &Checkpoint,
    tables: &[TableDescription],
) -> Result<(RowsBeforeGap, bool), SourceError> {
    let horizons = saved.horizons().cloned().unwrap_or_default();
    let interrupted = saved.backfill_position().and_then(|rows| rows.refill.clone());
    let rows_before = |place| {
        let reached = horizons.last_reached_at(place).map(|horizon| RowsBeforeGap {
            time_us: (!horizons.distrusts_times).then_some(horizon.time_us),
            xid: horizon.xid,
            keys: horizon.keys.clone(),
            ..RowsBeforeGap::default()
        });
        interrupted.clone().or(reached).unwrap_or_default()
    };
    let mut before = RowsBeforeGap {
        xid: None,
        ..rows_before(saved.log_coordinates())
    };
    let dated = Vec::from_iter(
        tables
            .iter()
            .filter_map(|table| Some((table, time_column(past, table)?))),
    );
    let is_same_history = connection.has_history(saved, &dated, &rows_before, &mut before).await?;
    // A restored counter gives old keys to new rows.
    if horizons.distrusts_keys || !is_same_history || past.gap_kind == Some(GapKind::OtherLog) {
        before.keys = HighestKeys::default();
    }
    if past.owed_backfills().owes_any_rows() {
        before = RowsBeforeGap::default();
    }
    Ok((before, is_same_history))
}

/// Reads only the catalog, unless the file names an order for the refill.
pub(crate) async fn look_ahead(
    mut connection: TableConnection,
    past: PipelinePast<'_>,
) -> Result<RefillOutlook, SourceError> {
    let tables = list_outboxes(&mut connection, past).await?;
    let mut outlook = RefillOutlook::default();
    if !connection.warnings_of_unseen_matches().await?.is_empty() {
        let text = diagnosis!("{MAY_MISS_TABLES}").with_remedy("grant SELECT on their whole database");
        outlook.risks.push(text.diagnosis());
    }
    if let Some(obstacle) = connection.find_obstacle_to_horizons().await? {
        outlook.risks.push(obstacle);
    } else if past
        .saved
        .is_some_and(|saved| saved.reached_horizon().is_none() && saved.backfill_position().is_none())
    {
        let text = diagnosis!("the checkpoint does not show yet which rows were read").with_remedy(
            "let the pipeline catch up, and end any transaction that has been open since tailpost last started. If \
             you have just granted tailpost a privilege, restart it",
        );
        outlook.risks.push(text.diagnosis());
    }
    let plan = past.refill_plan(RowsBeforeGap::default());
    for table in with_progress("checking the refill", &tables) {
        let is_named = !named_order(past.pipeline, |pattern| pattern_matches_table(pattern, table)).is_empty();
        let has_counter = (0..table.columns.len()).any(|at| table.is_counter(at));
        let mut traits = describe_outbox(past, table, is_named || has_counter);
        if is_named && past.pipeline.refill == Some(true) {
            for planned in plan_tables(&plan, &mut connection, vec![table.clone()], None, None).await? {
                let ambiguity = check_order_ambiguity(&plan, &mut connection, &planned).await?;
                traits.order_ambiguity = ambiguity.map(|risk| risk.text);
            }
        }
        let risks = find_risks_about_table(&mut connection, past, table).await?;
        outlook.outboxes.push(OutboxOutlook { traits, risks });
    }
    connection.close().await;
    Ok(outlook)
}

async fn find_risks_about_table(
    connection: &mut TableConnection,
    past: PipelinePast<'_>,
    table: &TableDescription,
) -> Result<Vec<Diagnosis>, SourceError> {
    let fields = past.pipeline.source.outbox_fields().fields_for_table(&table.table);
    let matches = |name: &str| table.matches_name_in_log(name);
    let known = past.of_outbox(&RowsBeforeGap::default(), &table.table, matches);
    let reached = past.saved.and_then(Checkpoint::reached_horizon);
    let horizons = past.saved.and_then(Checkpoint::horizons).cloned().unwrap_or_default();
    let time = time_column(past, table);
    let has_read_rows = past.saved.is_some_and(|saved| {
        saved
            .reader_identity()
            .is_none_or(|read_by| !read_by.has_read_nothing())
    });
    let evidence = TableEvidence {
        time_column: fields.time_column,
        good_time_type: match table.dialect {
            SqlDialect::Postgres => "timestamptz NOT NULL DEFAULT now()",
            SqlDialect::Mysql => "TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)",
        },
        has_time: time.is_some(),
        has_server_time: match &time {
            Some(time) if table.columns[time.at].usable_as == ColumnUse::Time => is_dated_by_server(table, time),
            _ => false,
        },
        has_had_past_times: horizons.distrusts_times,
        has_counter_key: table.counter_key().is_some() && !horizons.distrusts_keys,
        // Without a horizon, another doubt says what is missing.
        has_read_key: reached.map_or(known.history.is_some(), |horizon| horizon.keys.of(matches).is_some()),
        needs_last_row: table.dialect == SqlDialect::Postgres,
        may_lack_last_row: has_read_rows && horizons.last_row_us <= known.cleaned_until_us,
    };
    let is_marked = fields
        .layout
        .is_some_and(|layout| table.rows_marked_sent_sql_filter(layout).is_some());
    let marked = is_marked.then(|| Diagnosis::from("can have rows that their library has marked as sent"));
    let is_altered = match reached {
        Some(horizon) => is_altered_after(connection, table, horizon).await?,
        None => false,
    };
    let altered = is_altered.then(|| {
        diagnosis!("was altered lately, so its old rows can look new").with_remedy(
            "let the pipeline deliver a later event, and end any transaction that has been open since the migration",
        )
    });
    Ok(Vec::from_iter([evidence.risk(), marked, altered].into_iter().flatten()))
}
