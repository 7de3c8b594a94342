//! Turns binlog events into change events with positions, and skips the changes that were processed before.
//!
//! This module does no I/O: it takes bytes and returns batches. It keeps these invariants:
//! - A transaction is done when its end was read. The end is an XID, a COMMIT (if only BLACKHOLE tables were written),
//!   or the transaction's only statement. Only then is its GTID added to the position.
//! - Within a transaction, the rows of each selected table are counted, even rows that produce no event. After a
//!   restart, these counts tell which rows to skip.
//! - Only committed changes are emitted. A transaction's events wait for its end, unless they are too large to buffer.
//!   After XA PREPARE, they wait for XA COMMIT or XA ROLLBACK.
//! - Every boundary between two transactions is a position, whichever tables they changed. So the position advances
//!   with the binlog even if the outbox is idle.

mod archives;
mod change;
mod columns;
pub(crate) mod event_buffer;
mod gtid_switch;
mod large_event;
mod look_ahead;
mod open_transaction;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
mod transaction;
mod updates;
mod xa;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use event_buffer::{TransactionEventBuffer, event_memory_bytes};
use open_transaction::OpenTransaction;
use tables::BinlogTables;
use tailpost_binlog::events::{
    BinlogError, BinlogEvent, EventDecoder, EventHeader, EventKind, Heartbeat, HeartbeatPosition, PayloadEvent,
    PayloadReader, RowsEvent,
};
use tailpost_binlog::rows::TableMapFlavor;
use tailpost_config::OutboxFields;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{BinlogCoordinates, FileMark, History, MysqlBase, MysqlPosition, Position};
use tailpost_core::skip::SkipCounts;
use tailpost_gtid::{GtidSet, MariadbGtids};
use tailpost_source::TableCoverageReport;
use tailpost_source::channel::read_rows::ReadRows;
use tailpost_source::contract::LookedAhead;
use tailpost_source::select::ChangeSelector;
use tailpost_source::table_coverage::renamed_outboxes::RenamedOutboxes;
use tailpost_table_access::comparison::Moment;
use xa::PreparedTransactions;

pub(crate) use self::change::rows_kind_to_operation;
pub(crate) use self::columns::PendingTableLookup;
pub(crate) use self::gtid_switch::GtidSwitch;
use self::large_event::LargeRows;
use super::error::MysqlError;
use super::history::SchemaTracker;
use super::sql::statement::TableName;

pub(crate) const MAX_PREPARED_BYTES: usize = 256 << 20;
pub(crate) const BATCH_EVENTS: usize = 1024;
/// Size at which a batch is full. It is small because several batches can wait for the relay at the same time.
const BATCH_BYTES: usize = 256 << 10;
/// Binlog events up to this size are always decoded in one piece, even if the size limit for a row is lower.
const MANY_ROWS_BYTES: usize = 256 << 10;
/// The largest `max_allowed_packet` of MySQL and MariaDB, plus some room for headers.
const MAX_EVENT_BYTES: u64 = (1 << 30) + (1 << 20);

