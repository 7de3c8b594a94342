//! The options and the output that several commands share.

pub(super) mod group_options;
pub(super) mod new_file;
pub(super) mod output;
pub(super) mod pipeline_choice;
pub(super) mod progress;
