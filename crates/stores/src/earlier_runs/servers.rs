//! Finds traces in the stores that a pipeline file can reach: checkpoints from before a change of the file, and dead letters.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tailpost_config as config;
use tailpost_config::pipeline::NatsBucket;
use tailpost_config::{
    CheckpointConfig, CheckpointTopic, DeadLetterStorage, Pipeline, QueueTarget, SharedStorage, SinkConfig,
};
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_state::earlier_runs::{EarlierRunTrace, FoundTraces, TraceOrigin};
use tokio::time::timeout;

use super::trace_from_checkpoint;
use crate::checkpoints::{Document, kafka};
use crate::dead_letters::{DeadLetterCounter, DeadLetterLocation};
use crate::shared::SharedStoreClient;

/// How long a start waits for a store that it may never have used.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

enum SearchedStore {
    Topic(Arc<config::KafkaConfig>, String),
    Shared(Arc<SharedStorage>),
    /// The table with the default name in the source's database, which the source's user may have no right to read.
    SourceTable(Arc<SharedStorage>),
    /// The pipeline's own store, in which it may have had another name.
    Own(Arc<SharedStorage>),
    DeadLetters,
}

pub(super) async fn find_earlier_runs_in_stores(pipeline: &Pipeline, state_dir: &Path) -> FoundTraces {
    let stores = stores_to_search(pipeline);
    let searches = stores.iter().map(|store| {
        let search = Box::pin(store.read_earlier_run_traces(pipeline, state_dir));
        timeout(SEARCH_TIMEOUT, search)
    });
    let mut traces = FoundTraces::default();
    for (store, result) in stores.iter().zip(join_all(searches).await) {
        match (
            result.unwrap_or_else(|_| Err(diagnosis!("no answer within {SEARCH_TIMEOUT:?}"))),
            store,
        ) {
            (Ok(found), _) => traces.found.extend(found),
            (Err(_), SearchedStore::SourceTable(_)) => {}
            (Err(reason), _) => traces
                .unread
                .push(diagnosis!("{}: {reason}", store.describe_location(pipeline, state_dir))),
        }
    }
    traces
}

/// Each store that `spec.checkpoint` could name with the file's servers and the default names.
fn stores_to_search(pipeline: &Pipeline) -> Vec<SearchedStore> {
    let mut topics = vec![CheckpointTopic::default().name];
    let (mut stores, mut shared) = (Vec::new(), Vec::new());
    if let CheckpointConfig::Kafka(topic) = &pipeline.checkpoint {
        topics.push(topic.name.clone());
        topics.dedup();
    }
    for kafka in pipeline.sinks().filter_map(SinkConfig::as_kafka) {
        let in_cluster = |topic: &String| SearchedStore::Topic(Arc::new(kafka.clone()), topic.clone());
        stores.extend(topics.iter().map(in_cluster));
    }
    for target in pipeline.sinks().filter_map(SinkConfig::queue_target) {
        shared.extend(match target {
            QueueTarget::Redis(redis) => Some(SharedStorage::Redis(redis.clone())),
            QueueTarget::Nats(nats) => Some(SharedStorage::Nats {
                nats: nats.clone(),
                bucket: NatsBucket::default(),
            }),
            QueueTarget::Rabbitmq(_) | QueueTarget::Aws(_) | QueueTarget::Pubsub(_) => None,
        });
    }
    if let Some(dead_letter) = &pipeline.dead_letter {
        stores.push(SearchedStore::DeadLetters);
        if let DeadLetterStorage::Shared(place) = &dead_letter.place {
            shared.push(place.as_ref().clone());
        }
    }
    if let CheckpointConfig::Shared(own) = &pipeline.checkpoint {
        stores.push(SearchedStore::Own(Arc::clone(own)));
    }
    let is_other =
        |place: &SharedStorage| !matches!(&pipeline.checkpoint, CheckpointConfig::Shared(own) if **own == *place);
    let others = shared.into_iter().filter(is_other);
    stores.extend(others.map(|place| SearchedStore::Shared(Arc::new(place))));
    let in_source = pipeline.source.default_state_table().filter(is_other);
    stores.extend(in_source.map(|place| SearchedStore::SourceTable(Arc::new(place))));
    stores
}

impl SearchedStore {
    fn describe_location(&self, pipeline: &Pipeline, state_dir: &Path) -> TraceOrigin {
        TraceOrigin::Server(match self {
            Self::Topic(_, topic) => format!("Kafka topic `{topic}`"),
            Self::Shared(place) | Self::SourceTable(place) | Self::Own(place) => place.to_string(),
            Self::DeadLetters => match DeadLetterLocation::from_pipeline(pipeline, state_dir) {
                Some(DeadLetterLocation::File(file)) => return TraceOrigin::File(file.path),
                _ => "the store of dead letters".to_owned(),
            },
        })
    }

    async fn read_earlier_run_traces(
        &self,
        pipeline: &Pipeline,
        state_dir: &Path,
    ) -> Result<Vec<EarlierRunTrace>, Diagnosis> {
        let place = self.describe_location(pipeline, state_dir);
        let documents = match self {
            Self::Topic(cluster, topic) => {
                let documents = kafka::read_all_documents(Arc::clone(cluster), topic.clone()).await;
                documents.map_err(|error| error.diagnosis())?
            }
            Self::Shared(store) | Self::SourceTable(store) => {
                let text = SharedStoreClient::new(store, &pipeline.name).read_checkpoint().await;
                let document = text
                    .map_err(|error| error.text)?
                    .map(|text| Document::parse(text.as_bytes()));
                Vec::from_iter(document.transpose().map_err(|error| error.to_string())?)
            }
            Self::Own(store) => {
                let texts = SharedStoreClient::new(store, &pipeline.name)
                    .read_other_pipelines_checkpoints()
                    .await;
                let texts = texts.map_err(|error| error.text)?.into_iter();
                texts.filter_map(|text| Document::parse(text.as_bytes()).ok()).collect()
            }
            Self::DeadLetters => {
                let has_some = has_dead_letters(pipeline, state_dir).await?;
                return Ok(Vec::from_iter(
                    has_some.then(|| EarlierRunTrace::without_checkpoint(pipeline, place)),
                ));
            }
        };
        let trace = |document| trace_from_checkpoint(document, place.clone(), pipeline);
        Ok(documents.into_iter().map(trace).collect())
    }
}

async fn has_dead_letters(pipeline: &Pipeline, state_dir: &Path) -> Result<bool, Diagnosis> {
    let Some(mut counter) = DeadLetterCounter::new(pipeline, state_dir) else {
        return Ok(false);
    };
    let counted = tokio::task::spawn_blocking(move || counter.count()).await;
    let counts = counted.map_err(|panic| panic.to_string())?;
    let counts = counts.map_err(|error| error.diagnosis())?;
    Ok(counts.open + counts.replayed > 0)
}
