//! The settings for events that are not new: the backfill of older rows, and the clean-up of delivered rows.

use std::time::Duration;

use crate::config::syntax::pattern::NamePattern;
use crate::model::time::moment::TimeUnit;

/// Publishes the rows that the selected tables have at the first start.
#[derive(Debug, Clone, Default)]
pub struct Backfill {
    /// The tables to read; empty means all that the source selects.
    pub tables: Vec<NamePattern>,
    /// An SQL condition that a row must meet.
    pub condition: Option<String>,
    /// The columns that give the order of the rows, before the primary key; empty to let tailpost choose.
    pub order_by: Vec<String>,
}

/// Says whether a table's rows are sent when the pipeline begins to select that table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingRows {
    Publish,
    Skip,
}

/// Deletes delivered rows from the outbox tables.
#[derive(Debug, Clone)]
pub struct Cleanup {
    /// How long a row is kept.
    pub after: Duration,
    /// The column with a row's time; `None` for the time column of the table's outbox processor.
    pub column: Option<String>,
    pub unit: Option<TimeUnit>,
    pub batch_size: u32,
    /// `None` to follow the rate of the events.
    pub rows_per_second: Option<u32>,
    pub drop_partitions: bool,
    /// Whether the rows that are there at the first start with this setting may be deleted unpublished.
    pub delete_unpublished: bool,
    pub on_replica: bool,
    /// Whether a foreign key may pass a DELETE on to other rows.
    pub cascade: bool,
    pub max_notes_bytes: u64,
}
