//! Pairs the built records with those of the target. Either one can come first, and any part of them can differ.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tailpost_core::record::Record;
use tailpost_sink::RECORD_OVERHEAD;

use super::content::record_content_checksum;
use super::live_report::RehearsalReport;
use super::record_difference::{compare_records, extra_record_difference, missing_record_difference};
use super::reencoder::Reencoder;
use tailpost_read_back::fingerprint::{Fingerprint, Fingerprinter, checksum};
use tailpost_read_back::{RecordPlace, TargetReader};

/// The time between two reads of the target.
pub const READ_INTERVAL: Duration = Duration::from_millis(250);
/// The memory for the unpaired records of each side.
const MAX_BYTES: u64 = 32 << 20;

/// The parts that two records must share to be taken for one event.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PairingCriterion {
    IdTopicKeyValue,
    IdTopic,
    IdValue,
    IdKey,
    TopicKeyValue,
    TopicKeyContent,
    TopicValue,
    TopicKey,
}

impl PairingCriterion {
    const CERTAIN: [Self; 2] = [Self::IdTopicKeyValue, Self::IdTopic];
    /// These are tried only when an event can wait no longer for a better partner.
    const LIKELY: [Self; 6] = [
        Self::IdValue,
        Self::IdKey,
        Self::TopicKeyValue,
        Self::TopicKeyContent,
        Self::TopicValue,
        Self::TopicKey,
    ];

    /// `None` if these parts do not identify such a record.
    fn checksum<Origin>(self, unpaired: &UnpairedRecord<Origin>) -> Option<u64> {
        let Fingerprint {
            id, topic, key, value, ..
        } = unpaired.fingerprint;
        Some(match self {
            Self::IdTopicKeyValue => checksum((id, topic, key, value)),
            Self::IdTopic => checksum((id?, topic)),
            Self::IdValue => checksum((id?, value)),
            Self::IdKey => checksum((id?, key)),
            Self::TopicKeyValue => checksum((topic, key, value)),
            Self::TopicKeyContent => *unpaired
                .content
                .get_or_init(|| record_content_checksum(&unpaired.record)),
            Self::TopicValue => checksum((topic, value)),
            Self::TopicKey => checksum((topic, key)),
        })
    }

    /// Without the same id, a record may as well be that of an event before the start, or of another event of the key.
    fn may_pair_with_record(self, found: &UnpairedRecord<RecordPlace>, first_event_ms: i64) -> bool {
        let is_since_first_event = found.record.timestamp_ms >= first_event_ms;
        match self {
            Self::IdTopicKeyValue | Self::IdTopic | Self::IdValue | Self::IdKey => true,
            Self::TopicKeyValue | Self::TopicKeyContent => is_since_first_event,
            Self::TopicValue | Self::TopicKey => is_since_first_event && found.fingerprint.id.is_none(),
        }
    }
}

struct UnpairedRecord<Origin> {
    /// The id of the event, or the place in the target.
    origin: Origin,
    record: Record,
    fingerprint: Fingerprint,
    /// Most records are paired before this checksum is needed.
    content: OnceCell<u64>,
    since: Instant,
}

struct UnpairedQueue<Origin> {
    /// By the number of their arrival.
    records: BTreeMap<u64, UnpairedRecord<Origin>>,
    arrivals: u64,
    bytes: u64,
}

impl<Origin> UnpairedQueue<Origin> {
    fn new() -> Self {
        Self {
            records: BTreeMap::new(),
            arrivals: 0,
            bytes: 0,
        }
    }

    fn push(&mut self, origin: Origin, fingerprint: Fingerprint, record: Record) {
        self.bytes += estimate_memory_bytes(&record);
        self.arrivals += 1;
        self.records.insert(
            self.arrivals,
            UnpairedRecord {
                origin,
                record,
                fingerprint,
                content: OnceCell::new(),
                since: Instant::now(),
            },
        );
    }

    fn remove(&mut self, number: u64) -> Option<UnpairedRecord<Origin>> {
        self.records
            .remove(&number)
            .inspect(|removed| self.bytes -= estimate_memory_bytes(&removed.record))
    }

    /// The numbers of the oldest records: those that have waited too long, and half of a full queue.
    fn overdue_record_numbers(&self, now: Instant, wait: Duration) -> Vec<u64> {
        let surplus = if self.bytes > MAX_BYTES {
            self.records.len().div_ceil(2)
        } else {
            0
        };
        let overdue = self
            .records
            .values()
            .take_while(|unpaired| now.duration_since(unpaired.since) >= wait);
        self.records
            .keys()
            .copied()
            .take(overdue.count().max(surplus))
            .collect()
    }
}

fn estimate_memory_bytes(record: &Record) -> u64 {
    (record.byte_len() + record.unencoded_copies_byte_len()) as u64 + RECORD_OVERHEAD
}

pub struct RecordPairing {
    fingerprinter: Fingerprinter,
    /// `None` if the sink encodes nothing.
    reencoder: Option<Reencoder>,
    wait: Duration,
    expected: UnpairedQueue<String>,
    found: UnpairedQueue<RecordPlace>,
    /// The pairs that are still to be compared.
    pairs: Vec<(UnpairedRecord<String>, Record)>,
    /// The first and the last paired record, by the checksum of the topic and by partition.
    paired_spans: HashMap<(u64, Option<i32>), RangeInclusive<RecordPlace>>,
    first_event_ms: i64,
    /// Whether a record was dropped early for lack of memory. The lack of a partner then proves nothing.
    has_overflowed: bool,
    pub report: RehearsalReport,
}

