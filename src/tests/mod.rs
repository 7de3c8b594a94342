//! Tests of the source tree.

mod layers;
mod remedies;
