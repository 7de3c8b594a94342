//! Rewrites the URIs and patterns that registries accept, but that the validator refuses.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use reqwest::Url;
use serde_json::Value;

use super::BASE_URI;

const DRAFT_7_URI: &str = "http://json-schema.org/draft-07/schema#";
#[rustfmt::skip]
const FORBIDDEN_IN_URI: &AsciiSet = &CONTROLS
    .add(b' ').add(b'"').add(b'<').add(b'>').add(b'[').add(b']')
    .add(b'{').add(b'}').add(b'|').add(b'^').add(b'`').add(b'\\');

/// How far a schema and its references are rewritten before they are compiled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JsonSchemaRepair {
    Nothing,
    Spelling,
    /// Also takes draft 7 if `$schema` is missing, as Confluent's Java library does.
    SpellingAndDraft,
}

impl JsonSchemaRepair {
    pub(super) fn repair_document(self, document: &mut Value, found_at: &Url) {
        if self != Self::Nothing {
            repair_subschemas(document, found_at);
        }
        if let (Self::SpellingAndDraft, Value::Object(keywords)) = (self, document) {
            keywords.entry("$schema").or_insert(DRAFT_7_URI.into());
        }
    }

    pub(super) fn repair_reference_name(self, name: &str, base: &Url) -> String {
        match self {
            Self::Nothing => name.to_owned(),
            Self::Spelling | Self::SpellingAndDraft => repair_uri(name, base),
        }
    }
}

/// serde_json limits the nesting, and with it this recursion.
fn repair_subschemas(schema: &mut Value, base: &Url) {
    let keywords = match schema {
        Value::Object(keywords) => keywords,
        Value::Array(schemas) => return schemas.iter_mut().for_each(|item| repair_subschemas(item, base)),
        _ => return,
    };
    let mut base = base.clone();
    let id_keyword = if keywords.contains_key("$id") { "$id" } else { "id" };
    if let Some(Value::String(id)) = keywords.get_mut(id_keyword) {
        *id = repair_uri(id, &base);
        base = Url::parse(id).unwrap_or(base);
    }
    if let Some(Value::Object(by_pattern)) = keywords.get_mut("patternProperties") {
        let entries = std::mem::take(by_pattern).into_iter();
        by_pattern.extend(entries.map(|(pattern, schema)| (escape_hyphens_beside_regex_classes(&pattern), schema)));
    }
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("$ref", Value::String(uri)) => *uri = repair_uri(uri, &base),
            ("pattern", Value::String(pattern)) => *pattern = escape_hyphens_beside_regex_classes(pattern),
            // These hold data, which may look like a schema.
            ("const" | "enum" | "default" | "examples", _) => {}
            (
                "properties" | "patternProperties" | "definitions" | "$defs" | "dependencies" | "dependentSchemas",
                Value::Object(by_name),
            ) => by_name.values_mut().for_each(|named| repair_subschemas(named, &base)),
            (_, value) => repair_subschemas(value, &base),
        }
    }
}

/// Escapes the URI, and makes it absolute unless it is only a fragment.
fn repair_uri(text: &str, base: &Url) -> String {
    let escaped = utf8_percent_encode(text, FORBIDDEN_IN_URI).to_string();
    if escaped.is_empty() || escaped.starts_with('#') {
        return escaped;
    }
    match base.join(&escaped) {
        // No relative name can be resolved against a URN, so the URN becomes a path.
        Ok(uri) if uri.cannot_be_a_base() => format!("{BASE_URI}{uri}"),
        Ok(uri) => uri.into(),
        Err(_) => escaped,
    }
}

/// Escapes each hyphen beside a class such as `\w`. In `[\w-.]`, it is a plain character and forms no range.
fn escape_hyphens_beside_regex_classes(pattern: &str) -> String {
    let starts_with_class = |text: &str| matches!(text.as_bytes(), [b'\\', letter, ..] if b"dDsSwW".contains(letter));
    let (mut repaired, mut follows_class) = (String::new(), false);
    let mut characters = pattern.chars();
    while let (rest, Some(character)) = (characters.as_str(), characters.next()) {
        match character {
            '-' if follows_class || starts_with_class(characters.as_str()) => repaired.push_str(r"\x2D"),
            '\\' => repaired.extend(std::iter::once(character).chain(characters.next())),
            _ => repaired.push(character),
        }
        follows_class = starts_with_class(rest);
    }
    repaired
}
