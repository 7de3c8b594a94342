//! Generates the JSON Schema of the pipeline file, for editors.
//!
//! The schema accepts every file that tailpost accepts. It rejects mistakes that are visible in a single key: unknown
//! or missing keys, wrong types and unknown words. Rules that span several keys are left to `tailpost validate`.

use serde_json::{Map, Value, json};

use crate::key::description::{
    FreeFormMapping, KeyDescription, ListDescription, StringFormat, TaggedMapping, ValueDescription,
    VariantDescription, WhenAbsent,
};
use crate::pipeline;

/// Returns the JSON Schema (draft 2020-12) of a pipeline file.
pub fn json_schema() -> Value {
    let mut schema = mapping_schema(&pipeline::describe_pipeline_file_keys());
    let own = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "$id": "urn:tailpost:pipeline-file:v1",
        "title": "Pipeline file of tailpost",
        "description": "Describes one pipeline, which relays events from the log of PostgreSQL, MySQL, MariaDB or MongoDB to \
                        its sinks.",
        "$defs": {
            "placeholder": {
                "description": "A value from an environment variable or a file: ${NAME}, ${NAME:-default} or \
                    ${file:/path}.",
                "type": "string",
                "pattern": r"\$\{[^}]+\}",
            },
        },
    });
    if let Value::Object(own) = own {
        schema.extend(own);
    }
    Value::Object(schema)
}

pub(super) const WITHOUT_EFFECT: &str = "Has no effect.";

/// Lists the names of a mapping's keys, without the keys that only DeltaForge files have.
fn format_key_names(keys: &[KeyDescription]) -> String {
    let own = keys.iter().filter(|key| !key.is_deltaforge_only());
    let mut names: Vec<String> = own.map(|key| format!("`{}`", key.name)).collect();
    names.dedup();
    names.join(", ")
}

fn into_object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

/// Builds the JSON Schema of a mapping that has these keys and no others.
fn mapping_schema(keys: &[KeyDescription]) -> Map<String, Value> {
    let mut schema_of_mapping = into_object(json!({
        "type": "object",
        "properties": property_schemas(keys),
        "additionalProperties": false,
    }));
    let mut required: Vec<&str> = keys
        .iter()
        .filter(|key| key.is_required())
        .map(|key| key.name)
        .collect();
    if keys.iter().any(|key| key.name == "dsn_secret") {
        required.retain(|name| *name != "dsn");
        schema_of_mapping.insert("if".to_owned(), json!({"required": ["dsn_secret"]}));
        schema_of_mapping.insert("else".to_owned(), json!({"required": ["dsn"]}));
    }
    if !required.is_empty() {
        schema_of_mapping.insert("required".to_owned(), required.into());
    }
    schema_of_mapping
}

/// Builds the JSON Schema of each key. A key that has another meaning in DeltaForge files accepts the values of both
/// formats.
fn property_schemas(keys: &[KeyDescription]) -> Map<String, Value> {
    let mut properties = Map::new();
    for key in keys {
        let property = match properties.remove(key.name) {
            None => property_schema(key),
            Some(other) => {
                let (own, theirs) = if key.is_deltaforge_only() {
                    (other, property_schema(key))
                } else {
                    (property_schema(key), other)
                };
                json!({"description": own["description"], "anyOf": [own, theirs]})
            }
        };
        properties.insert(key.name.to_owned(), property);
    }
    properties
}

