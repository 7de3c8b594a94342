//! Guesses the `payload_template` of a poller that puts the payload into a JSON object of its own.

use std::cmp::Reverse;
use std::collections::HashSet;

use bytes::Bytes;
use serde_json::Value;
use tailpost_base::config::pipeline::FieldForm;
use tailpost_base::config::syntax::template::FieldConversion;
use tailpost_base::json;
use tailpost_base::model::record::Record;
use tailpost_engine::readers::comparison::record_difference::is_same_json;

use super::fields::{PairedField, PairedFields, may_be_constant, may_be_secret, mostly_agree};
use super::proposals::Proposal;

const DEEPEST_WRAPPER: usize = 4;
/// An object can have made-up names.
const MOST_MEMBERS: usize = 100;

/// `None` unless one member has a whole JSON column. A template of a payload's single members would fail for other events.
pub(super) fn propose_wrapper(fields: &PairedFields, records: &[&Record]) -> Option<Proposal> {
    let values: Vec<&str> = records
        .iter()
        .map(|record| str::from_utf8(record.value.as_ref()?).ok())
        .collect::<Option<_>>()?;
    let mut search = WrapperSearch {
        fields,
        has_spaces: values.first()?.split_once("\":")?.1.starts_with(' '),
        has_payload: false,
        proposal: Proposal::default(),
    };
    let template = search
        .explain_value("", &values, FieldConversion::Json, 0)
        .filter(|_| search.has_payload)?;
    Some(Proposal {
        // A template for the payload alone would turn tombstones into `null`, so it must remove a difference.
        wins_tie: template.starts_with('{'),
        payload_template: Some(template),
        ..search.proposal
    })
}

struct WrapperSearch<'f> {
    fields: &'f PairedFields,
    /// Whether the poller writes a space after each colon and comma, as Python does.
    has_spaces: bool,
    has_payload: bool,
    proposal: Proposal,
}

impl WrapperSearch<'_> {
    /// The template for a member that has these JSON texts in the paired records.
    fn explain_value(&mut self, name: &str, written: &[&str], form: FieldConversion, depth: usize) -> Option<String> {
        let values: Vec<Value> = written
            .iter()
            .map(|text| serde_json::from_str(text).ok())
            .collect::<Option<_>>()?;
        (self.explain_by_field(name, &values, form))
            .or_else(|| self.explain_object(written, depth))
            .or_else(|| self.explain_constant(name, written, &values[0]))
    }

    fn explain_by_field(&mut self, name: &str, values: &[Value], form: FieldConversion) -> Option<String> {
        let fields = self.fields;
        let candidates = fields.candidates_for(name, values);
        let find = |fits: &dyn Fn(&PairedField) -> bool| candidates.iter().copied().find(|field| fits(field));
        let texts = Vec::from_iter(
            values
                .iter()
                .map(|value| value.as_str().map(|text| Bytes::from(text.to_owned()))),
        );
        let has_values = |field: &PairedField| {
            mostly_agree(field.values.iter().zip(values).map(|(ours, theirs)| {
                let ours = ours.as_ref().unwrap_or(&Value::Null);
                (!ours.is_null() || !theirs.is_null()).then(|| is_same_json(ours, theirs, Value::is_null))
            }))
        };
        let has_texts = |field: &PairedField| {
            mostly_agree(
                texts
                    .iter()
                    .enumerate()
                    .map(|(pair, text)| Some(text.is_some() && field.render(pair, FieldForm::Text) == *text)),
            )
        };
        let (template, used) = if let Some(field) = find(&has_values) {
            if form == FieldConversion::Json && field.values.contains(&None) {
                self.proposal.doubts.push(format!(
                    "The value's member `{name}` is null if a row lacks `{}`.",
                    field.path
                ));
            }
            let keeps_spaces =
                form == FieldConversion::Json && self.has_spaces && field.is_json_column && field.has_documents();
            (
                format!("${{{}{}}}", if keeps_spaces { "" } else { form.prefix() }, field.path),
                vec![field],
            )
        } else if let Some(field) = find(&has_texts) {
            (format!("\"${{{}}}\"", field.path), vec![field])
        } else if let Some(field) = find(&|field| field.has_times(&texts)) {
            self.proposal.doubts.push(format!(
                "The value's member `{name}` has the time of `{}`. tailpost writes it in UTC and without trailing zeros, as in \
                 2026-01-02T03:04:05.6Z. A consumer that reads ISO 8601 accepts that.",
                field.path
            ));
            (format!("${{time:{}}}", field.path), vec![field])
        } else {
            let (template, used) = fields
                .find_template(&texts)
                .filter(|(template, _)| !template.contains(['"', '\\']))?;
            (format!("\"{template}\""), used)
        };
        self.has_payload |= used.iter().any(|field| field.is_column() && field.has_documents());
        self.proposal
            .columns
            .extend(used.iter().map(|field| field.column().to_owned()));
        Some(template)
    }

    /// The members keep their order in the fullest object. A member without an explanation is left out.
    fn explain_object(&mut self, written: &[&str], depth: usize) -> Option<String> {
        let list_names = |object: &&str| {
            let mut names = Vec::new();
            json::for_each_member(object, |name, _| names.extend(name.decoded_text().map(String::from))).ok()?;
            Some(names)
        };
        let mut objects = Vec::from_iter(written.iter().filter_map(list_names));
        if objects.is_empty() || depth == DEEPEST_WRAPPER {
            return None;
        }
        objects.sort_by_key(|names| Reverse(names.len()));
        let mut seen = HashSet::new();
        let names = objects.iter().flatten().filter(|name| seen.insert(*name));
        let space = if self.has_spaces { " " } else { "" };
        let mut members = Vec::new();
        for name in names.take(MOST_MEMBERS) {
            let values = Vec::from_iter(
                written
                    .iter()
                    .map(|object| json::find_member(object, name).unwrap_or("null")),
            );
            let form = if objects.iter().all(|names| names.contains(name)) {
                FieldConversion::Json
            } else {
                FieldConversion::Optional
            };
            match self.explain_value(name, &values, form, depth + 1) {
                Some(value) => members.push(format!(
                    "{}:{space}{value}",
                    Value::from(&**name).to_string().replace('$', "$$")
                )),
                None => self.proposal.doubts.push(format!(
                    "No column has the value's member `{name}`, so `payload_template` leaves it out."
                )),
            }
        }
        Some(format!("{{{}}}", members.join(&format!(",{space}"))))
    }

    fn explain_constant(&mut self, name: &str, written: &[&str], value: &Value) -> Option<String> {
        let text = written[0].trim_matches('"');
        if written.len() < 2 || written.iter().any(|other| *other != written[0]) || !may_be_constant(name, text) {
            return None;
        }
        if value.is_null() || !may_be_secret(name, text) {
            return Some(written[0].replace('$', "$$"));
        }
        let quote = if value.is_string() { "\"" } else { "" };
        Some(format!(
            "{quote}${{env:{}}}{quote}",
            self.proposal.hide_constant(name, text)
        ))
    }
}