/// Builds batches of change events out of a binlog.
#[derive(Debug)]
pub(crate) struct BinlogAssembler {
    options: AssemblerOptions,
    decoder: EventDecoder,
    tables: BinlogTables,
    /// The position after all finished transactions. It also lists the partly processed transactions.
    position: MysqlPosition,
    /// The pipeline's history, which rows can change.
    pub(crate) past: History,
    /// The current read position, just after the last complete binlog event.
    place: BinlogCoordinates,
    /// For each MariaDB domain, the last transaction that was already processed. The binlog up to there is read again
    /// only to find prepared XA transactions.
    behind: MariadbGtids,
    /// Size of the binlog event that ends at `place`.
    event_bytes: u32,
    group: Option<OpenTransaction>,
    /// The buffered change events of the open transaction.
    held: TransactionEventBuffer,
    payload: Option<PayloadReader>,
    prepared: PreparedTransactions,
    /// A table whose columns must be looked up before the next binlog event is applied.
    unknown_table: Option<PendingTableLookup>,
    /// The rows event that waits for the lookup of its table's columns. An oversized event waits in `large` instead.
    waiting: Option<RowsEvent>,
    large: Option<Box<LargeRows>>,
    history: SchemaTracker,
    pub(crate) renamed_outboxes: RenamedOutboxes,
    pub(crate) read_rows: ReadRows,
    notices: TableChangeNotices,
    /// Whether the reader is a pipeline, which compares its outboxes with the binlog.
    pub(crate) reports_moments: bool,
    pub(crate) outbox_fields: OutboxFields,
    /// `None` unless the reader is a pipeline.
    pub(crate) coverage: Option<TableCoverageReport>,
    pub(crate) looked_ahead: LookedAhead,
    /// Whether an XA transaction had a statement without its rows. Those rows appear only at its commit.
    has_xa_statement: bool,
    /// The GTIDs that were read while the position was still a file and an offset.
    seen_gtids: GtidSet,
    gtid_switch: Option<GtidSwitch>,
    events: VecDeque<ChangeEvent>,
    skipped: SkipCounts,
    /// Size of the change events that wait for the next batch. `read_bytes` is the amount of binlog that was read to
    /// produce them.
    kept_bytes: usize,
    read_bytes: usize,
    bytes_read: u64,
    /// Whether this connection has read a whole transaction that no earlier connection had read.
    has_passed_new_transaction: bool,
    /// Whether the position moved since the last batch.
    moved: bool,
    warned: LoggedWarnings,
}

/// The assembler's fixed settings.
#[derive(Debug, Clone)]
pub(crate) struct AssemblerOptions {
    /// Rows larger than this limit are reported as oversized.
    pub(crate) max_message_bytes: u64,
    /// The operator allows unreadable changes to be skipped up to this binlog position.
    pub(crate) accepted_until: Option<BinlogCoordinates>,
    /// Maximum bytes of one transaction to buffer until its commit.
    pub(crate) max_held_bytes: usize,
    /// Maximum bytes to buffer for all prepared XA transactions together.
    pub(crate) max_prepared_bytes: usize,
    /// Maximum number of events in a batch.
    pub(crate) batch_events: usize,
}

/// Changes to the selected tables that the assembler found and the stream must report.
#[derive(Debug, Default)]
pub(crate) struct TableChangeNotices {
    /// Whether a DDL statement affected a selected table.
    pub(crate) has_ddl: bool,
    /// The last selected table that was created.
    pub(crate) created: Option<String>,
    /// Whether there was any statement that may define a view or a trigger.
    pub(crate) has_definition: bool,
    /// The moments that follow the events so far. The batch is full until the stream takes them.
    pub(crate) moments: Vec<Moment>,
    pub(crate) statement: Option<LoggedStatement>,
}

impl TableChangeNotices {
    pub(crate) fn has_moment(&self) -> bool {
        !self.moments.is_empty() || self.statement.is_some()
    }
}

/// A change that the binlog has without its rows, and that names no outbox as the table that it inserts into.
#[derive(Debug)]
pub(crate) struct LoggedStatement {
    pub(crate) target: Option<TableName>,
    /// The session's default schema.
    pub(crate) schema: String,
    /// Whether only a stored function can have made the change.
    pub(crate) calls_function: bool,
    /// Whether the statement may insert into its target, unlike an UPDATE or DELETE.
    pub(crate) may_insert: bool,
    pub(crate) place: BinlogCoordinates,
}

/// Records which messages were already logged, so that each is logged only once.
#[derive(Debug, Default)]
struct LoggedWarnings {
    statement_form: bool,
    unknown_events: Vec<u8>,
    xa: bool,
}

