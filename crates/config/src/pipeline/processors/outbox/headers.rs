//! The settings of an `outbox` processor that name headers. Each name is checked against the names that were read before.

use std::collections::HashSet;

use super::field_source::{FieldSource, field_source_parser};
use crate::document::NodeValue;
use crate::key::{
    ConfigValueParser, Section, free_form_mapping_with_reader, is_text, keys, list, mapping, non_empty_text, text,
};
use crate::pipeline::template::template_parser;
use crate::pipeline::{CrossKeyCheckState, OutboxColumns};
use crate::reader::{ConfigField, ConfigReader, KeyLocation, ReadResult};
use crate::syntax::template::{FieldConversion, ROW_ORIGIN_FIELDS, Template};

keys! {
    /// The names of the headers that carry an event's standard fields. `None` omits that header.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct HeaderNames from HeaderNameKeys {
        /// The header with the event id.
        event_id: Option<String> = header_name_parser().with_default("df-event-id"),
        /// The header with the aggregate type.
        aggregate_type: Option<String> = header_name_parser().with_default("df-aggregate-type"),
        /// The header with the aggregate id.
        aggregate_id: Option<String> = header_name_parser().with_default("df-aggregate-id"),
        /// The header with the event type.
        event_type: Option<String> = header_name_parser().with_default("df-event-type"),
    }
}

impl HeaderNames {
    /// Returns the names of the headers that are enabled.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let all = [
            &self.event_id,
            &self.aggregate_type,
            &self.aggregate_id,
            &self.event_type,
        ];
        all.into_iter().flatten().map(String::as_str)
    }
}

/// The source of a header in `additional_headers`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdditionalHeader {
    Field(FieldSource),
    Template(Template),
}

impl AdditionalHeader {
    pub fn field(&self) -> Option<&FieldSource> {
        match self {
            Self::Field(field) => Some(field),
            Self::Template(_) => None,
        }
    }
}

impl From<String> for AdditionalHeader {
    fn from(name: String) -> Self {
        Self::Field(name.into())
    }
}

keys! {
    struct HeaderTemplateKeys {
        /// The header's text, with fields of the event.
        template: Template = template_parser().required(),
    }
}

/// The header that lets consumers detect an event that they have already processed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyConfig {
    /// The name of the idempotency header. No other header has this name.
    pub header: String,
    pub key: IdempotencyKey,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdempotencyKey {
    /// The idempotency key is the value of this event field.
    Column(String),
    /// The idempotency key is the hex SHA-256 of the rendered parts, joined by the separator.
    Sha256 { parts: Vec<Template>, separator: String },
}

impl IdempotencyKey {
    /// Returns the event fields that the idempotency key is built from.
    pub fn input_fields(&self) -> impl Iterator<Item = &String> {
        let (column, parts) = match self {
            Self::Column(name) => (Some(name), &[][..]),
            Self::Sha256 { parts, .. } => (None, &parts[..]),
        };
        let of_parts = parts.iter().flat_map(Template::fields);
        let of_parts = of_parts.filter(|path| !ROW_ORIGIN_FIELDS.contains(&path.join(".").as_str()));
        column.into_iter().chain(of_parts.filter_map(|path| path.first()))
    }
}

keys! {
    struct IdempotencyKeys {
        /// Adds a header for deduplication, from one field or a hash. It is left out if a field has no text.
        idempotency_key: Option<IdempotencyKey> = idempotency_key_parser().optional(),
        /// The name of that header.
        idempotency_header: String = non_empty_text().with_default("idempotency-key"),
    }
}

keys! {
    struct HashKeys {
        /// The texts whose SHA-256, in hexadecimal digits, is the value.
        sha256: Vec<Template> = list("list of templates", template_parser()).reject_empty_list("at least one template").required(),
        /// The separator between the texts.
        separator: String = text().with_default("|"),
    }
}

const OF_TRACE: &str = "`columns.trace` sets this header: expected another name";
const OF_DEAD_LETTER: &str =
    "header names that begin with `tailpost-dlq-` are reserved for dead letters: choose another name";
const OF_PROCESSOR: &str = "tailpost sets this header itself: expected another name";

pub(super) fn reserve_trace_headers(facts: &mut CrossKeyCheckState) {
    facts
        .taken_headers
        .extend(OutboxColumns::TRACE_HEADERS.map(|name| (name.to_owned(), OF_TRACE)));
}

/// Records the header names that the key at `at` adds to each record.
fn reserve_header_names<'a>(
    facts: &mut CrossKeyCheckState,
    at: &KeyLocation,
    names: impl IntoIterator<Item = &'a str>,
) {
    for name in names {
        facts.taken_headers.push((name.to_owned(), OF_PROCESSOR));
        facts.headers.push((name.to_owned(), at.clone()));
    }
}

