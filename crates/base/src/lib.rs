//! The types that all other crates share: events and positions, the pipeline file, a pipeline's live status, and JSON.

pub mod config;
pub mod json;
pub mod model;
pub mod status;
