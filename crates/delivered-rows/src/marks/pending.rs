//! Writes the marks that wait in notes. A note goes when none of its rows waits any more.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tailpost_core::receipt::{RowFingerprint, RowOutcome};
use tailpost_core::report::{ACCOUNT, Diagnosis, Failure, diagnosis};
use tailpost_source::SourceError;
use tailpost_source::channel::receipts::FingerprintColumns;
use tailpost_stores::delivered::{DeliveryNote, NoteId, NoteSection};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::recent::RecentMarks;
use super::table::{BATCH_ROWS, TableToMark};
use super::usual_status::UsualStatuses;
use super::{MarkObstacle, MarkingConnection, RowMarker};
use crate::paced_write::WrittenRows;
use crate::round::VISIBILITY_DELAY;
use crate::timestamp_ago;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a connection is used. The next one reads the tables' definitions again.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// The time limit of a query. Rows that stay locked for longer are a fault.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a mark waits for a table that is gone, or that the DSN's user cannot see.
const MISSING_TABLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// At its end, the pipeline leaves the marks to its next start after this many rounds without progress.
const MAX_IDLE_ROUNDS: u32 = 3;

/// A note whose rows could not all be marked.
struct PostponedNote {
    since: Instant,
    until: Instant,
    fault: Option<Diagnosis>,
}

/// The work on one note.
#[derive(Default)]
struct NoteProgress {
    /// The marks that need another attempt.
    rest: DeliveryNote,
    /// The marks that need none.
    done: DeliveryNote,
    written: u64,
    has_locked_table: bool,
}

pub(super) struct PendingMarksWriter<'a> {
    marker: &'a RowMarker,
    /// The connection, and when it was opened.
    marking: Option<(MarkingConnection, Instant)>,
    postponed: HashMap<NoteId, PostponedNote>,
    recent: RecentMarks,
    statuses: UsualStatuses,
    /// The BLACKHOLE tables that have had events on this connection.
    without_rows: HashSet<String>,
    /// When each locked table is tried again. An attempt delays the marks of the other tables.
    locked_until: HashMap<String, Instant>,
    /// The result of the last check of all tables, and when a failed check is repeated; `None` before the first.
    verified: Option<(Result<(), Diagnosis>, Instant)>,
}

impl<'a> PendingMarksWriter<'a> {
    pub(super) fn new(marker: &'a RowMarker) -> Self {
        Self {
            marker,
            marking: None,
            postponed: HashMap::new(),
            recent: RecentMarks::new(marker.context.marks.max_pending_bytes / 16),
            statuses: UsualStatuses::default(),
            without_rows: HashSet::new(),
            locked_until: HashMap::new(),
            verified: None,
        }
    }

    pub(super) async fn run(mut self, finish: &CancellationToken) {
        self.statuses = UsualStatuses::read(&self.marker.context).await.unwrap_or_default();
        while !finish.is_cancelled() {
            let begun = Instant::now();
            let next = match self.run_and_report_round(false).await {
                Some(_) => begun + ROUND_INTERVAL,
                None => Instant::now() + RETRY_DELAY,
            };
            finish.run_until_cancelled(sleep_until(next)).await;
        }
        let (mut fewest, mut idle_rounds) = (u64::MAX, 0);
        while idle_rounds < MAX_IDLE_ROUNDS {
            self.postponed.values_mut().for_each(|note| note.until = Instant::now());
            self.locked_until.clear();
            match self.run_and_report_round(true).await {
                Some(0) => break,
                Some(pending) if pending < fewest => fewest = pending,
                _ => {
                    idle_rounds += 1;
                    sleep(ROUND_INTERVAL / 4).await;
                }
            }
        }
        self.disconnect().await;
    }

    /// Returns the number of marks that were pending when the round began; `None` if the round has failed.
    async fn run_and_report_round(&mut self, is_ending: bool) -> Option<u64> {
        let result = Box::pin(self.run_round(is_ending)).await;
        let faulty = self.postponed.values().filter(|note| note.fault.is_some());
        let fault = (self.verified.as_ref().and_then(|(result, _)| result.clone().err()))
            .or(result.clone().err())
            .or(faulty.min_by_key(|note| note.since).and_then(|note| note.fault.clone()));
        if result.is_err()
            || self
                .marking
                .as_ref()
                .is_some_and(|(_, opened)| opened.elapsed() > CONNECTION_LIFETIME)
        {
            self.disconnect().await;
        }
        self.marker.update_report(|report| report.of_pending = fault);
        result.ok()
    }

