//! Trims streams by `max_age` while Redis is full. Otherwise each `XADD` trims, but a full server refuses that command.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

use tailpost_clients::redis::{MINID_REMEDY, NEEDS_MINID, RedisConnection, RedisFailure, RedisNodes, hash_slot};
use tailpost_config::{Pipeline, QueueTarget, RedisConfig, RedisTrim};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;

use super::entry;

const MAX_TOPICS: usize = 10_000;

/// The topics that the pipeline file names, and those that have got events. All sessions share them.
#[derive(Debug, Clone)]
pub struct StreamsToTrim(Option<Arc<Mutex<HashSet<Arc<str>>>>>);

impl StreamsToTrim {
    pub fn for_pipeline(pipeline: &Pipeline) -> Self {
        let has_age = matches!(pipeline.sink.queue_target(), Some(QueueTarget::Redis(redis)) if has_max_age(redis));
        Self(has_age.then(|| {
            Arc::new(Mutex::new(
                pipeline.literal_topics().into_iter().map(Arc::from).collect(),
            ))
        }))
    }

    pub(super) fn remember_topics<'a>(&self, topics: impl IntoIterator<Item = &'a Arc<str>>) {
        if let Some(known) = &self.0 {
            let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
            if known.len() < MAX_TOPICS {
                known.extend(topics.into_iter().cloned());
            }
        }
    }

    /// A failure is ignored, because the next write reports what is wrong.
    pub(super) async fn trim_streams_by_age(&self, nodes: &RedisNodes) {
        let (Some(known), Some(trim)) = (&self.0, nodes.config.trim) else {
            return;
        };
        let stream_of = |topic: &Arc<str>| entry::stream_key(&nodes.config, topic);
        let mut streams: Vec<String> = known
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .map(stream_of)
            .collect();
        while let Some(first) = streams.first()
            && let Ok((mut connection, slots)) = Box::pin(nodes.connect_to_primary_of_key(first)).await
        {
            let mut commands = redis::Pipeline::new();
            for stream in streams.extract_if(.., |stream| {
                slots.iter().any(|slots| slots.contains(&hash_slot(stream)))
            }) {
                commands
                    .cmd("XTRIM")
                    .arg(stream)
                    .arg(entry::trim_strategy_and_threshold(trim));
            }
            if let Err(failure) = connection.run_commands(&commands).await {
                tracing::debug!(error = %failure.error, "cannot trim the streams");
            }
        }
    }
}

fn has_max_age(config: &RedisConfig) -> bool {
    matches!(config.trim, Some(RedisTrim::MaxAge(_)))
}

/// Fails if the server says that it is too old for `max_age`.
pub(super) async fn check_server_supports_max_age(
    connection: &mut RedisConnection,
    config: &RedisConfig,
) -> Result<(), RedisFailure> {
    if !has_max_age(config) {
        return Ok(());
    }
    let info = connection.fetch_info("server").await?;
    let version = info.text_field("redis_version").unwrap_or_default();
    let mut numbers = version.split('.').map_while(|number| number.parse::<u32>().ok());
    if numbers
        .next()
        .zip(numbers.next())
        .is_some_and(|version| version < (6, 2))
    {
        Err(DeliveryError::refused(
            diagnosis!(
                "Redis {} has version {version}, expected {NEEDS_MINID}",
                connection.address
            )
            .with_remedy(MINID_REMEDY),
        )
        .into())
    } else {
        Ok(())
    }
}
