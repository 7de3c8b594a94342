//! Runs the file over the paired rows, keeps each proposal that brings its records closer to the poller's, and says what
//! still differs.

use std::collections::{BTreeMap, BTreeSet};

use tailpost_base::config::{Pipeline, ProcessorConfig, SinkConfig};
use tailpost_base::model::event::ChangeEvent;
use tailpost_convert::yaml::YamlNode;
use tailpost_engine::readers::comparison::record_difference::{
    RecordDifference, RecordPart, compare_records, rejected_event_difference,
};
use tailpost_engine::readers::comparison::sent_records::build_record;
use tailpost_io::clients::kafka::native::calls::partition_for_key;

use super::TopicEvidence;
use super::fields::PairedFields;
use super::proposals::{self, Proposal};
use super::topics::propose_topics;
use super::wrapper::propose_wrapper;
use crate::cli::init::dialogue::{UserDialogue, quoted_list};
use crate::cli::init::field::{ColumnChoice, EventField};
use crate::cli::init::file::PipelineFileDraft;

const COMMENT: &str = "as in the poller's records";
const PARTITIONER: [&str; 2] = ["client_conf", "partitioner"];

struct Trial<'a> {
    evidence: &'a TopicEvidence,
    draft: &'a mut PipelineFileDraft,
    /// For each pair.
    differences: Vec<Vec<RecordDifference>>,
    /// The doubts of the adopted proposals. All are about the value.
    doubts: Vec<String>,
}

/// Sets the partitioner that keeps the topics' keys in their partitions, unless `--to` names one.
pub(in crate::cli::init) fn adopt_partitioner(
    evidence: &TopicEvidence,
    draft: &mut PipelineFileDraft,
    dialogue: &mut UserDialogue,
) {
    let placement = evidence.key_placement();
    let fitting = placement.fitting_partitioners();
    let (Some((name, _)), true) = (
        fitting.first(),
        placement.keys > 0 && !draft.target.config.contains_key(PARTITIONER[0]),
    ) else {
        return;
    };
    draft.target.config.set_at_path(
        &PARTITIONER,
        Some(YamlNode::text(*name)),
        "keeps the topic's keys in their partitions",
    );
    if fitting.len() > 1 {
        dialogue.add_warning(format!(
            "The topic has too few keys to tell {} apart. Name your poller's with `?partitioner=NAME` after --to.",
            quoted_list(fitting.iter().map(|(name, _)| name))
        ));
    }
}

/// Changes no part that `given` decides. Only the application's own table gets other settings.
pub(in crate::cli::init) fn adopt_record_settings(
    evidence: &TopicEvidence,
    draft: &mut PipelineFileDraft,
    given: &[ColumnChoice],
    dialogue: &mut UserDialogue,
) {
    let given_parts = BTreeSet::from_iter(given.iter().filter_map(|choice| part_of_field(choice.field)));
    let differences = compare_pairs(evidence, draft).unwrap_or_default();
    let mut trial = Trial {
        evidence,
        draft,
        differences,
        doubts: Vec::new(),
    };
    if let Some(unsent) = trial
        .draft
        .processor
        .unsent_columns
        .clone()
        .filter(|_| !evidence.pairs.is_empty())
    {
        trial.try_proposals(&unsent, &given_parts);
    }
    trial.report(&given_parts, dialogue);
}

pub(in crate::cli::init) fn warn_of_refused_rows(
    pipeline: &Pipeline,
    rows: &[ChangeEvent],
    dialogue: &mut UserDialogue,
) {
    let errors = Vec::from_iter(rows.iter().filter_map(|row| build_record(pipeline, row)?.err()));
    if let Some(error) = errors.first() {
        let (refused, all) = (errors.len(), rows.len());
        dialogue.add_warning(format!(
            "This file makes dead letters of {refused} of the {all} newest rows: {}.",
            error.problem
        ));
    }
}

fn part_of_field(field: EventField) -> Option<RecordPart> {
    match field {
        EventField::Payload => Some(RecordPart::Value),
        EventField::Key | EventField::AggregateId => Some(RecordPart::Key),
        EventField::Headers => Some(RecordPart::Header),
        EventField::Partition => Some(RecordPart::Partition),
        _ => None,
    }
}

/// `None` if the file is invalid.
fn compare_pairs(evidence: &TopicEvidence, draft: &PipelineFileDraft) -> Option<Vec<Vec<RecordDifference>>> {
    let (_, pipeline) = draft.render_and_validate().ok()?;
    let SinkConfig::Kafka(kafka) = &pipeline.sink else {
        return None;
    };
    let compared = evidence.pairs.iter().filter_map(|pair| {
        let mut built = match build_record(&pipeline, &evidence.rows[pair.row])? {
            Ok(built) => built,
            Err(error) => return Some(vec![rejected_event_difference(&error)]),
        };
        let topic = evidence.topics.iter().find(|topic| topic.topic == built.topic);
        let by_key = || partition_for_key(kafka.key_hash(), built.key.as_ref()?, topic?.partitions);
        built.partition = built.partition.or_else(by_key);
        Some(compare_records(&built, &pair.record))
    });
    Some(compared.collect())
}

/// How far the file's records are from the poller's. A refused row weighs more than all differences of one record.
fn distance(differences: &[Vec<RecordDifference>]) -> usize {
    let weight = |difference: &RecordDifference| match difference.kind.part {
        RecordPart::Record => 1000,
        // A wrong topic hides a difference in the partition, so it must weigh more.
        RecordPart::Topic => 10,
        _ if difference.is_only_spelling => 1,
        _ => 3,
    };
    differences.iter().flatten().map(weight).sum()
}

