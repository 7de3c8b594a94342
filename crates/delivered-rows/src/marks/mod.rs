//! Sets columns of each outbox row to what became of its event: published, or dead letter.
//!
//! The pipeline's own rows come as notes, and [`RowMarker`] works through them at its own pace. The rows of a replay
//! come in the file of replayed rows. A mark is idempotent, so a crash only repeats some.

mod marker;
mod pending;
mod preflight;
mod recent;
mod replayed;
mod table;
mod usual_status;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

pub use marker::RowMarker;
pub use preflight::check_marks;
pub use replayed::ReplayMarksError;
use table::TableToMark;
use tailpost_config::{BackfillConfig, MarksConfig, Pipeline, SourceConfig};
use tailpost_core::event::SelectedAs;
use tailpost_core::report::Diagnosis;
use tailpost_source::{SourceError, TableError};
use tailpost_table_access::{SqlDatabase, TableConnection, TableDescription, UpdateRules};
pub(crate) use usual_status::StatusVote;

use crate::ReplayedRowsFile;

/// The things that every part of one pipeline's marking needs.
#[derive(Clone)]
pub struct MarksContext {
    database: Arc<dyn SqlDatabase>,
    source: SourceConfig,
    marks: MarksConfig,
    backfill: Option<BackfillConfig>,
    /// The number of sinks that must have a row's event.
    acknowledgements: usize,
    replayed: ReplayedRowsFile,
}

impl MarksContext {
    /// `None` if the pipeline has no marks.
    pub fn new(database: Arc<dyn SqlDatabase>, pipeline: &Pipeline, state_dir: &Path) -> Option<Self> {
        Some(Self {
            marks: pipeline.marks.clone()?,
            database,
            source: pipeline.source.clone(),
            backfill: pipeline.backfill.clone(),
            acknowledgements: pipeline.acknowledgements_per_row(),
            replayed: ReplayedRowsFile::new(state_dir, pipeline),
        })
    }

    async fn connect(&self) -> Result<MarkingConnection, SourceError> {
        MarkingConnection::on_primary(self.database.connect_to_tables().await?).await
    }

    async fn connect_and_wait_for_locks(&self) -> Result<MarkingConnection, SourceError> {
        MarkingConnection::on_primary(self.database.connect_and_wait_for_locks().await?).await
    }
}

/// Why a table's rows get no marks at present.
enum MarkObstacle {
    /// Somebody has locked the table. That passes by itself, and raises no alert.
    Locked,
    Fault(Diagnosis),
}

impl MarkObstacle {
    fn new(error: &SourceError, explain: impl FnOnce(&SourceError) -> Diagnosis) -> Self {
        if error.is_lock_timeout() {
            Self::Locked
        } else {
            Self::Fault(explain(error))
        }
    }

    fn into_fault(self) -> Option<Diagnosis> {
        match self {
            Self::Locked => None,
            Self::Fault(fault) => Some(fault),
        }
    }
}

/// A connection to the primary, with the outbox tables as they were last listed.
struct MarkingConnection {
    connection: TableConnection,
    outboxes: Vec<TableDescription>,
    /// The tables that were found fit for marks, by their indexes in `outboxes`.
    prepared: HashMap<usize, Arc<TableToMark>>,
    /// The rules that were read ahead, for tables that are not prepared yet.
    rules: HashMap<usize, UpdateRules>,
}

impl MarkingConnection {
    async fn in_any_role(connection: TableConnection) -> Result<Self, SourceError> {
        let mut marking = Self {
            connection,
            outboxes: Vec::new(),
            prepared: HashMap::new(),
            rules: HashMap::new(),
        };
        marking.list_outboxes().await?;
        Ok(marking)
    }

    async fn on_primary(connection: TableConnection) -> Result<Self, SourceError> {
        let mut marking = Self::in_any_role(connection).await?;
        if marking
            .connection
            .may_receive_replicated_rows(&marking.outboxes)
            .await?
        {
            return Err(TableError::MarksOnReplica.into());
        }
        marking.connection.require_primary()?;
        Ok(marking)
    }

    async fn list_outboxes(&mut self) -> Result<(), SourceError> {
        self.outboxes = self.connection.list_tables().await?;
        self.outboxes.retain(|table| table.selection == SelectedAs::Outbox);
        self.prepared.clear();
        self.rules.clear();
        Ok(())
    }

    fn find_outbox(&self, name_in_log: &str) -> Option<usize> {
        self.outboxes
            .iter()
            .position(|table| table.matches_name_in_log(name_in_log))
    }

    async fn prepare_table(&mut self, context: &MarksContext, at: usize) -> Result<Arc<TableToMark>, SourceError> {
        if let Some(table) = self.prepared.get(&at) {
            return Ok(Arc::clone(table));
        }
        let rules = match self.rules.remove(&at) {
            Some(rules) => rules,
            None => self
                .connection
                .describe_update_rules(&[&self.outboxes[at]])
                .await?
                .swap_remove(0),
        };
        let table = Arc::new(TableToMark::new(context, self.outboxes[at].clone(), rules)?);
        self.prepared.insert(at, Arc::clone(&table));
        Ok(table)
    }

    /// Reads the rules of these tables together. After a failure, each table gets its own error when it is prepared.
    async fn read_rules_ahead(&mut self, group: &[usize]) {
        let new = Vec::from_iter(group.iter().copied().filter(|at| !self.prepared.contains_key(at)));
        let tables = Vec::from_iter(new.iter().map(|at| &self.outboxes[*at]));
        let rules = self.connection.describe_update_rules(&tables).await;
        self.rules = new.into_iter().zip(rules.unwrap_or_default()).collect();
    }
}
