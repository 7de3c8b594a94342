//! Gathers the facts about the events from before a first start, for `run` and `check`.

use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use tailpost_config::column_names::may_be_sent_mark;
use tailpost_config::{BackfillConfig, ExistingRows, Pipeline, SourceConfig};
use tailpost_core::report::{Failure, RecoveryAction, diagnosis};
use tailpost_core::row::Table;
use tailpost_factories::sources;
use tailpost_learn::remarks::quoted_list;
use tailpost_learn::waiting::{ConditionSyntax, SentMarks};
use tailpost_read_back::are_targets_empty;
use tailpost_readers::scan::has_log_more_events;
use tailpost_source::contract::DatabaseDiscovery;
use tailpost_source::discovery::{FoundTable, RowGroup};
use tailpost_source::ownership::waiting_rows::{
    FirstStartFacts, RowAge, RowsToSend, SentRows, StartPoint, leaves_old_log_undecided, leaves_rows_undecided,
};
use tailpost_source::{SourceError, SqlDialect};
use tokio::time::timeout;

use super::foreign_records;

/// An outbox whose rows are all this young is new, so its rows are sent even if the topics have other records.
const MAX_AGE_OF_NEW_OUTBOX: SignedDuration = SignedDuration::from_hours(1);
const LOG_SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// Gathers only the facts that can still change the decision.
pub(in crate::cli) fn judge_first_start<'a>(
    pipeline: &'a Pipeline,
    point: &'a StartPoint,
) -> BoxFuture<'a, Result<RowsToSend, SourceError>> {
    Box::pin(async move {
        if let StartPoint::Anywhere = point {
            let moved_keys = foreign_records::describe_moved_keys(pipeline).await;
            return FirstStartFacts {
                moved_keys,
                ..FirstStartFacts::default()
            }
            .decide(point);
        }
        let only_lost_rows = point.only_asks_for_lost_rows(pipeline.is_deltaforge_file);
        let log_begins = match point {
            StartPoint::OldestLog { begins, .. } => *begins,
            StartPoint::NewSlot { .. } | StartPoint::LogEnd(_) | StartPoint::Anywhere => None,
        };
        let since = log_begins
            .filter(|_| only_lost_rows)
            .unwrap_or(Timestamp::now() - MAX_AGE_OF_NEW_OUTBOX);
        let is_at_end = matches!(point, StartPoint::LogEnd(_));
        // A new slot waits for them itself, and a whole log has their rows.
        let awaits_prepared = is_at_end || log_begins.is_some();
        let mut facts = FirstStartFacts {
            is_deltaforge_file: pipeline.is_deltaforge_file,
            ..FirstStartFacts::default()
        };
        if is_at_end || leaves_rows_undecided(pipeline) {
            facts.outboxes = sources::survey_outboxes(&pipeline.source, since, awaits_prepared).await?;
        }
        if is_at_end {
            facts.may_log_have_events = !facts.outboxes.is_empty() || may_log_have_more_events(pipeline, 0).await?;
        } else if !only_lost_rows {
            add_signs_of_other_relay(pipeline, &mut facts).await?;
            if let Some(begins) = log_begins.filter(|_| facts.outboxes.iter().any(|outbox| outbox.obstacle.is_some())) {
                // The log's time has whole seconds.
                let since = begins + SignedDuration::from_secs(1);
                let dated = sources::survey_outboxes(&pipeline.source, since, false).await?;
                facts.has_log_all_rows = dated
                    .iter()
                    .all(|outbox| outbox.obstacle.is_none() || outbox.age == RowAge::AllNewer);
            }
        }
        if matches!(point, StartPoint::OldestLog { .. })
            && leaves_old_log_undecided(pipeline)
            && facts.decide(point).is_ok()
        {
            facts.topic_with_old_events = Box::pin(find_topic_with_old_events(pipeline)).await?;
        }
        facts.decide(point)
    })
}

async fn add_signs_of_other_relay(pipeline: &Pipeline, facts: &mut FirstStartFacts) -> Result<(), SourceError> {
    let tables = Vec::from_iter(facts.outboxes.iter().filter_map(|outbox| outbox.table.clone()));
    for table in &tables {
        if let Some(sent) = find_sent_rows(&pipeline.source, table).await? {
            facts.sent = Some(sent);
            return Ok(());
        }
    }
    let are_all_readable = tables.len() == facts.outboxes.len();
    if are_all_readable && facts.outboxes.iter().any(|outbox| !outbox.age.seems_newer()) {
        let has_topic_column = tables.iter().any(|table| table.column_index("topic").is_some());
        facts.are_targets_empty = are_targets_empty(pipeline, has_topic_column).await.map_err(|error| {
            SourceError::Awaited(diagnosis!(
                "a first start must see whether the target has records: {error}"
            ))
        })?;
    }
    Ok(())
}

