//! The types that all crates share. Nothing here reads a file or a socket.
//!
//! A source makes a [`ChangeEvent`](event::ChangeEvent) of each change in the log, and hands it over in a
//! [`LogBatch`](batch::LogBatch) with a [`Position`](position::Position). A processor makes a [`Record`](record::Record) of the
//! event, and a sink reports its delivery to [`Acks`](acks::Acks). [`report`] has the errors and findings that operators read.
//!
//! `docs/architecture.md` follows an event through all crates, and has the rules that may never break.

// The code of `tailpost-macros` uses this name.
extern crate self as tailpost_core;

pub mod acks;
pub mod batch;
pub mod client_cache;
pub mod dead_letter;
pub mod delivery;
pub mod event;
pub mod failpoint;
pub mod position;
pub mod receipt;
pub mod record;
pub mod report;
pub mod row;
pub mod scope;
pub mod sequence_fault;
pub mod skip;
