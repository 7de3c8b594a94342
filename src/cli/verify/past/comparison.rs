//! Takes the events of a range, then the target's records, and gives each event its fate.

use std::collections::HashMap;
use std::io;

use super::dead_letters::DeadLetterIndex;
use super::disk_sort::DiskSort;
use super::fate::{self, EventFate, KeyHistory};
use super::labels::{EventLabel, LabelFile};
use super::matching::{ExpectedRecord, TargetRecord, identity, match_records};
use super::tally::FateTally;
use crate::cli::progress::ProgressBar;
use crate::cli::replay::id_list::can_be_listed;
use crate::cli::verify::fingerprint::{Fingerprinter, checksum};
use crate::cli::verify::{CLOCK_SKEW_MS, VerifyArguments};
use crate::config::Pipeline;
use crate::model::delivery::DeliveryError;
use crate::model::record::{OrderingKey, REPLAYED_AT, Record};
use crate::sinks::read_back::{BlindSpot, ReadPurpose, TargetReader, TopicStarts};
use crate::supervisor::replay::scan::{ScanOutcome, ScannedEvent};

const UNRECOGNISABLE_ROW: &str = "its record has no id that the row tells: verify from the log";

pub(super) struct RangeComparison {
    /// The error says why the target cannot be read.
    target: Result<TargetReader, DeliveryError>,
    pub(super) fingerprinter: Fingerprinter,
    dead_letters: DeadLetterIndex,
    is_from_rows: bool,
    has_ordering_setting: bool,
    pub(super) topics: TopicStarts,
    expected: DiskSort<ExpectedRecord>,
    expected_count: u64,
    /// The number of records that have no header with their id.
    pub(super) count_without_id: u64,
    labels: LabelFile,
    tally: FateTally,
}

impl RangeComparison {
    pub(super) async fn connect(
        arguments: &VerifyArguments,
        pipeline: &Pipeline,
        dead_letters: DeadLetterIndex,
        is_from_rows: bool,
    ) -> io::Result<Self> {
        Ok(Self {
            target: TargetReader::connect(pipeline, ReadPurpose::Proof).await,
            fingerprinter: Fingerprinter::new(pipeline, is_from_rows),
            dead_letters,
            is_from_rows,
            has_ordering_setting: pipeline.sink.ordering().is_some(),
            topics: TopicStarts::new(),
            expected: DiskSort::create()?,
            expected_count: 0,
            count_without_id: 0,
            labels: LabelFile::create()?,
            tally: FateTally::new(arguments.limit, arguments.show_values),
        })
    }

    pub(super) fn add_event(&mut self, event: ScannedEvent) -> io::Result<()> {
        let position = event.position.to_string();
        let mut label = EventLabel {
            dead_letter: self.dead_letters.describe(&event, &position),
            id: event.id,
            position,
            time_us: event.time_us,
            is_before_checkpoint: event.is_before_checkpoint,
            topic: None,
            partition: None,
            earliest_ms: event.time_us.div_euclid(1000),
        };
        let fate = match (event.outcome, &self.target) {
            (ScanOutcome::Record(mut record), Ok(target)) => {
                let order_key = self.order_key(&record);
                label.topic = Some(String::from(&*record.topic));
                label.partition = target.predict_partition(&record);
                label.earliest_ms = label.earliest_ms.min(record.timestamp_ms);
                target.apply_stored_form(&mut record);
                return self.expect_record(&label, record, order_key);
            }
            (ScanOutcome::Record(_), Err(error)) => fate::of_undelivered(&label).unwrap_or_else(|| {
                EventFate::CannotKnow.because(format!("the pipeline has passed it without a dead letter, but {error}"))
            }),
            (ScanOutcome::Filtered(filter), _) => EventFate::Skipped.because(format!("by the filter `{filter}`")),
            (ScanOutcome::Refused(error, policy), _) => {
                fate::of_undelivered(&label).unwrap_or_else(|| fate::of_refused(&error, policy))
            }
        };
        self.tally.add(self.labels.append(&label)?, fate);
        Ok(())
    }

