//! The contract of a sink, and the parts that several sinks share. Each kind of target is in its own crate, `sink-*`.
//!
//! Begin with [`Sink`]. A sink delivers records, and reports for each whether the target has stored it durably. [`engine`] does
//! that for a target that answers requests, and [`writer_thread`] for a target with blocking writes.

mod contract;
pub mod engine;
mod error;
pub mod json_line;
pub mod standard_headers;
pub mod writer_thread;

pub use contract::{
    ExactlyOnce, FenceFuture, ReturnReason, ReturnedRecord, Sink, poll_reports_once, send_as_plain_record,
};
pub use error::{KafkaSinkError, OpenOutputFileError, SinkError};

/// The memory that a record in flight takes beside its own bytes, mostly in the queue of the sink's client.
pub const RECORD_OVERHEAD: u64 = 700;