fn property_schema(key: &KeyDescription) -> Value {
    let mut schema = value_schema(&key.takes);
    let mut description = match (key.meaning, &key.takes) {
        ("", _) if key.is_deltaforge_only() => WITHOUT_EFFECT.to_owned(),
        ("", ValueDescription::Mapping(keys)) => format!("A mapping with the keys {}.", format_key_names(keys)),
        (meaning, _) => strip_markdown_links(meaning),
    };
    // JSON Schema cannot express the range of a duration or size string, so add the range to the description.
    if let ValueDescription::Duration(_) | ValueDescription::Size(_) = key.takes {
        description = format!("{description} Expects a {}.", key.takes.describe_in_markdown());
    }
    match &key.absent {
        WhenAbsent::Value(value) => {
            schema.insert("default".to_owned(), value.clone());
        }
        WhenAbsent::Words(words) => description = format!("{description} Default: {}.", strip_markdown_links(words)),
        WhenAbsent::Refused | WhenAbsent::Nothing => {}
    }
    schema.insert("description".to_owned(), description.into());
    if key.is_deltaforge_only() {
        let effect = match key.meaning {
            "" => WITHOUT_EFFECT,
            meaning => meaning,
        };
        schema.insert("deprecated".to_owned(), true.into());
        // `deprecationMessage` is not standard JSON Schema, but it makes editors stop suggesting the key.
        let message = format!("Only for apiVersion deltaforge/v1. {effect}");
        schema.insert("deprecationMessage".to_owned(), message.into());
    }
    Value::Object(schema)
}

fn value_schema(takes: &ValueDescription) -> Map<String, Value> {
    let kinds = takes.alternatives();
    let mut schemas: Vec<Value> = kinds
        .iter()
        .map(|kind| Value::Object(value_type_schema(kind)))
        .collect();
    if kinds.iter().any(|kind| needs_placeholder_schema(kind)) {
        schemas.push(json!({"$ref": "#/$defs/placeholder"}));
    }
    match schemas.len() {
        1 => into_object(schemas.remove(0)),
        _ => into_object(json!({"anyOf": schemas})),
    }
}

/// Whether the JSON Schema of this type would reject a `${...}` placeholder, and so needs an alternative that allows
/// it.
fn needs_placeholder_schema(kind: &ValueDescription) -> bool {
    match kind {
        ValueDescription::Text(StringFormat::Like(..))
        | ValueDescription::Boolean
        | ValueDescription::Integer(_)
        | ValueDescription::Number(_)
        | ValueDescription::Duration(_)
        | ValueDescription::Size(_)
        | ValueDescription::Word(_) => true,
        ValueDescription::Text(StringFormat::Any | StringFormat::Filled)
        | ValueDescription::Template
        | ValueDescription::Null
        | ValueDescription::List(_)
        | ValueDescription::Mapping(_)
        | ValueDescription::Tagged(_)
        | ValueDescription::Open(_)
        | ValueDescription::Either(_)
        | ValueDescription::Anything => false,
    }
}

fn value_type_schema(kind: &ValueDescription) -> Map<String, Value> {
    into_object(match kind {
        ValueDescription::Text(StringFormat::Any) | ValueDescription::Template => json!({"type": "string"}),
        ValueDescription::Text(StringFormat::Filled) => json!({"type": "string", "minLength": 1}),
        ValueDescription::Text(StringFormat::Like(_, pattern)) => json!({"type": "string", "pattern": pattern}),
        ValueDescription::Boolean => json!({"type": "boolean"}),
        ValueDescription::Null => json!({"type": "null"}),
        ValueDescription::Integer(range) if *range == (i64::MIN..=i64::MAX) => json!({"type": "integer"}),
        ValueDescription::Integer(range) => {
            json!({"type": "integer", "minimum": range.start(), "maximum": range.end()})
        }
        ValueDescription::Number(range) if *range.start() == f64::MIN_POSITIVE => {
            json!({"type": "number", "exclusiveMinimum": 0, "maximum": range.end()})
        }
        ValueDescription::Number(range) if *range == (f64::MIN..=f64::MAX) => json!({"type": "number"}),
        ValueDescription::Number(range) => json!({"type": "number", "minimum": range.start(), "maximum": range.end()}),
        ValueDescription::Duration(_) => json!({"type": "string", "pattern": "^[0-9]+(ms|s|m|h|d)$"}),
        ValueDescription::Size(range) => json!({"anyOf": [
            {"type": "integer", "minimum": range.start(), "maximum": range.end()},
            {"type": "string", "pattern": "^[0-9]+(B|KiB|MiB|GiB|KB|MB|GB)?$"},
        ]}),
        ValueDescription::Word(words) => json!({"enum": words}),
        ValueDescription::List(list) => return list_schema(list),
        ValueDescription::Mapping(keys) => return mapping_schema(keys),
        ValueDescription::Tagged(tagged) => return tagged_mapping_schema(tagged),
        ValueDescription::Open(open) => return free_form_mapping_schema(open),
        ValueDescription::Either(_) => return value_schema(kind),
        ValueDescription::Anything => json!({}),
    })
}

