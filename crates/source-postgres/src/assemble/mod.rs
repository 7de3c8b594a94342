//! Turns pgoutput messages into batches of events with positions, and skips changes that were already processed.
//!
//! This module does no I/O. A *unit* is a transaction or a non-transactional message. The *base* is the LSN up to which
//! all units are processed. The invariants are:
//! - A unit is done if it ends at or before the base. Units are ordered by their ends, never by the LSNs of their rows.
//! - If the position lies inside a unit, the changes up to and including its (LSN, index) are done. The index counts
//!   all changes at that LSN before filtering, so that a changed table filter cannot shift it.
//! - A keep-alive outside a transaction advances the base, because the log that the server skipped has no events for
//!   us.

mod adoption;
mod earlier_outboxes;
mod message_warnings;
mod oversized;
mod renamed;
mod rows;
mod tables;

use std::collections::{BTreeSet, HashMap};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::{
    Change, ChangeEvent, LogMessage, Operation, ReplicationOrigin, SelectedAs, UnreadableReason,
};
use tailpost_core::position::{
    EventPosition, History, Landmark, Lsn, Partial, Position, PostgresEventPosition, PostgresPosition,
    PublicationRevision,
};
use tailpost_core::report::diagnosis;
use tailpost_core::skip::{SkipCounts, SkipReason};
use tailpost_source::channel::read_rows::ReadRows;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::dev_catch_up::DevCatchUp;
use tailpost_source::table_coverage::renamed_outboxes::{RenamedOutbox, RenamedRowPolicy};
use tailpost_table_access::comparison::Moment;

use self::adoption::TableAdoptionTracker;
pub(crate) use self::earlier_outboxes::{EarlierOutboxes, outbox_ids_to_remember};
use self::message_warnings::MessageMistakeWarnings;
use self::rows::{RawRowChange, RowOutcome};
pub(crate) use self::tables::KnownTables;
use self::tables::StreamTables;
use super::error::PostgresError;
use super::monitor::lookup::{CatalogLookup, LookupAnswer};
use super::pgoutput::encoding::{Encoding, TranscodedMessage, Transcoder};
use super::pgoutput::{PgoutputMessage, decode};
use super::publication::adoption::is_add_table_message_prefix;
use super::start::same_log_check::{SameLogCheck, SameLogStatus, landmark_of_message};
use super::stream::commit_wait::CommitGate;
use super::stream::socket::BACKLOG_LAG;

/// The maximum number of cached message prefixes. It bounds memory if an application keeps inventing new prefixes.
const PREFIX_CACHE: usize = 1024;

/// Builds batches of change events out of a replication stream.
#[derive(Debug)]
pub(crate) struct PgoutputAssembler {
    selector: ChangeSelector,
    tables: StreamTables,
    earlier_outboxes: EarlierOutboxes,
    /// For an outbox that is renamed while this stream runs.
    pub(crate) renamed_row_policy: RenamedRowPolicy,
    unreported_outboxes: Vec<RenamedOutbox>,
    pub(crate) read_rows: ReadRows,
    /// `None` unless the reader is `run --dev`.
    pub(crate) catch_up: Option<DevCatchUp>,
    /// The end of the log at the last look at the catalog; `None` if no rows are compared with the log.
    pub(crate) catalog_checked: Option<Lsn>,
    /// The moments that follow the events of the current batch. No message is processed until the stream takes them.
    pub(crate) moments: Vec<Moment>,
    pub(crate) commits: CommitGate,
    /// `None` if the database is in UTF-8.
    transcoder: Option<Transcoder>,
    adoptions: TableAdoptionTracker,
    /// An open catalog lookup, which must be answered before the next message is applied.
    lookup: Option<CatalogLookup>,
    /// The message to apply again after the lookup is answered, with its start LSN and send time.
    deferred: Option<(Lsn, i64, Bytes)>,
    prefixes: HashMap<Box<str>, Option<Arc<str>>>,
    pub(crate) mistakes: MessageMistakeWarnings,
    position: PostgresPosition,
    /// The pipeline's history, which rows can change.
    pub(crate) past: History,
    /// The comparison with the log before the position; `None` once that log is recognised.
    same_log_check: Option<SameLogCheck>,
    unit: Option<CurrentTransaction>,
    events: Vec<ChangeEvent>,
    skipped: SkipCounts,
    /// The size of the events in the current batch. `read_bytes` also counts the messages that were skipped.
    kept_bytes: usize,
    read_bytes: usize,
    /// Whether the position moved since the last batch.
    moved: bool,
    lag: Duration,
}

