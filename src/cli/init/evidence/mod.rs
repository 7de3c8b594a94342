//! Learns from the records that a poller has sent. The look writes nothing to Kafka, and joins no group.
//!
//! [`proposals`] guesses settings from the pairs of rows and records. [`trial`] keeps a setting only if the processors
//! then make records that are closer to the poller's.

mod fields;
mod proposals;
mod topics;
mod trial;
mod wrapper;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tailpost_base::config::{KafkaConfig, Pipeline};
use tailpost_base::model::event::ChangeEvent;
use tailpost_base::model::position::{EventPosition, RowIdentity};
use tailpost_base::model::record::Record;
use tailpost_base::model::report::diagnosis::Diagnosis;
use tailpost_base::model::report::error_text::error_chain;
use tailpost_engine::readers::comparison::sent_records::{
    BuiltRow, KeyPlacement, MOST_ROWS, RecordPair, build_records, has_own_id_header, list_topics,
    pair_rows_with_records, read_newest_rows,
};
use tailpost_sinks::read_back::{TopicSample, TopicSampler};
pub(super) use topics::warn_of_listed_topics;
pub(super) use trial::{adopt_partitioner, adopt_record_settings, warn_of_refused_rows};

use super::dialogue::{UserDialogue, quoted_list};

/// A poller seems to work if its newest record is younger than this.
const ACTIVE_MS: i64 = 60_000;
/// How long a working poller may take to send a row that was read.
const POLLER_PATIENCE: Duration = Duration::from_secs(10);
/// How long a working poller may take to mark or delete a row that it has sent.
const MARK_PATIENCE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(250);

pub(super) struct TopicEvidence {
    /// The file before anything was learnt.
    guess: Pipeline,
    /// The topics of `--topic A,B`.
    listed_topics: Vec<Arc<str>>,
    sampler: TopicSampler,
    /// The newest first.
    pub(super) rows: Vec<ChangeEvent>,
    /// Without tailpost's own records.
    topics: Vec<TopicSample>,
    /// The newest first.
    pub(super) pairs: Vec<RecordPair>,
}

/// The result of testing a backfill's condition: does it select exactly the rows that have no record in Kafka?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionVerdict {
    Holds,
    /// It leaves out this many rows that have no record.
    Skips(usize),
    /// It selects this many rows that have a record.
    Repeats(usize),
    Untested,
}

impl TopicEvidence {
    /// The error says why the topics show nothing.
    pub(super) async fn gather(
        guess: Pipeline,
        kafka: &KafkaConfig,
        listed_topics: &[String],
        rows: Vec<ChangeEvent>,
    ) -> Result<Self, String> {
        let sampler = TopicSampler::connect(kafka, &guess).map_err(|error| cause_of(&error))?;
        let mut evidence = Self {
            guess,
            listed_topics: Vec::from_iter(listed_topics.iter().map(|topic| Arc::from(&**topic))),
            sampler,
            rows,
            topics: Vec::new(),
            pairs: Vec::new(),
        };
        let deadline = Instant::now() + POLLER_PATIENCE;
        evidence.read_and_pair_records()?;
        // All rows may still wait, and a poller that deletes its rows leaves no others.
        while evidence.pairs.is_empty() && evidence.is_poller_active() && Instant::now() < deadline {
            tokio::time::sleep(PAUSE).await;
            evidence.add_new_rows().await;
            evidence.read_and_pair_records()?;
        }
        if evidence.records().next().is_some() {
            return Ok(evidence);
        }
        Err(
            match &evidence.topic_names(&build_records(&evidence.guess, &evidence.rows))[..] {
                [] => "no row names a topic".to_owned(),
                [topic] => format!("`{topic}` has no record of a poller"),
                _ => "the topics have no record of a poller".to_owned(),
            },
        )
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.topics.iter().flat_map(|topic| &topic.records)
    }

    fn key_placement(&self) -> KeyPlacement {
        KeyPlacement::of(&self.topics, self.pairs.iter().map(|pair| &pair.record))
    }

    fn is_poller_active(&self) -> bool {
        let since_ms = Timestamp::now().as_millisecond() - ACTIVE_MS;
        self.records().any(|record| record.timestamp_ms > since_ms)
    }

