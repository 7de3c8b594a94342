//! The traits through which the commands query a database. Their methods change nothing on the server.

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tailpost_config::SourceConfig;
use tailpost_config::test_file::{TestRow, TestTable};
use tailpost_core::event::Change;
use tailpost_core::position::{Checkpoint, DatabaseKind, FirstRun, Position};
use tailpost_core::report::finding::Finding;
use tailpost_facts::{OutboxSize, RetainedLog};

use super::{
    DatabaseLeftovers, FirstStart, GivenPosition, GivenPositionError, LogEnd, OwnershipEvidence, ReplayableLog, Source,
    TemporaryReaderStart,
};
use crate::discovery::{DiscoveredSourceSettings, FoundTable, OutboxPlan, RowGroup, ServerSetup};
use crate::select::ChangeSelector;
use crate::start::ReaderProfile;
use crate::{SourceError, SqlDialect};

/// Predicts the pipeline's start on a connected server, and returns the findings.
pub type StartCheck<'a, S> = &'a (dyn Fn(S) -> BoxFuture<'a, Vec<Finding>> + Sync);

/// The question of `tailpost check` to a source whose servers have the type `S`.
pub struct SetupRequest<'a, S> {
    pub reader: &'a Arc<ReaderProfile>,
    /// It is `None` if the pipeline has a checkpoint.
    pub first_start: Option<FirstStart<'a>>,
    /// It is `None` if the checkpoint was not read.
    pub check_start: Option<StartCheck<'a, S>>,
    /// The warning that applies if a start without any state would skip events.
    pub loss_risk: Option<Finding>,
}

impl<S> SetupRequest<'_, S> {
    pub fn is_known_to_lack_checkpoint(&self) -> bool {
        self.first_start.is_some() && self.check_start.is_some()
    }
}

/// For `tailpost check`.
pub trait SetupCheck: Source {
    /// The subject of the finding with which a start would halt.
    const LOG_SUBJECT: &'static str;

    fn check_setup<'a>(&'a self, request: SetupRequest<'a, Self::Server>) -> BoxFuture<'a, Vec<Finding>>;

    /// The DSN's user, as the SQL of a remedy must name it.
    fn query_account(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }
}

/// For `tailpost position`, and for the commands that read up to the end of the log.
pub trait LogPositions: Send + Sync {
    fn query_log_end(&self) -> BoxFuture<'_, Result<LogEnd, SourceError>>;

    /// Completes an operator's position. Only the server knows the identity of its log.
    fn resolve_position(&self, given: GivenPosition) -> BoxFuture<'_, Result<Position, GivenPositionError>>;

    /// Refuses a position from another kind of database.
    fn require_own_position(&self, position: &Position) -> Result<(), GivenPositionError>;
}

/// For `tail`, `replay`, `verify` and `run --dev`, which read the log beside the pipeline.
pub trait TemporaryReaders: Send + Sync {
    /// Whether the server keeps log from before the checkpoint.
    fn keeps_log_before_checkpoint(&self) -> bool {
        true
    }

    /// Finds the log from the time `since` on, or as much of it as the server has kept.
    fn find_replayable_log<'a>(
        &'a self,
        since: SystemTime,
        checkpoint: &'a Checkpoint,
        run: &'a FirstRun,
    ) -> BoxFuture<'a, Result<ReplayableLog, SourceError>>;

    /// The settings with which `command` reads beside the running pipeline, and leaves nothing on the server.
    fn to_temporary_reader(&self, command: &str, start: &TemporaryReaderStart) -> SourceConfig;
}

/// For `tailpost remove`.
pub trait Removal: Send + Sync {
    /// Finds what the pipeline has left in the database. The caller has checked that the checkpoint is this pipeline's.
    fn find_objects_to_remove<'a>(
        &'a self,
        evidence: OwnershipEvidence<'a>,
    ) -> BoxFuture<'a, Result<DatabaseLeftovers, SourceError>>;

    /// Whether the server says that the DSN's database does not exist. False after any other failure.
    fn is_database_dropped(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// For the metrics and the alerts.
pub trait StorageSizes: Send + Sync {
    fn fetch_outbox_sizes(&self) -> BoxFuture<'_, Result<Vec<OutboxSize>, SourceError>>;

    /// Asks over a new connection, so that it works without a stream. `None` if the server has nothing to tell.
    fn query_retained_log<'a>(
        &'a self,
        saved: Option<&'a Position>,
    ) -> BoxFuture<'a, Result<Option<RetainedLog>, SourceError>>;
}

/// For `tailpost test`, which imitates the log.
pub trait TestEvents: Send + Sync {
    /// The kind of database that `tailpost test` imitates by default, and the selection from its log.
    fn select_test_events(&self) -> (DatabaseKind, ChangeSelector);

    /// Without this, `tailpost test` makes its events from SQL's types.
    fn as_document_store(&self) -> Option<&dyn DocumentStore> {
        None
    }
}

pub trait DocumentStore {
    /// The change of a test file's row. `collection` has the names of the database and of the collection.
    fn build_test_change(&self, collection: (&str, &str), table: &TestTable, row: &TestRow) -> Result<Change, String>;
}

/// Looks at a database for `tailpost init`. This needs no pipeline file, no privilege and no usable log.
#[async_trait]
pub trait DatabaseDiscovery: Send {
    /// `None` if the DSN names no database.
    fn database_name(&self) -> Option<&str>;

    fn preferred_schema(&self) -> Option<&str> {
        None
    }

    /// `None` for a database without SQL.
    fn dialect(&self) -> Option<SqlDialect>;

    /// Lists the tables without their samples. A partitioned table stands for its partitions.
    async fn list_tables(&mut self) -> Result<Vec<FoundTable>, SourceError>;

    /// Adds no samples if the server refuses the query.
    async fn read_sample_rows(&mut self, table: &mut FoundTable) -> Result<(), SourceError>;

    /// Counts the rows that meet a backfill's condition, by two columns. Gives no groups if the server refuses the query.
    async fn count_row_groups(
        &mut self,
        table: &FoundTable,
        status: Option<&str>,
        time: Option<&str>,
        condition: &str,
    ) -> Result<Vec<RowGroup>, SourceError>;

    /// The setup that lets the user see all of the table, or without it all tables. `None` if nothing is hidden.
    async fn plan_setup_if_read_access_denied(
        &mut self,
        _table: Option<&str>,
    ) -> Result<Option<ServerSetup>, SourceError> {
        Ok(None)
    }

    async fn query_source_settings(&mut self, outbox: &OutboxPlan) -> Result<DiscoveredSourceSettings, SourceError>;

    /// Lists only what is missing. `source` must have the DSN of this connection.
    async fn plan_setup(
        &mut self,
        source: &SourceConfig,
        outbox: &OutboxPlan,
        has_backfill: bool,
        marked_columns: &[String],
    ) -> Result<ServerSetup, SourceError>;

    async fn close(self: Box<Self>) {}
}
