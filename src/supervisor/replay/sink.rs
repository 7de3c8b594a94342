//! The sink of a replay: it marks each record, or only counts it.

use std::sync::Arc;
use std::time::SystemTime;

use tokio::time::Instant;

use super::newer_records::ReplayedTopics;
use crate::model::acks::{Acks, Seq};
use crate::model::outgoing::OutgoingRecord;
use crate::model::record::{Header, REPLAYED_AT, Record};
use crate::model::time::calendar::format_rfc3339_millis;
use crate::sinks::{AnySink, ReturnedRecord, Sink, SinkError};

/// The changes that a replay makes to each record.
#[derive(Debug, Clone)]
pub(super) struct ReplayRecordChanges {
    header: Header,
    to: Option<Arc<str>>,
    topics: ReplayedTopics,
}

impl ReplayRecordChanges {
    pub(super) fn new(to: Option<&str>, topics: ReplayedTopics) -> Self {
        Self {
            header: Header {
                name: REPLAYED_AT.into(),
                value: Some(format_rfc3339_millis(SystemTime::now()).into()),
            },
            to: to.map(Arc::from),
            topics,
        }
    }

    /// A record that the sink gave back comes here again, so this must not add the header twice.
    fn apply(&mut self, record: &mut Record) {
        record.headers.retain(|header| header.name != self.header.name);
        record.headers.push(self.header.clone());
        if let Some(to) = &self.to {
            // The partition number belongs to the original topic.
            (record.topic, record.partition) = (Arc::clone(to), None);
        }
        self.topics.add(&record.topic);
    }
}

pub(super) enum ReplaySink {
    Sending(Box<AnySink>, ReplayRecordChanges),
    /// Acknowledges each record without sending it.
    Counting(Acks, ReplayRecordChanges),
}

impl ReplaySink {
    fn inner_sink_mut(&mut self) -> Option<&mut AnySink> {
        match self {
            Self::Sending(sink, _) => Some(sink),
            Self::Counting(..) => None,
        }
    }
}

impl Sink for ReplaySink {
    fn send(&mut self, seq: Seq, mut outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        let (Self::Sending(_, changes) | Self::Counting(_, changes)) = self;
        if let OutgoingRecord::Record(record) = &mut outgoing {
            changes.apply(record);
        }
        match self {
            Self::Sending(sink, _) => sink.send(seq, outgoing),
            Self::Counting(acks, _) => {
                acks.report_acked(seq);
                Ok(())
            }
        }
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        match self.inner_sink_mut() {
            Some(sink) => sink.ready().await,
            None => Ok(()),
        }
    }

    async fn poll_reports(&mut self) {
        match self.inner_sink_mut() {
            Some(sink) => sink.poll_reports().await,
            None => std::future::pending().await,
        }
    }

    fn flush(&mut self) {
        if let Some(sink) = self.inner_sink_mut() {
            sink.flush();
        }
    }

    fn release_refused_record(&mut self, seq: Seq) {
        if let Some(sink) = self.inner_sink_mut() {
            sink.release_refused_record(seq);
        }
    }

    async fn close(self, deadline: Instant) -> Result<(), SinkError> {
        match self {
            Self::Sending(sink, _) => sink.close(deadline).await,
            Self::Counting(..) => Ok(()),
        }
    }
}
