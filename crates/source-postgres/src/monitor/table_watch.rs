//! Compares the selected tables with the publication while the pipeline runs, and starts adoptions.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_table_access::comparison::Moment;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::connection::control::ControlConnection;
use crate::error::PostgresError;
use crate::publication::adoption::TableAdopter;
use crate::publication::moments::SeenCatalog;
use crate::publication::{PublicationCoverage, query_catalog_fingerprint};

/// The interval between full comparisons of the tables. They find changes that the catalog fingerprint misses, such as
/// a renamed column.
const FULL_COMPARISON: Duration = Duration::from_secs(30);

/// The changes of the catalog that the stream has not taken yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct CatalogMoments(Arc<Mutex<Vec<Moment>>>);

impl CatalogMoments {
    fn lock(&self) -> MutexGuard<'_, Vec<Moment>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take(&self) -> Vec<Moment> {
        std::mem::take(&mut self.lock())
    }
}

pub(crate) struct TableCoverageWatch<'a> {
    adopter: TableAdopter<'a>,
    wake_adopter: mpsc::Sender<()>,
    obstacles: watch::Receiver<Vec<Diagnosis>>,
    /// The catalog's fingerprint at the last comparison that left nothing to do, and its time.
    settled: Option<(String, Instant)>,
    /// The catalog at the last comparison.
    pub(crate) seen: SeenCatalog,
    moments: CatalogMoments,
    /// The last moment that was reported, which is the catalog's checksum.
    last_moment: Option<Moment>,
    /// Whether rows may have been kept out of the log since the last horizon.
    may_hide_rows: bool,
    pub(crate) has_outbox_outside_log: bool,
    /// The outboxes at the last comparison.
    pub(crate) outbox_ids: BTreeSet<u32>,
}

impl<'a> TableCoverageWatch<'a> {
    /// Returns the watcher, and the future that adds new tables to the publication.
    pub(crate) fn new(
        seen: SeenCatalog,
        moments: CatalogMoments,
        adopter: TableAdopter<'a>,
    ) -> (Self, impl Future<Output = ()>) {
        let (wake_adopter, mut woken) = mpsc::channel(1);
        let (sender, obstacles) = watch::channel(Vec::new());
        let adopting = async move {
            let report_obstacles = |obstacles| drop(sender.send_replace(obstacles));
            while woken.recv().await.is_some() {
                if let Err(error) = Box::pin(adopter.run(report_obstacles)).await {
                    report_obstacles(vec![diagnosis!(
                        "cannot start to read a new table, and tailpost will retry: {error}"
                    )]);
                }
            }
        };
        (
            Self {
                adopter,
                wake_adopter,
                obstacles,
                settled: None,
                seen,
                moments,
                last_moment: None,
                may_hide_rows: false,
                has_outbox_outside_log: false,
                outbox_ids: BTreeSet::new(),
            },
            adopting,
        )
    }

    /// Whether a horizon may be recorded now. A refill would take the rows before it for delivered.
    pub(crate) fn allows_horizon(&mut self) -> bool {
        !std::mem::replace(&mut self.may_hide_rows, self.has_outbox_outside_log) && !self.has_outbox_outside_log
    }

    pub(crate) async fn poll_publication_coverage(&mut self, control: &ControlConnection) -> Result<(), PostgresError> {
        let TableAdopter {
            starter,
            selector,
            report,
            source_handle,
        } = self.adopter;
        let fingerprint = if selector.selects_any_table() {
            query_catalog_fingerprint(control).await?
        } else {
            String::new()
        };
        if self
            .settled
            .as_ref()
            .is_some_and(|(before, at)| *before == fingerprint && at.elapsed() < FULL_COMPARISON)
        {
            return Ok(());
        }
        let coverage = PublicationCoverage::read(control, &starter.config, selector).await?;
        if let Some(risk) = coverage.missed_rows_warning(self.seen.revision, None) {
            tracing::warn!("{risk}");
        }
        let moments = coverage.moments_since(&self.seen, None);
        self.may_hide_rows |= moments.len() > 1;
        if moments.len() > 1 || moments.last() != self.last_moment.as_ref() {
            self.last_moment = moments.last().cloned();
            self.moments.lock().extend(moments);
        }
        self.seen = coverage.to_seen_catalog(&self.seen);
        self.has_outbox_outside_log = coverage.has_outbox_outside_log(&self.seen);
        let earlier_ids = std::mem::replace(&mut self.outbox_ids, coverage.outbox_table_oids());
        if !earlier_ids.is_subset(&self.outbox_ids) {
            report.report_reset_if_dev("an outbox table was dropped");
        }
        let mut comparison = coverage.table_and_publication_findings();
        let needs_adoption = coverage.has_tables_to_add();
        if needs_adoption {
            comparison.faults.extend_from_slice(&self.obstacles.borrow());
            // A full channel means that the adopter is about to run anyway.
            let _ = self.wake_adopter.try_send(());
        }
        self.settled = (!needs_adoption && comparison.faults.is_empty()).then(|| (fingerprint, Instant::now()));
        report.report_coverage_changes(source_handle, comparison);
        Ok(())
    }
}
