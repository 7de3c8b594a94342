//! The checks and decisions before a binlog stream starts.

pub(super) mod given_position;
pub(super) mod identity;
pub(super) mod ownership;
pub(super) mod session;
pub(super) mod setup;
