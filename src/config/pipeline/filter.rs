//! The settings of a `filter` processor.

use regex::Regex;

use crate::config::syntax::pattern::OutboxPattern;
use crate::model::event::Operation;

/// A processor that decides which changes continue through the pipeline. A change is kept unless a setting here
/// excludes it.
#[derive(Debug, Clone)]
pub struct Filter {
    /// The processor's name in metrics. The default is `filter`.
    pub id: String,
    /// The tables that the filter applies to; empty means all tables. Changes of other tables pass unfiltered.
    pub tables: Vec<OutboxPattern>,
    /// Whether the filter applies to outbox events as well as to changes of ordinary tables.
    pub outboxes: bool,
    pub kept_tables: KeptTables,
    /// The operations to keep, such as inserts. `None` keeps all.
    pub operations: Option<Vec<Operation>>,
    pub conditions: Vec<Condition>,
    pub demand: Demand,
}

/// The `include` and `exclude` table lists of a filter in DeltaForge's format.
#[derive(Debug, Clone, Default)]
pub struct KeptTables {
    /// The tables whose changes are kept. An empty list keeps all tables.
    pub include: Vec<OutboxPattern>,
    pub exclude: Vec<OutboxPattern>,
}

/// Whether a change must meet all of a filter's conditions, or only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Demand {
    #[default]
    All,
    /// At least one condition must hold, unless the filter has no conditions.
    Any,
}

#[derive(Debug, Clone)]
pub struct Condition {
    /// The path of the field to test, as in a sink's template. Never empty.
    pub field: Vec<String>,
    pub test: Test,
}

/// The test that a filter condition applies to a field.
#[derive(Debug, Clone)]
pub enum Test {
    OneOf(Vec<Literal>),
    NoneOf {
        of: Vec<Literal>,
        /// Whether a missing or null field passes the test.
        or_missing: bool,
    },
    /// Tests whether the field has a non-null value.
    Exists(bool),
    Matches(Regex),
    Compares(Comparison, Literal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A constant from the pipeline file that a filter compares a field with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Literal {
    /// A string that is compared with the field's text.
    Text(String),
    /// An integer that is compared numerically, so `100` equals `100.00`.
    Integer(i128),
    Boolean(bool),
}
