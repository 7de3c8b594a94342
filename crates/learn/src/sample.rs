//! All that was read of a poller's work: the outbox's newest rows, the topics' newest records, and the pairs among them.

use std::collections::BTreeSet;

use tailpost_base::config::Pipeline;
use tailpost_base::model::event::ChangeEvent;
use tailpost_base::model::record::Record;
use tailpost_engine::readers::comparison::sent_records::{
    KeyPlacement, RecordPair, build_records, has_own_id_header, pair_rows_with_records,
};
use tailpost_sinks::read_back::TopicSample;

use crate::remarks::{Remarks, quoted_list};

pub struct PollerSample {
    /// The newest first.
    pub rows: Vec<ChangeEvent>,
    /// Without tailpost's own records.
    pub topics: Vec<TopicSample>,
    /// The newest first.
    pub pairs: Vec<RecordPair>,
}

impl PollerSample {
    /// `guess` is the file before anything was learnt.
    pub fn new(guess: &Pipeline, rows: Vec<ChangeEvent>, mut topics: Vec<TopicSample>) -> Self {
        for topic in &mut topics {
            topic.records.retain(|record| !has_own_id_header(guess, record));
        }
        let records = Vec::from_iter(topics.iter().flat_map(|topic| &topic.records));
        let pairs = pair_rows_with_records(&build_records(guess, &rows), &records);
        Self { rows, topics, pairs }
    }

    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.topics.iter().flat_map(|topic| &topic.records)
    }

    pub(crate) fn key_placement(&self) -> KeyPlacement {
        KeyPlacement::of(&self.topics, self.pairs.iter().map(|pair| &pair.record))
    }

    /// Says what the pairs cannot show.
    pub(crate) fn warn_of_unpaired_rows(&self, remarks: &mut Remarks) {
        /// A poller may have failed to send one of this many rows.
        const ROWS_FOR_ONE_FAILURE: usize = 10;
        let (Some(newest), Some(oldest)) = (self.pairs.first(), self.pairs.last()) else {
            return self.warn_that_no_row_has_a_record(remarks);
        };
        let rows = oldest.row - newest.row + 1;
        let passed_over = rows - self.pairs.len();
        if passed_over * ROWS_FOR_ONE_FAILURE > rows {
            remarks.doubts.push(format!(
                "{passed_over} of {rows} rows have no record in {}, although newer rows have one. If your poller sends them to other \
                 topics, name them all, as in --topic A,B.",
                quoted_list(self.topics.iter().map(|sample| &sample.topic))
            ));
        }
    }

    fn warn_that_no_row_has_a_record(&self, remarks: &mut Remarks) {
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
        remarks.doubts.push(format!(
            "No record in Kafka has the payload of one of the {} newest rows, so key, value and headers are guessed. The \
             partitioner is that of the topic's records, which have {headers}, and may be another producer's. Run `init` while \
             the application and the poller work, or compare with `tailpost verify --follow`.",
            self.rows.len()
        ));
    }
}
