//! Notices that a target refuses every event in the same way. The target is then the likely cause.

use super::PipelineStatus;
use crate::delivery::DeliveryError;
use crate::report::{Diagnosis, diagnosis};

/// This many equal refusals in a row are no coincidence.
const TELLING: u64 = 5;

/// The equal refusals since the last accepted event.
#[derive(Debug, Default)]
pub(super) struct RefusalStreak {
    text: Diagnosis,
    count: u64,
    is_logged: bool,
}

impl RefusalStreak {
    pub(super) fn warning(&self) -> Option<Diagnosis> {
        let likely = "the target refuses every event in the same way, so it is the likely cause";
        (self.count >= TELLING).then(|| diagnosis!("{likely}: {}", self.text))
    }

    /// Returns the warning once for each streak.
    pub(super) fn take_unlogged_warning(&mut self) -> Option<Diagnosis> {
        let warning = self.warning().filter(|_| !self.is_logged)?;
        self.is_logged = true;
        Some(warning)
    }
}

impl PipelineStatus {
    pub fn reset_consecutive_refusals(&self) {
        self.lock_fields().refusals = RefusalStreak::default();
    }

    /// Notes that the target has refused an event.
    pub fn record_refused_event(&self, error: &DeliveryError) {
        // Sizes and counts differ from event to event.
        let words = |text: &Diagnosis| text.cause().replace(|c: char| c.is_ascii_digit(), "");
        let streak = &mut self.lock_fields().refusals;
        if error.is_given_up() || words(&streak.text) != words(&error.text) {
            *streak = RefusalStreak::default();
        }
        streak.text.clone_from(&error.text);
        streak.count += 1;
    }
}