/// The transaction that is being received.
#[derive(Debug)]
struct CurrentTransaction {
    commit: Lsn,
    commit_time_us: i64,
    xid: u32,
    origin: Option<Arc<ReplicationOrigin>>,
    /// Whether the whole transaction was already processed before this stream started.
    done: bool,
    /// LSN and index of the change last seen.
    seen: Option<(Lsn, u32)>,
    /// LSN and index of the last processed change in this transaction.
    partial: Option<(Lsn, u32)>,
    has_events: bool,
}

impl CurrentTransaction {
    fn marker_for_same_log_check(&self) -> Landmark {
        Landmark::Transaction {
            commit: self.commit,
            xid: self.xid,
            time_us: self.commit_time_us,
        }
    }
}

/// The facts about a database that a session finds before its stream starts.
#[derive(Debug)]
pub(crate) struct DatabaseFacts {
    pub(crate) encoding: Encoding,
    pub(crate) publication: String,
    pub(crate) tables: KnownTables,
    pub(crate) earlier_outboxes: EarlierOutboxes,
    /// Whether the stream starts before the checkpoint, to recognise the log or to read the addition of a new table again.
    pub(crate) rereads: bool,
    pub(crate) same_log_check: Option<SameLogCheck>,
}

impl PgoutputAssembler {
    pub(crate) fn new(database: &str, selector: ChangeSelector, position: PostgresPosition) -> Self {
        Self {
            tables: StreamTables::new(database, selector.clone()),
            selector,
            earlier_outboxes: EarlierOutboxes::default(),
            renamed_row_policy: RenamedRowPolicy::default(),
            unreported_outboxes: Vec::new(),
            read_rows: ReadRows::default(),
            catch_up: None,
            catalog_checked: None,
            moments: Vec::new(),
            commits: CommitGate::default(),
            transcoder: None,
            adoptions: TableAdoptionTracker::default(),
            lookup: None,
            deferred: None,
            prefixes: HashMap::new(),
            mistakes: MessageMistakeWarnings::default(),
            position,
            past: History::default(),
            same_log_check: None,
            unit: None,
            events: Vec::new(),
            skipped: SkipCounts::default(),
            kept_bytes: 0,
            read_bytes: 0,
            // Emit a first batch even without events, so that the start position is saved before anything else.
            moved: true,
            lag: Duration::ZERO,
        }
    }

    pub(crate) fn with_database_facts(mut self, facts: DatabaseFacts) -> Self {
        self.transcoder = Transcoder::new(facts.encoding);
        self.tables.known = facts.tables;
        self.earlier_outboxes = facts.earlier_outboxes;
        self.adoptions = TableAdoptionTracker::new(facts.publication, facts.rereads);
        self.same_log_check = facts.same_log_check;
        self
    }

    /// Whether the log before the start position is known to be the one that was read. Until then there is no batch.
    pub(crate) fn is_same_log_verified(&self) -> bool {
        self.same_log_check.is_none()
    }

    /// Passes the next transaction or message to the comparison, if that is still going on.
    #[inline]
    fn verify_log_identity(&mut self, found: impl FnOnce() -> Landmark) -> Result<(), PostgresError> {
        if let Some(same_log_check) = &mut self.same_log_check
            && same_log_check.compare_log_entry(found())? == SameLogStatus::Yes
        {
            self.same_log_check = None;
        }
        Ok(())
    }

