//! The options with which `run` and `check` name a group, and the rules for the pipelines of a group.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use tailpost_config::{CheckpointConfig, KafkaConfig, LoadedPipeline, Pipeline, SinkConfig};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_facts::group_view::{FileSummaries, FileSummary};
use tailpost_group::{GroupCluster, GroupName};

use super::local_state::list_local_state;

#[derive(Debug, Args)]
pub(in crate::cli) struct GroupArguments {
    /// Share the pipelines with the other machines of this group. Kafka gives each pipeline to one machine.
    #[arg(long, value_name = "NAME", hide_short_help = true)]
    group: Option<GroupName>,
    /// The Kafka cluster that coordinates the group, if the pipelines use several. Give the `brokers` of one sink; the
    /// group logs in as that sink does.
    #[arg(long, value_name = "BROKERS", requires = "group", hide_short_help = true)]
    group_brokers: Option<String>,
}

impl GroupArguments {
    /// Finds the group's cluster in the sinks of these files. Returns `None` without `--group`.
    ///
    /// # Errors
    /// The files name no cluster, or several. The failure is already reported, and the error is the exit code.
    pub(in crate::cli) fn find_kafka_cluster(
        &self,
        files: &[LoadedPipeline],
    ) -> Result<Option<GroupCluster>, ExitCode> {
        let Some(name) = self.group.clone() else {
            return Ok(None);
        };
        let sinks = files.iter().flat_map(|file| file.pipeline.sinks());
        // The first sink of each cluster, by its brokers.
        let mut clusters = BTreeMap::new();
        for kafka in sinks.filter_map(SinkConfig::as_kafka) {
            clusters.entry(kafka.brokers.as_str()).or_insert(kafka);
        }
        let known: Vec<&str> = clusters.keys().copied().collect();
        let only = known.first().copied().filter(|_| known.len() == 1);
        let chosen = self.group_brokers.as_deref().or(only);
        if let Some(&kafka) = chosen.and_then(|brokers| clusters.get(brokers)) {
            let kafka = Arc::new(kafka.clone());
            return Ok(Some(GroupCluster { name, kafka }));
        }
        let known = known.join("`, `");
        match (clusters.is_empty(), chosen) {
            (true, _) => complain!(
                "error: no pipeline has a sink of type `kafka`, and --group needs one to coordinate the machines. Without \
                 Kafka, leave --group out and run the same files on a second machine, which then stands by"
            ),
            (false, None) => complain!(
                "error: the sinks name several Kafka clusters, expected one for the group: set --group-brokers to one of \
                 `{known}`"
            ),
            (false, Some(brokers)) => {
                complain!("error: --group-brokers is `{brokers}`, expected the `brokers` of a sink: `{known}`");
            }
        }
        Err(ExitCode::from(crate::cli::BAD_CONFIG))
    }
}

/// Takes the settings of the first sink with the group's brokers, if their login differs. Returns true if so.
pub(in crate::cli) fn update_kafka_login_if_changed(known: &mut Arc<KafkaConfig>, files: &[LoadedPipeline]) -> bool {
    let mut sinks = files
        .iter()
        .flat_map(|file| file.pipeline.sinks())
        .filter_map(SinkConfig::as_kafka);
    let Some(kafka) = sinks.find(|kafka| kafka.brokers == known.brokers) else {
        return false;
    };
    let differs = !kafka.has_same_connection_settings(known);
    if differs {
        *known = Arc::new(kafka.clone());
    }
    differs
}

pub(in crate::cli) fn file_summaries_by_pipeline(files: &[LoadedPipeline]) -> FileSummaries {
    let summary = |file: &LoadedPipeline| FileSummary {
        digest: file.digest,
        scope: file.pipeline.source.selection_patterns(),
    };
    files
        .iter()
        .map(|file| (file.pipeline.name.clone(), summary(file)))
        .collect()
}

/// Why this pipeline must not move to another machine; `None` if it can move.
pub(in crate::cli) fn reason_pipeline_cannot_run_in_group(pipeline: &Pipeline) -> Option<Diagnosis> {
    (pipeline.checkpoint == CheckpointConfig::File).then_some(
        diagnosis!("the checkpoint is a file, which the next machine of the group could not read").with_remedy(
            "set spec.checkpoint to Kafka or to a shared store, and move the position there with `tailpost position \
             import --from NAME.json`",
        ),
    )
}

/// The findings of `check` for the state that this pipeline keeps on a machine's own disk.
pub(in crate::cli) fn warnings_about_local_state(pipeline: &Pipeline) -> impl Iterator<Item = Finding> {
    let fault = reason_pipeline_cannot_run_in_group(pipeline).map(|text| Finding::bad("group", text));
    fault.into_iter().chain(
        list_local_state(pipeline)
            .into_iter()
            .map(|state| Finding::warning("group", state.in_group)),
    )
}
