//! Finds outboxes that count their ids separately and send them to one topic. Consumers would drop events as repeats.

use std::collections::BTreeSet;
use std::sync::Arc;

use tailpost_config::Pipeline;
use tailpost_core::event::ChangeEvent;
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;
use tailpost_processors::ProcessorChain;

/// An outbox whose ids come from a counter, as one sink sees it.
pub(super) struct CountedOutbox {
    table: String,
    sink: String,
    /// The topic for a made-up row that is equal in all outboxes; `None` if such a row has none.
    first_topic: Option<Arc<str>>,
    /// The id for that row; `None` if the processors give it none.
    first_id: Option<String>,
    sampled_topics: BTreeSet<Arc<str>>,
}

impl CountedOutbox {
    /// `pipeline` has one sink, and `records` come from the table's stored rows.
    pub(super) fn new(pipeline: &Pipeline, table: &str, first_event: &ChangeEvent, records: &[Record]) -> Self {
        let first = ProcessorChain::with_event_metadata(pipeline, Arc::default()).predict_partial_record(first_event);
        Self {
            table: table.to_owned(),
            sink: pipeline.sink.id().to_owned(),
            first_topic: first.topic,
            first_id: first.metadata.map(|metadata| metadata.event_id),
            sampled_topics: records.iter().map(|record| Arc::clone(&record.topic)).collect(),
        }
    }

    fn shares_ids_with(&self, other: &Self) -> bool {
        let lacks_rows = self.sampled_topics.is_empty() || other.sampled_topics.is_empty();
        (&self.sink, &self.first_topic, &self.first_id) == (&other.sink, &other.first_topic, &other.first_id)
            && self.first_id.is_some()
            && (lacks_rows || !self.sampled_topics.is_disjoint(&other.sampled_topics))
    }
}

pub(super) fn find_shared_ids(outboxes: &[CountedOutbox]) -> Option<Finding> {
    let (one, other) = outboxes.iter().enumerate().find_map(|(at, one)| {
        let other = outboxes[at + 1..].iter().find(|other| one.shares_ids_with(other))?;
        Some((&one.table, &other.table))
    })?;
    let text = diagnosis!(
        "`{one}` and `{other}` each count their own ids, and can share a topic, so a consumer may drop events as \
         duplicates"
    )
    .with_remedy(
        "set `columns.event_id` to `{from: [source.schema, source.table, id]}`, with the name of your id column",
    );
    Some(Finding::warning("event ids", text))
}
