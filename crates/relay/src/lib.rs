//! Joins a source, the processors and a sink into a running pipeline. It knows only their contracts, and no adapter.
//!
//! Begin with [`relay`], the loop that each event passes through. [`supervisor`] starts that loop, restarts it after a failure,
//! and saves the checkpoint. Only a position flows back to the source, and always in this order: acknowledged, saved, confirmed.

pub mod relay;
pub mod supervisor;
