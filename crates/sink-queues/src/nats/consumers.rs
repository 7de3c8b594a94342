//! Finds out whether a subject's stream keeps its messages. The answers are kept for each stream, because a pipeline can
//! have very many subjects.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tailpost_clients::nats::{NatsConnection, subject_matches};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tokio::time::Instant;

use super::JetstreamClient;
use crate::reader_guard::{HIDDEN_LOOKUP_AGE, ReaderLookup, SHORT_LOOKUP_AGE, TopicReaders};
use crate::shared_connection::SharedConnection;

#[derive(Debug, Default)]
pub(super) struct StreamConsumers {
    /// A refused question ends its connection, so each kind of question has its own.
    connection: SharedConnection<NatsConnection>,
    filter_connection: SharedConnection<NatsConnection>,
    known: Mutex<KnownConsumers>,
}

#[derive(Debug, Default)]
struct KnownConsumers {
    streams: HashMap<String, StreamInterest>,
    /// When the server last refused to show a stream, and a stream's consumers.
    streams_refused_at: Option<Instant>,
    filters_refused_at: Option<Instant>,
}

#[derive(Debug)]
struct StreamInterest {
    subjects: Vec<String>,
    /// The patterns of the subjects whose messages the stream keeps.
    kept: Vec<String>,
    read_at: Instant,
}

impl StreamInterest {
    fn readers_of(&self, subject: &str) -> TopicReaders {
        match self.kept.iter().any(|pattern| subject_matches(pattern, subject)) {
            true => TopicReaders::Present,
            false if self.kept.is_empty() => TopicReaders::Nobody,
            false => TopicReaders::OnlyOfOtherTopics,
        }
    }
}

fn is_recent_refusal(at: Option<Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < HIDDEN_LOOKUP_AGE)
}

impl ReaderLookup for JetstreamClient {
    const READER: &str = "consumer in its stream with `retention: interest`";
    const LOOKUP_AGE: Duration = Duration::from_secs(5);

    async fn find_readers(&self, subject: &str) -> Option<TopicReaders> {
        let known = self.update_consumers(|known| {
            known
                .streams
                .retain(|_, stream| stream.read_at.elapsed() < SHORT_LOOKUP_AGE);
            let has_subject =
                |stream: &&StreamInterest| stream.subjects.iter().any(|own| subject_matches(own, subject));
            let readers = known
                .streams
                .values()
                .find(has_subject)
                .map(|stream| stream.readers_of(subject));
            readers.or(is_recent_refusal(known.streams_refused_at).then_some(TopicReaders::Hidden))
        });
        if known.is_some() || self.lock_stream_visibility().is_partial {
            return known.or(Some(TopicReaders::Hidden));
        }
        let connection = self.lease_connection(&self.consumers.connection).await.ok()?;
        match self.fetch_stream_interest(&connection, subject).await {
            Ok(found) => {
                connection.mark_connection_reusable();
                let Some((name, stream)) = found else {
                    return Some(TopicReaders::NoTopic);
                };
                let readers = stream.readers_of(subject);
                self.update_consumers(|known| known.streams.insert(name, stream));
                Some(readers)
            }
            Err(error) if error.kind == DeliveryErrorKind::Refused => {
                self.update_consumers(|known| known.streams_refused_at = Some(Instant::now()));
                Some(TopicReaders::Hidden)
            }
            Err(_) => None,
        }
    }
}

impl JetstreamClient {
    fn update_consumers<T>(&self, update: impl FnOnce(&mut KnownConsumers) -> T) -> T {
        update(&mut self.consumers.known.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// `None` if the subject has no stream.
    async fn fetch_stream_interest(
        &self,
        connection: &NatsConnection,
        subject: &str,
    ) -> Result<Option<(String, StreamInterest)>, DeliveryError> {
        let Some(name) = connection.find_streams_for_subject(subject).await?.pop() else {
            return Ok(None);
        };
        let Some(settings) = connection.fetch_stream_settings(&name).await? else {
            return Ok(None);
        };
        let kept = if settings.drops_every_message() {
            Vec::new()
        } else if settings.needs_consumer() && settings.subject_transform.is_none() {
            self.fetch_filters(&name).await.unwrap_or_else(|| vec![">".to_owned()])
        } else {
            vec![">".to_owned()]
        };
        let (subjects, read_at) = (settings.subjects, Instant::now());
        Ok(Some((
            name,
            StreamInterest {
                subjects,
                kept,
                read_at,
            },
        )))
    }

    /// `None` if the server does not show all consumers.
    async fn fetch_filters(&self, stream: &str) -> Option<Vec<String>> {
        if self.update_consumers(|known| is_recent_refusal(known.filters_refused_at)) {
            return None;
        }
        let connection = self.lease_connection(&self.consumers.filter_connection).await.ok()?;
        let filters = connection.fetch_consumer_filters(stream).await;
        match &filters {
            Ok(_) => connection.mark_connection_reusable(),
            Err(error) if error.kind == DeliveryErrorKind::Refused => {
                self.update_consumers(|known| known.filters_refused_at = Some(Instant::now()));
            }
            Err(_) => {}
        }
        filters.ok().flatten()
    }
}
