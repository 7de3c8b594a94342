//! Creates the source and the sink that a pipeline file names. No other crate of the product imports all adapters.
//!
//! Begin with [`sources::SourceFactory`], which also runs a backfill before the log, and with [`sinks::SinkFactory`].

pub mod sinks;
pub mod sources;
