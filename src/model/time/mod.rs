//! Dates, the times that applications write, and short waits.

pub mod calendar;
pub mod moment;
pub mod timer;
