//! One round of the cleanup: finds the rows of the earliest notes, and deletes those that are old enough.

use std::collections::HashSet;
use std::time::Duration;

use jiff::Timestamp;
use tailpost_core::receipt::{RowFingerprint, RowTimes};
use tailpost_core::row::NameCase;
use tailpost_facts::Counter;
use tailpost_source::channel::receipts::FingerprintColumns;
use tailpost_source::{SourceError, TableError};
use tailpost_stores::delivered::{DeliveryNote, NoteId, NoteSection};
use tailpost_table_access::TableConnection;
use tokio::time::Instant;

use super::table::{DeletedBatch, FoundRow, StoredOutbox};
use super::{OutboxCleaner, table_index, timestamp_ago};

/// A round has the rows for about this many seconds of deleting, because each round waits for a checkpoint.
const ROUND_SECONDS: usize = 10;
const MAX_ROWS: usize = 100_000;
const KEYS_IN_QUERY: usize = 1000;
/// The application may update a row just before its DELETE, so a few statements without an effect mean nothing.
const MAX_WITHOUT_EFFECT: u32 = 3;
/// The log has a commit a moment before a query sees it. So a row that is not found keeps its note for this long.
pub(crate) const VISIBILITY_DELAY: Duration = Duration::from_secs(10);
/// How long after `cleanup.after` a note waits for a table that is gone or cannot be read.
const WITHOUT_TABLE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The time between two looks at rows that wait for the drop of their partition.
const PARTITION_PAUSE: Duration = Duration::from_secs(3600);

/// The notes of filtered rows are joined up to this size, because they may stay for years.
const JOINED_BYTES: usize = 16 << 10;

/// A note that this round works on.
struct ClassifiedDeliveredRows<'a> {
    id: NoteId,
    note: DeliveryNote,
    rows: usize,
    old: Vec<RowsToDelete<'a>>,
    /// The rows that still need their note.
    rest: DeliveryNote,
    /// The filtered rows that their table still has.
    filtered: DeliveryNote,
    /// Whether `filtered` has got the rows of another note.
    has_joined: bool,
    /// When one of those rows needs the next look.
    wait: Duration,
}

struct RowsToDelete<'a> {
    table: &'a StoredOutbox,
    columns: FingerprintColumns,
    times: RowTimes,
    rows: Vec<FoundRow>,
}

impl ClassifiedDeliveredRows<'_> {
    fn keep_fingerprints_for_later(
        &mut self,
        section: &NoteSection,
        fingerprints: impl Iterator<Item = RowFingerprint>,
        wait: Duration,
    ) {
        for fingerprint in fingerprints {
            self.rest.add_row(&section.table, section.times, &fingerprint);
            self.wait = self.wait.min(wait);
        }
    }

    fn keep_filtered_rows(&mut self, section: &NoteSection, fingerprints: impl Iterator<Item = RowFingerprint>) {
        fingerprints.for_each(|fingerprint| {
            self.filtered
                .add_filtered_row(&section.table, section.times, &fingerprint)
        });
    }
}

