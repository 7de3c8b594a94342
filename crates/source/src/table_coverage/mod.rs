//! Reports the difference between the tables that a pipeline selects and the changes that the database's log can carry.
//!
//! Each source makes a [`TableCoverageResult`] at its start and while it runs. [`TableCoverageReport`] turns comparisons into readiness, and
//! logs each finding once. `tailpost check` prints the same comparison.

pub mod dev_catch_up;
pub mod renamed_outboxes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tailpost_config::{ColumnProblem, NamePattern, Severity};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tailpost_core::row::NameCase;
use tailpost_facts::{Fact, SourceHandle};
use tokio::time::Instant;

use crate::table_coverage::dev_catch_up::DevCatchUp;
use crate::table_coverage::renamed_outboxes::RenamedOutbox;

/// The result of one comparison of the selected tables with the server. Each text names the table and the remedy.
#[derive(Debug, Clone, Default)]
pub struct TableCoverageResult {
    /// The selected tables that exist, as `schema.table`.
    pub tables: BTreeSet<String>,
    /// Problems that lose or damage events until an operator acts.
    pub faults: Vec<Diagnosis>,
    /// The fault that refuses a start, if there is one. It is also in `faults`.
    pub refusal: Option<Diagnosis>,
    /// For each outbox that has one, the name of a unique index that can swallow events. Only MySQL and MariaDB fill it.
    pub risky_indexes: BTreeMap<String, String>,
    /// Mistakes in the pipeline file, for which `tailpost check` fails. A pipeline warns, and halts at the table's next event.
    pub mistakes: Vec<Diagnosis>,
    /// Limits that may be intended. Events still arrive.
    pub warnings: Vec<Diagnosis>,
    /// Patterns without a table. The events of a table that is created later will arrive.
    pub unmatched: Vec<(NamePattern, Diagnosis)>,
    /// `check` fails for it at once. A running pipeline passes it to [`TableCoverageReport::report_replica`].
    pub stopped_replica: Option<StoppedReplica>,
}

impl TableCoverageResult {
    pub fn add_column_problems(&mut self, problems: Vec<ColumnProblem>) {
        for ColumnProblem { text, severity } in problems {
            match severity {
                Severity::RefusesStart => self.faults.push(self.refusal.insert(text).clone()),
                Severity::NotReady => self.faults.push(text),
                Severity::FailsCheck => self.mistakes.push(text),
                Severity::Warning => self.warnings.push(text),
            }
        }
    }

    /// The lines for `tailpost check`.
    pub fn into_findings(self, is_first_start: bool) -> Vec<Finding> {
        let faults = self
            .faults
            .into_iter()
            .chain(self.mistakes)
            .map(|text| Finding::bad("tables", text));
        let warnings = self.warnings.into_iter().map(|text| Finding::warning("tables", text));
        let unmatched = self.unmatched.into_iter().map(|(pattern, text)| {
            if may_start_without_table(&pattern, is_first_start) {
                Finding::warning("tables", text)
            } else {
                Finding::bad("tables", text)
            }
        });
        let replica = self.stopped_replica.map(StoppedReplica::into_finding);
        faults.chain(replica).chain(unmatched).chain(warnings).collect()
    }
}

/// Patterns for the outboxes' names in the DSN's database. Empty if the pipeline selects an outbox in that database.
/// A table that matches one suggests that the pipeline file was written for another database of the server.
pub fn unselected_outbox_patterns(
    outboxes: &[NamePattern],
    database: Option<&str>,
    case: NameCase,
) -> Vec<NamePattern> {
    let database = database.filter(|name| !outboxes.iter().any(|pattern| pattern.matches_schema(case, name)));
    Vec::from_iter(outboxes.iter().filter_map(|pattern| {
        let (_, table) = pattern.as_str().split_once('.')?;
        NamePattern::parse_with_dots(&format!("{}.{table}", database?)).ok()
    }))
}

pub fn describe_unselected_outbox(table: &str) -> Diagnosis {
    diagnosis!(
        "`{table}` is in the DSN's database, but its events are not sent: `outbox.tables` names only other databases"
    )
    .with_remedy("correct the database's name in `outbox.tables` or in the DSN")
}