/// Events whose rows are gone show that another relay has been at work, unless the file skips all rows anyway.
async fn find_topic_with_old_events(pipeline: &Pipeline) -> Result<Option<String>, SourceError> {
    let Some(topic) = foreign_records::find_topic_of_other_producer(pipeline).await else {
        return Ok(None);
    };
    let mut rows = 0;
    if pipeline.existing_rows != Some(ExistingRows::Skip) {
        let outboxes = sources::survey_outboxes(&pipeline.source, Timestamp::now(), false).await?;
        rows = outboxes
            .iter()
            .fold(0, |rows, outbox| outbox.number.saturating_add(rows));
    }
    Ok((rows < u64::MAX && may_log_have_more_events(pipeline, rows).await?).then_some(topic))
}

async fn may_log_have_more_events(pipeline: &Pipeline, count: u64) -> Result<bool, SourceError> {
    match timeout(LOG_SEARCH_TIMEOUT, has_log_more_events(pipeline, count)).await {
        Ok(Ok(has_events)) => Ok(has_events),
        Ok(Err(error)) if error.recovery_action() != RecoveryAction::Halt => Err(error),
        Ok(Err(_)) | Err(_) => Ok(true),
    }
}

/// `None` if no column says that a row was sent.
async fn find_sent_rows(source: &SourceConfig, table: &Table) -> Result<Option<SentRows>, SourceError> {
    let mut names = Vec::from_iter(table.columns.iter().map(|column| column.name.clone()));
    names
        .retain(|name| may_be_sent_mark(name) && source.outbox_fields().find_setting_that_reads(table, name).is_none());
    if names.is_empty() {
        return Ok(None);
    }
    let mut database = sources::discover(&source.dsn_for_schema(&table.schema)).await?;
    let tables = database.list_tables().await?;
    let found = tables.into_iter().find(|found| {
        let has_column = |name: &String| found.columns.iter().any(|column| column.name == *name);
        found.schema == table.schema && found.name == table.name && names.iter().all(has_column)
    });
    let sent = match found {
        Some(found) => read_marks(&mut *database, found, &names).await?,
        None => Some(SentRows {
            columns: quoted_list(&names),
            waiting: None,
        }),
    };
    database.close().await;
    Ok(sent)
}

async fn read_marks(
    database: &mut dyn DatabaseDiscovery,
    mut table: FoundTable,
    names: &[String],
) -> Result<Option<SentRows>, SourceError> {
    database.read_sample_rows(&mut table).await?;
    let columns = Vec::from_iter(table.columns.iter().filter(|column| names.contains(&column.name)));
    let marks = SentMarks::find(&table, &columns);
    if marks.column_names().is_empty() {
        return Ok(None);
    }
    let [status, time] = [marks.status, marks.time].map(|column| column.map(|column| column.name.as_str()));
    let groups = database
        .count_row_groups(&table, status, time, BackfillConfig::EVERY_ROW)
        .await?;
    let conditions = propose_conditions(&marks, &groups, database.dialect());
    let has_sent_rows = match &conditions {
        Some((sent, _)) => !database.count_row_groups(&table, None, None, sent).await?.is_empty(),
        None => false,
    };
    // Without groups, the server has not answered.
    Ok((has_sent_rows || groups.is_empty()).then(|| SentRows {
        columns: quoted_list(marks.column_names()),
        waiting: conditions.map(|(_, waiting)| waiting),
    }))
}

/// The conditions for the sent rows and for the waiting ones.
fn propose_conditions(
    marks: &SentMarks<'_>,
    groups: &[RowGroup],
    dialect: Option<SqlDialect>,
) -> Option<(String, String)> {
    let quote = dialect.map(|dialect| move |name: &str| dialect.quote_name_if_needed(name));
    let syntax = quote
        .as_ref()
        .map_or(ConditionSyntax::Filter, |quote| ConditionSyntax::Sql(quote));
    let waiting = marks.propose_waiting_rows(groups, syntax)?.condition;
    Some((syntax.negate(&waiting), waiting))
}
