//! Makes events of the newest rows of the selected tables, as a backfill would, so that `tailpost check` can try them.

use std::sync::Arc;

use jiff::Timestamp;
use tailpost_base::config::pipeline::find_column;
use tailpost_base::config::{MongodbSourceConfig, SourceConfig};
use tailpost_base::model::event::{ChangeEvent, SelectedAs};
use tailpost_base::model::position::{BackfilledRow, DatabaseKind, EventPosition};
use tailpost_base::model::report::error_text::error_chain;
use tailpost_base::model::row::{CellValue, ColumnKind, Row, Table};
use tailpost_base::model::time::future::{SampledTimes, TimeColumnType, columns_with_future_times};

use super::inserted::row_identity;
use crate::SourceError;
use crate::layouts::LayoutUnpacker;
use crate::mongodb::backfill::preflight::sample_collection;
use crate::mongodb::{Collection, MongodbServer};
pub use crate::sql::RowChoice;
use crate::sql::backfill::chunks::row_to_change;
use crate::sql::{ColumnUse, TableConnection, TableDescription};

pub(crate) const SAMPLED_ROWS: usize = 10;

/// Reads the selected tables one by one, the outboxes first.
pub struct TableRowSampler<'a>(AnySampler<'a>);

enum AnySampler<'a> {
    Sql(SqlRowSampler<'a>),
    Documents(&'a MongodbSourceConfig, MongodbServer, std::vec::IntoIter<Collection>),
}

struct SqlRowSampler<'a> {
    source: &'a SourceConfig,
    connection: TableConnection,
    tables: std::vec::IntoIter<TableDescription>,
}

pub struct TableSample {
    pub table: Arc<Table>,
    pub selection: SelectedAs,
    /// The INSERT of a row whose cells are all NULL. It shows the table's columns to the processors.
    pub blank_event: ChangeEvent,
    /// The INSERT of a row whose cells are all `1`; `None` unless the table is an outbox whose ids come from a counter.
    pub first_counted_event: Option<ChangeEvent>,
    pub rows: Result<SampledRows, UnreadRows>,
}

pub struct SampledRows {
    pub count: usize,
    pub choice: RowChoice,
    /// The newest first. The row of a library can give no event, or several.
    pub events: Vec<ChangeEvent>,
    /// The names of the columns with times in the future. Empty for a library's table, whose layout knows its delays.
    pub future_columns: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum UnreadRows {
    #[error("the DSN's user may not read them. Remedy: if `check` should try them, run {grant}")]
    Denied { grant: String },
    #[error("{}", error_chain(&**.0))]
    Failed(Box<SourceError>),
}

impl<'a> TableRowSampler<'a> {
    pub async fn connect(source: &'a SourceConfig) -> Result<Self, SourceError> {
        let Some(config) = source.as_mongodb() else {
            return Ok(Self(AnySampler::Sql(SqlRowSampler::connect(source).await?)));
        };
        let server = MongodbServer::connect(&config.dsn).await?;
        let collections = server.list_outboxes(&config.outbox).await?;
        Ok(Self(AnySampler::Documents(config, server, collections.into_iter())))
    }

    pub fn remaining_table_count(&self) -> usize {
        match &self.0 {
            AnySampler::Sql(sampler) => sampler.tables.len(),
            AnySampler::Documents(_, _, collections) => collections.len(),
        }
    }

    pub async fn sample_next_table(&mut self) -> Option<TableSample> {
        match &mut self.0 {
            AnySampler::Sql(sampler) => sampler.sample_next_table().await,
            AnySampler::Documents(config, server, collections) => {
                Some(sample_collection(server, config, &collections.next()?).await)
            }
        }
    }

    pub async fn close(self) {
        if let AnySampler::Sql(sampler) = self.0 {
            sampler.connection.close().await;
        }
    }
}

impl<'a> SqlRowSampler<'a> {
    async fn connect(source: &'a SourceConfig) -> Result<Self, SourceError> {
        let mut connection = TableConnection::connect(source).await?;
        connection.limit_query_time().await?;
        let mut tables = connection.list_tables().await?;
        tables.sort_by_key(|table| table.selection != SelectedAs::Outbox);
        Ok(Self {
            source,
            connection,
            tables: tables.into_iter(),
        })
    }

