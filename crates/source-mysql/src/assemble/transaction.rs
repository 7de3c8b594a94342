//! Handles the start and end of transactions, and advances the position accordingly.

use std::mem;
use std::sync::Arc;

use tailpost_binlog::events::xid::{XaPrepareEvent, Xid};
use tailpost_binlog::events::{EventHeader, GtidEvent, MariadbGtidEvent};
use tailpost_core::position::{
    BinlogCoordinates, EventPosition, LastTransaction, MysqlBase, MysqlTransaction, RereadFrom, TransactionId,
};

use super::BinlogAssembler;
use super::event_buffer::event_memory_bytes;
use super::look_ahead::TransactionParts;
use super::open_transaction::{OpenTransaction, TransactionHeader};
use super::xa::PreparedTransaction;
use crate::error::MysqlError;

impl BinlogAssembler {
    pub(super) fn begin_mysql_transaction(
        &mut self,
        header: &EventHeader,
        event: &GtidEvent,
    ) -> Result<(), MysqlError> {
        let start = self.event_start_coordinates(header);
        let id = match event.gtid {
            Some(gtid) => TransactionId::Gtid(gtid),
            None => TransactionId::Place {
                file: Arc::clone(&start.file),
                pos: start.pos,
            },
        };
        let done = match (&self.position.base, event.gtid) {
            (MysqlBase::Gtids(set), Some(gtid)) => set.contains(&gtid),
            (MysqlBase::Gtids(_), None) => {
                return Err(
                    self.unexpected_event_error("a transaction without a GTID", "gtid_mode=ON for all transactions")
                );
            }
            (MysqlBase::File(_), _) => self.is_before_resume_position(&start),
            (MysqlBase::Mariadb(_), _) => return Err(self.unexpected_event_error("a MySQL GTID", "a MariaDB GTID")),
        };
        let commit_time_us = event.commit_time_us(header);
        self.begin_transaction(TransactionHeader {
            id,
            server_id: header.server_id,
            commit_time_us,
            start,
            standalone: false,
            began: false,
            done,
            xa: None,
        })
    }

    pub(super) fn begin_mariadb_transaction(
        &mut self,
        header: &EventHeader,
        event: MariadbGtidEvent,
    ) -> Result<(), MysqlError> {
        let gtid = event.gtid;
        let start = self.event_start_coordinates(header);
        let done = match &self.position.base {
            MysqlBase::Mariadb(_) => self.behind.get(gtid.domain).is_some(),
            MysqlBase::File(_) => self.is_before_resume_position(&start),
            MysqlBase::Gtids(_) => return Err(self.unexpected_event_error("a MariaDB GTID", "a MySQL GTID")),
        };
        self.begin_transaction(TransactionHeader {
            id: TransactionId::Mariadb(gtid),
            server_id: header.server_id,
            commit_time_us: header.time_us(),
            start,
            standalone: event.flags.is_standalone(),
            began: !event.flags.is_standalone(),
            done,
            xa: event.xid.filter(|_| event.flags.is_prepared_xa()),
        })
    }

    fn begin_transaction(&mut self, beginning: TransactionHeader) -> Result<(), MysqlError> {
        if let Some(open) = &self.group {
            let found = format!("the start of transaction {}", beginning.id);
            tracing::debug!(open = %open.id, "a new transaction starts in the binlog before the open transaction has ended");
            return Err(self.unexpected_event_error(&found, "the end of the previous transaction first"));
        }
        // The server silently skips already processed transactions, so the read position may have jumped ahead.
        if !beginning.done && !self.is_rereading_processed_binlog() {
            self.position.place.clone_from(&beginning.start);
        }
        if self.history.apply_initial_definitions_if_reached(&beginning.start) {
            self.store_table_columns_in_position();
        }
        self.tables.clear_caches_if_full();
        let undone = self.looked_ahead.find(&beginning.id, beginning.commit_time_us);
        let mut parts = undone.map(TransactionParts::of_second_reading).unwrap_or_default();
        // MariaDB logs a rolled-back transaction that has used a temporary table, and marks it as an ordinary one.
        parts.may_roll_back = matches!(beginning.id, TransactionId::Mariadb(_));
        let mut group = OpenTransaction::new(beginning, &self.position);
        group.parts = parts;
        self.group = Some(group);
        Ok(())
    }

