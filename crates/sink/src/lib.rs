//! Sinks deliver records to their targets, and report for each record whether it is stored durably.

mod contract;
pub mod dead_letter_store;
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