    async fn run_round(&mut self, is_ending: bool) -> Result<u64, Diagnosis> {
        if !self.marker.is_standby() && (is_ending || self.marking.is_some()) {
            self.remove_finished_notes(is_ending).await?;
        }
        let listed = self
            .marker
            .notes
            .flush_and_list_marks()
            .await
            .map_err(|error| error.text)?;
        let Some(mut pending) = listed.filter(|_| !self.marker.is_standby()) else {
            self.postponed.clear();
            return Ok(0);
        };
        let listed = HashSet::<&NoteId>::from_iter(&pending.notes);
        self.postponed.retain(|id, _| listed.contains(id));
        let finished = HashMap::<_, _>::from_iter(self.recent.stored_among(|id| listed.contains(id)));
        pending.notes.retain(|id| !finished.contains_key(id));
        pending.stored = pending.stored.saturating_sub(finished.values().sum());
        self.marker
            .update_report(|report| report.pending = pending.stored + pending.unstored);
        self.verify_tables_if_due().await?;
        // New notes come first, so that the rows that a table refuses hold up no others.
        let (mut due, new): (Vec<NoteId>, Vec<NoteId>) =
            pending.notes.iter().partition(|id| self.postponed.contains_key(id));
        due.retain(|id| self.postponed[id].until <= Instant::now());
        let begun = Instant::now();
        for id in new.into_iter().chain(due).take_while(|_| begun.elapsed() < RETRY_DELAY) {
            // A table that refuses all rows gets only a few statements in each round.
            if self.mark_rows_of_note(id).await? == 0
                && self.postponed.get(&id).is_some_and(|note| note.fault.is_some())
            {
                self.disconnect().await;
                break;
            }
        }
        if is_ending {
            self.remove_finished_notes(true).await?;
        } else if let Err(error) = self.count_lost_marks().await {
            // No mark is known to be missing, and the next review covers these rows.
            tracing::debug!(error = error.cause(), "cannot look at the recent marks");
            self.disconnect().await;
        }
        if pending.unstored > 0 {
            let cause = diagnosis!("the pending marks cannot be stored beside the checkpoint");
            return Err(cause.with_remedy("see the log's warning about the delivery records"));
        }
        Ok(pending.stored)
    }

    async fn remove_finished_notes(&mut self, is_ending: bool) -> Result<(), Diagnosis> {
        while let Some(id) = self.recent.take_expired(is_ending) {
            let removed = self
                .marker
                .notes
                .replace_with_remaining_rows(id, DeliveryNote::default());
            removed.await.map_err(|error| error.text)?;
        }
        Ok(())
    }

    /// Looks for recent rows that wait again. They are only counted, because somebody may have reset them on purpose.
    async fn count_lost_marks(&mut self) -> Result<(), Diagnosis> {
        let Some(mut review) = self.recent.begin_review() else {
            return Ok(());
        };
        while let Some(note) = self.recent.next_to_review(&mut review) {
            let (marking, mut lost) = (self.connect().await.map_err(|error| error.diagnosis())?, 0);
            let is_listed = |section: &&NoteSection| marking.find_outbox(&section.table.name).is_some();
            for section in Vec::from_iter(note.sections.iter().filter(is_listed)) {
                let Some((table, Some(columns))) = self.find_table(section).await? else {
                    continue;
                };
                let usual = self.statuses.of_table(&table.stored.table.name);
                for marks in Vec::from_iter(section.marks()).chunks(BATCH_ROWS) {
                    let connection = &mut self.connect().await.map_err(|error| error.diagnosis())?.connection;
                    let found = table
                        .find_waiting_rows(connection, &columns, (section, &usual), marks)
                        .await;
                    let (waiting, _) = found.map_err(|error| table.explain(&error))?;
                    lost += waiting
                        .iter()
                        .filter(|(at, row)| table.lacks_mark(row, &marks[*at].1))
                        .count() as u64;
                }
            }
            self.marker.update_report(|report| report.dropped += lost);
            self.recent.note_reviewed(&mut review, lost > 0);
        }
        Ok(())
    }

