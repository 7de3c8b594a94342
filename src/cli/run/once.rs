//! Decides whether a pipeline of `run --once` has delivered every event, because only then the exit code is 0.

use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_facts::PipelineHandles;

/// For a pipeline that has ended without an error. What the file lets an error policy skip, or an optional sink miss, was
/// not chosen for delivery.
pub(super) fn describe_undelivered_events(handles: &PipelineHandles, was_stopped: bool) -> Option<Diagnosis> {
    let dead_letters = handles.dead_letter_total();
    let dropped: u64 = handles
        .sinks
        .iter()
        .map(|sink| sink.counts.totals().dropped_unread)
        .sum();
    if was_stopped {
        Some(diagnosis!("the run was stopped before the end of the log").with_remedy("run it again"))
    } else if let Some(hold) = handles.hold_of_counting_sinks() {
        Some(hold.describe())
    } else if dead_letters > 0 {
        let text = diagnosis!("the run has stored {}", count_of(dead_letters, "dead letters"));
        Some(text.with_remedy("`tailpost dlq list` shows the causes, and `tailpost dlq replay` sends the events"))
    } else if dropped > 0 {
        Some(diagnosis!(
            "the target has dropped {} for lack of a reader",
            count_of(dropped, "events")
        ))
    } else {
        let loss = handles
            .sinks
            .iter()
            .filter(|sink| sink.required)
            .find_map(|sink| sink.losses.loss())?;
        Some(loss.with_remedy("a reload needs a run without --once"))
    }
}