    /// Puts the publication's latest state into the position, so that the next start compares with that state.
    pub(crate) fn record_publication_revision(&mut self, revision: PublicationRevision) {
        if let Some(read_by) = &mut self.past.reader
            && read_by
                .file
                .slot
                .as_ref()
                .is_some_and(|slot| slot.revision != Some(revision))
        {
            Arc::make_mut(read_by).set_publication_revision(Some(revision));
            self.moved = true;
        }
    }

    /// Puts the OIDs of new outboxes into the position.
    pub(crate) fn store_outbox_oids_in_position(&mut self, selected: &BTreeSet<u32>) {
        if let Some(read_by) = &mut self.past.reader
            && !selected.is_subset(&read_by.outboxes.outbox_ids)
        {
            let ids = outbox_ids_to_remember(&read_by.outboxes.outbox_ids, selected);
            Arc::make_mut(read_by).outboxes.outbox_ids = ids;
            self.moved = true;
        }
    }

    /// The server's present timeline contains all that this stream has read from it.
    pub(crate) fn follow_timeline(&mut self, timeline: Option<u32>) {
        if let Some(timeline) = timeline.filter(|timeline| *timeline > self.position.timeline) {
            (self.position.timeline, self.moved) = (timeline, true);
        }
    }

    /// The id of the open transaction, if the catalog may have changed between the last look at it and that transaction. The
    /// server describes a table again after each change that can keep rows out of the log, so that is the time to look.
    pub(crate) fn xid_ahead_of_catalog(&self) -> Option<u32> {
        let (unit, checked) = self.unit.as_ref().filter(|unit| !unit.done).zip(self.catalog_checked)?;
        (unit.commit >= checked).then_some(unit.xid)
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.unit.is_some()
    }

    /// The outboxes that got a row under a name which is not selected, since the last call.
    pub(crate) fn take_renamed_outboxes(&mut self) -> Vec<RenamedOutbox> {
        mem::take(&mut self.unreported_outboxes)
    }

    /// The position to resume from after all events so far, including those in the current batch.
    pub(crate) fn position(&self) -> PostgresPosition {
        let mut position = self.position.clone();
        if let Some(unit) = &self.unit
            && !unit.done
        {
            position.partial = unit.partial.map(|(change, index)| Partial {
                commit: unit.commit,
                change,
                index,
            });
            if position.partial.is_some() {
                position.landmark = Some(unit.marker_for_same_log_check());
            }
        }
        position
    }

    /// The LSN up to which all transactions are completely processed.
    pub(crate) fn fully_processed_lsn(&self) -> Lsn {
        self.position.base
    }

    /// How long after its commit the server sent the last transaction, by the server's own clock.
    pub(crate) fn lag(&self) -> Duration {
        self.lag
    }

    pub(crate) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Whether there are new events or a new position since the last batch.
    pub(crate) fn has_batch(&self) -> bool {
        self.moved && self.is_same_log_verified()
    }

    /// Takes the events and the position gathered since the last batch; `None` if nothing changed.
    pub(crate) fn take_batch(&mut self) -> Option<LogBatch> {
        if !self.is_same_log_verified() || !mem::take(&mut self.moved) {
            return None;
        }
        // The next batch probably has as many events, and growing a vector copies it.
        let next = Vec::with_capacity(self.events.len());
        let mut events = mem::replace(&mut self.events, next);
        // Events share memory with the read buffers. If most data was skipped, copy the events so that the buffers can
        // be freed.
        if self.kept_bytes.saturating_mul(4) < self.read_bytes {
            events.iter_mut().for_each(ChangeEvent::detach_from_buffer);
        }
        self.kept_bytes = 0;
        self.read_bytes = 0;
        Some(LogBatch {
            events,
            skipped: mem::take(&mut self.skipped),
            end: self.past.at(Position::Postgres(self.position())),
            more_follows: self.lag >= BACKLOG_LAG,
        })
    }