    async fn connect(&mut self) -> Result<&mut MarkingConnection, SourceError> {
        let marking = match self.marking.take() {
            Some(marking) => marking,
            None => {
                let mut marking = self.marker.context.connect().await?;
                marking.connection.set_query_time_limit(LOCK_TIMEOUT).await?;
                (marking, Instant::now())
            }
        };
        Ok(&mut self.marking.insert(marking).0)
    }

    async fn disconnect(&mut self) {
        self.without_rows.clear();
        if let Some((marking, _)) = self.marking.take() {
            marking.connection.close().await;
        }
    }

    /// Names a fault at the start, before the first row meets it, and until it is mended.
    async fn verify_tables_if_due(&mut self) -> Result<(), Diagnosis> {
        if self
            .verified
            .as_ref()
            .is_some_and(|(result, next)| result.is_ok() || *next > Instant::now())
        {
            return Ok(());
        }
        self.disconnect().await;
        let (context, begun) = (&self.marker.context, Instant::now());
        let marking = self.connect().await.map_err(|error| error.diagnosis())?;
        let mut verdicts = marking.verify_all_tables(context).await.into_iter();
        let result = verdicts
            .find_map(|verdict| verdict.err()?.into_fault())
            .map_or(Ok(()), Err);
        self.verified = Some((result, Instant::now() + RETRY_DELAY.max(10 * begun.elapsed())));
        Ok(())
    }

    /// Returns the number of marks that are no longer pending.
    async fn mark_rows_of_note(&mut self, id: NoteId) -> Result<u64, Diagnosis> {
        self.connect().await.map_err(|error| error.diagnosis())?;
        let note = self.marker.notes.read(id).await.map_err(|error| error.text)?;
        let (mut progress, mut fault) = (NoteProgress::default(), None);
        for section in &note.sections {
            fault = self.mark_rows_of_section(section, &mut progress).await.or(fault);
        }
        let NoteProgress {
            rest,
            done,
            written,
            has_locked_table,
        } = progress;
        self.recent.remember(done);
        let done = note.mark_count() - rest.mark_count();
        let earlier = self.postponed.remove(&id).filter(|_| !has_locked_table);
        let since = earlier.map_or_else(Instant::now, |note| note.since);
        if rest.mark_count() > 0 {
            let locked = || {
                diagnosis!("some rows have been locked for a minute, or a trigger discards their UPDATE")
                    .with_remedy("end the long transaction, or change the trigger")
            };
            let fault = fault.or_else(|| (since.elapsed() > LOCK_TIMEOUT).then(locked));
            let delay = if has_locked_table {
                RETRY_DELAY
            } else {
                since.elapsed() / 4
            };
            let until = Instant::now() + delay.min(MAX_RETRY_DELAY);
            self.postponed.insert(id, PostponedNote { since, until, fault });
        }
        if rest.mark_count() == 0 {
            self.recent.keep_stored(id, done);
        } else if done > 0 {
            let replaced = self.marker.notes.replace_with_remaining_rows(id, rest).await;
            replaced.map_err(|error| error.text)?;
        }
        self.marker.update_report(|report| {
            (report.pending, report.written) = (report.pending.saturating_sub(done), report.written + written);
        });
        Ok(done)
    }

    /// Returns the fault that keeps some marks pending, if there is one.
    async fn mark_rows_of_section(&mut self, section: &NoteSection, progress: &mut NoteProgress) -> Option<Diagnosis> {
        let name = &section.table.name;
        self.locked_until.retain(|_, until| *until > Instant::now());
        let mut table = match self.find_table(section).await {
            _ if self.locked_until.contains_key(name) => Err(MarkObstacle::Locked),
            Ok(Some((table, Some(columns)))) => Ok((table, columns)),
            Ok(_) if self.without_rows.contains(&section.table.name) => return None,
            Ok(_) => {
                self.marker
                    .update_report(|report| report.dropped += section.marks().count() as u64);
                return None;
            }
            Err(fault) => Err(MarkObstacle::Fault(fault)),
        };
        let mut refusal = None;
        for marks in Vec::from_iter(section.marks()).chunks(BATCH_ROWS) {
            let mut unmarked = HashSet::from_iter(0..marks.len());
            if let Ok((found, columns)) = &table {
                match self.mark_batch(found, columns, section, marks).await {
                    Ok((rows, written)) => {
                        let (name, status) = (&found.stored.table.name, &section.table.waiting);
                        let done = marks.len() - rows.len();
                        self.statuses
                            .count_new_rows(&self.marker.context, name, status, done)
                            .await;
                        (unmarked, progress.written) = (rows, progress.written + written.count);
                        refusal = written.refusal.map(|error| found.explain(&error)).or(refusal);
                    }
                    Err(error) => table = Err(found.obstacle(&error)),
                }
            }
            for (at, (row, outcome)) in marks.iter().enumerate() {
                let note = if unmarked.contains(&at) {
                    &mut progress.rest
                } else {
                    &mut progress.done
                };
                note.add_mark(&section.table, section.times, row, outcome);
            }
        }
        if matches!(table, Err(MarkObstacle::Locked)) {
            progress.has_locked_table = true;
            self.locked_until
                .entry(name.clone())
                .or_insert(Instant::now() + RETRY_DELAY);
        }
        table.err().and_then(MarkObstacle::into_fault).or(refusal)
    }

