//! Makes an event of a message or row that is too large to keep, so that the error policy can decide on it.

use tailpost_core::event::{Change, ChangeOrigin, OversizedChange, SelectedAs};
use tailpost_core::position::Lsn;

use super::PgoutputAssembler;
use crate::error::PostgresError;
use crate::monitor::lookup::CatalogLookup;
use crate::pgoutput::oversized::OversizedFrameHead;
use crate::publication::adoption::is_add_table_message_prefix;

impl PgoutputAssembler {
    /// Processes the first bytes of a message or row that is too large to keep. If [`Self::lookup`] is set afterwards,
    /// the caller must answer the lookup and call again.
    pub(crate) fn process_oversized_message(
        &mut self,
        start: Lsn,
        sent_us: i64,
        head: &OversizedFrameHead,
        bytes: u64,
        limit: u64,
    ) -> Result<(), PostgresError> {
        let oversized = |origin| {
            Change::Oversized(OversizedChange {
                origin,
                bytes,
                limit,
                outline: None,
            })
        };
        match head {
            OversizedFrameHead::Message { transactional, prefix } => {
                let prefix = &match self
                    .transcoder
                    .as_mut()
                    .map(|transcoder| transcoder.transcode_logical_message_prefix(prefix))
                {
                    None => String::from_utf8_lossy(prefix).into_owned(),
                    Some(Ok(prefix)) => prefix,
                    Some(Err(missing)) => {
                        self.lookup = Some(CatalogLookup::Characters(missing));
                        return Ok(());
                    }
                };
                if *transactional && is_add_table_message_prefix(prefix) {
                    return self.emit_oversized_copied_row(start, oversized);
                }
                let index = if *transactional {
                    match self.assign_change_index(start, "a transactional message")? {
                        None => return Ok(()),
                        index => index,
                    }
                } else {
                    if !self.advance_past_message_if_new(start, &[])? {
                        return Ok(());
                    }
                    None
                };
                match self.intern_prefix_if_selected(prefix) {
                    None => self.count_skipped(self.selector.skip_reason_for_unselected_prefix(prefix)),
                    Some(prefix) => {
                        let origin = ChangeOrigin::Prefix(prefix.to_string());
                        self.push_event(start, index, sent_us, SelectedAs::Outbox, oversized(origin));
                    }
                }
                if let Some(index) = index {
                    self.advance_past_change(start, index);
                }
            }
            OversizedFrameHead::Row {
                relation,
                operation,
                inserted,
            } => {
                self.process_row_with_decoder(start, *relation, *operation, |table| {
                    Ok(Change::Oversized(OversizedChange {
                        origin: ChangeOrigin::Table(format!("{}.{}", table.schema, table.name)),
                        bytes,
                        limit,
                        outline: inserted.as_ref().map(|tuple| {
                            OversizedChange::partial_insert_from_first_cells(
                                table,
                                tuple.leading_readable_values(table),
                            )
                        }),
                    }))
                })?;
            }
        }
        Ok(())
    }
}
