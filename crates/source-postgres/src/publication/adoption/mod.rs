//! Adds a new table to tailpost's own publication, and brings the rows that it already has into the stream, once.
//!
//! An adoption takes no lock that a writer waits for. It has three steps:
//! 1. One transaction adds the table and writes [`AdoptionStep::Added`] into the log. From there on the stream holds the table's
//!    changes back.
//! 2. The transactions that were writing to the table end. The stream has only a part of their rows.
//! 3. One transaction writes [`AdoptionStep::Copied`] and each row of the table into the log, as logical messages. The stream publishes
//!    these rows, and then the changes that it held back.
//!
//! The copied rows are in the log like any event, so they have positions and stable ids, and a crash loses none of them.
//! The stream's side is `assemble::adoption`.

pub(crate) mod copy;

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tailpost_config::backoff::Backoff;
use tailpost_core::event::SelectedAs;
use tailpost_core::failpoint;
use tailpost_core::position::Lsn;
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction, diagnosis, log_failure};
use tailpost_facts::SourceHandle;
use tailpost_source::TableCoverageReport;
use tailpost_source::select::ChangeSelector;
use tokio::time::{Instant, sleep};

use super::catalog::TableFacts;
use super::coverage::PublicationCoverage;
use super::journal::{AdoptionJournal, PendingTable};
use crate::connection::client::TEXT_SETTINGS;
use crate::connection::control::{ControlConnection, column_value, first_cell, parse_lsn, quote_identifier};
use crate::connection::pooler;
use crate::error::PostgresError;
use crate::open_writers::query_writer_xids;
use crate::pgoutput::relation::RelationName;
use crate::stream::starter::ReplicationStarter;

/// The prefix of messages that hold a [`Marker`] as JSON.
pub(crate) const MARKER_PREFIX: &str = "tailpost.adoption";
/// The prefix of messages that hold a copied row, as a pgoutput Insert message.
pub(crate) const ROW_PREFIX: &str = "tailpost.adoption.row";

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A longer wait for open transactions makes the pipeline not ready.
const LONG_WAIT_THRESHOLD: Duration = Duration::from_secs(10);

pub(crate) fn is_add_table_message_prefix(prefix: &str) -> bool {
    matches!(prefix, MARKER_PREFIX | ROW_PREFIX)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub publication: String,
    pub relation: u32,
    pub selected_as: RelationName,
    pub step: AdoptionStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AdoptionStep {
    Added {
        is_child: bool,
    },
    /// The table's existing rows follow this marker in the same transaction.
    Copied {
        columns: Vec<CopiedColumn>,
        snapshot: CopySnapshot,
        /// Whether the table shows that rows were deleted before it was added.
        #[serde(default)]
        lacks_deleted_rows: bool,
    },
    /// The table is gone, or its rows could not be copied.
    NotCopied,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedColumn {
    pub name: String,
    /// The column's type id. For a domain, this is the id of its base type.
    pub type_id: u32,
    /// `None` if an earlier version made the copy.
    #[serde(default)]
    pub type_modifier: Option<i32>,
    pub is_key: bool,
}

/// Says which transactions the copied rows contain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopySnapshot {
    pub first_unseen: u32,
    pub open: Vec<u32>,
}

impl CopySnapshot {
    /// Whether the copy includes transaction `xid`. Transaction ids wrap around, so they are compared by their
    /// distance.
    pub(crate) fn includes_transaction(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.first_unseen).cast_signed() < 0 && !self.open.contains(&xid)
    }
}

/// Adds new tables to the publication. It uses its own connection, because copying their rows can take long.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableAdopter<'a> {
    pub starter: &'a ReplicationStarter,
    pub selector: &'a ChangeSelector,
    pub report: &'a TableCoverageReport,
    pub source_handle: &'a SourceHandle,
}

/// The open transactions that must end before a new table's rows are copied.
struct OpenWriteTransactions {
    xids: Vec<String>,
    since: Instant,
}

