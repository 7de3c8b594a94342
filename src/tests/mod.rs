//! Tests of the source tree.

mod layers;
pub(crate) mod links;
mod remedies;
