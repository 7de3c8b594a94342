//! Reads a pipeline's events beside the pipeline, for `tail`, `replay`, `verify`, `check`, `test` and `dlq`.
//!
//! A reader has its own connection, and saves no checkpoint. So the pipeline may be running.

pub(crate) mod comparison;
pub(crate) mod dead_letters;
mod direct_source;
pub(crate) mod id_list;
mod isolation;
pub(crate) mod past_events;
pub(crate) mod replay;
pub(crate) mod scan;
pub(crate) mod schemas;
pub(crate) mod tail;
pub(crate) mod unpublished;
