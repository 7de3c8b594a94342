//! The record, which the processors make from an event and give to a sink.

pub mod encoded;
pub mod envelope_version;
pub mod event_id;
pub mod outgoing;

use std::sync::Arc;

use bytes::Bytes;

use crate::position::EventPosition;
use crate::record::encoded::ReencodingData;

/// The header that marks a record as a replay. Its value is the time of the replay.
pub const REPLAYED_AT: &str = "tailpost-replayed-at";

/// Takes 8 bytes of a [`Record`], where a `Vec` would take 24.
pub type HeaderList = thin_vec::ThinVec<Header>;

// A record is moved about ten times on its way. Above this size, each move is a call of `memcpy`.
const _: () = assert!(size_of::<Record>() <= 128);

/// A record that is ready to be sent. It has the parts of a Kafka record, whatever the sink is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The record's destination: a topic, or the URL for an HTTP sink.
    pub topic: Arc<str>,
    /// The Kafka partition; `None` if the key determines the partition.
    pub partition: Option<i32>,
    pub key: Option<Bytes>,
    /// The record's value; `None` for a tombstone.
    pub value: Option<Bytes>,
    pub headers: HeaderList,
    /// The record's timestamp, in milliseconds since 1970 (UTC).
    pub timestamp_ms: i64,
    /// Metadata about the event; `None` unless the sink or the pipeline needs it.
    pub metadata: Option<Box<EventMetadata>>,
    /// `None` unless the sink's encoding applies to the record.
    pub encoded_from: Option<Box<ReencodingData>>,
}

/// Metadata about a record's event. It does not depend on how the record's headers are named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventMetadata {
    /// The event's own id, or else an id derived from the event's position.
    pub event_id: String,
    /// The table, prefix or [tag](event_id) within which the id is unique; `None` if a target may compare the id by itself.
    pub id_scope: Option<Arc<str>>,
    pub event_type: Option<String>,
    pub aggregate_type: Option<String>,
    pub aggregate_id: Option<String>,
    pub ordering: OrderingKey,
    /// The values of the templates in `spec.audit.fields`, in the configured order.
    pub audited: Vec<Option<String>>,
    pub retry: RetryOverrides,
}

impl EventMetadata {
    /// Creates the metadata for an event of which only the position is known. The event id is derived from the
    /// position.
    pub fn from_position(at: &EventPosition) -> Self {
        Self {
            event_id: at.to_string(),
            id_scope: None,
            event_type: None,
            aggregate_type: None,
            aggregate_id: None,
            ordering: OrderingKey::Unordered,
            audited: Vec::new(),
            retry: RetryOverrides::default(),
        }
    }
}

/// Retry settings from the event's own columns. Where a setting is `None`, the sink's setting applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetryOverrides {
    pub max_attempts: Option<u32>,
    pub base_delay_ms: Option<u32>,
    pub max_delay_ms: Option<u32>,
    /// The backoff multiplier in thousandths: 1500 means 1.5.
    pub multiplier_thousandths: Option<u32>,
}

/// Events with the same ordering key reach the target in commit order.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum OrderingKey {
    /// The event may be delivered in any order relative to other events.
    Unordered,
    /// The event is delivered in order with all other events whose ordering key is `Source`.
    Source,
    Key(Bytes),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    pub name: Arc<str>,
    /// The header's value; `None` for null, which consumers can distinguish from an empty value.
    pub value: Option<Bytes>,
}

impl Header {
    /// The size of the header's name and value, in bytes.
    pub fn byte_len(&self) -> usize {
        self.name.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

impl Record {
    pub fn is_replay(&self) -> bool {
        self.headers.iter().any(|header| &*header.name == REPLAYED_AT)
    }

    /// The size of the record's key, value, header names and header values, in bytes.
    pub fn byte_len(&self) -> usize {
        let headers: usize = self.headers.iter().map(Header::byte_len).sum();
        self.key.as_ref().map_or(0, Bytes::len) + self.value.as_ref().map_or(0, Bytes::len) + headers
    }
}