/// Moves the filtered rows of small notes into the first such note, which is stored before the others are replaced.
fn join_small_notes_of_filtered_rows(visits: &mut [ClassifiedDeliveredRows<'_>]) {
    let is_small = |visit: &ClassifiedDeliveredRows<'_>| (1..JOINED_BYTES).contains(&visit.filtered.bytes);
    let mut first: Option<&mut ClassifiedDeliveredRows<'_>> = None;
    for visit in visits.iter_mut().filter(|visit| is_small(visit)) {
        match first.as_mut().filter(|first| is_small(first)) {
            Some(first) => {
                first.filtered.merge(&std::mem::take(&mut visit.filtered));
                first.has_joined = true;
            }
            None => first = Some(visit),
        }
    }
}

/// The notes of filtered rows all get their next look at the full hour, so that one round can join them.
fn time_until_full_hour() -> Duration {
    Duration::from_secs(3600 - Timestamp::now().as_second().unsigned_abs() % 3600)
}

impl OutboxCleaner {
    /// Returns true if more notes are due.
    pub(crate) async fn delete_due_rows(
        &mut self,
        connection: &mut TableConnection,
        tables: &[StoredOutbox],
        due: Vec<NoteId>,
    ) -> Result<bool, SourceError> {
        let limit = (self.context.rows_per_second as usize * ROUND_SECONDS).min(MAX_ROWS);
        let mut due = due.into_iter();
        let mut visits = Vec::new();
        let mut rows = 0;
        while rows < limit
            && let Some(id) = due.next()
        {
            let visit = match self.load_and_classify_delivered_rows(connection, tables, id).await {
                Ok(visit) => visit,
                Err(
                    error @ TableError::SchemaIds {
                        is_registry_unavailable: true,
                        ..
                    },
                ) => return Err(error.into()),
                Err(error) => {
                    self.postpone_failed_delivered_row_list(id, &error);
                    // The store may be away, so the further notes wait for the next round.
                    due = Vec::new().into_iter();
                    break;
                }
            };
            rows += visit.rows;
            visits.push(visit);
        }
        // The application may have inserted the same row again, and that event may still be on its way.
        if visits.iter().any(|visit| !visit.old.is_empty()) && !self.wait_for_checkpoint_at_log_end(connection).await? {
            return Ok(false);
        }
        join_small_notes_of_filtered_rows(&mut visits);
        for mut visit in visits {
            self.delete_old_rows(connection, &mut visit).await;
            let mut rest = visit.rest.with_schema_refs_from(&visit.note);
            rest.merge(&visit.filtered);
            if visit.rows > 0 && rest.row_count() == visit.rows && !visit.has_joined {
                self.postponed.insert(visit.id, Instant::now() + visit.wait);
            } else {
                self.postponed.insert(visit.id, Instant::now() + self.pause);
                if let Err(error) = self.context.notes.replace_with_remaining_rows(visit.id, rest).await {
                    self.postpone_failed_delivered_row_list(visit.id, &TableError::Notes(error));
                }
            }
        }
        Ok(due.len() > 0)
    }

    /// Keeps a note that cannot be read or removed from holding up the later notes.
    fn postpone_failed_delivered_row_list(&mut self, id: NoteId, error: &TableError) {
        self.remember_failure(error);
        self.postponed.insert(id, Instant::now() + 30 * self.pause);
    }

    async fn load_and_classify_delivered_rows<'a>(
        &mut self,
        connection: &mut TableConnection,
        tables: &'a [StoredOutbox],
        id: NoteId,
    ) -> Result<ClassifiedDeliveredRows<'a>, TableError> {
        let note = self.context.read_delivered_rows_with_valid_schemas(id).await?;
        let mut visit = ClassifiedDeliveredRows {
            id,
            note: DeliveryNote::default(),
            rows: note.row_count(),
            old: Vec::new(),
            rest: DeliveryNote::default(),
            filtered: DeliveryNote::default(),
            has_joined: false,
            wait: time_until_full_hour(),
        };
        for section in &note.sections {
            let table = table_index(tables, &section.table.name).map(|at| &tables[at]);
            if table.is_none() && connection.can_hide_tables() {
                self.remember_missing_table_error(section);
            }
            let columns = table
                .and_then(|table| FingerprintColumns::find_for_stored_fingerprints(&table.table.table, &section.table));
            if let Some((table, columns)) = table.zip(columns) {
                let classified = async {
                    let filtered = self.find_filtered_rows(connection, table, &columns, section).await?;
                    self.classify_rows_as_old_kept_or_gone(connection, table, columns, section, &mut visit)
                        .await
                        .map(|()| visit.keep_filtered_rows(section, filtered.into_iter()))
                };
                if !self.locked.contains(&table.table.name) {
                    match classified.await {
                        Ok(()) => continue,
                        Err(error) if error.is_lock_timeout() => drop(self.locked.insert(table.table.name.clone())),
                        Err(error) => self.remember_failure(&error),
                    }
                }
            } else if section.times.committed_us
                < timestamp_ago(self.context.cleanup.after + WITHOUT_TABLE).as_microsecond()
            {
                continue;
            }
            visit.keep_fingerprints_for_later(section, section.row_fingerprints(), 5 * self.pause);
            visit.keep_filtered_rows(section, section.filtered_fingerprints());
        }
        Ok(ClassifiedDeliveredRows { note, ..visit })
    }

    /// MySQL and MariaDB list no table on which the user has no right. A dropped table is reported only for a short time.
    fn remember_missing_table_error(&mut self, section: &NoteSection) {
        let table = section.table.name.clone();
        let is_selected = |(schema, name)| {
            self.context
                .source
                .selection_patterns()
                .selects_table(NameCase::Insensitive, schema, name)
        };
        let is_recent = section.times.committed_us
            > timestamp_ago(self.context.cleanup.after + super::WARNING_INTERVAL).as_microsecond();
        if is_recent && table.split_once('.').is_some_and(is_selected) {
            self.remember_failure(&TableError::Unseen { table });
        }
    }

    /// The section's filtered rows that need their note. They lose it when the delivered rows need the room.
    async fn find_filtered_rows(
        &self,
        connection: &mut TableConnection,
        table: &StoredOutbox,
        columns: &FingerprintColumns,
        section: &NoteSection,
    ) -> Result<Vec<RowFingerprint>, SourceError> {
        let mut fingerprints = Vec::from_iter(section.filtered_fingerprints());
        if fingerprints.is_empty() || section.times.committed_us > timestamp_ago(VISIBILITY_DELAY).as_microsecond() {
            return Ok(fingerprints);
        }
        if self.context.is_delivered_row_store_nearly_full() {
            return Ok(Vec::new());
        }
        let mut found = HashSet::new();
        for keys in fingerprints.chunks(KEYS_IN_QUERY) {
            let rows = table.find_rows_by_key(connection, columns, keys).await?;
            found.extend(rows.into_iter().map(|row| row.fingerprint));
        }
        fingerprints.retain(|fingerprint| found.remove(fingerprint));
        Ok(fingerprints)
    }

    /// Sorts the section's rows into old ones, ones that keep their note, and ones that are gone.
    async fn classify_rows_as_old_kept_or_gone<'a>(
        &self,
        connection: &mut TableConnection,
        table: &'a StoredOutbox,
        columns: FingerprintColumns,
        section: &NoteSection,
        visit: &mut ClassifiedDeliveredRows<'a>,
    ) -> Result<(), SourceError> {
        let (fingerprints, mut found): (Vec<RowFingerprint>, _) = (section.row_fingerprints().collect(), Vec::new());
        let has_detached = self.by_partition.get(&table.table.name);
        for keys in fingerprints.chunks(KEYS_IN_QUERY) {
            found.extend(table.find_rows_by_key(connection, &columns, keys).await?);
            if has_detached.is_some_and(|has_detached| *has_detached || !found.is_empty()) {
                visit.keep_fingerprints_for_later(section, section.row_fingerprints(), PARTITION_PAUSE);
                return Ok(());
            }
        }
        let after = self.context.cleanup.after;
        let times = section.times;
        let now_us = Timestamp::now().as_microsecond();
        let old_us = timestamp_ago(after).as_microsecond();
        let mut unseen = HashSet::<RowFingerprint>::from_iter(fingerprints);
        let mut rows = Vec::new();
        for row in found.into_iter().filter(|row| unseen.remove(&row.fingerprint)) {
            let time_us = row.time_us.unwrap_or(times.committed_us);
            if time_us <= old_us || after.is_zero() {
                rows.push(row);
            } else {
                // A time in the future may be corrected.
                let earliest_us = time_us.min(now_us);
                visit
                    .rest
                    .add_row(&section.table, RowTimes { earliest_us, ..times }, &row.fingerprint);
                visit.wait = visit.wait.min(Duration::from_micros(earliest_us.abs_diff(old_us)));
            }
        }
        if times.committed_us > timestamp_ago(VISIBILITY_DELAY).as_microsecond() {
            visit.keep_fingerprints_for_later(section, unseen.into_iter(), VISIBILITY_DELAY / 2);
        }
        if !rows.is_empty() {
            visit.old.push(RowsToDelete {
                table,
                columns,
                times,
                rows,
            });
        }
        Ok(())
    }

    /// Reports the result of a batch. Returns the time after which its remaining rows are tried again.
    fn report_deletion_and_choose_retry_delay(&mut self, cleaned: &StoredOutbox, deleted: &DeletedBatch) -> Duration {
        self.context.handles.reporter.count(Counter::CleanedRows, deleted.rows);
        let in_a_row = self.without_effect.entry(cleaned.table.name.clone()).or_default();
        *in_a_row = if deleted.is_without_effect {
            in_a_row.saturating_add(1)
        } else {
            0
        };
        match &deleted.obstacle {
            Some(error) => self.remember_failure(error),
            None if *in_a_row > MAX_WITHOUT_EFFECT => self.remember_failure(&TableError::Undeletable {
                table: cleaned.table.name.to_string(),
            }),
            None => return self.pause,
        }
        30 * self.pause
    }

    /// The rows of a statement that did not delete all of them keep their note.
    async fn delete_old_rows(&mut self, connection: &mut TableConnection, visit: &mut ClassifiedDeliveredRows<'_>) {
        for RowsToDelete {
            table,
            columns,
            times,
            rows,
        } in &visit.old
        {
            let mut has_failed = false;
            for batch in rows.chunks(self.context.max_rows_per_statement()) {
                let deleted = if has_failed {
                    Ok(DeletedBatch::default())
                } else {
                    table
                        .delete_unchanged_rows(connection, columns, batch, self.context.rows_per_second)
                        .await
                };
                has_failed |= deleted.is_err();
                let deleted = deleted
                    .inspect_err(|error| self.remember_failure(error))
                    .unwrap_or_default();
                let wait = self.report_deletion_and_choose_retry_delay(table, &deleted);
                if deleted.rows < batch.len() as u64 {
                    batch
                        .iter()
                        .for_each(|row| visit.rest.add_row(&columns.named, *times, &row.fingerprint));
                    visit.wait = visit.wait.min(wait);
                }
            }
        }
    }
}
