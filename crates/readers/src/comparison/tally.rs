//! Counts the outcomes, and keeps the first events of each outcome for the report.

use std::collections::{BTreeMap, HashMap};
use std::io;

use jiff::Timestamp;
use serde::Serialize;
use tailpost_core::record::Record;
use tailpost_core::record::encoded::RecordPart;

use super::format_bytes_preview;
use super::labels::EventLabelFile;
use super::outcome::{EventOutcome, ExplainedOutcome};
use crate::read_back::RecordPlace;

/// The most records with one id whose values are kept.
const MAX_COPIES: usize = 8;

/// Knows an event by the offset of its label.
pub struct OutcomeTally {
    limit: usize,
    keeps_values: bool,
    pub counts: BTreeMap<EventOutcome, u64>,
    /// The number of missing events whose replay could erase a newer record.
    pub unsafe_to_replay: u64,
    /// The number of events whose record has another schema than today's, or none.
    pub with_earlier_encoding: u64,
    first_events: BTreeMap<EventOutcome, BTreeMap<u64, ExplainedOutcome>>,
    /// The identity and the text of the first events' records.
    expected_values: HashMap<u64, (u64, String)>,
    /// The target's records for each of those identities.
    found_values: HashMap<u64, BTreeMap<RecordPlace, String>>,
}

impl OutcomeTally {
    pub fn new(limit: usize, keeps_values: bool) -> Self {
        Self {
            limit,
            keeps_values,
            counts: EventOutcome::ALL.map(|outcome| (outcome, 0)).into(),
            unsafe_to_replay: 0,
            with_earlier_encoding: 0,
            first_events: BTreeMap::new(),
            expected_values: HashMap::new(),
            found_values: HashMap::new(),
        }
    }

    pub(super) fn add(&mut self, label: u64, outcome: ExplainedOutcome) {
        *self.counts.entry(outcome.outcome).or_default() += 1;
        let first = self.first_events.entry(outcome.outcome).or_default();
        if first.len() < self.limit {
            first.insert(label, outcome);
        } else if let Some(last) = first.last_entry().filter(|last| *last.key() > label) {
            last.remove();
            first.insert(label, outcome);
        }
    }

    pub(super) fn store_expected_record_text(&mut self, label: u64, identity: u64, record: &Record) {
        if self.keeps_values && self.expected_values.len() < self.limit {
            self.expected_values.insert(label, (identity, format_record(record)));
            self.found_values.entry(identity).or_default();
        }
    }

    pub(super) fn store_found_record_text(&mut self, identity: u64, place: RecordPlace, record: &Record) {
        if let Some(copies) = self
            .found_values
            .get_mut(&identity)
            .filter(|copies| copies.len() < MAX_COPIES)
        {
            copies.insert(place, format_record(record));
        }
    }

    /// All events if they are few, and otherwise the first ones of each problem. They are in the order of the source.
    pub fn list_events(&self, labels: &mut EventLabelFile) -> io::Result<Vec<ListedEvent>> {
        let are_few = self.counts.values().sum::<u64>() <= self.limit as u64;
        let events = self.first_events.values().flatten();
        let events = events
            .filter(|(_, event)| are_few || !matches!(event.outcome, EventOutcome::Found | EventOutcome::Skipped));
        let list = |(offset, event): (&u64, &ExplainedOutcome)| {
            let label = labels.read(*offset)?;
            let values = self.expected_values.get(offset);
            let found = values.and_then(|(identity, _)| self.found_values.get(identity)?.get(&event.place?));
            Ok(ListedEvent {
                id: label.id,
                position: label.position,
                time: format!("{:.3}", Timestamp::from_microsecond(label.time_us).unwrap_or_default()),
                outcome: event.outcome,
                topic: label.topic,
                place: event.place.map(|place| place.to_string()),
                partition: event.place.and_then(|place| place.partition),
                offset: event.place.and_then(|place| place.partition.and(Some(place.number))),
                reason: (!event.reason.is_empty()).then(|| event.reason.clone()),
                expected: values.map(|(_, text)| text.clone()),
                found: found.filter(|_| event.outcome == EventOutcome::Different).cloned(),
            })
        };
        BTreeMap::from_iter(events).into_iter().map(list).collect()
    }
}

fn format_record(record: &Record) -> String {
    let headers = record
        .headers
        .iter()
        .map(|header| format!("{}={}", header.name, format_bytes_preview(header.value.as_deref())));
    let key = format_bytes_preview(record.key.as_deref());
    let value = format_bytes_preview(record.value.as_deref());
    let inputs = [RecordPart::Key, RecordPart::Value].into_iter().filter_map(|part| {
        Some(format!(
            "; {part} before the encoding {}",
            format_bytes_preview(Some(&record.encoded_part(part)?.input))
        ))
    });
    let inputs = String::from_iter(inputs);
    format!(
        "key {key}; headers {}; value {value}{inputs}",
        Vec::from_iter(headers).join(", ")
    )
}

#[derive(Serialize)]
pub struct ListedEvent {
    pub id: String,
    pub position: String,
    pub time: String,
    #[serde(rename = "fate")]
    pub outcome: EventOutcome,
    pub topic: Option<String>,
    pub place: Option<String>,
    pub partition: Option<i32>,
    pub offset: Option<u64>,
    pub reason: Option<String>,
    pub expected: Option<String>,
    pub found: Option<String>,
}
