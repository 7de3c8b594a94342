//! Shows that a long step still works, so that readiness and alerts do not take it for a stall.

pub mod lost_answer;
pub mod preparation;
pub mod table_progress;
