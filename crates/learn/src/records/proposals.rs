//! Guesses the settings that would give the poller's keys, values and headers. A trial decides about each guess.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::Value;
use tailpost_base::config::pipeline::FieldForm;
use tailpost_base::model::record::Record;
use tailpost_convert::yaml::YamlNode;
use tailpost_engine::readers::comparison::record_difference::is_same_json;

use super::SecretConstant;
use super::fields::{PairedField, PairedFields, may_be_constant, may_be_secret, mostly_agree};
use crate::placeholder::{field_source_node, format_placeholder, text_node_with_dollars_escaped};

/// An application can make up the names of headers.
const MOST_HEADERS: usize = 30;
const ENOUGH_FOR_A_CONSTANT: usize = 20;

/// Changes of the file that belong together.
#[derive(Default)]
pub(super) struct Proposal {
    /// The processor's settings by their path. `None` removes a setting.
    pub(super) settings: Vec<(Vec<String>, Option<YamlNode>)>,
    pub(super) payload_template: Option<String>,
    pub(super) secrets: Vec<SecretConstant>,
    /// The columns that the settings read.
    pub(super) columns: Vec<String>,
    /// Whether the proposal is better than the file even if it removes no difference.
    pub(super) wins_tie: bool,
    /// Sentences for the `Unsure` line. `init` prints them if the value still differs with this proposal.
    pub(super) doubts: Vec<String>,
}

impl Proposal {
    pub(super) fn set(mut self, path: &[&str], node: impl Into<Option<YamlNode>>) -> Self {
        self.settings
            .push((Vec::from_iter(path.iter().map(|name| (*name).to_owned())), node.into()));
        self
    }

    pub(super) fn reading<'f>(fields: impl IntoIterator<Item = &'f PairedField>) -> Self {
        let columns = fields.into_iter().map(|field| field.column().to_owned()).collect();
        Self {
            columns,
            ..Self::default()
        }
    }

    fn from_field(path: &[&str], field: &PairedField, form: FieldForm) -> Self {
        Self::reading([field]).set(path, field_source_node(&[&field.path], form))
    }

    /// Adds a variable for a constant, and returns the variable's name.
    pub(super) fn hide_constant(&mut self, name: &str, text: &str) -> String {
        let name = name
            .replace(|letter: char| !letter.is_ascii_alphanumeric(), "_")
            .to_uppercase();
        let variable = format!("RECORD_{name}");
        self.secrets.push(SecretConstant {
            variable: variable.clone(),
            value: text.to_owned(),
        });
        variable
    }
}

pub(super) fn propose_payloads(fields: &PairedFields, records: &[&Record]) -> Vec<Proposal> {
    let wanted = Vec::from_iter(records.iter().map(|record| record.value.clone()));
    let documents = Vec::from_iter(
        wanted
            .iter()
            .map(|value| serde_json::from_slice::<Value>(value.as_ref()?).ok()),
    );
    let has_documents = |field: &&PairedField| {
        let pairs = field.values.iter().zip(&documents);
        mostly_agree(pairs.map(|(ours, theirs)| {
            theirs.as_ref().map(|theirs| {
                ours.as_ref()
                    .is_some_and(|ours| is_same_json(ours, theirs, Value::is_null))
            })
        }))
    };
    let as_text = fields.find_source("payload", &wanted).map(|(field, form)| match form {
        // A payload's bytes need no form.
        FieldForm::Bytes => (field, FieldForm::Text),
        _ => (field, form),
    });
    let as_json = fields.all().find(has_documents).map(|field| (field, FieldForm::Text));
    let sources = as_text.into_iter().chain(as_json);
    let propose = |(field, form)| Proposal::from_field(&["columns", "payload"], field, form);
    sources.map(propose).collect()
}

pub(super) fn propose_keys(fields: &PairedFields, records: &[&Record]) -> Vec<Proposal> {
    let wanted = Vec::from_iter(records.iter().map(|record| record.key.clone()));
    if wanted.iter().all(Option::is_none) {
        let absent = Proposal {
            wins_tie: true,
            ..Proposal::default()
        };
        return vec![absent.set(&["key"], YamlNode::Plain("null".to_owned()))];
    }
    let propose = |wanted: &[Option<Bytes>]| match fields.find_source("key", wanted) {
        Some((field, FieldForm::Text)) => {
            Some(Proposal::reading([field]).set(&["key"], YamlNode::text(format_placeholder(&field.path))))
        }
        Some((field, form)) => Some(Proposal::from_field(&["key"], field, form)),
        None => {
            let (template, used) = fields.find_template(wanted)?;
            Some(Proposal::reading(used).set(&["key"], YamlNode::text(template)))
        }
    };
    let unquote = |key: &Option<Bytes>| serde_json::from_slice::<String>(key.as_ref()?).ok().map(Bytes::from);
    let of_json = propose(&Vec::from_iter(wanted.iter().map(unquote)));
    let of_json = of_json.map(|proposal| proposal.set(&["key_as"], YamlNode::text("json")));
    of_json.into_iter().chain(propose(&wanted)).collect()
}

