//! Positions in the change stream of a MongoDB replica set or sharded cluster.
//!
//! A stream always resumes at a cluster time, and tailpost itself leaves out the events up to the saved token. The server
//! would refuse a token whose event a changed pipeline file no longer selects.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::LogCoordinates;

/// The time of an entry in the oplog: seconds since 1970, and a counter within that second. All events of a transaction
/// have the same one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ClusterTime(u64);

impl ClusterTime {
    pub const fn new(seconds: u32, counter: u32) -> Self {
        Self((seconds as u64) << 32 | counter as u64)
    }

    /// Reads the time with which a resume token begins.
    pub fn from_token(token: &str) -> Option<Self> {
        let digits = token.strip_prefix("82")?.get(..16)?;
        u64::from_str_radix(digits, 16).ok().map(Self)
    }

    pub fn seconds(self) -> u32 {
        (self.0 >> 32) as u32
    }

    pub fn counter(self) -> u32 {
        self.0 as u32
    }

    pub fn epoch_micros(self) -> i64 {
        i64::from(self.seconds()) * 1_000_000
    }

    /// The earliest time after this one.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The latest time before this one.
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for ClusterTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.seconds(), self.counter())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {}", ParseClusterTimeError::EXPECTED)]
pub struct ParseClusterTimeError;

impl ParseClusterTimeError {
    pub const EXPECTED: &str = "a cluster time as SECONDS:COUNTER, such as 1767225600:1";
}

impl FromStr for ClusterTime {
    type Err = ParseClusterTimeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(seconds, counter): (&str, &str)| Some(Self::new(seconds.parse().ok()?, counter.parse().ok()?));
        text.split_once(':').and_then(parse).ok_or(ParseClusterTimeError)
    }
}

impl From<ClusterTime> for String {
    fn from(time: ClusterTime) -> Self {
        time.to_string()
    }
}

impl TryFrom<String> for ClusterTime {
    type Error = ParseClusterTimeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ClusterTime> for LogCoordinates {
    fn from(time: ClusterTime) -> Self {
        Self {
            file: 0,
            offset: time.0,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MongodbPosition {
    /// All events before this time are done.
    pub time: ClusterTime,
    /// The events up to this resume token are done too. Tokens sort as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Arc<str>>,
    /// `None` before the first event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub landmark: Option<Arc<OplogLandmark>>,
    #[serde(default)]
    pub server: Arc<MongodbIdentity>,
    /// The outbox that another collection has replaced at this position. The pipeline halts until an operator acts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_outbox: Option<String>,
}

/// The first event of the last transaction that was read. An oplog without it has another history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OplogLandmark {
    pub time: ClusterTime,
    /// The outbox, as `database.collection`.
    pub collection: String,
    /// A checksum of the document's key.
    pub checksum: u32,
}

/// The facts by which a user without administrative rights can recognise a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MongodbIdentity {
    /// The addresses of the replica set's members; empty for a sharded cluster.
    pub members: Vec<String>,
    /// The UUIDs of some outboxes.
    pub collections: Vec<String>,
}

impl MongodbPosition {
    /// The position just before the events of this time.
    pub fn before(time: ClusterTime) -> Self {
        Self {
            time,
            ..Self::default()
        }
    }

    /// The time at which a stream must begin.
    pub fn resume_time(&self) -> ClusterTime {
        self.token
            .as_deref()
            .and_then(ClusterTime::from_token)
            .unwrap_or(self.time)
    }

    pub fn is_at_or_past_token(&self, token: &str) -> bool {
        ClusterTime::from_token(token).is_some_and(|time| time < self.time) || self.token.as_deref() >= Some(token)
    }

    pub(super) fn after_event(&self, event: &MongodbEventPosition) -> Self {
        Self {
            time: event.time(),
            token: Some(Arc::clone(&event.token)),
            landmark: event.landmark.clone(),
            server: Arc::clone(&self.server),
            replaced_outbox: None,
        }
    }

    pub(super) fn advance_to(&mut self, other: &Self) {
        if (self.time, &self.token) < (other.time, &other.token) {
            self.clone_from(other);
        }
    }
}

impl fmt::Display for MongodbPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster time {}", self.time)
    }
}

#[derive(Debug, Clone, Eq)]
pub struct MongodbEventPosition {
    /// The event's resume token, in hexadecimal digits.
    pub token: Arc<str>,
    pub landmark: Option<Arc<OplogLandmark>>,
}

impl PartialEq for MongodbEventPosition {
    fn eq(&self, other: &Self) -> bool {
        self.token == other.token
    }
}

impl MongodbEventPosition {
    /// `None` unless the text is a resume token. An LSN has fewer digits.
    pub fn parse(text: &str) -> Option<Self> {
        ClusterTime::from_token(text).filter(|_| text.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        Some(Self {
            token: text.into(),
            landmark: None,
        })
    }

    pub fn time(&self) -> ClusterTime {
        ClusterTime::from_token(&self.token).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::{EventPosition, Position};

    #[test]
    fn a_position_inside_a_transaction_covers_its_earlier_events_and_keeps_its_stored_form() {
        let event = |token| EventPosition::Mongodb(MongodbEventPosition::parse(token).unwrap());
        let tokens = [
            "820000000900000005FF",
            "820000000A0000000101",
            "820000000A0000000102",
            "820000000A0000000200",
        ];
        let inside = Position::Mongodb(Box::default()).after_event(&event(tokens[1]));
        assert_eq!(
            tokens.map(|token| inside.is_at_or_past_event(&event(token))),
            [true, true, false, false]
        );
        let stored =
            r#"{"mongodb":{"time":"10:1","token":"820000000A0000000101","server":{"members":[],"collections":[]}}}"#;
        assert_eq!(
            serde_json::to_string(&crate::position::Checkpoint::without_history(inside.clone())).unwrap(),
            stored
        );
        assert_eq!(serde_json::from_str::<Position>(stored).unwrap(), inside);
    }
}
