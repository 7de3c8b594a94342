//! The batch that the relay has taken from the source, and the relay's position inside it.

use std::collections::{VecDeque, vec_deque};
use std::mem;

use tailpost_core::batch::LogBatch;
use tailpost_core::event::ChangeEvent;
use tailpost_core::position::{Checkpoint, EventPosition};
use tailpost_core::skip::{SkipCounts, SkipReason};
use tailpost_facts::progress::IntakeCount;

use super::holds::EventMark;

/// A position from which the source can resume.
#[derive(Debug)]
pub(super) struct ResumePoint {
    pub(super) position: Checkpoint,
    /// The events that were skipped since the previous such position.
    pub(super) skipped: SkipCounts,
    pub(super) intake: IntakeCount,
}

#[derive(Debug, Default)]
pub(super) struct BatchCursor {
    /// The events of the current batch that are not processed yet.
    events: VecDeque<ChangeEvent>,
    /// One mark for each of those events.
    marks: VecDeque<EventMark>,
    /// `None` between two batches.
    batch: Option<OpenLogBatch>,
    /// Whether the source announced with its last batch that more events follow.
    more_follows: bool,
}

#[derive(Debug)]
struct OpenLogBatch {
    end: Checkpoint,
    intake_at_end: IntakeCount,
    skipped: SkipCounts,
    current: Option<(EventPosition, EventMark)>,
    /// The previous event of the same batch.
    previous: Option<(EventPosition, EventMark)>,
}

impl BatchCursor {
    pub(super) fn begin_batch(&mut self, batch: LogBatch, marks: VecDeque<EventMark>, intake_at_end: IntakeCount) {
        self.more_follows = batch.more_follows;
        (self.events, self.marks) = (batch.events.into(), marks);
        self.batch = Some(OpenLogBatch {
            end: batch.end,
            intake_at_end,
            skipped: batch.skipped.mark_all_skipped_by_source(),
            current: None,
            previous: None,
        });
    }

    /// Makes a held event the current one, in a batch of its own. `end` is the end of the last batch.
    pub(super) fn begin_retry(&mut self, end: Checkpoint, at: EventPosition, mark: EventMark) {
        self.batch = Some(OpenLogBatch {
            end,
            intake_at_end: mark.intake,
            skipped: SkipCounts::default(),
            current: Some((at, mark)),
            previous: None,
        });
    }

    pub(super) fn has_batch(&self) -> bool {
        self.batch.is_some()
    }

    pub(super) fn has_more_batches(&self) -> bool {
        self.more_follows
    }

    pub(super) fn peek(&self) -> Option<&ChangeEvent> {
        self.events.front()
    }

    pub(super) fn unprocessed_events(&self) -> vec_deque::Iter<'_, ChangeEvent> {
        self.events.iter()
    }

    /// Takes the next event of the batch, which becomes the current event.
    pub(super) fn next_event(&mut self) -> Option<ChangeEvent> {
        let (event, mark) = self.events.pop_front().zip(self.marks.pop_front())?;
        if let Some(batch) = &mut self.batch {
            batch.previous = batch.current.replace((event.position.clone(), mark));
        }
        Some(event)
    }

    /// Position of the current event.
    pub(super) fn current_position(&self) -> Option<&EventPosition> {
        self.batch.as_ref()?.current.as_ref().map(|(at, _)| at)
    }

    pub(super) fn current_event(&self) -> Option<(&EventPosition, EventMark)> {
        self.batch.as_ref()?.current.as_ref().map(|(at, mark)| (at, *mark))
    }

    /// Counts the current event as skipped.
    pub(super) fn count_skipped_event(&mut self, reason: SkipReason) {
        if let Some(batch) = &mut self.batch {
            batch.skipped.add(reason, 1);
        }
    }

    /// The point after the current event; `None` if there is no current event.
    ///
    /// This takes the batch's skip counts, because a session that resumes there does not see the skipped events again.
    pub(super) fn take_resume_point_after_current(&mut self) -> Option<ResumePoint> {
        let batch = self.batch.as_mut()?;
        Some(point_after(batch.current.as_ref()?, &batch.end, &mut batch.skipped))
    }

    /// Like [`Self::take_resume_point_after_current`], for the point before the current event; `None` if it is the first of its batch.
    pub(super) fn take_resume_point_before_current(&mut self) -> Option<ResumePoint> {
        let batch = self.batch.as_mut()?;
        Some(point_after(batch.previous.as_ref()?, &batch.end, &mut batch.skipped))
    }

    /// Ends the current batch and drops its remaining events. Returns the point at the batch's end.
    pub(super) fn close_batch(&mut self) -> Option<ResumePoint> {
        self.events.clear();
        self.marks.clear();
        self.batch.take().map(|batch| ResumePoint {
            position: batch.end,
            skipped: batch.skipped,
            intake: batch.intake_at_end,
        })
    }
}

fn point_after((at, mark): &(EventPosition, EventMark), end: &Checkpoint, skipped: &mut SkipCounts) -> ResumePoint {
    ResumePoint {
        position: if mark.is_retry {
            end.clone()
        } else {
            end.after_event(at)
        },
        skipped: mem::take(skipped),
        intake: mark.intake,
    }
}
