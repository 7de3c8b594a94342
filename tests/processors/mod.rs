//! How events become records.

mod envelopes;
mod filters;
mod java_libraries;
mod libraries;
mod masking;
mod on_update;
mod outbox;
mod outbox_columns;
mod schema_registry;
mod sequences;
mod skips;
mod test_command;
mod topic_remedies;