    /// `None` if the section's marks have no table to go to, and no columns if that has lost one of them.
    async fn find_table(
        &mut self,
        section: &NoteSection,
    ) -> Result<Option<(Arc<TableToMark>, Option<FingerprintColumns>)>, Diagnosis> {
        let (name, marker) = (&section.table.name, self.marker);
        if self.without_rows.contains(name) {
            return Ok(None);
        }
        let finding = async {
            let marking = self.connect().await?;
            if marking.find_outbox(name).is_none() {
                marking.list_outboxes().await?;
            }
            Ok::<_, SourceError>(match marking.find_outbox(name) {
                Some(at) => (Some(marking.prepare_table(&marker.context, at).await?), false),
                None => (None, marking.connection.find_table_without_storage().await?.is_some()),
            })
        };
        let table = match finding.await.map_err(|error| error.diagnosis())? {
            (None, true) => {
                self.without_rows.insert(name.clone());
                return Ok(None);
            }
            (None, false) if section.times.committed_us > timestamp_ago(MISSING_TABLE_TIMEOUT).as_microsecond() => {
                return Err(
                    diagnosis!("`{name}` has delivered rows, but the DSN's user cannot see that table").with_remedy(
                        format!("unless it was dropped, run GRANT SELECT, UPDATE ON {name} TO {ACCOUNT}"),
                    ),
                );
            }
            (table, _) => table,
        };
        Ok(table.map(|table| {
            let columns = FingerprintColumns::find_for_stored_fingerprints(&table.stored.table.table, &section.table);
            let status = table.stored.fingerprints.status.clone();
            (table, columns.map(|columns| FingerprintColumns { status, ..columns }))
        }))
    }

    /// Also returns the indexes of the marks that need another attempt.
    async fn mark_batch(
        &mut self,
        table: &TableToMark,
        columns: &FingerprintColumns,
        section: &NoteSection,
        marks: &[(RowFingerprint, RowOutcome)],
    ) -> Result<(HashSet<usize>, WrittenRows), SourceError> {
        let usual = self.statuses.of_table(&table.stored.table.name);
        let connection = &mut self.connect().await?.connection;
        let (mut waiting, mut unmarked) = table
            .find_waiting_rows(connection, columns, (section, &usual), marks)
            .await?;
        unmarked.retain(|_| section.times.committed_us > timestamp_ago(VISIBILITY_DELAY).as_microsecond());
        // A duplicate proves nothing. Usually the row has its mark from the first delivery.
        let unproven = waiting
            .iter()
            .filter(|(at, _)| marks[*at].1 == RowOutcome::Duplicate)
            .count() as u64;
        waiting.retain(|(at, row)| table.lacks_mark(row, &marks[*at].1));
        let rows = Vec::from_iter(waiting.into_iter().map(|(at, row)| (row, marks[at].1.clone())));
        let written = table.mark_rows(connection, columns, &rows).await?;
        if written.count < rows.len() as u64 {
            let (left, _) = table
                .find_waiting_rows(connection, columns, (section, &usual), marks)
                .await?;
            unmarked.extend(
                left.iter()
                    .filter(|(at, row)| table.lacks_mark(row, &marks[*at].1))
                    .map(|(at, _)| *at),
            );
        }
        self.marker.update_report(|report| report.dropped += unproven);
        Ok((HashSet::from_iter(unmarked), written))
    }
}
