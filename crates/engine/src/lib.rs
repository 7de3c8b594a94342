//! Joins a source, the processors and a sink: as a running pipeline, or as a reader beside one.
//!
//! Only a position flows back to the source, and always in this order: acknowledged, saved, confirmed.

pub mod readers;
pub mod relay;
pub mod supervisor;
