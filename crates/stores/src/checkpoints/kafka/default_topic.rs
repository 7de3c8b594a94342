//! Looks at the default checkpoint topic for a pipeline whose file names no store. No function here shuts out an instance that
//! has saved a checkpoint.

use std::sync::Arc;

use tailpost_config::{CheckpointTopic, KafkaConfig, Pipeline};
use tailpost_core::position::Checkpoint;

use super::read::{LastValues, read_last_values_including_uncommitted};
use super::record::{checkpoint_key, is_suffix};
use super::{KafkaStore, KafkaStoreError, WriterFactory, WrittenBy, run_blocking};
use crate::checkpoints::{CheckpointOwner, Document};

/// The trial has its own key and transactional id.
const TRIAL: &str = ".trial";

/// A checkpoint in the topic that has the pipeline's name. It may belong to another pipeline with that name.
#[derive(Debug)]
pub struct NamesakeCheckpoint {
    pub suffix: String,
    /// `None` if the checkpoint cannot be read.
    pub position: Option<Checkpoint>,
    /// False only if the checkpoint shows that its pipeline has sent to other topics.
    pub shares_topics: bool,
}

#[derive(Debug)]
pub struct Namesakes {
    /// The checkpoints that also have the id of the pipeline's source.
    pub candidates: Vec<NamesakeCheckpoint>,
    /// Whether a checkpoint has no suffix. Its pipeline uses the transactional id that follows from the name alone.
    pub is_plain_name_taken: bool,
}

/// Lists the checkpoints with the pipeline's name. The search ends at a candidate that shares a topic.
pub async fn find_namesakes(kafka: &KafkaConfig, pipeline: &Pipeline) -> Result<Namesakes, KafkaStoreError> {
    let (kafka, pipeline) = (kafka.clone(), Box::new(pipeline.clone()));
    run_blocking(move || {
        let (topic, key) = (CheckpointTopic::default(), checkpoint_key(&pipeline.name, ""));
        let enough = |values: &LastValues| list_candidates(values, &pipeline).any(|found| found.shares_topics);
        let values = read_last_values_including_uncommitted(&kafka, &topic.name, &key, enough)?;
        let has_suffix = |rest: &str| rest.rfind('.').is_some_and(|dot| is_suffix(&rest[dot..]));
        Ok(Namesakes {
            candidates: list_candidates(&values, &pipeline).collect(),
            is_plain_name_taken: values.iter().any(|(rest, value)| value.is_some() && !has_suffix(rest)),
        })
    })
    .await
}

fn list_candidates(values: &LastValues, pipeline: &Pipeline) -> impl Iterator<Item = NamesakeCheckpoint> {
    values.iter().filter_map(|(rest, value)| {
        let suffix = rest
            .strip_prefix(pipeline.source.id())
            .filter(|suffix| is_suffix(suffix))?;
        let position = Document::parse(value.as_ref()?).ok().map(|document| document.position);
        let reader = position.as_ref().and_then(Checkpoint::reader_identity);
        let topics = reader
            .map(|reader| &reader.file.destinations)
            .filter(|topics| !topics.is_empty());
        Some(NamesakeCheckpoint {
            suffix: suffix.to_owned(),
            shares_topics: topics.is_none_or(|topics| pipeline.shares_destination(topics)),
            position,
        })
    })
}

/// Takes the steps of a pipeline's first save, with a tombstone in place of a checkpoint. A dry run creates and writes nothing.
/// Call this only if the topic has no checkpoint of the pipeline.
pub async fn try_to_save(
    kafka: &KafkaConfig,
    pipeline: &Pipeline,
    make_writer: WriterFactory,
    is_dry_run: bool,
) -> Result<(), KafkaStoreError> {
    let owner = CheckpointOwner::from_pipeline(pipeline);
    let mut store = KafkaStore::new(
        Arc::new(kafka.clone()),
        CheckpointTopic::default(),
        owner,
        WrittenBy::Own,
    );
    store.use_writers_of(make_writer);
    store.checkpoint_owner.suffix.push_str(TRIAL);
    store.ensure_topic(true).await?;
    let id = store.transactional_id.clone().unwrap_or_default();
    // The real id would disturb an instance that is about to save for the first time. But an ACL can name only that id.
    match store.fence(&format!("{id}{TRIAL}")).await {
        Err(KafkaStoreError::Refused { .. } | KafkaStoreError::Unusable { .. }) => store.fence(&id).await?,
        fenced => fenced?,
    }
    if is_dry_run {
        return Ok(());
    }
    store.ensure_topic(false).await?;
    store.write(None).await?;
    // The topic may have been missing so far, and then no read has tried the ACL.
    find_namesakes(kafka, pipeline).await.map(drop)
}