impl RecordPairing {
    pub fn new(
        fingerprinter: Fingerprinter,
        reencoder: Option<Reencoder>,
        wait: Duration,
        report: RehearsalReport,
    ) -> Self {
        Self {
            fingerprinter,
            reencoder,
            wait,
            expected: UnpairedQueue::new(),
            found: UnpairedQueue::new(),
            pairs: Vec::new(),
            paired_spans: HashMap::new(),
            first_event_ms: i64::MAX,
            has_overflowed: false,
            report,
        }
    }

    pub fn is_waiting_for_records(&self) -> bool {
        !self.expected.records.is_empty()
    }

    pub fn is_event_queue_full(&self) -> bool {
        self.expected.bytes > MAX_BYTES
    }

    pub fn add_expected_record(&mut self, id: String, mut record: Record) {
        // A slice would keep the source's whole read buffer alive.
        let parts = record
            .headers
            .iter_mut()
            .map(|header| &mut header.value)
            .chain([&mut record.key, &mut record.value]);
        parts.flatten().for_each(|bytes| *bytes = Bytes::copy_from_slice(bytes));
        if let Some(from) = record.encoded_from.as_deref_mut() {
            (from.key, from.headers) = (None, None);
            if let Some(value) = &mut from.value {
                value.input = Bytes::copy_from_slice(&value.input);
            }
        }
        record.metadata = None;
        self.first_event_ms = self.first_event_ms.min(record.timestamp_ms);
        self.expected.push(id, self.fingerprinter.fingerprint(&record), record);
    }

    pub fn add_target_record(&mut self, record: Record, place: RecordPlace) {
        self.found.push(place, self.fingerprinter.fingerprint(&record), record);
        if self.found.bytes > MAX_BYTES {
            self.pair_unambiguous_records();
            for number in self.found.overdue_record_numbers(Instant::now(), Duration::MAX) {
                let dropped = self.found.remove(number);
                self.has_overflowed |= dropped.is_some_and(|found| found.record.timestamp_ms >= self.first_event_ms);
            }
        }
    }

    /// Compares the new pairs, and reports the records without a partner. The target was read up to the time `now`.
    pub async fn compare_pairs_and_report_unpaired(&mut self, now: Instant, target: &TargetReader) {
        self.pair_unambiguous_records();
        let due = self.expected.overdue_record_numbers(now, self.wait);
        PairingCriterion::LIKELY
            .into_iter()
            .for_each(|parts| self.pair_events_with_records(&due, parts));
        for (mut event, found) in self.pairs.drain(..) {
            event.record.partition = target.predict_partition(&event.record);
            // The checksum leaves out the parts of a value that depend on the reader or on its version.
            if event.fingerprint.value == self.fingerprinter.fingerprint(&found).value {
                event.record.value.clone_from(&found.value);
            } else if let Some(reencoder) = &mut self.reencoder
                && reencoder.is_same_value_in_other_schema(&event.record, &found).await
            {
                event.record.value.clone_from(&found.value);
                self.report.counts.other_schema_version += 1;
            }
            self.report
                .add_event(&event.origin, compare_records(&event.record, &found));
        }
        for event in due.into_iter().filter_map(|number| self.expected.remove(number)) {
            self.has_overflowed |= now.duration_since(event.since) < self.wait;
            if !self.has_overflowed {
                self.report
                    .add_event(&event.origin, vec![missing_record_difference(&event.record)]);
            }
        }
        // The event of a record may come late, and then waits itself.
        self.report_extra_records(now, self.wait.saturating_mul(2).saturating_add(READ_INTERVAL * 4));
    }

    pub fn into_report(mut self) -> RehearsalReport {
        if !self.is_waiting_for_records() {
            self.report_extra_records(Instant::now(), Duration::ZERO);
        }
        self.report
    }

    /// Only a record between two paired ones counts. Any other may belong to an event before the start or after the end.
    fn report_extra_records(&mut self, now: Instant, wait: Duration) {
        for found in self
            .found
            .overdue_record_numbers(now, wait)
            .into_iter()
            .filter_map(|number| self.found.remove(number))
        {
            let span = self
                .paired_spans
                .get(&(found.fingerprint.topic, found.origin.partition));
            if !self.has_overflowed
                && found.record.timestamp_ms >= self.first_event_ms
                && span.is_some_and(|span| span.contains(&found.origin))
            {
                self.report
                    .add_difference(&found.origin.to_string(), extra_record_difference(&found.record));
            }
        }
    }

    fn pair_unambiguous_records(&mut self) {
        for parts in PairingCriterion::CERTAIN {
            self.pair_events_with_records(&Vec::from_iter(self.expected.records.keys().copied()), parts);
        }
    }

    /// Gives each of these events the oldest record that shares these parts with it.
    fn pair_events_with_records(&mut self, events: &[u64], parts: PairingCriterion) {
        if events.is_empty() {
            return;
        }
        let mut candidates = HashMap::<u64, VecDeque<u64>>::new();
        for (number, found) in &self.found.records {
            if let Some(shared) = parts
                .checksum(found)
                .filter(|_| parts.may_pair_with_record(found, self.first_event_ms))
            {
                candidates.entry(shared).or_default().push_back(*number);
            }
        }
        let mut take_pair = |number: &u64| {
            let shared = parts.checksum(self.expected.records.get(number)?)?;
            let found = self.found.remove(candidates.get_mut(&shared)?.pop_front()?)?;
            Some((self.expected.remove(*number)?, found))
        };
        for (event, found) in events.iter().filter_map(&mut take_pair) {
            let place = found.origin;
            let span = self
                .paired_spans
                .entry((found.fingerprint.topic, place.partition))
                .or_insert(place..=place);
            *span = place.min(*span.start())..=place.max(*span.end());
            self.pairs.push((event, found.record));
        }
    }
}
