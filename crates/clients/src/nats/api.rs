//! Asks JetStream about its streams. A question that the user may not ask ends the connection.

use std::time::Duration;

use async_nats::Request;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tailpost_core::delivery::DeliveryError;

use super::NatsConnection;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const STREAM_NOT_FOUND: u32 = 10059;
const MESSAGE_NOT_FOUND: u32 = 10037;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ApiError {
    /// A status as in HTTP.
    pub code: u16,
    pub err_code: u32,
    pub description: String,
}

/// The settings of a stream. A limit below 1 means that there is none, and times are in nanoseconds.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StreamSettings {
    pub retention: String,
    pub storage: String,
    pub discard: String,
    pub persist_mode: String,
    pub discard_new_per_subject: bool,
    pub no_ack: bool,
    pub sealed: bool,
    pub max_msgs: i64,
    pub max_bytes: i64,
    pub max_msgs_per_subject: i64,
    pub max_age: u64,
    pub duplicate_window: u64,
    pub num_replicas: usize,
    pub subjects: Vec<String>,
    pub allow_atomic: bool,
    pub republish: Option<Value>,
    pub subject_transform: Option<Value>,
    /// Whether the stream's server belongs to a cluster, even if the stream has one replica.
    #[serde(skip)]
    pub is_in_cluster: bool,
    #[serde(skip)]
    pub consumer_count: Option<u64>,
}

impl StreamSettings {
    /// Whether the stream acknowledges and drops a message that no consumer wants.
    pub fn needs_consumer(&self) -> bool {
        self.retention == "interest" && self.republish.is_none()
    }

    pub fn drops_every_message(&self) -> bool {
        self.needs_consumer() && self.consumer_count == Some(0)
    }
}

pub fn subject_matches(pattern: &str, subject: &str) -> bool {
    let mut words = subject.split('.');
    for expected in pattern.split('.') {
        match words.next() {
            Some(_) if expected == ">" => return true,
            Some(word) if expected == "*" || expected == word => {}
            _ => return false,
        }
    }
    words.next().is_none()
}

/// The messages that a stream has now.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StreamState {
    pub messages: u64,
    pub first_seq: u64,
    /// In the form of RFC 3339.
    pub first_ts: String,
    pub last_seq: u64,
    /// When the stream was created, in the form of RFC 3339.
    pub created: String,
}

/// A stored message. Its headers and its data are Base64, and its time has the form of RFC 3339.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct StreamMessage {
    pub subject: String,
    pub seq: u64,
    pub hdrs: String,
    pub data: String,
    pub time: String,
}

impl NatsConnection {
    /// The streams that take messages for this subject, which may have wildcards.
    pub fn find_streams_for_subject<'a>(
        &'a self,
        subject: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, DeliveryError>> {
        Box::pin(async move {
            let (streams, _) = self
                .call_jetstream_api("STREAM.NAMES", json!({"subject": subject}), "streams")
                .await?;
            Ok(streams.unwrap_or_default())
        })
    }

    /// `None` if the stream does not exist.
    pub fn fetch_stream_settings<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<StreamSettings>, DeliveryError>> {
        Box::pin(async move {
            let (settings, answer) = self
                .call_jetstream_api(&format!("STREAM.INFO.{name}"), json!({}), "config")
                .await?;
            let is_in_cluster = answer["cluster"]["name"].is_string();
            Ok(settings.map(|settings| StreamSettings {
                is_in_cluster,
                consumer_count: answer["state"]["consumer_count"].as_u64(),
                ..settings
            }))
        })
    }

    /// `None` if the stream does not exist.
    pub fn fetch_stream_state<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<StreamState>, DeliveryError>> {
        Box::pin(async move {
            let (state, answer) = self
                .call_jetstream_api(&format!("STREAM.INFO.{name}"), json!({}), "state")
                .await?;
            let created = answer["created"].as_str().unwrap_or_default().to_owned();
            Ok(state.map(|state| StreamState { created, ..state }))
        })
    }

    /// The patterns of the subjects that the stream's consumers read; `None` if the answer does not list all consumers.
    pub fn fetch_consumer_filters<'a>(
        &'a self,
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Option<Vec<String>>, DeliveryError>> {
        Box::pin(async move {
            let (consumers, answer): (Option<Vec<Value>>, _) = self
                .call_jetstream_api(&format!("CONSUMER.LIST.{stream}"), json!({}), "consumers")
                .await?;
            let is_whole = |listed: &Vec<Value>| answer["total"] == listed.len() && answer["missing"].is_null();
            let filters = |consumer: Value| {
                let one = || vec![consumer["config"]["filter_subject"].as_str().unwrap_or(">").to_owned()];
                Vec::deserialize(&consumer["config"]["filter_subjects"]).unwrap_or_else(|_| one())
            };
            Ok(consumers
                .filter(is_whole)
                .map(|listed| listed.into_iter().flat_map(filters).collect()))
        })
    }

    /// The first message with this sequence number or a higher one; `None` if the stream has no such message.
    pub fn fetch_message_at_or_after<'a>(
        &'a self,
        stream: &'a str,
        sequence: u64,
    ) -> BoxFuture<'a, Result<Option<StreamMessage>, DeliveryError>> {
        Box::pin(async move {
            let request = json!({"seq": sequence, "next_by_subj": ">"});
            Ok(self
                .call_jetstream_api(&format!("STREAM.MSG.GET.{stream}"), request, "message")
                .await?
                .0)
        })
    }

    /// Returns one field of the answer, and the whole answer.
    async fn call_jetstream_api<T: DeserializeOwned>(
        &self,
        question: &str,
        body: Value,
        field: &str,
    ) -> Result<(Option<T>, Value), DeliveryError> {
        let failed = |why: String| DeliveryError::unavailable(format!("JetStream does not answer {question}: {why}"));
        let request = Request::new()
            .payload(body.to_string().into())
            .timeout(Some(REQUEST_TIMEOUT));
        let answer = tokio::select! {
            biased; // nothing is begun on a failed connection
            error = self.wait_for_failure() => return Err(error),
            answer = self.client.send_request(format!("$JS.API.{question}"), request) => answer,
        };
        let answer = answer.map_err(|error| failed(error.to_string()))?;
        let answer: Value = serde_json::from_slice(&answer.payload).map_err(|error| failed(error.to_string()))?;
        let value = match (ApiError::deserialize(&answer["error"]), answer.get(field)) {
            (Ok(error), _) if matches!(error.err_code, STREAM_NOT_FOUND | MESSAGE_NOT_FOUND) => Ok(None),
            (Ok(error), _) => Err(failed(error.description)),
            (Err(_), Some(value)) => Option::deserialize(value).map_err(|error| failed(error.to_string())),
            (Err(_), None) => Err(failed(format!("the answer has no `{field}`"))),
        };
        Ok((value?, answer))
    }
}