    fn topic_names(&self, built: &[BuiltRow<'_>]) -> Vec<Arc<str>> {
        if self.listed_topics.is_empty() {
            list_topics(&self.guess, built.iter().filter_map(|(_, record)| record.as_ref()))
        } else {
            self.listed_topics.clone()
        }
    }

    async fn add_new_rows(&mut self) {
        if self.rows.len() < MOST_ROWS {
            let known = HashSet::<_>::from_iter(self.rows.iter().map(identify));
            let mut rows = read_newest_rows(&self.guess, None).await.unwrap_or_default();
            rows.retain(|row| !known.contains(&identify(row)));
            self.rows.splice(..0, rows);
        }
    }

    fn read_and_pair_records(&mut self) -> Result<(), String> {
        (self.topics, self.pairs) = self.read_topics_and_pairs()?;
        Ok(())
    }

    fn read_topics_and_pairs(&self) -> Result<(Vec<TopicSample>, Vec<RecordPair>), String> {
        let built = build_records(&self.guess, &self.rows);
        let mut topics = self
            .sampler
            .read_newest_records(&self.topic_names(&built))
            .map_err(|error| cause_of(&error))?;
        for topic in &mut topics {
            topic.records.retain(|record| !has_own_id_header(&self.guess, record));
        }
        let pairs = pair_rows_with_records(&built, &Vec::from_iter(topics.iter().flat_map(|topic| &topic.records)));
        Ok((topics, pairs))
    }

    /// Says what the pairs cannot show.
    pub(super) fn warn_of_unpaired_rows(&self, dialogue: &mut UserDialogue) {
        /// A poller may have failed to send one of this many rows.
        const ROWS_FOR_ONE_FAILURE: usize = 10;
        let (Some(newest), Some(oldest)) = (self.pairs.first(), self.pairs.last()) else {
            return self.warn_that_no_row_has_a_record(dialogue);
        };
        let rows = oldest.row - newest.row + 1;
        let passed_over = rows - self.pairs.len();
        if passed_over * ROWS_FOR_ONE_FAILURE > rows {
            dialogue.add_warning(format!(
                "{passed_over} of {rows} rows have no record in {}, although newer rows have one. If your poller sends them to other \
                 topics, name them all, as in --topic A,B.",
                quoted_list(self.topics.iter().map(|sample| &sample.topic))
            ));
        }
    }

    fn warn_that_no_row_has_a_record(&self, dialogue: &mut UserDialogue) {
        const MOST_NAMES: usize = 10;
        let names = BTreeSet::from_iter(
            self.records()
                .flat_map(|record| &record.headers)
                .map(|header| &*header.name),
        );
        let headers = match quoted_list(names.into_iter().take(MOST_NAMES)) {
            names if names.is_empty() => "no headers".to_owned(),
            names => format!("the headers {names}"),
        };
        dialogue.add_warning(format!(
            "No record in Kafka has the payload of one of the {} newest rows, so key, value and headers are guessed. The \
             partitioner is that of the topic's records, which have {headers}, and may be another producer's. Run `init` while \
             the application and the poller work, or compare with `tailpost verify --follow`.",
            self.rows.len()
        ));
    }

    /// The rows are selected before the records are read again, so a row that the poller sends meanwhile has its record.
    pub(super) async fn test_condition(&self, condition: &str) -> ConditionVerdict {
        let select = async || {
            let rows = read_newest_rows(&self.guess, Some(condition)).await?;
            Some(HashSet::<_>::from_iter(rows.iter().map(identify)))
        };
        let (Some(oldest), Some(selected)) = (self.pairs.last(), select().await) else {
            return ConditionVerdict::Untested;
        };
        let Ok((_, later_pairs)) = self.read_topics_and_pairs() else {
            return ConditionVerdict::Untested;
        };
        let sent = HashSet::<_>::from_iter(self.pairs.iter().chain(&later_pairs).map(|pair| pair.row));
        let is_skipped = |at: &usize| !sent.contains(at) && !selected.contains(&identify(&self.rows[*at]));
        if let skipped @ 1.. = (0..oldest.row).filter(is_skipped).count() {
            return ConditionVerdict::Skips(skipped);
        }
        let count_repeats = |selected: &HashSet<_>| {
            self.pairs
                .iter()
                .filter(|pair| selected.contains(&identify(&self.rows[pair.row])))
                .count()
        };
        let (mut repeats, deadline) = (count_repeats(&selected), Instant::now() + MARK_PATIENCE);
        while repeats > 0 && self.is_poller_active() && Instant::now() < deadline {
            tokio::time::sleep(PAUSE).await;
            repeats = select().await.as_ref().map_or(repeats, count_repeats);
        }
        match repeats {
            0 => ConditionVerdict::Holds,
            _ => ConditionVerdict::Repeats(repeats),
        }
    }
}

fn identify(row: &ChangeEvent) -> Option<RowIdentity> {
    match row.position.whole_change_position() {
        EventPosition::Backfill(row) => Some(row.identity),
        _ => None,
    }
}

fn cause_of(error: &(dyn std::error::Error + 'static)) -> String {
    Diagnosis::from_message(error_chain(error)).cause
}