    /// Discards a transaction that a server crash left incomplete. The server may reuse its GTID for another
    /// transaction.
    pub(super) fn discard_open_transaction(&mut self) {
        let Some(group) = self.group.take() else { return };
        self.position.partial.retain(|partial| partial.transaction != group.id);
        let published = mem::take(&mut self.held).drop_events();
        if published > 0 {
            tracing::error!(
                transaction = %group.id,
                events = published,
                "the server crashed while it wrote this transaction to the binlog, so the transaction was not \
                 committed; some of its events were published already, because it is too large to buffer"
            );
        } else {
            tracing::warn!(transaction = %group.id, "the server crashed while it wrote this transaction to the binlog, so the transaction was not \
                 committed");
        }
        self.moved = true;
    }

    pub(super) fn take_open_transaction(&mut self, found: &str) -> Result<OpenTransaction, MysqlError> {
        match self.group.take() {
            Some(group) => Ok(group),
            None => Err(self.unexpected_event_error(found, "a GTID event first")),
        }
    }

    /// Ends a committed transaction and emits its buffered events.
    ///
    /// # Errors
    /// The transaction must be read again.
    pub(super) fn commit_transaction(&mut self, group: OpenTransaction) -> Result<(), MysqlError> {
        if group.parts.is_first_reading() {
            return Err(self.end_first_reading(group));
        }
        self.end_transaction(&group);
        Ok(())
    }

    /// Ends a transaction with ROLLBACK and discards its rows. The server logs such a transaction only because it also
    /// did something that cannot be undone.
    pub(super) fn roll_back_transaction(&mut self, group: &OpenTransaction) {
        self.held.roll_back_to(None);
        if self.held.has_emitted_events() {
            tracing::error!(
                transaction = %group.id,
                "the binlog has a ROLLBACK at the end of this transaction; some of its events were \
                 published already, because it is too large to buffer"
            );
        }
        self.end_transaction(group);
    }

    fn end_transaction(&mut self, group: &OpenTransaction) {
        self.add_buffered_bytes_to_batch_size();
        self.held.commit(&mut self.events, &mut self.skipped);
        self.mark_transaction_processed(group);
    }

    /// Adds the size of the open transaction's buffered events to the size of the next batch.
    pub(super) fn add_buffered_bytes_to_batch_size(&mut self) {
        self.kept_bytes += self.held.memory_bytes();
        self.moved = true;
    }

    /// Marks the whole transaction as processed.
    fn mark_transaction_processed(&mut self, group: &OpenTransaction) {
        self.position.partial.retain(|partial| partial.transaction != group.id);
        self.advance_past_transaction(group);
    }

    /// Advances the position past a transaction that is finished, or is prepared and waits for its XA outcome.
    fn advance_past_transaction(&mut self, group: &OpenTransaction) {
        if !group.done {
            self.has_passed_new_transaction = true;
            let (base, before) = (&self.position.base, self.position.mark.before_eventless.take());
            self.position.mark.before_eventless = (group.is_eventless() && !matches!(base, MysqlBase::File(_)))
                .then(|| before.unwrap_or_else(|| Arc::new(base.clone())));
            self.position.mark.last_transaction = Some(LastTransaction {
                id: group.id.clone(),
                commit_time_us: group.commit_time_us,
                start: Some(group.start.pos),
            });
        }
        match (&mut self.position.base, &group.id) {
            (MysqlBase::File(_), TransactionId::Gtid(gtid)) => self.seen_gtids.insert(*gtid),
            (MysqlBase::Gtids(set), TransactionId::Gtid(gtid)) => set.insert(*gtid),
            (MysqlBase::Mariadb(base), TransactionId::Mariadb(gtid)) => {
                if !group.done {
                    base.insert(*gtid);
                } else if self.behind.get(gtid.domain) == Some(*gtid) {
                    self.behind.remove(gtid.domain);
                }
            }
            _ => {}
        }
        self.advance_resume_position();
    }

