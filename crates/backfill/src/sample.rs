//! The newest rows of a table, made into events as a backfill would make them.

use std::sync::Arc;

use tailpost_core::event::{ChangeEvent, SelectedAs};
use tailpost_core::report::Failure;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::row::Table;
use tailpost_source::SourceError;

/// Which of a table's newest rows are wanted.
#[derive(Debug, Clone, Copy)]
pub struct WantedRows<'a> {
    pub max: usize,
    /// No further row is kept once the rows have this size.
    pub max_bytes: usize,
    /// A condition as in `start.backfill.where`; `None` for all rows.
    pub condition: Option<&'a str>,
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
    /// Whether no limit was reached, so that no other row meets the condition.
    pub is_complete: bool,
    pub choice: RowChoice,
    /// The newest first. The row of a library can give no event, or several.
    pub events: Vec<ChangeEvent>,
    /// The names of the columns with times in the future. Empty for a library's table, whose layout knows its delays.
    pub future_columns: Vec<String>,
}

#[derive(Debug, thiserror::Error, Failure)]
pub enum UnreadRows {
    #[error("the DSN's user may not read them")]
    #[remedy("if `check` should try them, run {grant}")]
    Denied { grant: String },
    #[error("{}", error_chain(&**.0))]
    Failed(Box<SourceError>),
}

/// Which rows of a table were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowChoice {
    /// The documents with the highest `_id`.
    HighestKeys,
    Newest,
    /// The rows at the end of the table's file. Newer rows can have filled the space of deleted ones.
    StoredLast,
    /// Nothing leads cheaply to the newest rows.
    Any,
}