fn list_schema(list: &ListDescription) -> Map<String, Value> {
    let mut schema_of_list = into_object(json!({"type": "array", "items": value_schema(&list.of)}));
    if *list.count.start() > 0 {
        schema_of_list.insert("minItems".to_owned(), (*list.count.start()).into());
    }
    if *list.count.end() < usize::MAX {
        schema_of_list.insert("maxItems".to_owned(), (*list.count.end()).into());
    }
    schema_of_list
}

/// Builds the JSON Schema of a mapping whose keys depend on `type`. Each variant gets its own schema, so that an editor
/// suggests only that variant's keys and names a wrong key instead of saying that no variant matches.
fn tagged_mapping_schema(tagged: &TaggedMapping) -> Map<String, Value> {
    let type_key = tagged.type_key();
    if let [only] = &tagged.variants[..] {
        return mapping_schema(&variant_keys_with_type(type_key, only));
    }
    let variants: Vec<Value> = tagged
        .variants
        .iter()
        .map(|variant| {
            json!({
                "if": {"properties": {"type": {"enum": variant.words}}, "required": ["type"]},
                "then": mapping_schema(&variant_keys_with_type(type_key.clone(), variant)),
            })
        })
        .collect();
    into_object(json!({
        "type": "object",
        "properties": {"type": property_schema(&type_key)},
        "required": ["type"],
        "allOf": variants,
    }))
}

fn variant_keys_with_type(type_key: KeyDescription, variant: &VariantDescription) -> Vec<KeyDescription> {
    [type_key].into_iter().chain(variant.keys.iter().cloned()).collect()
}

fn free_form_mapping_schema(open: &FreeFormMapping) -> Map<String, Value> {
    let known = property_schemas(&open.known);
    let mut schema_of_mapping =
        into_object(json!({"type": "object", "additionalProperties": value_schema(&open.values)}));
    if !known.is_empty() {
        schema_of_mapping.insert("properties".to_owned(), Value::Object(known));
    }
    schema_of_mapping
}

/// Replaces each Markdown link with its label, because the links do not work in an editor.
fn strip_markdown_links(markdown: &str) -> String {
    let mut text = String::new();
    let mut rest = markdown;
    while let Some((before, link)) = rest.split_once('[') {
        let parts = link
            .split_once("](")
            .and_then(|(label, rest)| Some((label, rest.split_once(')')?.1)));
        text.push_str(before);
        match parts {
            // A bracket in the label means that the first `[` did not start this link. That `[` is kept as text.
            Some((label, after)) if !label.contains(['[', ']']) => {
                text.push_str(label);
                rest = after;
            }
            _ => {
                text.push('[');
                rest = link;
            }
        }
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markdown_links_are_replaced_by_their_labels() {
        for (markdown, text) in [
            ("a [b c](d.md#e), [f](#g)", "a b c, f"),
            ("[0.5, 1.0] and `a[b](c)`[d](e)", "[0.5, 1.0] and `ab`d"),
            ("no link [at all", "no link [at all"),
            ("", ""),
        ] {
            assert_eq!(strip_markdown_links(markdown), text);
        }
    }
}