/// Returns the error message for a header name that is not available, or `None` if the name is free.
fn header_conflict_message(facts: &CrossKeyCheckState, name: &str) -> Option<&'static str> {
    let taken = facts.taken_headers.iter().find(|(taken, _)| taken == name);
    let message = taken.map(|(_, message)| *message);
    message.or(name.starts_with("tailpost-dlq-").then_some(OF_DEAD_LETTER))
}

pub(super) fn header_names_parser() -> ConfigValueParser<HeaderNames> {
    mapping(HeaderNameKeys::section().map_to_settings()).and_then(|reader, field, names| {
        let distinct: HashSet<&str> = names.iter().collect();
        if distinct.len() < names.iter().count() {
            return Err(reader.refuse_value(
                field,
                "two headers have the same name: give each header its own name, or null",
            ));
        }
        reserve_header_names(&mut reader.facts, field, names.iter());
        Ok(names)
    })
}

/// The name of a standard header. A null disables that header.
fn header_name_parser() -> ConfigValueParser<Option<String>> {
    let name = non_empty_text().and_then(
        |reader, field, name| match header_conflict_message(&reader.facts, &name) {
            Some(message) => Err(reader.refuse_value(field, message)),
            None => Ok(Some(name)),
        },
    );
    name.or_null(None)
}

impl Default for HeaderNames {
    fn default() -> Self {
        HeaderNameKeys::section().map_to_settings().into_default_settings()
    }
}

pub(super) fn additional_headers_parser() -> ConfigValueParser<Vec<(String, AdditionalHeader)>> {
    let template = HeaderTemplateKeys::section().and_then(|_, _, keys| {
        let template = keys.template.value?.with_conversions_where(FieldConversion::is_time);
        Ok(AdditionalHeader::Template(template))
    });
    let field = field_source_parser().map(AdditionalHeader::Field);
    header_mapping_parser("`{header: column}`", field.or(mapping(template), has_template_key))
}

fn has_template_key(value: &NodeValue) -> bool {
    let is_template = |key: &NodeValue| matches!(key, NodeValue::Text(name) if name == "template");
    matches!(value, NodeValue::Mapping(pairs) if pairs.iter().any(|(key, _)| is_template(&key.value)))
}

pub(super) fn fixed_headers_parser() -> ConfigValueParser<Vec<(String, String)>> {
    header_mapping_parser("`{header: text}`", text())
}

fn header_mapping_parser<T: 'static>(
    type_name: &'static str,
    values: ConfigValueParser<T>,
) -> ConfigValueParser<Vec<(String, T)>> {
    let headers = free_form_mapping_with_reader(type_name, values, |reader, field, name, values| {
        let value = values.read(reader, field);
        let empty = name.is_empty().then_some("expected a header name that is not empty");
        match empty.or(header_conflict_message(&reader.facts, name)) {
            Some(message) => Err(reader.refuse_key(field, message)),
            None => Ok((name.to_owned(), value?)),
        }
    });
    headers.and_then(|reader, field, headers| {
        reserve_header_names(&mut reader.facts, field, headers.iter().map(|(name, _)| name.as_str()));
        Ok(headers)
    })
}

pub(super) fn idempotency_section() -> Section<Option<IdempotencyConfig>> {
    IdempotencyKeys::section().and_then(build_idempotency_config)
}

fn build_idempotency_config(
    reader: &mut ConfigReader<'_>,
    _: &ConfigField<'_>,
    keys: IdempotencyKeys,
) -> ReadResult<Option<IdempotencyConfig>> {
    let (key, mut header) = (keys.idempotency_key, keys.idempotency_header);
    header.reject_if_set_but_not_allowed(key.is_set(), reader, "has no effect without `idempotency_key`");
    let at = header.location().or(key.location()).cloned();
    let (Some(key), header, Some(at)) = (key.value?, header.value?, at) else {
        return Ok(None);
    };
    if header_conflict_message(&reader.facts, &header).is_some() {
        let message = format!("another header is called `{header}`: set `idempotency_header` to a different name");
        return Err(reader.refuse_value(&at, message));
    }
    reserve_header_names(&mut reader.facts, &at, [header.as_str()]);
    Ok(Some(IdempotencyConfig { header, key }))
}

/// A field name, or a mapping with the templates to hash.
fn idempotency_key_parser() -> ConfigValueParser<IdempotencyKey> {
    let hash = HashKeys::section().and_then(|_, _, keys| {
        let (parts, separator) = (keys.sha256.value?, keys.separator.value?);
        Ok(IdempotencyKey::Sha256 { parts, separator })
    });
    non_empty_text()
        .map(IdempotencyKey::Column)
        .or(mapping(hash), |value| !is_text(value))
}
