//! Completes the error of a refused event, so that its dead letter and its audit line can hide what the masks hide.

use tailpost_core::event::{Change, ChangeEvent, SelectedAs};
use tailpost_core::row::CellValue;

use super::mask::MaskProcessor;
use super::{AnyProcessor, ProcessError, ProcessorChain};

impl ProcessorChain {
    pub(super) fn with_refusing_processor(&self, mut error: ProcessError, index: usize) -> ProcessError {
        error.progress.next_processor = Some(index + 1);
        if error.problem.may_be_caused_by_mask() {
            error.progress.suspected_mask = self.processors[..index].iter().find_map(|processor| match processor {
                AnyProcessor::Mask(mask) => mask.id_if_masked_last_event(),
                AnyProcessor::Outbox(_) | AnyProcessor::Filter(_) | AnyProcessor::Validate(_) => None,
            });
        }
        if matches!(self.processors[index], AnyProcessor::Outbox(_)) && self.masks().next().is_some() {
            let event = (*error.change).clone();
            return self.with_fully_masked_event(error, event);
        }
        error
    }

    /// Runs the masks that the event has not reached on a copy of it, and takes the known parts of the record from that copy.
    /// `next_processor` is the index of the first processor that has not seen the event.
    #[cold]
    pub(super) fn complete_refusal(&mut self, mut error: ProcessError, next_processor: usize) -> ProcessError {
        let mut event = (*error.change).clone();
        let mut partial_record = None;
        error.progress.next_processor = Some(next_processor);
        for processor in &mut self.processors[next_processor..] {
            if let AnyProcessor::Mask(mask) = processor {
                error.progress.exposes_values |= mask.mask_what_it_can(&mut event).problem.is_some();
            }
            partial_record = processor.partial_record(&event);
            if partial_record.is_some() {
                break;
            }
        }
        *error.partial_record = partial_record.unwrap_or_else(|| self.non_outbox_partial_record(&event));
        self.with_fully_masked_event(error, event)
    }

    fn masks(&self) -> impl Iterator<Item = &MaskProcessor> {
        self.processors.iter().filter_map(|processor| match processor {
            AnyProcessor::Mask(mask) => Some(&**mask),
            AnyProcessor::Outbox(_) | AnyProcessor::Filter(_) | AnyProcessor::Validate(_) => None,
        })
    }

    /// `event` has been through all its masks.
    fn with_fully_masked_event(&self, mut error: ProcessError, mut event: ChangeEvent) -> ProcessError {
        error.progress.exposes_values |= self.masks().any(|mask| mask.leaves_copy_in_other_column(&event));
        self.blank_unread_copies(&mut event);
        error.progress.fully_masked = Some(event);
        error
    }

    /// An application writes a value to two columns during a rename. No record has the copy, but a dead letter would.
    fn blank_unread_copies(&self, event: &mut ChangeEvent) {
        let (Change::Row(change), SelectedAs::Outbox, Some(guard)) = (&mut event.change, event.selection, &self.guard)
        else {
            return;
        };
        let cells = change.after.iter_mut().flat_map(|row| row.values.iter_mut());
        for (cell, column) in cells.zip(&change.table.columns) {
            let is_copy = self.masks().any(|mask| mask.has_hidden(cell));
            if is_copy
                && guard
                    .fields
                    .find_setting_that_reads(&change.table, &column.name)
                    .is_none()
            {
                *cell = CellValue::Null;
            }
        }
    }
}