/// Whether a process that starts may be ready without a table for this pattern. A new pipeline is often deployed before the
/// migration that creates its table, and a wildcard can stand for future tables.
fn may_start_without_table(pattern: &NamePattern, is_first_start: bool) -> bool {
    is_first_start || !pattern.is_literal()
}

/// A read-only server's own report that it applies no changes. Its log is idle, although events may wait on the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedReplica {
    pub text: Diagnosis,
    /// Differs between two reports if the server has applied changes meanwhile, or is another server.
    pub state: String,
}

impl StoppedReplica {
    pub fn into_finding(self) -> Finding {
        Finding::bad("replica", self.text)
    }
}

/// Remembers the findings of one pipeline across its connections.
#[derive(Debug, Clone, Default)]
pub struct TableCoverageReport(Arc<Mutex<ReportedFaults>>);

#[derive(Debug, Default)]
struct ReportedFaults {
    is_first_start: bool,
    /// Set under `run --dev`, where tables come and go all day.
    dev: Option<DevCatchUp>,
    has_new_reset: bool,
    /// The latest comparison of the tables with the server; `None` before the first.
    last: Option<TableCoverageResult>,
    /// Patterns that have had no table since the process started, and may wait for one.
    awaited: BTreeSet<String>,
    /// Losses that no later comparison can see. They stand until the process ends.
    losses: BTreeSet<Diagnosis>,
    /// The rows that a comparison with the log has found, until an operator's flag answers them.
    missed_rows: Option<Diagnosis>,
    /// The state of a stopped replica, and since when it has had that state.
    replica_stopped: Option<(String, Instant)>,
    /// Set once the replica has been stopped for too long.
    replica_fault: Option<Diagnosis>,
    faults: Vec<Diagnosis>,
    warnings: Vec<Diagnosis>,
}

impl TableCoverageReport {
    pub fn for_dev(catch_up: DevCatchUp) -> Self {
        let report = Self::default();
        report.lock().dev = Some(catch_up);
        report
    }

    pub fn is_dev(&self) -> bool {
        self.lock().dev.is_some()
    }

    /// `None` unless the reader is `run --dev`.
    pub fn dev_catch_up(&self) -> Option<DevCatchUp> {
        self.lock().dev.clone()
    }

    /// Under `run --dev`, says in one line that the tables begin anew. Returns false for any other reader.
    pub fn report_reset_if_dev(&self, cause: &str) -> bool {
        let mut reported = self.lock();
        if reported.dev.is_some() {
            reported.has_new_reset = true;
            tracing::info!("reset: {cause}, so tailpost starts afresh and sends all new rows");
        }
        reported.dev.is_some()
    }

    /// Whether a reset was reported since the last call.
    pub fn take_has_new_reset(&self) -> bool {
        std::mem::take(&mut self.lock().has_new_reset)
    }

    /// `lacks_checkpoint` can change between two starts, if another instance runs in between.
    pub fn note_start(&self, lacks_checkpoint: bool) {
        self.lock().is_first_start = lacks_checkpoint;
    }

    /// See [`TableCoverageResult::risky_indexes`].
    pub fn risky_index_of(&self, table: &str) -> Option<String> {
        self.lock().last.as_ref()?.risky_indexes.get(table).cloned()
    }

    pub fn has_faults(&self) -> bool {
        let reported = self.lock();
        !reported.faults.is_empty() || reported.replica_stopped.is_some()
    }

    /// A replica may be stopped for `timeout`, as during a restart of its primary.
    pub fn report_replica(&self, source_handle: &SourceHandle, stopped: Option<StoppedReplica>, timeout: Duration) {
        let mut reported = self.lock();
        let before = reported.replica_stopped.take();
        let fault = stopped.and_then(|StoppedReplica { text, state }| {
            let since = before
                .filter(|(known, _)| *known == state)
                .map_or_else(Instant::now, |(_, since)| since);
            reported.replica_stopped = Some((state, since));
            (since.elapsed() >= timeout).then_some(text)
        });
        if reported.replica_fault != fault {
            reported.replica_fault = fault;
            reported.publish_to_status(source_handle);
        }
    }