    /// Advances the position to the LSN in a keep-alive from the server.
    ///
    /// # Errors
    /// The server has passed the position's landmark without sending it.
    pub(crate) fn advance_to_keep_alive(&mut self, end: Lsn) -> Result<(), PostgresError> {
        // During a transaction, the keep-alive's LSN can belong to that unfinished transaction, so ignore it.
        if self.unit.is_some() {
            return Ok(());
        }
        if let Some(same_log_check) = &self.same_log_check
            && same_log_check.observe_log_sent_up_to(end)? == SameLogStatus::Yes
        {
            self.same_log_check = None;
        }
        self.adoptions.advance_reread_lsn(end);
        if end <= self.position.base || !self.is_same_log_verified() {
            return Ok(());
        }
        self.position.base = end;
        if self.position.partial.is_some_and(|partial| partial.commit < end) {
            self.position.partial = None;
        }
        self.moved = true;
        Ok(())
    }

    /// Processes one pgoutput message. `start` and `sent_us` are the start LSN and the server's time from its XLogData
    /// frame.
    ///
    /// # Errors
    /// The message cannot be decoded, or breaks the protocol's order. Such a message is never skipped.
    pub(crate) fn process_message(&mut self, start: Lsn, sent_us: i64, payload: &Bytes) -> Result<(), PostgresError> {
        self.read_bytes += payload.len();
        if self.transcoder.is_none() {
            self.process_utf8_message(start, sent_us, payload, payload)
        } else {
            self.transcode_and_process_message(start, sent_us, payload)
        }
    }

    fn transcode_and_process_message(
        &mut self,
        start: Lsn,
        sent_us: i64,
        payload: &Bytes,
    ) -> Result<(), PostgresError> {
        let Some(transcoded) = self.transcode(payload) else {
            self.deferred = Some((start, sent_us, payload.clone()));
            return Ok(());
        };
        let before = self.events.len();
        self.process_utf8_message(start, sent_us, &transcoded.payload, payload)?;
        if let Some(event) = self.events.get_mut(before).filter(|_| transcoded.has_bad_content) {
            let reason =
                diagnosis!("the text of the message cannot be converted from the database's encoding to UTF-8")
                    .with_remedy("fix the application that writes the message");
            event.change = event.change.clone().with_unreadable_reason(UnreadableReason {
                columns: None,
                reason: reason.to_owned(),
                is_layout_mismatch: false,
            });
        }
        Ok(())
    }

    /// Converts a message to UTF-8. Returns `None` if the server must first be asked for some characters.
    fn transcode(&mut self, payload: &Bytes) -> Option<TranscodedMessage> {
        let Some(transcoder) = &mut self.transcoder else {
            return Some(TranscodedMessage {
                payload: payload.clone(),
                has_bad_content: false,
            });
        };
        transcoder
            .transcode_message(payload)
            .map_err(|missing| self.lookup = Some(CatalogLookup::Characters(missing)))
            .ok()
    }

