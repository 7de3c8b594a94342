//! Tests of the source tree.

mod commands;
mod error_index;
mod layers;
mod links;
mod remedies;
mod surface;
mod tree;