impl TableAdopter<'_> {
    /// Adds all missing tables to the publication and copies their rows. After each round, `report_obstacles` gets
    /// the problems that block this.
    pub(crate) async fn run(self, report_obstacles: impl Fn(Vec<Diagnosis>)) -> Result<(), PostgresError> {
        let control = self.connect().await?;
        let mut journal = AdoptionJournal::read(&control, self.publication()).await?;
        if journal.are_table_additions_done_at(query_lowest_confirmed_lsn(&control).await?) {
            journal.transactions.clear();
        }
        let (mut waits, mut earlier_writes) = (HashMap::new(), HashMap::new());
        let mut backoff = Backoff::with_doubling_delay(FIRST_PAUSE, MAX_PAUSE);
        loop {
            let mut obstacles = Vec::new();
            let coverage = PublicationCoverage::read(&control, &self.starter.config, self.selector).await?;
            for table in coverage.addable_tables() {
                waits.remove(&table.oid);
                if let Err(error) = self
                    .add_table_to_publication(&control, &mut journal, &coverage, table, &mut earlier_writes)
                    .await
                {
                    control
                        .execute(
                            "roll back the transaction that adds a table to the publication",
                            "ROLLBACK",
                        )
                        .await?;
                    let name = &table.name;
                    let error = error.diagnosis();
                    let statement = coverage.add_table_statement(table);
                    obstacles.push(
                        diagnosis!("table `{name}` is not in the publication: {error}")
                            .with_remedy(format!("fix this error, or run {statement}")),
                    );
                }
            }
            for table in journal.pending.clone() {
                let open = query_writer_xids(&control, &[table.oid], false).await?;
                let wait = waits.entry(table.oid).or_insert_with(|| OpenWriteTransactions {
                    xids: open.clone(),
                    since: Instant::now(),
                });
                wait.xids.retain(|xid| open.contains(xid));
                if wait.xids.is_empty() {
                    self.finish_adding_table(&control, &mut journal, &table, earlier_writes.remove(&table.oid))
                        .await?;
                } else if wait.since.elapsed() >= LONG_WAIT_THRESHOLD {
                    obstacles.push(
                        diagnosis!(
                            "events of the new table `{}` are held back until the open transactions {} end",
                            table.selected_as,
                            wait.xids.join(", ")
                        )
                        .with_remedy("look for these ids in backend_xid of pg_stat_activity, and in pg_prepared_xacts"),
                    );
                }
            }
            report_obstacles(obstacles);
            if journal.pending.is_empty() {
                return Ok(());
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn connect(self) -> Result<ControlConnection, PostgresError> {
        const ACTION: &str = "prepare to add tables to the publication";
        let ReplicationStarter {
            config, endpoint, tls, ..
        } = self.starter;
        let control = ControlConnection::connect(&config.dsn, endpoint, tls).await?;
        if control.is_behind_pooler() {
            pooler::check_session_not_shared(&control, &config.dsn, endpoint, tls).await?;
            control.disable_jit_and_timeouts().await?;
        }
        // Pipelines that share a publication take turns. The lock ends with the connection.
        let lock = "SELECT pg_advisory_lock(tableoid::int, oid::int) FROM pg_publication, \
                    set_config('lock_timeout', '0', true) WHERE pubname = $1";
        control.query_rows(ACTION, lock, &[&config.publication]).await?;
        let settings = [
            // Time out idle sessions, so that a frozen tailpost process does not keep its locks.
            ("idle_in_transaction_session_timeout", "10s"),
            ("idle_session_timeout", "30s"),
            ("synchronous_commit", "local"),
            // A policy that hides rows makes the copy fail, rather than miss them.
            ("row_security", "off"),
        ];
        let statements: String = TEXT_SETTINGS
            .iter()
            .chain(&settings)
            .map(|(name, value)| format!("SET {name} = '{value}';"))
            .collect();
        control.execute(ACTION, &statements).await?;
        Ok(control)
    }

    /// Step 1 of an adoption: adds the table to the publication and writes a marker into the log.
    async fn add_table_to_publication(
        self,
        control: &ControlConnection,
        journal: &mut AdoptionJournal,
        coverage: &PublicationCoverage<'_>,
        table: &TableFacts,
        earlier_writes: &mut HashMap<u32, copy::EarlierWrites>,
    ) -> Result<(), PostgresError> {
        const ACTION: &str = "add the table to the publication";
        let pending = PendingTable {
            oid: table.oid,
            selected_as: table
                .selected_own_or_ancestor_name(self.selector)
                .unwrap_or(&table.name)
                .clone(),
        };
        control
            .execute(ACTION, &format!("BEGIN; {}", coverage.add_table_statement(table)))
            .await?;
        // Another table may have taken this name since the catalog was read. If so, roll back; the next comparison
        // finds that table.
        let sql = "SELECT $1::text::regclass::oid";
        if first_cell::<u32>(&control.query_rows(ACTION, sql, &[&table.name.quoted()]).await?, ACTION)? != table.oid {
            return control.execute(ACTION, "ROLLBACK").await;
        }
        earlier_writes.insert(table.oid, copy::query_earlier_writes(control, table.oid).await?);
        let is_child = pending.selected_as != table.name;
        let next = self
            .record_add_table_step(control, journal, &pending, AdoptionStep::Added { is_child })
            .await?;
        control.execute(ACTION, "COMMIT").await?;
        *journal = next;
        failpoint::hit("after_add_table");
        if !self.starter.config.slot_kind.is_of_dev() {
            tracing::info!(
                table = %table.name,
                publication = self.publication(),
                "a new table was added to the publication, and its existing rows are published"
            );
        }
        Ok(())
    }

    /// Step 3 of an adoption: copies the table's rows into the log. If that fails, the adoption ends without them, so
    /// that new events still flow.
    async fn finish_adding_table(
        self,
        control: &ControlConnection,
        journal: &mut AdoptionJournal,
        table: &PendingTable,
        earlier_writes: Option<copy::EarlierWrites>,
    ) -> Result<(), PostgresError> {
        const ACTION: &str = "finish adding a table to the publication";
        invalidate_publication_cache(control, self.publication()).await?;
        let copied = async {
            let first_xid = self
                .report
                .dev_catch_up()
                .and_then(|catch_up| catch_up.first_copied_xid());
            let Some(copy) = copy::begin_table_copy(control, table.oid, first_xid, earlier_writes).await? else {
                return Ok(None);
            };
            let next = self.record_add_table_step(control, journal, table, copy.step).await?;
            control
                .execute("copy the table's existing rows into the log", &copy.statement)
                .await?;
            Ok::<_, PostgresError>(Some(next))
        };
        let next = match copied.await {
            Ok(Some(next)) => next,
            Err(error) if error.recovery_action() == RecoveryAction::Retry => return Err(error),
            not_copied => {
                control.execute(ACTION, "ROLLBACK; BEGIN").await?;
                let RelationName { schema, name } = &table.selected_as;
                // The stream sends the rows of an outbox by a backfill instead.
                let is_outbox = self.selector.table_role(schema, name) == Some(SelectedAs::Outbox);
                match not_copied {
                    Err(error) if is_outbox && !self.report.is_dev() => {
                        log_failure!(warn, error = error, table = %table.selected_as, "cannot copy a new table's rows into the log");
                    }
                    Err(error) => {
                        let text = diagnosis!(
                            "the rows that `{}` had before it was added to the publication were not published: {}",
                            table.selected_as,
                            error.diagnosis()
                        )
                        .with_remedy("insert the missing events again, then restart tailpost");
                        self.report.report_missed_events(self.source_handle, text);
                    }
                    Ok(_) => {}
                }
                self.record_add_table_step(control, journal, table, AdoptionStep::NotCopied)
                    .await?
            }
        };
        control.execute(ACTION, "COMMIT").await?;
        *journal = next;
        Ok(())
    }

    /// Records an adoption step in the log and the journal. Returns the journal as it will be once the open transaction
    /// commits.
    async fn record_add_table_step(
        self,
        control: &ControlConnection,
        journal: &AdoptionJournal,
        table: &PendingTable,
        step: AdoptionStep,
    ) -> Result<AdoptionJournal, PostgresError> {
        const ACTION: &str = "write a marker for the new table into the log";
        let mut next = journal.clone();
        next.pending.retain(|pending| pending.oid != table.oid);
        if matches!(step, AdoptionStep::Added { .. }) {
            next.pending.push(table.clone());
        }
        let marker = Marker {
            publication: self.publication().to_owned(),
            relation: table.oid,
            selected_as: table.selected_as.clone(),
            step,
        };
        let content = serde_json::json!(marker).to_string().into_bytes();
        // On Aurora, the result of pg_logical_emit_message can lie far beyond the end of the log.
        let sql = "SELECT pg_current_wal_lsn()::text, pg_current_xact_id()::xid::text::oid \
                   FROM pg_logical_emit_message(true, $1, $2::bytea)";
        for row in control.query_rows(ACTION, sql, &[&MARKER_PREFIX, &content]).await? {
            next.last = parse_lsn(column_value(&row, 0, ACTION)?, ACTION)?;
            next.transactions.push(column_value(&row, 1, ACTION)?);
        }
        control
            .execute(ACTION, &next.comment_statement(self.publication()))
            .await?;
        Ok(next)
    }

    fn publication(&self) -> &str {
        &self.starter.config.publication
    }
}

/// PostgreSQL minor versions from before May 2025 can cache a table as "not published" while they decode a transaction that
/// was open when it was added. Any change of the publication clears that cache.
async fn invalidate_publication_cache(control: &ControlConnection, publication: &str) -> Result<(), PostgresError> {
    let touch = format!(
        "ALTER PUBLICATION {} SET (publish_via_partition_root = true)",
        quote_identifier(publication)
    );
    control
        .execute("finish adding a table to the publication", &touch)
        .await
}

/// Finishes the addition of tables that get no copy. Afterwards the log has every new row of them.
pub(super) async fn wait_for_writers_then_invalidate_cache(
    control: &ControlConnection,
    publication: &str,
    relations: &[u32],
) -> Result<(), PostgresError> {
    let mut warn_at = Some(Instant::now() + LONG_WAIT_THRESHOLD);
    for relation in relations {
        let mut xids = query_writer_xids(control, &[*relation], false).await?;
        while !xids.is_empty() {
            if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                tracing::warn!(
                    transactions = xids.join(", "),
                    "the start waits for open transactions that write to a new table"
                );
            }
            sleep(FIRST_PAUSE).await;
            let open = query_writer_xids(control, &[*relation], false).await?;
            xids.retain(|xid| open.contains(xid));
        }
    }
    invalidate_publication_cache(control, publication).await
}

/// The lowest confirmed position among the database's slots.
async fn query_lowest_confirmed_lsn(control: &ControlConnection) -> Result<Lsn, PostgresError> {
    const ACTION: &str = "read the replication slots";
    let sql = "SELECT coalesce(min(confirmed_flush_lsn), '0/0')::text FROM pg_replication_slots WHERE database = current_database()";
    parse_lsn(
        first_cell(&control.query_rows(ACTION, sql, &[]).await?, ACTION)?,
        ACTION,
    )
}
