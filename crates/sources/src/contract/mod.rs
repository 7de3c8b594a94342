//! What the sources have in common.

pub(crate) mod given_position;
pub mod leftovers;
pub(crate) mod temporary_reader;