    /// `received` is the message as the server sent it.
    fn process_utf8_message(
        &mut self,
        start: Lsn,
        sent_us: i64,
        payload: &Bytes,
        received: &Bytes,
    ) -> Result<(), PostgresError> {
        let message = decode(payload).map_err(|source| PostgresError::Decode { lsn: start, source })?;
        let parts = |operation, old, new| RawRowChange { operation, old, new };
        match message {
            PgoutputMessage::Message {
                transactional: true,
                lsn,
                prefix,
                content,
            } if is_add_table_message_prefix(prefix) => {
                self.process_add_table_message(lsn, prefix, &content)?;
                self.deferred = self.lookup.is_some().then(|| (start, sent_us, received.clone()));
            }
            PgoutputMessage::Message {
                transactional: true,
                lsn,
                prefix,
                content,
            } => {
                if let Some(index) = self.assign_change_index(lsn, "a transactional message")? {
                    self.refuse_prefix_in_other_case(prefix)?;
                    self.emit_or_skip_logical_message(lsn, Some(index), sent_us, prefix, content);
                    self.advance_past_change(lsn, index);
                }
            }
            PgoutputMessage::Message {
                transactional: false,
                lsn,
                prefix,
                content,
            } => {
                if lsn > self.position.base {
                    self.refuse_prefix_in_other_case(prefix)?;
                }
                if self.advance_past_message_if_new(lsn, received)? {
                    self.emit_or_skip_logical_message(lsn, None, sent_us, prefix, content);
                }
            }
            PgoutputMessage::Insert { relation, new } => {
                self.process_row_change(start, relation, parts(Operation::Insert, None, Some(new)))?;
            }
            PgoutputMessage::Update { relation, old, new } => {
                self.process_row_change(start, relation, parts(Operation::Update, old, Some(new)))?;
            }
            PgoutputMessage::Delete { relation, old } => {
                self.process_row_change(start, relation, parts(Operation::Delete, Some(old), None))?;
            }
            // Each truncated table counts as a separate change, so that a position can lie between two tables.
            PgoutputMessage::Truncate { relations, .. } => {
                for relation in relations {
                    self.process_row_change(start, relation, parts(Operation::Truncate, None, None))?;
                }
            }
            PgoutputMessage::Begin { final_lsn, xid, .. }
                if final_lsn >= self.position.base && self.commits.holds_back(xid) =>
            {
                self.lookup = Some(CatalogLookup::Snapshot);
                self.deferred = Some((start, sent_us, received.clone()));
            }
            PgoutputMessage::Begin {
                final_lsn,
                commit_time_us,
                xid,
            } => {
                self.lag = Duration::from_micros(u64::try_from(sent_us.saturating_sub(commit_time_us)).unwrap_or(0));
                self.begin_transaction(final_lsn, commit_time_us, xid)?;
            }
            PgoutputMessage::Commit { end_lsn, .. } => self.commit_transaction(end_lsn)?,
            PgoutputMessage::Relation(relation) => {
                let is_reread = self.unit.as_ref().is_some_and(|unit| unit.done);
                self.lookup =
                    self.tables
                        .register_relation(&relation, is_reread, self.xid_ahead_of_catalog().is_some());
            }
            PgoutputMessage::Type { id, schema, name } => self.tables.relations.register_type(id, schema, name),
            PgoutputMessage::StreamAbort => {}
            PgoutputMessage::Origin { lsn, name } => {
                if let Some(unit) = &mut self.unit {
                    let name = name.to_owned();
                    unit.origin = Some(Arc::new(ReplicationOrigin { name, lsn }));
                }
            }
        }
        Ok(())
    }

    /// The catalog lookup that must be answered before the next message is applied.
    pub(crate) fn pending_catalog_lookup(&self) -> Option<&CatalogLookup> {
        self.lookup.as_ref()
    }

    /// Takes the answer to a catalog lookup, and applies the message that waited for it.
    pub(crate) fn resume_with_lookup_answer(&mut self, found: LookupAnswer) -> Result<(), PostgresError> {
        self.lookup = None;
        match found {
            LookupAnswer::Table(relation, entry) => {
                self.tables.set_parent_and_key_from_catalog(relation, entry.as_ref());
            }
            LookupAnswer::Characters(characters) => {
                if let Some(transcoder) = &mut self.transcoder {
                    transcoder.cache_characters(characters);
                }
            }
            LookupAnswer::Adoption { is_genuine } => self.adoptions.set_add_table_message_is_genuine(is_genuine),
            LookupAnswer::Snapshot(snapshot) => {
                let snapshot = snapshot.ok_or(PostgresError::Client(PostgresClientError::Closed))?;
                self.commits.set_snapshot(snapshot);
            }
        }
        match self.deferred.take() {
            Some((start, sent_us, payload)) => self.process_message(start, sent_us, &payload),
            None => Ok(()),
        }
    }

