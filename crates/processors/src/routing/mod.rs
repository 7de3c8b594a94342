//! A record's destination, and the events that must arrive there in order.

pub(super) mod exchange;
pub(super) mod ordering;
pub(super) mod topic;
pub(super) mod url;