impl BinlogAssembler {
    pub(crate) fn new(selector: ChangeSelector, position: MysqlPosition, options: AssemblerOptions) -> Self {
        let (_, begin) = position.stream_start();
        let place = begin.clone();
        let behind = match (&position.base, &position.reread) {
            (MysqlBase::Mariadb(base), Some(reread)) => saved_gtids_ahead_of_read_start(base, &reread.base),
            _ => MariadbGtids::new(),
        };
        Self {
            decoder: EventDecoder::new(max_whole_event_bytes(options.max_message_bytes)),
            history: SchemaTracker::new(selector.clone(), position.tables.as_deref()),
            tables: BinlogTables::new(selector),
            place,
            behind,
            position,
            past: History::default(),
            options,
            event_bytes: 0,
            group: None,
            held: TransactionEventBuffer::default(),
            payload: None,
            prepared: PreparedTransactions::default(),
            waiting: None,
            unknown_table: None,
            large: None,
            renamed_outboxes: RenamedOutboxes::default(),
            read_rows: ReadRows::default(),
            notices: TableChangeNotices::default(),
            reports_moments: false,
            outbox_fields: OutboxFields::default(),
            coverage: None,
            looked_ahead: LookedAhead::default(),
            has_xa_statement: false,
            seen_gtids: GtidSet::new(),
            gtid_switch: None,
            events: VecDeque::new(),
            skipped: SkipCounts::default(),
            kept_bytes: 0,
            read_bytes: 0,
            bytes_read: 0,
            has_passed_new_transaction: false,
            moved: false,
            warned: LoggedWarnings::default(),
        }
    }

    /// Returns the position to resume from after all events so far, including the events that wait for the next batch.
    pub(crate) fn resume_position(&self) -> MysqlPosition {
        let mut position = self.position.clone();
        if let Some(group) = self.group.as_ref().filter(|_| self.held.has_emitted_events())
            && let Some(partial) = group.processed_row_counts()
        {
            position
                .partial
                .retain(|known| known.transaction != partial.transaction);
            position.partial.push(partial);
        }
        // A GTID set omits prepared XA transactions, so the server resends them. Other kinds of position must record
        // where to read them again. Keep that record unchanged while rereading, because more prepared transactions may
        // follow.
        if !matches!(position.base, MysqlBase::Gtids(_)) && !self.is_rereading_processed_binlog() {
            position.reread = self.prepared.oldest().map(|oldest| Box::new(oldest.from.clone()));
        }
        position
    }

    /// Whether the server has accepted the start position and sent its format description.
    pub(crate) fn has_stream_begun(&self) -> bool {
        self.decoder.has_format_description()
    }

    /// Whether at least a part of a transaction after the start position has arrived.
    pub(crate) fn has_received_new_transaction(&self) -> bool {
        self.has_passed_new_transaction || self.group.as_ref().is_some_and(|group| !group.done)
    }

    /// Number of binlog bytes read so far, counted after decompression.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// The current read position in the binlog.
    pub(crate) fn current_coordinates(&self) -> &BinlogCoordinates {
        &self.place
    }

    /// Whether the reader is between two transactions, with no binlog event left to process.
    pub(crate) fn is_between_transactions(&self) -> bool {
        self.group.is_none() && self.payload.is_none() && self.waiting.is_none()
    }

    /// Whether the caller must take a batch before reading more.
    pub(crate) fn is_batch_full(&self) -> bool {
        self.notices.has_moment() || self.events.len() >= self.options.batch_events || self.kept_bytes >= BATCH_BYTES
    }

    /// Returns the events collected since the last batch, or `None` if the position has not moved. A large transaction
    /// is split into several batches, which end at positions inside it. `more_follows` means that the next batch is
    /// expected soon.
    pub(crate) fn take_batch(&mut self, more_follows: bool) -> Option<LogBatch> {
        if !self.moved {
            return None;
        }
        let (count, bytes) = self.next_batch_count_and_bytes();
        let mut events: Vec<ChangeEvent> = self.events.drain(..count).collect();
        // Events share the read buffers. If most of the data was skipped, copy the events so that they do not keep
        // those buffers alive while in flight.
        if self.kept_bytes.saturating_mul(4) < self.read_bytes {
            events.iter_mut().for_each(ChangeEvent::detach_from_buffer);
        }
        self.kept_bytes = self.kept_bytes.saturating_sub(bytes);
        if let (false, Some(last)) = (self.events.is_empty(), events.last()) {
            let end = self
                .past
                .at(Position::Mysql(Box::new(self.position.clone())))
                .after_event(&last.position);
            return Some(LogBatch {
                events,
                skipped: SkipCounts::default(),
                end,
                more_follows: true,
            });
        }
        self.moved = false;
        self.kept_bytes = 0;
        self.read_bytes = 0;
        Some(LogBatch {
            events,
            skipped: mem::take(&mut self.skipped),
            end: self.past.at(Position::Mysql(Box::new(self.resume_position()))),
            more_follows,
        })
    }

