//! Chooses the rows for a replay from the outbox tables.

use crate::config::TableFields;
use crate::sources::SourceError;
use crate::sources::stored::{StoredTable, TableConnection, TableError, TimeColumn, TimeRange};

/// Publishes the outbox rows of a time again.
#[derive(Debug)]
pub(crate) struct RowReplay {
    pub(crate) times: TimeRange,
    /// Overrides the table's own time column.
    pub(crate) time_column: Option<String>,
    /// Empty to let tailpost choose.
    pub(crate) order_by: Vec<String>,
}

impl RowReplay {
    /// The SQL condition for the table's wanted rows.
    pub(super) async fn rows_of(
        &self,
        _connection: &mut TableConnection,
        table: &StoredTable,
        fields: &TableFields<'_>,
        time: &TimeColumn,
    ) -> Result<String, SourceError> {
        if let Some(id) = fields.id {
            let remedy = "without an id of their own, the replayed events would get other ids; name the column in \
                          `columns.event_id`, or replay from the log";
            let id = id.name().ok_or_else(|| TableError::DerivedIds {
                table: table.name.to_string(),
            })?;
            // A name with a dot is a path into a JSON column.
            table.column(id.split_once('.').map_or(id, |(column, _)| column), remedy)?;
        }
        Ok(table.time_condition(time, self.times))
    }
}
