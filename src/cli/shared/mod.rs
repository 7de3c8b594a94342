//! The options and the output that several commands share.

pub(super) mod coverage_gaps;
pub(super) mod event_selection;
pub(super) mod first_start;
pub(super) mod foreign_records;
pub(super) mod group_options;
mod image_folders;
pub(super) mod local_state;
pub(super) mod new_file;
pub(super) mod option_values;
pub(super) mod output;
pub(super) mod pipeline_choice;
pub(super) mod progress;
pub(super) mod replay_marks;
pub(super) mod signals;
pub(super) mod temporary_files;
