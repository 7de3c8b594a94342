//! Finds the events that a replay must leave out, because they have an open dead letter.

use std::path::Path;

use tailpost_config::Pipeline;
use tailpost_processors::{DeadLetteredEvents, restore_for_replay, was_refused_after_masking};
use tailpost_stores::dead_letters::ListedDeadLetter;
use tailpost_stores::dead_letters::access::{DeadLetterAccessError, for_each_open_dead_letter};
use tailpost_stores::dead_letters::given_up::with_each_given_up_events_store;

/// The events that have an open dead letter for this sink of the pipeline, and that a replay must leave out.
pub async fn read_dead_lettered_events(
    pipeline: &Pipeline,
    sink: &str,
    state_dir: &Path,
    are_events_named_by_id: bool,
) -> Result<DeadLetteredEvents, DeadLetterAccessError> {
    let mut refused = DeadLetteredEvents::default();
    let mut take = |ListedDeadLetter { letter, .. }| {
        // `dlq replay` cannot send a stub's event, so only a replay can, once the file or the target takes it.
        // The same holds after a wrong mask, but only the operator knows whether the mask was wrong.
        let cannot_be_restored = || {
            letter
                .unprocessed_event()
                .is_some_and(|stored| restore_for_replay(&stored, pipeline, None).is_err())
        };
        let was_masked = || {
            letter
                .unprocessed_event()
                .is_some_and(|stored| was_refused_after_masking(&stored))
        };
        let needs_original =
            letter.is_payload_omitted() || are_events_named_by_id && (was_masked() || cannot_be_restored());
        if !needs_original {
            refused.add(letter.position, letter.event_id, letter.key);
        }
    };
    let given_up = with_each_given_up_events_store(pipeline, state_dir);
    for pipeline in [pipeline].into_iter().chain(&given_up) {
        for_each_open_dead_letter(pipeline, sink, state_dir, are_events_named_by_id, &mut take).await?;
    }
    Ok(refused)
}
