//! Tests of the source tree.

mod commands;
mod layers;
mod links;
mod remedies;
mod server_tests;
mod setup;
mod surface;
mod tree;
mod troubleshooting;
