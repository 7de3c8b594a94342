//! Creates the source and the sink that a pipeline file names. No other crate of the product imports all adapters.
//!
//! Begin with [`pipeline::run_pipeline`], which puts them together for `tailpost run`. It uses [`sources::SourceFactory`],
//! which also runs a backfill before the log, and [`sinks::SinkFactory`].

pub mod checkpoint_choice;
pub mod pipeline;
pub mod sinks;
pub mod sources;
