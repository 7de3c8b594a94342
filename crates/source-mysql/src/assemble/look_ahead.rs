//! Reads a transaction twice if it is too large to buffer, and may still roll rows back.
//!
//! The first reading emits nothing, and notes which parts are undone. The stream then connects again, and emits the other
//! parts as they arrive. Each SAVEPOINT and each ROLLBACK TO begins a new *part* of its transaction.

use std::ops::Range;

use tailpost_source::contract::UndoneParts;

use super::BinlogAssembler;
use super::open_transaction::OpenTransaction;
use crate::error::MysqlError;

/// The parts of the open transaction.
#[derive(Debug, Default)]
pub(super) struct TransactionParts {
    /// Whether the binlog may still roll back rows of the transaction.
    pub(super) may_roll_back: bool,
    reading: Reading,
    current: u64,
    /// The undone parts, in order. In a second reading, they include those that are still to come.
    undone: Vec<Range<u64>>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Reading {
    #[default]
    Only,
    First,
    Second,
}

impl TransactionParts {
    pub(super) fn of_second_reading(undone: Vec<Range<u64>>) -> Self {
        Self {
            reading: Reading::Second,
            undone,
            ..Self::default()
        }
    }

    /// Returns the number of the part that begins.
    pub(super) fn add_savepoint(&mut self) -> u64 {
        (self.may_roll_back, self.current) = (true, self.current + 1);
        self.current
    }

    pub(super) fn roll_back_to(&mut self, part: u64) {
        self.current += 1;
        if self.reading != Reading::Second {
            self.undone
                .truncate(self.undone.partition_point(|undone| undone.start < part));
            self.undone.push(part..self.current);
        }
    }

    pub(super) fn is_first_reading(&self) -> bool {
        self.reading == Reading::First
    }

    /// Whether no row may be emitted before the end of the transaction is known.
    pub(super) fn needs_first_reading(&self) -> bool {
        self.may_roll_back && self.reading == Reading::Only
    }

    /// Whether the rows that are read now give no events.
    pub(super) fn skips_rows(&self) -> bool {
        let next = self.undone.partition_point(|undone| undone.end <= self.current);
        self.is_first_reading() || self.undone.get(next).is_some_and(|undone| undone.start <= self.current)
    }
}

impl BinlogAssembler {
    /// Drops the buffered events. The position stays after the events that were emitted.
    pub(super) fn begin_first_reading(&mut self, group: &mut OpenTransaction) {
        if let Some(partial) = group.processed_row_counts().filter(|_| self.held.has_emitted_events()) {
            self.position.partial.retain(|known| known.transaction != group.id);
            self.position.partial.push(partial);
        }
        self.held.drop_events();
        group.parts.reading = Reading::First;
    }

    /// Returns the error that ends the stream for the second reading.
    pub(super) fn end_first_reading(&mut self, group: OpenTransaction) -> MysqlError {
        let transaction = group.id.to_string();
        self.looked_ahead.add(UndoneParts {
            transaction: (group.id.clone(), group.commit_time_us),
            parts: group.parts.undone.clone(),
        });
        self.group = Some(group);
        MysqlError::ReadAgain { transaction }
    }
}
