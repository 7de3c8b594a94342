//! Decides what happens to an event that the source could read only in part.

use tailpost_core::event::{ChangeEvent, SelectedAs, UnreadableReason};

use super::{AnyProcessor, EventProblem, ProcessError, ProcessEvent, ProcessOutcome, ProcessorChain, StepOutcome};

impl ProcessorChain {
    /// Whether this reason makes an event invalid. An outbox event needs only the columns that the processors read. A
    /// change of a captured table needs all columns.
    pub fn is_event_invalidated_by(&self, reason: &UnreadableReason, selection: SelectedAs) -> bool {
        let reads_it = |processor: &AnyProcessor| match processor {
            AnyProcessor::Outbox(outbox) => reason.affects_any_column(outbox.field_names()),
            AnyProcessor::Filter(filter) => reason.affects_any_column(filter.field_names()),
            AnyProcessor::Validate(validate) => reason.affects_any_column(validate.field_names()),
            AnyProcessor::Mask(_) => false,
        };
        selection == SelectedAs::Table || self.processors.iter().any(reads_it)
    }

    /// Processes a partly readable event as usual if no reason matters. Otherwise the event is invalid, unless a filter
    /// drops it for another reason.
    #[cold]
    pub(super) fn process_partly_unreadable_event(
        &mut self,
        mut event: ChangeEvent,
        reasons: &[UnreadableReason],
    ) -> Result<ProcessOutcome, ProcessError> {
        let Some(harmful) = reasons
            .iter()
            .find(|reason| self.is_event_invalidated_by(reason, event.selection))
        else {
            return self.run_processors_from_index(0, event);
        };
        let (mut partial_record, mut exposes_values) = (None, false);
        // A column without a known name escapes every rule. The row of a layout has lost all but its key by now.
        let has_unnamed_columns = reasons
            .iter()
            .any(|reason| reason.columns.is_none() && !reason.is_layout_mismatch);
        for processor in &mut self.processors {
            partial_record = processor.partial_record(&event);
            let applies = match processor {
                _ if partial_record.is_some() => break,
                // Run the mask processors, so that the dead letter is masked as far as possible.
                AnyProcessor::Mask(mask) => {
                    exposes_values |= mask.mask_what_it_can(&mut event).problem.is_some()
                        || has_unnamed_columns && mask.applies_to(&event);
                    false
                }
                AnyProcessor::Filter(filter) => !reasons
                    .iter()
                    .any(|reason| reason.affects_any_column(filter.field_names())),
                AnyProcessor::Outbox(_) | AnyProcessor::Validate(_) => false,
            };
            if applies {
                event = match processor.process(event) {
                    Ok(StepOutcome::Done(outcome)) => return Ok(outcome),
                    Ok(StepOutcome::Pass(event) | StepOutcome::Wait(event)) => event,
                    Ok(StepOutcome::Encode(unencoded)) => unencoded.event,
                    Err(error) => *error.change,
                };
            }
        }
        let partial_record = partial_record.unwrap_or_else(|| self.non_outbox_partial_record(&event));
        let reason = harmful.reason.clone();
        let mut error = ProcessError::new(event, EventProblem::Unreadable { reason }, partial_record);
        error.progress.exposes_values = exposes_values;
        Err(error)
    }
}