pub(super) fn propose_partitions(fields: &PairedFields, records: &[&Record]) -> Vec<Proposal> {
    const PATH: [&str; 2] = ["columns", "partition"];
    let wanted = Vec::from_iter(records.iter().map(|record| Some(record.partition?.to_string().into())));
    let source = fields.find_source("partition", &wanted);
    let named = source.map(|(field, _)| Proposal::from_field(&PATH, field, FieldForm::Text));
    [Proposal::default().set(&PATH, None)]
        .into_iter()
        .chain(named)
        .collect()
}

/// The columns that may have all headers of a record. `guessed` names the headers that the file takes from single columns.
pub(super) fn propose_stored_headers(fields: &PairedFields, records: &[&Record], guessed: &[String]) -> Vec<Proposal> {
    const PATH: [&str; 2] = ["columns", "headers"];
    // A poller may copy single members of the payload into headers, but then not all of them.
    let gives_only_known_headers = |field: &&PairedField| {
        mostly_agree(field.values.iter().zip(records).map(|(value, record)| {
            let is_sent = |name: &String| record.headers.iter().any(|header| *header.name == **name);
            match value.as_ref()? {
                Value::Object(members) => Some(members.iter().all(|(name, value)| value.is_null() || is_sent(name))),
                Value::Array(_) => Some(true),
                _ => None,
            }
        }))
    };
    let holders = fields.all().filter(gives_only_known_headers).take(MOST_HEADERS);
    let stored = holders
        .flat_map(|field| [FieldForm::Text, FieldForm::Base64].map(|form| Proposal::from_field(&PATH, field, form)));
    let removed = [PATH, ["columns", "trace"]]
        .into_iter()
        .chain(guessed.iter().map(|name| ["additional_headers", name]));
    removed
        .map(|path| Proposal::default().set(&path, None))
        .chain(stored)
        .collect()
}

/// `all` are the topics' records, paired or not. If there are few pairs, a constant must be the same in all of them.
pub(super) fn propose_single_headers(fields: &PairedFields, records: &[&Record], all: &[&Record]) -> Vec<Proposal> {
    let all = if records.len() < ENOUGH_FOR_A_CONSTANT {
        all
    } else {
        records
    };
    let names = BTreeSet::from_iter(
        records
            .iter()
            .flat_map(|record| &record.headers)
            .map(|header| &*header.name),
    );
    let propose = |name: &str| {
        let value_in = |record: &&Record| {
            record
                .headers
                .iter()
                .rfind(|header| *header.name == *name)?
                .value
                .clone()
        };
        let (path, wanted) = (
            ["additional_headers", name],
            Vec::from_iter(records.iter().map(value_in)),
        );
        if let Some((field, form)) = fields.find_source(name, &wanted) {
            return Some(Proposal::from_field(&path, field, form));
        }
        if let Some(field) = fields
            .candidates_for(name, &wanted)
            .into_iter()
            .find(|field| field.has_times(&wanted))
        {
            let proposal = Proposal {
                wins_tie: true,
                ..Proposal::from_field(&path, field, FieldForm::Text)
            };
            return Some(proposal.set(&["column_formats", "times"], YamlNode::text("isostring")));
        }
        let text = str::from_utf8(wanted.first()?.as_ref()?)
            .ok()
            .filter(|text| may_be_constant(name, text))?;
        let is_constant = all.len() > 1 && all.iter().all(|record| value_in(record) == wanted[0]);
        let mut proposal = is_constant.then(Proposal::default)?;
        let node = if may_be_secret(name, text) {
            YamlNode::text(format_placeholder(&proposal.hide_constant(name, text)))
        } else {
            text_node_with_dollars_escaped(text)
        };
        Some(proposal.set(&path, None).set(&["fixed_headers", name], node))
    };
    names.into_iter().take(MOST_HEADERS).filter_map(propose).collect()
}
