//! Tests of the source tree.

mod commands;
mod error_index;
mod layers;
pub(crate) mod links;
mod remedies;
