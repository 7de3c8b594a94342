//! Guesses the `payload_template` of a poller that puts the payload, or its members, into a JSON object of its own.

use std::cmp::Reverse;
use std::collections::HashSet;

use bytes::Bytes;
use serde_json::Value;
use tailpost_config::syntax::template::FieldConversion;
use tailpost_core::record::Record;
use tailpost_json as json;

use super::constants::{may_be_constant, may_be_secret};
use super::fields::{PairedField, PairedFields, SampledValue};
use super::part::{FoundTemplate, SampledPart};
use super::proposals::{Examples, Proposal};
use crate::placeholder::format_placeholder;

const DEEPEST_WRAPPER: usize = 4;
/// An object can have made-up names.
const MAX_MEMBERS: usize = 100;
/// A poller sends most rows within this time.
const SENDING_SECONDS: i64 = 86_400;

/// `None` unless the value has a whole JSON column. A template of a payload's single members would fail for other events.
pub(super) fn propose_wrapper(examples: &Examples<'_>) -> Option<Proposal> {
    let parse = |record: &&Record| SampledValue::parse(record.value.as_ref()?);
    let values: Vec<_> = examples.records.iter().map(parse).collect::<Option<_>>()?;
    let first = str::from_utf8(values.first()?.text()?).ok()?;
    let mut search = WrapperSearch {
        fields: &examples.fields,
        has_spaces: first.split_once("\":")?.1.starts_with(' '),
        has_payload: false,
        proposal: Proposal::default(),
    };
    let others = Vec::from_iter(examples.others.iter().filter_map(parse));
    let template = search
        .explain_value("", &values, &others, 0)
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
    /// The template for a member that has these values in the paired records, and `others` in those without a row.
    fn explain_value(
        &mut self,
        name: &str,
        values: &[SampledValue],
        others: &[SampledValue],
        depth: usize,
    ) -> Option<String> {
        let part = SampledPart {
            fields: self.fields,
            name,
            wanted: values.iter().map(|value| value.text().cloned()).collect(),
            others: others.iter().filter_map(SampledValue::text).cloned().collect(),
        };
        let is_optional = values
            .iter()
            .chain(others)
            .any(|value| matches!(value, SampledValue::Absent));
        let (template, used) = match self.explain_by_fields(&part, values, is_optional) {
            Some(found) => found,
            None => match self.explain_object(values, others, depth) {
                Some(object) => return Some(object),
                None => (self.explain_constant(&part, values)?, Vec::new()),
            },
        };
        let claim = part.explain_lack_of_proof(template.trim_matches('"'), &used);
        self.proposal
            .unproved
            .extend(claim.map(|claim| format!("the value's member `{name}` {claim}")));
        self.has_payload |= used.iter().any(|field| field.is_column() && field.has_documents());
        self.proposal
            .columns
            .extend(used.iter().map(|field| field.column().to_owned()));
        Some(template)
    }

    fn explain_by_fields<'p>(
        &mut self,
        part: &SampledPart<'p>,
        values: &[SampledValue],
        is_optional: bool,
    ) -> Option<FoundTemplate<'p>> {
        let name = part.name;
        let has_only_strings = !values.iter().any(|value| matches!(value, SampledValue::Json(..)));
        if let Some((field, is_string)) = find_whole_field(part, values, has_only_strings) {
            if !is_optional && field.values.iter().any(|value| matches!(value, SampledValue::Absent)) {
                self.proposal.warnings.push(format!(
                    "The value's member `{name}` is null if a row lacks `{}`.",
                    field.path
                ));
            }
            let conversion = match (is_string, is_optional) {
                (true, true) => FieldConversion::OptionalString,
                (true, false) => FieldConversion::String,
                (false, true) => FieldConversion::Optional,
                (false, false) if values.iter().any(is_document_with_spaces) => FieldConversion::Stored,
                (false, false) => FieldConversion::Json,
            };
            return Some((
                format_placeholder(&[conversion.prefix(), &field.path].concat()),
                vec![field],
            ));
        }
        if !has_only_strings {
            return None;
        }
        if let Some((template, used)) = part.find_time(SENDING_SECONDS) {
            let path = &used[0].path;
            self.proposal.warnings.push(match part.find_time(1) {
                Some(_) => format!(
                    "The value's member `{name}` has the time of `{path}`, which tailpost writes in UTC and with a Z, as in \
                     2026-01-02T03:04:05.6Z."
                ),
                None => format!("The value's member `{name}` has a time that no column of a new row has, so it gets that of `{path}`."),
            });
            return Some((template, used));
        }
        let (template, used) = part
            .find_template()
            .filter(|(template, _)| !template.contains(['"', '\\']))?;
        Some((format!("\"{template}\""), used))
    }

    /// The members keep their order in the fullest object. A member without an explanation is left out.
    fn explain_object(&mut self, values: &[SampledValue], others: &[SampledValue], depth: usize) -> Option<String> {
        let mut objects = Vec::from_iter(values.iter().map(|value| value.members().unwrap_or_default()));
        let mut spliced = self.take_spliced_column(&mut objects);
        // The other records have members of their own payloads.
        let others = if spliced.is_some() { &[] } else { others };
        let example = objects
            .iter()
            .find(|members| !members.is_empty())
            .filter(|_| depth < DEEPEST_WRAPPER)?;
        // An object that lacks half of the members is another producer's.
        let others = Vec::from_iter(others.iter().filter_map(SampledValue::members).filter(|other| {
            2 * example
                .iter()
                .filter(|(name, _)| find_member(other, name).is_some())
                .count()
                > example.len()
        }));
        let mut fullest_first = Vec::from_iter(objects.iter().chain(&others));
        fullest_first.sort_by_key(|members| Reverse(members.len()));
        let mut seen = HashSet::new();
        let names = fullest_first
            .into_iter()
            .flatten()
            .map(|(name, _)| name)
            .filter(|name| seen.insert(*name));
        let space = if self.has_spaces { " " } else { "" };
        let mut members = Vec::new();
        for (at, name) in names.take(MAX_MEMBERS).enumerate() {
            members.extend(
                spliced
                    .take_if(|(place, _)| *place == at)
                    .map(|(_, placeholder)| placeholder),
            );
            let [values, others] = [&objects, &others].map(|objects| {
                let values = objects
                    .iter()
                    .map(|object| SampledValue::parse(find_member(object, name)?));
                Vec::from_iter(values.map(|value| value.unwrap_or(SampledValue::Absent)))
            });
            match self.explain_value(name, &values, &others, depth + 1) {
                Some(value) => members.push(format!(
                    "{}:{space}{value}",
                    Value::from(&**name).to_string().replace('$', "$$")
                )),
                None if values.iter().all(|value| matches!(value, SampledValue::Absent)) => {
                    self.proposal.unproved.push(format!(
                        "the value has no member `{name}`, but other records of the topic have it"
                    ))
                }
                None => self.proposal.warnings.push(format!(
                    "No column has the value's member `{name}`, so `payload_template` leaves it out."
                )),
            }
        }
        members.extend(spliced.map(|(_, placeholder)| placeholder));
        Some(format!("{{{}}}", members.join(&format!(",{space}"))))
    }

    /// Finds a column whose members all objects have beside some others, and takes those members out. Returns the
    /// number of members before them, and the column's placeholder.
    fn take_spliced_column(&mut self, objects: &mut [Vec<(String, Bytes)>]) -> Option<(usize, String)> {
        let has_member = |object: &[(String, Bytes)], (name, json): &(String, Bytes)| {
            let [ours, theirs] = [Some(json), find_member(object, name)].map(|json| json.and_then(SampledValue::parse));
            ours.zip(theirs)
                .is_some_and(|(ours, theirs)| ours.has_content_of(&theirs) != Some(false))
        };
        let (field, own) = self
            .fields
            .all()
            .filter(|field| field.is_column() && field.is_sent)
            .find_map(|field| {
                let own: Vec<_> = field.values.iter().map(SampledValue::members).collect::<Option<_>>()?;
                let pairs = || own.iter().zip(&*objects);
                let fits = pairs().all(|(own, object)| own.iter().all(|member| has_member(object, member)))
                    && pairs().any(|(own, object)| (1..object.len()).contains(&own.len()));
                fits.then_some((field, own))
            })?;
        let is_own = |own: &[(String, Bytes)], name: &str| find_member(own, name).is_some();
        let mut places = own
            .iter()
            .zip(&*objects)
            .filter_map(|(own, object)| object.iter().position(|(name, _)| is_own(own, name)));
        let place = places.next()?;
        own.iter()
            .zip(objects)
            .for_each(|(own, object)| object.retain(|(name, _)| !is_own(own, name)));
        self.has_payload = true;
        self.proposal.columns.extend([field.path.clone()]);
        Some((
            place,
            format_placeholder(&[FieldConversion::Members.prefix(), &field.path].concat()),
        ))
    }

    fn explain_constant(&mut self, part: &SampledPart<'_>, values: &[SampledValue]) -> Option<String> {
        let (written, quote) = match values.first().filter(|_| part.may_be_frozen())? {
            SampledValue::Absent => return None,
            SampledValue::Null => return Some("null".to_owned()),
            SampledValue::Text(text) => (Value::from(str::from_utf8(text).ok()?).to_string(), "\""),
            SampledValue::Json(json, _) => (str::from_utf8(json).ok()?.to_owned(), ""),
        };
        let text = written
            .strip_prefix(quote)?
            .strip_suffix(quote)
            .filter(|text| may_be_constant(part.name, text))?;
        if !may_be_secret(part.name, text) {
            return Some(written.replace('$', "$$"));
        }
        Some(format!(
            "{quote}${{env:{}}}{quote}",
            self.proposal.hide_constant(part.name, text)
        ))
    }
}