    /// Moves the position past a message outside a transaction. Returns false if the message was already processed.
    fn advance_past_message_if_new(&mut self, end: Lsn, sent: &[u8]) -> Result<bool, PostgresError> {
        let landmark = landmark_of_message(end, sent);
        self.verify_log_identity(|| landmark)?;
        let is_past_position = end > self.position.base;
        if is_past_position {
            (self.position.base, self.position.landmark, self.moved) = (end, Some(landmark), true);
        }
        Ok(is_past_position)
    }

    fn begin_transaction(&mut self, commit: Lsn, commit_time_us: i64, xid: u32) -> Result<(), PostgresError> {
        if self.unit.is_some() {
            return Err(unexpected_message_error("BEGIN", "the COMMIT of the open transaction"));
        }
        // A transaction whose commit record starts before the base also ends at or before the base, so it was already
        // processed.
        let done = commit < self.position.base;
        // A position inside a transaction applies only to that transaction. If another arrives first, the server will
        // not send the old one.
        let partial = match self.position.partial {
            Some(partial) if !done && partial.commit == commit => Some((partial.change, partial.index)),
            _ => None,
        };
        if !done {
            let time_us = commit_time_us;
            self.verify_log_identity(|| Landmark::Transaction { commit, xid, time_us })?;
            self.position.partial = None;
        }
        let has_events = partial.is_some();
        self.unit = Some(CurrentTransaction {
            commit,
            commit_time_us,
            xid,
            origin: None,
            done,
            seen: None,
            partial,
            has_events,
        });
        Ok(())
    }

    fn commit_transaction(&mut self, end: Lsn) -> Result<(), PostgresError> {
        self.emit_held_changes_if_table_added(end)?;
        let unit = self
            .unit
            .take()
            .ok_or_else(|| unexpected_message_error("COMMIT", "BEGIN first"))?;
        if !unit.done {
            self.position.base = self.position.base.max(end);
            if unit.has_events {
                self.position.last_event_end = end;
            }
            if unit.seen.is_some() {
                self.position.landmark = Some(unit.marker_for_same_log_check());
            }
            self.moved = true;
        } else if unit.seen.is_some() {
            self.verify_log_identity(|| unit.marker_for_same_log_check())?;
        }
        Ok(())
    }

    /// Counts a change of the open transaction. Returns its index, or `None` if the change was already processed.
    fn assign_change_index(&mut self, lsn: Lsn, what: &'static str) -> Result<Option<u32>, PostgresError> {
        let unit = self
            .unit
            .as_mut()
            .ok_or_else(|| unexpected_message_error(what, "BEGIN first"))?;
        let index = match unit.seen {
            Some((seen, index)) if seen == lsn => index + 1,
            _ => 0,
        };
        unit.seen = Some((lsn, index));
        if unit.done || unit.partial.is_some_and(|done| (lsn, index) <= done) {
            return Ok(None);
        }
        Ok(Some(index))
    }

    /// Moves the position past a change that was emitted or skipped. Never call this for a change that cannot be
    /// decoded: the position is saved with the earlier events, and a restart must read that change again.
    fn advance_past_change(&mut self, lsn: Lsn, index: u32) {
        if let Some(unit) = &mut self.unit {
            unit.partial = Some((lsn, index));
            self.moved = true;
        }
    }

    fn emit_or_skip_logical_message(
        &mut self,
        lsn: Lsn,
        index: Option<u32>,
        sent_us: i64,
        prefix: &str,
        content: Bytes,
    ) {
        match self.intern_prefix_if_selected(prefix) {
            None => self.count_skipped(self.selector.skip_reason_for_unselected_prefix(prefix)),
            Some(prefix) => {
                self.kept_bytes += content.len();
                self.push_event(
                    lsn,
                    index,
                    sent_us,
                    SelectedAs::Outbox,
                    Change::Message(LogMessage { prefix, content }),
                );
            }
        }
    }