    pub fn report_coverage_changes(&self, source_handle: &SourceHandle, now: TableCoverageResult) {
        let mut reported = self.lock();
        let patterns = now.unmatched.iter().map(|(pattern, _)| pattern);
        let awaited = patterns.filter(|pattern| match reported.last {
            None => may_start_without_table(pattern, reported.is_first_start),
            Some(_) => reported.awaited.contains(pattern.as_str()),
        });
        reported.awaited = awaited.map(NamePattern::to_string).collect();
        if let Some(before) = reported.last.as_ref().filter(|_| reported.dev.is_none()) {
            for table in now.tables.difference(&before.tables) {
                tracing::info!(table, "a new table matches a table pattern in the pipeline file");
            }
            for table in before.tables.difference(&now.tables) {
                log_failure!(
                    warn,
                    diagnosis!("a selected table was dropped or renamed")
                        .with_remedy("if its changes are still wanted, select its new name in the pipeline file"),
                    table
                );
            }
        }
        reported.last = Some(now);
        reported.publish_to_status(source_handle);
    }

    /// Reports rows in an outbox whose new name the pipeline does not select.
    pub fn report_insert_into_renamed_outbox(
        &self,
        source_handle: &SourceHandle,
        RenamedOutbox { before, now }: RenamedOutbox,
    ) {
        let text = diagnosis!(
            "rows inserted into `{now}` are skipped: the outbox table `{before}` had been renamed to `{now}`, or had \
             that name before, and the pipeline does not select it"
        )
        .with_remedy(format!(
            "add `{now}` to `outbox.tables` or stop writing to it, and restart tailpost. Send the skipped rows with \
             `tailpost replay FILE --from rows --since TIME --before-start`. If the rows are not events, start once \
             with --accept-gap"
        ));
        self.report_missed_events(source_handle, text);
    }

    /// Sets or clears the alert about rows that the log did not bring.
    pub fn report_missed_rows(&self, source_handle: &SourceHandle, text: Option<Diagnosis>) {
        let mut reported = self.lock();
        if reported.missed_rows != text {
            reported.missed_rows = text;
            reported.publish_to_status(source_handle);
        }
    }

    /// The selected tables at the last comparison with the server, as `schema.table`.
    pub fn selected_tables(&self) -> BTreeSet<String> {
        self.lock()
            .last
            .as_ref()
            .map(|last| last.tables.clone())
            .unwrap_or_default()
    }

    /// Reports events that were missed. The pipeline stays not ready until an operator restarts it.
    pub fn report_missed_events(&self, source_handle: &SourceHandle, text: Diagnosis) {
        let mut reported = self.lock();
        if reported.losses.insert(text) {
            reported.publish_to_status(source_handle);
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReportedFaults> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReportedFaults {
    fn publish_to_status(&mut self, source_handle: &SourceHandle) {
        let TableCoverageResult {
            mut faults,
            mut warnings,
            unmatched,
            mistakes,
            ..
        } = self.last.clone().unwrap_or_default();
        warnings.extend(mistakes);
        for (pattern, text) in unmatched {
            if self.awaited.contains(pattern.as_str()) {
                warnings.push(text);
            } else if self.dev.is_none() {
                faults.push(text);
            }
        }
        faults.extend(
            self.losses
                .iter()
                .chain(&self.missed_rows)
                .chain(&self.replica_fault)
                .cloned(),
        );
        for fault in faults.iter().filter(|fault| !self.faults.contains(fault)) {
            log_failure!(error, diagnosis!("not captured: {fault}"));
        }
        for warning in warnings.iter().filter(|warning| !self.warnings.contains(warning)) {
            log_failure!(warn, warning);
            // A mistyped table looks like one that a migration will create, and `compose up --wait` shows no log.
            if self.dev.is_some() {
                source_handle.report(Fact::Error(warning));
            }
        }
        if faults.is_empty() && !self.faults.is_empty() {
            tracing::info!("all selected tables are captured again");
        }
        source_handle.set_uncaptured_tables(faults.clone());
        (self.faults, self.warnings) = (faults, warnings);
    }
}