    async fn sample_next_table(&mut self) -> Option<TableSample> {
        let table = self.tables.next()?;
        let denied = UnreadRows::Denied {
            grant: table.grant_select_sql(),
        };
        let rows = if table.hides_columns || table.hides_rows {
            Err(denied)
        } else {
            self.read_rows(&table).await.map_err(|error| {
                if error.fault().is_table_denied {
                    denied
                } else {
                    UnreadRows::Failed(Box::new(error))
                }
            })
        };
        let nulls = vec![CellValue::Null; table.columns.len()];
        let ones = vec![CellValue::Text("1".into()); table.columns.len()];
        Some(TableSample {
            first_counted_event: has_counted_ids(self.source, &table)
                .then(|| row_to_event(self.source, self.connection.database_kind(), &table, ones)),
            blank_event: row_to_event(self.source, self.connection.database_kind(), &table, nulls),
            table: table.table,
            selection: table.selection,
            rows,
        })
    }

    async fn read_rows(&mut self, table: &TableDescription) -> Result<SampledRows, SourceError> {
        let source = self.source;
        let database = self.connection.database_kind();
        let time = find_column(
            &table.table,
            source.outbox_fields().fields_for_table(&table.table).time_column,
        );
        let all = Vec::from_iter(0..table.columns.len());
        let mut rows = Vec::new();
        let mut take = |cells| {
            let mut values = vec![CellValue::Absent; all.len()];
            let filled = table.fill_row(&mut values, &all, cells);
            rows.push(filled.map(|()| values));
        };
        let choice = self
            .connection
            .for_each_newest_row(table, time, SAMPLED_ROWS, &mut take)
            .await?;
        let count = rows.len();
        let rows: Vec<_> = rows.into_iter().collect::<Result<_, _>>()?;
        let future_columns = match source.outbox_fields().fields_for_table(&table.table).layout {
            None => find_future_columns(table, &rows),
            Some(_) => Vec::new(),
        };
        let mut events = Vec::from_iter(
            rows.into_iter()
                .map(|values| row_to_event(source, database, table, values)),
        );
        if let Some(mut unpacker) = LayoutUnpacker::new(source.outbox_fields()) {
            events = events
                .into_iter()
                .flat_map(|event| unpacker.unpack_row(event, || None))
                .collect();
        }
        Ok(SampledRows {
            count,
            choice,
            events,
            future_columns,
        })
    }
}

fn has_counted_ids(source: &SourceConfig, table: &TableDescription) -> bool {
    let id = source.outbox_fields().fields_for_table(&table.table).id;
    let column = id.and_then(|id| table.table.column_index(id.name()?));
    table.selection == SelectedAs::Outbox
        && column.is_some_and(|at| matches!(table.columns[at].usable_as, ColumnUse::Counter { .. }))
}

fn find_future_columns(table: &TableDescription, rows: &[Vec<CellValue>]) -> Vec<String> {
    let times = table.table.columns.iter().enumerate().filter_map(|(at, column)| {
        let kind = match (table.columns[at].usable_as, column.kind) {
            (ColumnUse::Time, _) => TimeColumnType::Instant,
            (ColumnUse::LocalTime, _) => TimeColumnType::Local,
            (_, ColumnKind::Integer) => TimeColumnType::Integer,
            _ => return None,
        };
        let cells = rows.iter().map(|row| match &row[at] {
            CellValue::Text(text) => Some(&text[..]),
            _ => None,
        });
        Some(SampledTimes {
            name: &column.name,
            kind,
            cells: cells.collect(),
        })
    });
    let names = columns_with_future_times(&Vec::from_iter(times), Timestamp::now());
    names.into_iter().map(str::to_owned).collect()
}

fn row_to_event(
    source: &SourceConfig,
    database: DatabaseKind,
    table: &TableDescription,
    values: Vec<CellValue>,
) -> ChangeEvent {
    ChangeEvent {
        position: EventPosition::Backfill(Arc::new(BackfilledRow {
            identity: row_identity(table, table.key.iter().map(|at| &values[*at])),
            database,
            number: 1,
            cursor: None,
        })),
        commit_time_us: Timestamp::now().as_microsecond(),
        selection: table.selection,
        change: row_to_change(table, Row { values }, source.max_message_bytes()),
        receipt: None,
        replicated_from: None,
    }
}