    /// Returns the number of events in the next batch and their size in bytes.
    fn next_batch_count_and_bytes(&self) -> (usize, usize) {
        let mut bytes = 0;
        for (count, event) in self.events.iter().enumerate() {
            if count >= self.options.batch_events || bytes >= BATCH_BYTES {
                return (count, bytes);
            }
            bytes += event_memory_bytes(event);
        }
        (self.events.len(), bytes)
    }

    pub(crate) fn take_ddl_notices(&mut self) -> TableChangeNotices {
        mem::take(&mut self.notices)
    }

    /// Processes the next part of an oversized event or a compressed transaction. Returns `false` if more data from the
    /// server is needed.
    pub(crate) fn try_advance_unfinished_event(&mut self) -> Result<bool, MysqlError> {
        if self.large.is_some() {
            return self.try_advance_large_event();
        }
        let Some(payload) = &mut self.payload else {
            return Ok(false);
        };
        let inner = payload.next_event().map_err(|source| MysqlError::Binlog {
            place: self.place.clone(),
            source: Box::new(source),
        })?;
        match inner {
            Some(PayloadEvent::Event(event)) => {
                self.add_to_bytes_read(event.len());
                let (header, event) = self
                    .decoder
                    .decode_payload_event(event)
                    .map_err(|source| self.decoding_error(source))?;
                self.dispatch_decoded_event(&header, event)?;
            }
            Some(PayloadEvent::Oversized(oversized)) => {
                let header = oversized.header;
                let size = u64::from(header.size);
                self.add_to_bytes_read(header.event_len());
                if self.try_begin_large_rows_event(&header, &oversized.head)? {
                    self.append_large_event_bytes(&oversized.head);
                // A ROWS_QUERY event is only a comment with the SQL text, so it can be skipped.
                } else if header.kind != EventKind::ROWS_QUERY {
                    return Err(self.decoding_error(BinlogError::Expands {
                        kind: header.kind,
                        size,
                        limit: max_whole_event_bytes(self.options.max_message_bytes),
                        rows: None,
                    }));
                }
            }
            None => {
                self.payload = None;
                if self.group.is_some() {
                    return Err(self.unexpected_event_error(
                        "the end of a compressed transaction",
                        "an XID or COMMIT event first",
                    ));
                }
            }
        }
        Ok(true)
    }

    /// Processes one binlog event as the server sent it.
    ///
    /// # Errors
    /// Fails if the event cannot be decoded or is out of order. Such an event is never skipped.
    pub(crate) fn process_raw_event(&mut self, bytes: Bytes) -> Result<(), MysqlError> {
        self.add_to_bytes_read(bytes.len());
        let header = EventHeader::parse(&bytes).map_err(|source| self.decoding_error(source))?;
        let (header, event) = match self.decoder.decode_borrowed(&bytes) {
            Ok(decoded) => decoded,
            // These compressed rows exceed the size limit when decompressed.
            Err(BinlogError::Expands { rows: Some(_), .. }) => {
                self.advance_coordinates(&header);
                self.try_begin_large_rows_event(&header, &bytes.slice(EventHeader::LEN..))?;
                self.append_large_event_bytes(&bytes);
                return Ok(());
            }
            Err(source) => return Err(self.decoding_error(source)),
        };
        self.advance_coordinates(&header);
        self.dispatch_decoded_event(&header, event)
    }

    /// Decides from the first bytes of a large event whether to buffer all of it. Returns `false` for a rows event over
    /// the size limit and for a comment event over `max_comment` bytes. The caller passes such an event to
    /// [`Self::append_large_event_bytes`] in pieces.
    pub(crate) fn decide_whether_to_buffer_event(
        &mut self,
        head: &Bytes,
        max_comment: u64,
    ) -> Result<bool, MysqlError> {
        let header = EventHeader::parse(head).map_err(|source| self.decoding_error(source))?;
        let size = u64::from(header.size);
        let comment = matches!(header.kind, EventKind::ROWS_QUERY | EventKind::ANNOTATE_ROWS);
        if comment && size > max_comment {
            self.advance_coordinates(&header);
            return Ok(false);
        }
        if size > max_whole_event_bytes(self.options.max_message_bytes) as u64
            && self.try_begin_large_rows_event(&header, &head.slice(EventHeader::LEN..))?
        {
            self.advance_coordinates(&header);
            return Ok(false);
        }
        if size > MAX_EVENT_BYTES {
            return Err(self.unexpected_event_error(
                "an event of more than 1 GiB",
                "at most 1 GiB, the largest event that a server can write",
            ));
        }
        Ok(true)
    }