impl Trial<'_> {
    fn try_proposals(&mut self, unsent: &[String], given: &BTreeSet<RecordPart>) {
        let evidence = self.evidence;
        let records = Vec::from_iter(evidence.pairs.iter().map(|pair| &pair.record));
        let fields = PairedFields::new(
            &Vec::from_iter(evidence.pairs.iter().map(|pair| &evidence.rows[pair.row])),
            unsent,
        );
        let outboxes = evidence.guess.processors.iter().filter_map(ProcessorConfig::as_outbox);
        let guessed = Vec::from_iter(
            outboxes
                .flat_map(|outbox| &outbox.additional_headers)
                .map(|(name, _)| name.clone()),
        );
        let topics = propose_topics(&fields, &records).filter(|_| !evidence.listed_topics.is_empty());
        for (part, proposals) in [
            (RecordPart::Topic, Vec::from_iter(topics)),
            (RecordPart::Value, proposals::propose_payloads(&fields, &records)),
            (RecordPart::Key, proposals::propose_keys(&fields, &records)),
            (RecordPart::Partition, proposals::propose_partitions(&fields, &records)),
            (
                RecordPart::Header,
                proposals::propose_stored_headers(&fields, &records, &guessed),
            ),
        ] {
            for proposal in proposals.into_iter().filter(|_| !given.contains(&part)) {
                self.try_proposal(part, proposal);
            }
        }
        for proposal in proposals::propose_single_headers(&fields, &records, &Vec::from_iter(evidence.records())) {
            self.try_proposal(RecordPart::Header, proposal);
        }
        let named = self
            .differences
            .iter()
            .flatten()
            .filter_map(|found| Some((found.kind.part, found.setting?)));
        for (part, (name, value)) in BTreeSet::from_iter(named) {
            self.try_proposal(part, Proposal::default().set(&[name], YamlNode::text(value)));
        }
        if let Some(proposal) = propose_wrapper(&fields, &records).filter(|_| self.differs_in(RecordPart::Value)) {
            self.try_proposal(RecordPart::Value, proposal);
        }
    }

    /// A refused row may differ in any part.
    fn differs_in(&self, part: RecordPart) -> bool {
        self.differences
            .iter()
            .flatten()
            .any(|found| [part, RecordPart::Record].contains(&found.kind.part))
    }

    fn try_proposal(&mut self, part: RecordPart, proposal: Proposal) {
        // A file without a key says so in any case, which ends the warnings of `check` and `run`.
        if !(self.differs_in(part) || (proposal.wins_tie && part == RecordPart::Key)) {
            return;
        }
        let draft = &mut *self.draft;
        let before = (
            draft.processor.keys.clone(),
            draft.target.config.clone(),
            draft.target.variables.len(),
        );
        for (path, node) in proposal.settings {
            draft.processor.keys.set_at_path(&path, node, COMMENT);
        }
        if let Some(template) = proposal.payload_template {
            draft
                .target
                .config
                .set("payload_template", YamlNode::text(template), COMMENT);
        }
        draft.target.variables.extend(proposal.variables);
        let bar = distance(&self.differences) + usize::from(proposal.wins_tie);
        if let Some(differences) = compare_pairs(self.evidence, draft).filter(|found| distance(found) < bar) {
            self.differences = differences;
            self.doubts.extend(proposal.doubts);
            if let Some(unsent) = &mut draft.processor.unsent_columns {
                unsent.retain(|name| !proposal.columns.contains(name));
            }
        } else {
            (draft.processor.keys, draft.target.config) = (before.0, before.1);
            draft.target.variables.truncate(before.2);
        }
    }

    /// A difference is only a note if it changes no content, or if a flag has asked for it.
    fn report(self, given: &BTreeSet<RecordPart>, dialogue: &mut UserDialogue) {
        let all = self.differences.len();
        if all > 0 {
            let same = self.differences.iter().filter(|found| found.is_empty()).count();
            let is_alike = |found: &&Vec<RecordDifference>| found.iter().all(|found| found.is_only_spelling);
            let alike = match self.differences.iter().filter(is_alike).count() - same {
                0 => String::new(),
                count => format!(" {count} more differ only in the spelling of their JSON."),
            };
            dialogue.add_note(format!(
                "{same} of the poller's {all} newest records come out the same in topic, partition, key, headers and value.{alike}"
            ));
        }
        let mut counts = BTreeMap::new();
        for found in self.differences.iter().flatten() {
            *counts.entry((&found.kind, found.is_only_spelling)).or_insert(0) += 1;
        }
        let moved = self.describe_moved_keys();
        for ((kind, is_only_spelling), count) in counts {
            let text = format!("In {count} of {all} records, {}", kind.text);
            match kind.part {
                RecordPart::Record => {}
                RecordPart::Partition if moved.is_some() || self.differs_in(RecordPart::Key) => {}
                _ if is_only_spelling || given.contains(&kind.part) => dialogue.add_note(text + "."),
                RecordPart::Value if !self.doubts.is_empty() => {
                    dialogue.add_warning(format!("{text}. {}", self.doubts.join(" ")));
                }
                _ => dialogue.add_warning(format!("{text}. Remedy: {}.", kind.remedy)),
            }
        }
        if let Some(text) = moved {
            dialogue.add_warning(format!("In Kafka, {text}."));
        }
    }

    /// `None` if the keys stay, or if the pairs show that a column chooses the partition.
    fn describe_moved_keys(&self) -> Option<String> {
        let (_, pipeline) = self.draft.render_and_validate().ok()?;
        let SinkConfig::Kafka(kafka) = &pipeline.sink else {
            return None;
        };
        let text = self.evidence.key_placement().describe_moved_keys(kafka.key_hash());
        text.filter(|_| self.differences.is_empty() || self.differs_in(RecordPart::Partition))
    }
}