    /// Advances the position to the current read position, if the reader is between two transactions and is not
    /// rereading.
    pub(super) fn advance_resume_position(&mut self) {
        if self.group.is_some() || self.is_rereading_processed_binlog() {
            return;
        }
        if self.position.place != self.place {
            self.position.place = self.place.clone();
        }
        if self.history.apply_initial_definitions_if_reached(&self.place) {
            self.store_table_columns_in_position();
        }
        if self.gtid_switch.is_some() {
            self.switch_to_gtids();
        }
        self.moved = true;
    }

    pub(super) fn prepare_xa_transaction(&mut self, prepare: XaPrepareEvent) -> Result<(), MysqlError> {
        let group = self.take_open_transaction("XA PREPARE")?;
        if prepare.one_phase {
            return self.commit_transaction(group);
        }
        let before = match &self.position.reread {
            // A transaction that is being reread keeps the position where the rereading started.
            Some(reread) if group.done => reread.as_ref().clone(),
            _ => RereadFrom {
                base: self.position.base.clone(),
                place: self.position.place.clone(),
            },
        };
        let bytes = self.held.memory_bytes();
        let (events, skipped) = self.held.take_events_and_skips();
        if !group.done {
            self.skipped.merge(skipped);
        }
        if !group.has_rows() {
            self.mark_transaction_processed(&group);
            return Ok(());
        }
        if !mem::replace(&mut self.warned.xa, true) {
            tracing::info!(xid = %prepare.xid, "an XA transaction is prepared; its events are held back until XA COMMIT");
        }
        // A GTID set omits the prepared transaction until its outcome is known, so that the server resends it after a
        // restart.
        if matches!(self.position.base, MysqlBase::Gtids(_)) {
            self.advance_resume_position();
        } else {
            self.advance_past_transaction(&group);
        }
        self.prepared.push(PreparedTransaction {
            xid: prepare.xid,
            id: group.id,
            server_id: group.server_id,
            file: group.start.file,
            events,
            bytes,
            from: before,
        });
        Ok(())
    }

    /// Handles XA COMMIT or XA ROLLBACK. If the matching XA PREPARE was not read, its rows lie before the start
    /// position and nothing is emitted.
    pub(super) fn commit_or_roll_back_xa(
        &mut self,
        group: OpenTransaction,
        xid: &Xid,
        committed: bool,
    ) -> Result<(), MysqlError> {
        // The XA transaction's rows and its outcome are in the same binlog transaction.
        if group.xa.as_ref() == Some(xid) {
            if committed {
                return self.commit_transaction(group);
            }
            self.roll_back_transaction(&group);
            return Ok(());
        }
        // Take the position while the transaction still counts as prepared. A restart after its first event must reread
        // the remaining events.
        let before = self.resume_position();
        if let Some(mut prepared) = self.prepared.remove_by_xid(xid) {
            if committed && !group.done {
                let transaction = Arc::new(MysqlTransaction {
                    id: prepared.id.clone(),
                    server_id: prepared.server_id,
                    file: prepared.file,
                    before,
                });
                for event in &mut prepared.events {
                    event.commit_time_us = group.commit_time_us;
                    if let EventPosition::Mysql(position) = &mut event.position {
                        position.transaction = Arc::clone(&transaction);
                    }
                }
                self.kept_bytes += prepared.events.iter().map(event_memory_bytes).sum::<usize>();
                self.events.extend(prepared.events);
            }
            self.position
                .partial
                .retain(|partial| partial.transaction != prepared.id);
            if let (MysqlBase::Gtids(set), TransactionId::Gtid(gtid)) = (&mut self.position.base, &prepared.id) {
                set.insert(*gtid);
            }
        }
        self.mark_transaction_processed(&group);
        Ok(())
    }

    /// Returns the start of the binlog event that ends at the current read position.
    fn event_start_coordinates(&self, header: &EventHeader) -> BinlogCoordinates {
        BinlogCoordinates {
            file: Arc::clone(&self.place.file),
            pos: self.place.pos.saturating_sub(u64::from(header.size)),
        }
    }
}