    fn expect_record(&mut self, label: &EventLabel, record: Record, order_key: Option<u64>) -> io::Result<()> {
        let (offset, fingerprint) = (self.labels.append(label)?, self.fingerprinter.fingerprint(&record));
        if fingerprint.id.is_none() && fingerprint.value.is_none() {
            let fate = fate::of_undelivered(label).unwrap_or_else(|| EventFate::CannotKnow.because(UNRECOGNISABLE_ROW));
            self.tally.add(offset, fate);
            return Ok(());
        }
        let identity = identity(&fingerprint);
        self.tally.keep_expected_values(offset, identity, &record);
        let since_ms = self.topics.entry(record.topic).or_insert(i64::MAX);
        *since_ms = label.earliest_ms.saturating_sub(CLOCK_SKEW_MS).min(*since_ms);
        self.expected_count += 1;
        self.count_without_id += u64::from(fingerprint.id.is_none());
        self.expected.push(ExpectedRecord {
            identity,
            fingerprint,
            label: offset,
            order_key,
        })
    }

    fn order_key(&self, record: &Record) -> Option<u64> {
        let key = match record
            .about
            .as_ref()
            .filter(|_| self.has_ordering_setting)
            .map(|about| &about.ordering)
        {
            // Rows do not tell the order of their commits.
            _ if self.is_from_rows => return None,
            Some(OrderingKey::Unordered) => return None,
            Some(OrderingKey::Source) => None,
            Some(OrderingKey::Key(key)) => Some(key),
            None => Some(record.key.as_ref()?),
        };
        Some(checksum((&record.topic, key)))
    }

    /// Returns the blind spots by the checksum of their topic.
    async fn read_target(&mut self, stored: &mut DiskSort<TargetRecord>) -> io::Result<HashMap<u64, Vec<BlindSpot>>> {
        let Ok(target) = &mut self.target else {
            return Ok(HashMap::new());
        };
        let (mut bar, mut count, mut written) = (ProgressBar::new("records read from the target"), 0_u64, Ok(()));
        let mut take = |record: Record, place| {
            let fingerprint = self.fingerprinter.fingerprint(&record);
            let identity = identity(&fingerprint);
            let is_replayed = record.headers.iter().any(|header| &*header.name == REPLAYED_AT);
            self.tally.keep_found_values(identity, place, &record);
            if written.is_ok() {
                written = stored.push(TargetRecord {
                    identity,
                    fingerprint,
                    is_replayed,
                    place,
                });
            }
            count += 1;
            // The topics may have many more records than the wanted ones.
            bar.update(
                count,
                (count <= self.expected_count).then(|| count as f64 / self.expected_count as f64),
            );
        };
        let spots = target.read_to_end(&self.topics, &mut take).await;
        written.map(|()| {
            spots
                .into_iter()
                .map(|(topic, spots)| (checksum(topic), spots))
                .collect()
        })
    }

    /// `take_missing` gets the text by which `replay --id` finds exactly that event.
    pub(super) async fn finish(mut self, mut take_missing: impl FnMut(String)) -> io::Result<(FateTally, LabelFile)> {
        let mut stored = DiskSort::create()?;
        let spots = self.read_target(&mut stored).await?;
        // Closing a Kafka client blocks.
        let target = self.target;
        tokio::task::spawn_blocking(move || drop(target));
        let mut matched = match_records(self.expected.into_sorted()?, stored.into_sorted()?)?;
        let (mut key, mut history) = (None, KeyHistory::default());
        while let Some(event) = matched.next_if(|_| true)? {
            if event.order_key.is_none() || event.order_key != key {
                (key, history) = (event.order_key, KeyHistory::default());
            }
            let spots = spots.get(&event.topic).map(Vec::as_slice).unwrap_or_default();
            if let Some(copies) = &event.copies {
                self.tally.add(event.label, history.judge_found(copies, spots));
                continue;
            }
            let label = self.labels.read(event.label)?;
            let fate =
                fate::of_undelivered(&label).unwrap_or_else(|| match self.is_from_rows && label.id == label.position {
                    true => EventFate::CannotKnow.because(UNRECOGNISABLE_ROW),
                    false => history.judge_absent(&label, spots),
                });
            if fate.fate == EventFate::Missing {
                take_missing(if event.has_unique_id && can_be_listed(&label.id) {
                    label.id
                } else {
                    label.position
                });
            }
            self.tally.add(event.label, fate);
        }
        Ok((self.tally, self.labels))
    }
}
