//! Splits an oversized rows event into rows while it arrives, so that the size limit applies to each row separately.

use bytes::Bytes;
use tailpost_binlog::events::{EventHeader, LargeRowsEventBody, RowsEvent};
use tailpost_binlog::rows::{RowSplitter, SplitRow};

use super::columns::TableWithPlan;
use super::open_transaction::OpenTransaction;
use super::{BinlogAssembler, max_whole_event_bytes};
use crate::error::MysqlError;

#[derive(Debug)]
pub(super) struct LargeRows {
    body: LargeRowsEventBody,
    /// `None` until the table's plan is known.
    cutting: Option<(TableWithPlan, RowSplitter)>,
    next_index: u32,
}

enum LargeEventStep {
    Advanced,
    NeedsBytes,
    /// The event's rows need not be read, for example because their table is not selected.
    Unwanted,
}

impl BinlogAssembler {
    /// Starts reading an oversized event from the first bytes after its header. Returns `false` if it is not a rows
    /// event.
    pub(super) fn try_begin_large_rows_event(
        &mut self,
        header: &EventHeader,
        data: &Bytes,
    ) -> Result<bool, MysqlError> {
        let body = self
            .decoder
            .begin_large_rows_event(header, data, self.payload.is_some())
            .map_err(|source| self.decoding_error(source))?;
        self.large = body.map(|body| {
            Box::new(LargeRows {
                body,
                cutting: None,
                next_index: 0,
            })
        });
        Ok(self.large.is_some())
    }

    /// Accepts the next piece of an event that is too large to buffer.
    pub(crate) fn append_large_event_bytes(&mut self, piece: &[u8]) {
        if let Some(large) = &mut self.large {
            large.body.push(piece);
        }
    }

    /// Processes the next part of an oversized rows event. Returns `false` if more data from the server is needed.
    #[cold]
    pub(super) fn try_advance_large_event(&mut self) -> Result<bool, MysqlError> {
        let Some(mut large) = self.large.take() else {
            return Ok(true);
        };
        let mut group = self.take_open_transaction("rows")?;
        let step = self.process_large_rows_part(&mut group, &mut large);
        self.group = Some(group);
        let goes_on = match step? {
            LargeEventStep::Advanced => true,
            LargeEventStep::Unwanted => return Ok(true),
            LargeEventStep::NeedsBytes if large.body.is_fully_received() => {
                large.body.finish().map_err(|source| self.decoding_error(source))?;
                return if large.cutting.is_some_and(|(_, cutter)| cutter.is_between_rows()) {
                    Ok(true)
                } else {
                    Err(self.unexpected_event_error("the end of a rows event", "the rest of its last row"))
                };
            }
            LargeEventStep::NeedsBytes => {
                let piece = self
                    .payload
                    .as_mut()
                    .map(|payload| payload.next_oversized_piece())
                    .transpose();
                let piece = piece.map_err(|source| self.decoding_error(source))?.flatten();
                piece.inspect(|piece| large.body.push(piece)).is_some()
            }
        };
        self.large = Some(large);
        Ok(goes_on)
    }

    /// Whether an oversized event has been received only in part.
    pub(crate) fn is_large_event_partly_received(&self) -> bool {
        self.large.as_ref().is_some_and(|large| !large.body.is_fully_received())
    }

    fn process_large_rows_part(
        &mut self,
        group: &mut OpenTransaction,
        large: &mut LargeRows,
    ) -> Result<LargeEventStep, MysqlError> {
        let head = large.body.head;
        let Some((table, cutter)) = &mut large.cutting else {
            large.cutting = self.resolve_table_and_decode_plan(group, &head, None)?.map(|table| {
                let cutter = RowSplitter::new(
                    table.plan.clone(),
                    head.kind,
                    max_whole_event_bytes(self.options.max_message_bytes),
                );
                (table, cutter)
            });
            return Ok(if large.cutting.is_some() || self.unknown_table.is_some() {
                LargeEventStep::Advanced
            } else {
                LargeEventStep::Unwanted
            });
        };
        match cutter
            .next_row()
            .map_err(|source| self.unreadable_row_error(group, &table.name, source))?
        {
            Some(SplitRow::Whole(body)) => {
                self.push_row_changes(group, table, RowsEvent { head, body }, large.next_index)?;
            }
            Some(SplitRow::Oversized(bytes, first_cells)) => {
                self.push_or_skip_oversized_row(group, table, &head, bytes, first_cells)?;
            }
            None => {
                let Some(piece) = large.body.next_piece().map_err(|source| self.decoding_error(source))? else {
                    return Ok(LargeEventStep::NeedsBytes);
                };
                self.add_to_bytes_read(piece.len());
                cutter.push(&piece);
                return Ok(LargeEventStep::Advanced);
            }
        }
        large.next_index = large.next_index.saturating_add(1);
        Ok(LargeEventStep::Advanced)
    }
}