/// The field that a member has, and whether the member has it as a string.
///
/// A text column gives a string whatever its later values look like, unless the records show that the poller parses it.
fn find_whole_field<'p>(
    part: &SampledPart<'p>,
    values: &[SampledValue],
    has_only_strings: bool,
) -> Option<(&'p PairedField, bool)> {
    if part.wanted.iter().all(Option::is_none) {
        return part
            .fields
            .find_unset_column(part.name)
            .map(|field| (field, field.is_text));
    }
    let choices = part
        .candidates()
        .into_iter()
        .flat_map(|field| [(field, !field.is_json), (field, field.is_json)]);
    part.find_best(
        choices.filter(|(_, is_string)| has_only_strings || !is_string),
        |(field, is_string), pair| {
            let ours = &field.values[pair];
            if *is_string {
                part.has_text(pair, ours.text().map(|text| &text[..]))
            } else {
                ours.has_content_of(&values[pair])
            }
        },
    )
}

fn find_member<'m>(members: &'m [(String, Bytes)], name: &str) -> Option<&'m Bytes> {
    members.iter().rfind(|(found, _)| found == name).map(|(_, json)| json)
}

fn is_document_with_spaces(value: &SampledValue) -> bool {
    let written = value
        .text()
        .filter(|_| value.is_document())
        .and_then(|json| str::from_utf8(json).ok());
    written.is_some_and(|written| {
        json::compact(written, Default::default()).is_some_and(|compact| compact.len() < written.len())
    })
}
