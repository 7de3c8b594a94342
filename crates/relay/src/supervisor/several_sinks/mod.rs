//! Feeds several sinks from one source, and combines their acknowledgements.

pub(super) mod fan_out;
pub(super) mod optional_sink;
pub(super) mod sink_progress;