    /// Like [`Self::emit_or_skip_change`], for a row that `run --dev` may later copy.
    #[inline(always)]
    fn emit_or_skip_row(&mut self, relation: u32, lsn: Lsn, index: u32, outcome: RowOutcome) {
        if let (Some(catch_up), Some(unit), RowOutcome::Event(_, change)) = (&self.catch_up, &self.unit, &outcome) {
            catch_up.note_row((unit.commit, lsn, index), unit.xid, relation, change);
        }
        self.emit_or_skip_change(lsn, index, outcome);
    }

    /// Adds a change of the open transaction to the batch, or counts it as skipped.
    #[inline(always)]
    fn emit_or_skip_change(&mut self, lsn: Lsn, index: u32, outcome: RowOutcome) {
        match outcome {
            RowOutcome::Skip(reason) => self.count_skipped(reason),
            RowOutcome::Event(selection, change) => {
                self.kept_bytes += change.byte_len();
                self.push_event(lsn, Some(index), 0, selection, change);
            }
        }
        self.advance_past_change(lsn, index);
    }

    /// Adds an event to the batch. A message outside a transaction has no commit time and gets `sent_us` instead.
    fn push_event(&mut self, lsn: Lsn, index: Option<u32>, sent_us: i64, selection: SelectedAs, change: Change) {
        let last_event_end = self.position.last_event_end;
        let (position, commit_time_us) = match (&mut self.unit, index) {
            (Some(unit), Some(index)) => {
                unit.has_events = true;
                let partial = Some(Partial {
                    commit: unit.commit,
                    change: lsn,
                    index,
                });
                let position = PostgresEventPosition {
                    base: self.position.base,
                    partial,
                    last_event_end,
                    xid: Some(unit.xid),
                    stamp: unit.commit_time_us,
                };
                (position, unit.commit_time_us)
            }
            _ => {
                self.position.last_event_end = lsn;
                (
                    PostgresEventPosition {
                        base: lsn,
                        partial: None,
                        last_event_end: lsn,
                        xid: None,
                        stamp: match self.position.landmark {
                            Some(Landmark::Message { checksum, .. }) => checksum.into(),
                            _ => 0,
                        },
                    },
                    sent_us,
                )
            }
        };
        let position = EventPosition::Postgres(position);
        let replicated_from = self.unit.as_ref().and_then(|unit| unit.origin.clone());
        self.events.push(ChangeEvent {
            position,
            commit_time_us,
            selection,
            change,
            receipt: None,
            replicated_from,
        });
    }

    fn count_skipped(&mut self, reason: SkipReason) {
        self.skipped.add(reason, 1);
    }

    fn refuse_prefix_in_other_case(&self, prefix: &str) -> Result<(), PostgresError> {
        if self.prefixes.contains_key(prefix) {
            return Ok(());
        }
        self.mistakes.refuse_other_case(prefix, &self.selector)
    }

    fn intern_prefix_if_selected(&mut self, prefix: &str) -> Option<Arc<str>> {
        if let Some(known) = self.prefixes.get(prefix) {
            return known.clone();
        }
        let choice = self.selector.selected_spelling(prefix).map(Arc::from);
        if choice.is_none() {
            self.mistakes.warn_of_similar_prefix(prefix, &self.selector);
        }
        if self.prefixes.len() >= PREFIX_CACHE {
            self.prefixes.clear();
        }
        self.prefixes.insert(prefix.into(), choice.clone());
        choice
    }
}

fn unexpected_message_error(found: &str, expected: &'static str) -> PostgresError {
    PostgresError::Client(PostgresClientError::Unexpected {
        found: found.to_owned(),
        expected,
    })
}

#[cfg(test)]
mod tests;
