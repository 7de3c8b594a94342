//! Shows that a long step still works, so that readiness and alerts do not take it for a stall.

pub(crate) mod lost_answer;
pub(crate) mod preparation;
pub(crate) mod table_progress;
