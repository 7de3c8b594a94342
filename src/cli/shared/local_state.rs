//! The features of a pipeline file that keep state on the machine's own disk.

use tailpost_config::{DeadLetterStorage, DispatchOutputConfig, Pipeline, SinkConfig};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis};

pub(in crate::cli) struct LocalState {
    name: &'static str,
    /// The warning for a pipeline in a group, because this state stays behind when the pipeline moves to another machine.
    pub(super) in_group: Diagnosis,
}

/// Leaves out the checkpoint.
pub(in crate::cli) fn list_local_state(pipeline: &Pipeline) -> Vec<LocalState> {
    let dead_letters = pipeline.dead_letter.as_ref().map(|config| &config.place);
    let all = [
        (
            matches!(dead_letters, Some(DeadLetterStorage::File(_))),
            "the dead letters in SQLite",
            diagnosis!("dead letters in SQLite stay on the machine that stored them")
                .with_remedy("set spec.dead_letter to Kafka or to a shared store"),
        ),
        (
            pipeline.has_stateful_validation_rules(),
            "the `sequence` and `unique` rules",
            "sequence numbers and idempotency keys stay on the machine: the next machine learns them again, and \
             misses a gap or a duplicate that spans the move"
                .into(),
        ),
        (
            pipeline.audit.is_some(),
            "the audit log",
            "the audit log stays on the machine: each machine has the lines of its own times, so collect the \
             files of all machines"
                .into(),
        ),
        (
            matches!(pipeline.dispatches, Some(DispatchOutputConfig::File(_))),
            "the file of dispatch records",
            diagnosis!("dispatch records in a file stay on the machine")
                .with_remedy("collect the files of all machines"),
        ),
        (
            pipeline.sinks().any(|sink| matches!(sink, SinkConfig::File(_))),
            "the sink of type `file`",
            diagnosis!("a sink of type `file` writes on the machine that has the pipeline")
                .with_remedy("collect the files of all machines"),
        ),
    ];
    let used = all.into_iter().filter(|(is_used, ..)| *is_used);
    used.map(|(_, name, in_group)| LocalState { name, in_group }).collect()
}

/// The lines of `tailpost check` that say whether the pipeline can run in a container without a volume.
pub(in crate::cli) fn describe_need_for_disk(pipeline: &Pipeline) -> Vec<Finding> {
    let mut names = Vec::from_iter((!pipeline.has_checkpoint_on_server()).then_some("the checkpoint file"));
    names.extend(list_local_state(pipeline).iter().map(|state| state.name));
    if names.is_empty() {
        return vec![Finding::good("disk", "the pipeline needs no lasting disk")];
    }
    let describe = |name| Finding::good("disk", format!("a lasting disk is needed for {name}"));
    names.into_iter().map(describe).collect()
}
