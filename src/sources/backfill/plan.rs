//! Decides which rows of which tables a backfill reads, and in which order.

use std::sync::Arc;

use crate::config::{Backfill, Pipeline, SourceConfig};
use crate::model::error_text::error_chain;
use crate::model::event::Selection;
use crate::model::finding::Finding;
use crate::model::position::TableCursor;
use crate::sources::SourceError;
use crate::sources::stored::{StoredTable, TableConnection, TableError, TimeRange, all_of};

const NAME_THE_TIME: &str = "name the column with the event's time in `columns.timestamp` of the outbox processor, or \
                             with --time-column";

/// The rows to read before the log.
#[derive(Debug)]
pub(crate) struct BackfillPlan {
    pub(crate) source: SourceConfig,
    pub(crate) purpose: BackfillPurpose,
}

#[derive(Debug)]
pub(crate) enum BackfillPurpose {
    None,
    Publish(Backfill),
    /// Publish the outbox rows of a time again. `time_column` overrides the outbox processor's column.
    Replay {
        times: TimeRange,
        time_column: Option<String>,
    },
}

impl BackfillPurpose {
    pub(crate) fn of(pipeline: &Pipeline) -> Self {
        pipeline.backfill.clone().map_or(Self::None, Self::Publish)
    }

    pub(super) fn is_wanted(&self) -> bool {
        !matches!(self, Self::None)
    }
}

/// One table of a backfill.
#[derive(Debug)]
pub(super) struct PlannedTable {
    pub(super) table: StoredTable,
    /// The indexes of the columns that give the order. They include the primary key.
    pub(super) order: Vec<usize>,
    pub(super) order_names: Arc<[String]>,
    /// The SQL condition for the table's wanted rows.
    condition: String,
}

impl PlannedTable {
    /// The SQL condition for the wanted rows after the cursor, which may be in an earlier table.
    pub(super) fn remaining(&self, cursor: Option<&TableCursor>) -> Result<String, TableError> {
        let cursor = cursor.filter(|cursor| cursor.table == self.table.name);
        if let Some(cursor) = cursor.filter(|cursor| cursor.columns != self.order_names) {
            return Err(TableError::OtherOrder {
                table: self.table.name.to_string(),
                before: cursor.columns.join(", "),
                now: self.order_names.join(", "),
            });
        }
        let after = cursor.map(|cursor| self.table.after(&self.order, &cursor.values));
        Ok(all_of([Some(self.condition.clone()), after]))
    }

    /// Whether nothing suggests that the order is the order in which the rows were written.
    pub(super) fn has_arbitrary_order(&self) -> bool {
        self.table.selection == Selection::Outbox && self.order == self.table.key && !self.table.has_counting_key()
    }
}

impl BackfillPlan {
    /// Chooses among the selected tables.
    pub(super) fn tables(&self, mut tables: Vec<StoredTable>) -> Result<Vec<PlannedTable>, TableError> {
        match &self.purpose {
            BackfillPurpose::Publish(backfill) if !backfill.tables.is_empty() => {
                let matches = |pattern: &crate::config::NamePattern, stored: &StoredTable| {
                    pattern.matches_in(stored.table.name_case, &stored.table.schema, &stored.table.name)
                };
                let mut patterns = backfill.tables.iter();
                if let Some(pattern) = patterns.find(|pattern| !tables.iter().any(|table| matches(pattern, table))) {
                    let pattern = pattern.as_str().to_owned();
                    return Err(TableError::NoTable { pattern });
                }
                tables.retain(|table| backfill.tables.iter().any(|pattern| matches(pattern, table)));
            }
            BackfillPurpose::Publish(_) => {}
            _ => tables.retain(|table| table.selection == Selection::Outbox),
        }
        tables.into_iter().map(|table| self.table(table)).collect()
    }

    fn table(&self, table: StoredTable) -> Result<PlannedTable, TableError> {
        table.demand_fit()?;
        let fields = self.source.outbox_fields().of_table(&table.table);
        let own_time = (table.selection == Selection::Outbox)
            .then(|| {
                table
                    .time_column(fields.time_column, fields.time_form.clone(), NAME_THE_TIME)
                    .ok()
                    .map(|time| time.at)
            })
            .flatten();
        let (mut order, wanted) = match &self.purpose {
            BackfillPurpose::Publish(backfill) => {
                let remedy = "correct `start.backfill.order_by`";
                let order = backfill.order_by.iter().map(|name| table.column(name, remedy));
                let mut order = order.collect::<Result<Vec<_>, _>>()?;
                order.extend(own_time.filter(|_| backfill.order_by.is_empty() && !table.has_counting_key()));
                (order, backfill.condition.clone())
            }
            BackfillPurpose::Replay { times, time_column } => {
                if let Some(id) = fields.id {
                    let remedy = "without an id of their own, the replayed events would get other ids; name the \
                                  column in `columns.event_id`, or replay from the log";
                    let id = id.name().ok_or_else(|| TableError::DerivedIds {
                        table: table.name.to_string(),
                    })?;
                    // A name with a dot is a path into a JSON column.
                    table.column(id.split_once('.').map_or(id, |(column, _)| column), remedy)?;
                }
                let time = table.time_column(
                    time_column.as_deref().unwrap_or(fields.time_column),
                    fields.time_form,
                    NAME_THE_TIME,
                )?;
                let order = Vec::from_iter((!table.has_counting_key()).then_some(time.at));
                (order, Some(table.time_condition(&time, *times)))
            }
            BackfillPurpose::None => (Vec::new(), None),
        };
        for at in &table.key {
            if !order.contains(at) {
                order.push(*at);
            }
        }
        table.demand_order(&order)?;
        Ok(PlannedTable {
            condition: all_of([wanted, table.published.clone()]),
            order_names: table.names(&order).into(),
            order,
            table,
        })
    }
}

/// The lines of `tailpost check` about the backfill that a first start would run.
pub(crate) async fn findings(pipeline: &Pipeline) -> Vec<Finding> {
    const SUBJECT: &str = "backfill";
    let Some(backfill) = &pipeline.backfill else {
        return Vec::new();
    };
    let plan = BackfillPlan {
        source: pipeline.source.clone(),
        purpose: BackfillPurpose::Publish(backfill.clone()),
    };
    let checked = async {
        let mut connection = TableConnection::connect(&plan.source).await?;
        connection.demand_snapshots()?;
        let mut findings = Vec::new();
        for planned in plan.tables(connection.tables().await?)? {
            let (table, condition) = (&planned.table, planned.remaining(None)?);
            let select = table.select(&Vec::from_iter(0..table.columns.len()), &[]);
            let statement = format!("{select} WHERE {condition} LIMIT 0");
            connection.each_row(&statement, &mut drop).await?;
            let text = format!(
                "`{}` is read in the order of {}",
                table.name,
                planned.order_names.join(", ")
            );
            findings.push(match planned.has_arbitrary_order() && backfill.order_by.is_empty() {
                true => Finding::warning(SUBJECT, format!("{text}; {ARBITRARY_ORDER}")),
                false => Finding::good(SUBJECT, text),
            });
        }
        connection.close().await;
        Ok::<_, SourceError>(findings)
    };
    let checked = Box::pin(checked).await;
    checked.unwrap_or_else(|error| vec![Finding::bad(SUBJECT, error_chain(&error))])
}

pub(super) const ARBITRARY_ORDER: &str = "that may not be the order in which the events were written: name a counter or \
                                          a time in `start.backfill.order_by`";