    /// Handles a heartbeat, which means that the server has nothing more to send.
    fn advance_to_heartbeat(&mut self, heartbeat: Heartbeat) -> Result<(), MysqlError> {
        if !self.is_between_transactions() {
            return Ok(());
        }
        // At the end of the binlog, all saved GTIDs must have been seen. Otherwise they come from another server's
        // binlog.
        if let Some(missing) = self.behind.iter().next() {
            return Err(MysqlError::Ahead {
                saved: Box::new(self.resume_position()),
                missing: missing.to_string(),
            });
        }
        if *self.place.file != *heartbeat.file {
            self.place = BinlogCoordinates {
                file: Arc::from(heartbeat.file),
                pos: BinlogCoordinates::FILE_START,
            };
        }
        self.place.pos = match heartbeat.position {
            HeartbeatPosition::Exact(position) => position,
            HeartbeatPosition::Low32(low) => file_offset_from_low_32_bits(self.place.pos, low),
        };
        self.advance_resume_position();
        Ok(())
    }

    fn add_to_bytes_read(&mut self, bytes: usize) {
        self.read_bytes = self.read_bytes.saturating_add(bytes);
        self.bytes_read = self.bytes_read.wrapping_add(bytes as u64);
    }

    fn advance_coordinates(&mut self, header: &EventHeader) {
        if header.is_artificial_event() {
            return;
        }
        self.event_bytes = header.size;
        if header.next_position != 0 {
            self.place.pos = file_offset_from_low_32_bits(self.place.pos, header.next_position);
        } else if self.group.is_some() {
            // MariaDB writes a transaction's events before it knows their file offsets, so their headers have none.
            self.place.pos += u64::from(header.size);
        }
    }

    fn dispatch_decoded_event(&mut self, header: &EventHeader, event: BinlogEvent) -> Result<(), MysqlError> {
        match event {
            BinlogEvent::TableMap(map) => {
                let place = self.place.clone();
                let described = self.tables.store_table_map(map.table_id, &map.body);
                described.map_err(|source| MysqlError::TableMap { place, source })
            }
            BinlogEvent::Rows(rows) => self.handle_rows_event(rows),
            BinlogEvent::Gtid(gtid) => self.begin_mysql_transaction(header, &gtid),
            BinlogEvent::MariadbGtid(gtid) => self.begin_mariadb_transaction(header, gtid),
            BinlogEvent::Query(query) => self.handle_query_event(header, &query),
            BinlogEvent::Xid(_) => {
                let group = self.take_open_transaction("XID")?;
                self.commit_transaction(group)
            }
            BinlogEvent::XaPrepare(prepare) => self.prepare_xa_transaction(prepare),
            BinlogEvent::TransactionPayload(payload) => {
                let limit = max_whole_event_bytes(self.options.max_message_bytes);
                let reader = PayloadReader::new(payload, limit).map_err(|source| self.decoding_error(source))?;
                self.payload = Some(reader);
                Ok(())
            }
            BinlogEvent::Rotate(rotate) => {
                self.place = BinlogCoordinates {
                    file: Arc::from(rotate.file),
                    pos: rotate.position,
                };
                self.advance_resume_position();
                Ok(())
            }
            BinlogEvent::FormatDescription(format) => {
                self.tables.begin_file(TableMapFlavor::from_server_version(
                    &format.server_version,
                    format.mariadb,
                ));
                self.store_current_file_in_position(header);
                // A server that crashed while writing a transaction starts a new binlog file. The partly written
                // transaction was never committed.
                if !header.is_artificial_event() && header.next_position != 0 {
                    self.discard_open_transaction();
                }
                self.advance_resume_position();
                Ok(())
            }
            BinlogEvent::Heartbeat(heartbeat) => self.advance_to_heartbeat(heartbeat),
            BinlogEvent::Incident(incident) => {
                if self.may_skip_unreadable_changes() {
                    tracing::warn!(place = %self.place, message = incident.message, "skipped an incident event in the binlog because of --accept-gap; changes may be missing");
                    return self.group.take().map_or(Ok(()), |group| self.commit_transaction(group));
                }
                Err(MysqlError::Incident {
                    place: self.place.clone(),
                    message: incident.message,
                })
            }
            BinlogEvent::Unknown { ignorable } => self.skip_or_reject_unknown_event(header.kind, ignorable),
            BinlogEvent::PreviousGtids(_)
            | BinlogEvent::MariadbGtidList(_)
            | BinlogEvent::StartEncryption
            | BinlogEvent::Informational => {
                self.advance_resume_position();
                Ok(())
            }
        }
    }

