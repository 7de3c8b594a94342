//! Tests of the source tree.

mod error_index;
mod layers;
pub(crate) mod links;
mod remedies;