    /// Records the current binlog file and its creation time in the position. `header` belongs to the file's
    /// FORMAT_DESCRIPTION event.
    fn store_current_file_in_position(&mut self, header: &EventHeader) {
        let file = FileMark {
            name: Arc::clone(&self.place.file),
            created: header.timestamp,
        };
        let mark = &mut self.position.mark;
        if mark.last_file.as_deref() != Some(&file) {
            mark.last_file = Some(Arc::new(file));
            if let Some(last) = &mut mark.last_transaction {
                last.start = None;
            }
        }
    }

    /// Whether `--accept-gap` allows unreadable changes to be skipped at the current read position.
    fn may_skip_unreadable_changes(&self) -> bool {
        let until = self.options.accepted_until.as_ref();
        until.is_some_and(|until| self.place.log_coordinates() <= until.log_coordinates())
    }

    /// Whether the reader is rereading a part of the binlog that was already processed.
    fn is_rereading_processed_binlog(&self) -> bool {
        match &self.position.base {
            MysqlBase::File(_) => self.is_before_resume_position(&self.place),
            MysqlBase::Mariadb(_) => !self.behind.is_empty(),
            MysqlBase::Gtids(_) => false,
        }
    }

    fn is_before_resume_position(&self, place: &BinlogCoordinates) -> bool {
        place.log_coordinates() < self.position.place.log_coordinates()
    }

    fn decoding_error(&self, source: BinlogError) -> MysqlError {
        MysqlError::Binlog {
            place: self.place.clone(),
            source: Box::new(source),
        }
    }

    fn unexpected_event_error(&self, found: &str, expected: &'static str) -> MysqlError {
        MysqlError::Unexpected {
            found: found.to_owned(),
            place: self.place.clone(),
            expected,
        }
    }
}

/// Returns the size up to which a binlog event is decoded in one piece. A larger event is split into rows while it
/// arrives. In both cases the size limit applies to each row.
pub(crate) fn max_whole_event_bytes(max_message_bytes: u64) -> usize {
    usize::try_from(max_message_bytes)
        .unwrap_or(usize::MAX)
        .max(MANY_ROWS_BYTES)
}

/// Returns the saved GTID of each MariaDB domain in which reading starts before that GTID.
fn saved_gtids_ahead_of_read_start(base: &MariadbGtids, begin: &MysqlBase) -> MariadbGtids {
    let mut behind = MariadbGtids::new();
    if let MysqlBase::Mariadb(begin) = begin {
        for gtid in base.iter().filter(|gtid| begin.get(gtid.domain) != Some(*gtid)) {
            behind.insert(gtid);
        }
    }
    behind
}

/// Rebuilds a 64-bit file offset from the low 32 bits in an event header and the previous offset. Offsets in a file
/// only grow.
pub(crate) fn file_offset_from_low_32_bits(last: u64, low: u32) -> u64 {
    const HIGH: u64 = !(u32::MAX as u64);
    let position = (last & HIGH) | u64::from(low);
    // An offset far below the previous offset means that the low 32 bits wrapped around at 4 GiB.
    if position + (1 << 31) < last {
        position + (1 << 32)
    } else {
        position
    }
}
