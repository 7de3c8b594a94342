//! The settings of a `validate` processor.

use std::sync::Arc;

use super::mask::event_path_parser;
use super::{check_processor_id_unique, define_processor_id_key};
use crate::error::text::quote_or_redact;
use crate::key::{
    ConfigKey, ConfigValueParser, Section, integer, keys, keyword_enum, list, mapping, name_pattern_list,
    non_empty_text,
};
use crate::payload_schemas::PayloadSchemas;
use crate::pipeline::schema_registry::registry_section;
use crate::pipeline::template::template_parser;
use crate::pipeline::{ProcessorConfig, SchemaRegistry};
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::path::EventPath;
use crate::syntax::pattern::{OutboxPattern, PrefixPattern};
use crate::syntax::schema_version::SchemaVersion;
use crate::syntax::template::Template;

/// A processor that lets an event continue only if the event meets the configured rules.
#[derive(Debug, Clone)]
pub struct ValidateConfig {
    /// The processor's name in metrics. The default is `validate`.
    pub id: String,
    /// The outboxes and captured tables whose events are validated; empty means all. Other events pass unchecked.
    pub tables: Vec<OutboxPattern>,
    /// The JSON Schemas that payloads must match. `None` disables schema validation.
    pub schemas: Option<SchemasConfig>,
    /// The path of the field that holds the event's type, as a list of names. Never empty.
    pub event_type: Vec<String>,
    /// The path of the field that holds the event's payload, as a list of names. Never empty.
    pub payload: Vec<String>,
    pub require: Vec<PayloadRequirement>,
    pub sequence: Option<SequenceConfig>,
    pub unique: Option<UniqueConfig>,
    /// The paths of fields that must be present and non-null in the event itself.
    pub require_fields: Vec<Vec<String>>,
}

/// The JSON Schemas for payloads, and the rules for choosing the schema of an event.
#[derive(Debug, Clone)]
pub struct SchemasConfig {
    pub place: SchemaStorage,
    /// The path of the field that holds the schema version. If the field is not configured, missing or null,
    /// `default_version` applies.
    pub version: Option<Vec<String>>,
    pub default_version: String,
    pub on_missing: OnMissingSchema,
}

/// Where payload schemas are stored.
#[derive(Debug, Clone)]
pub enum SchemaStorage {
    /// The schemas are in a directory, and all of them are already loaded.
    Folder(PayloadSchemas),
    /// The schemas are in a registry, and each is fetched when it is needed.
    Registry(RegistrySubjects),
}

impl ProcessorConfig {
    pub(crate) fn has_stateful_rule(&self) -> bool {
        matches!(self, Self::Validate(validate) if validate.sequence.is_some() || validate.unique.is_some())
    }

    /// The registry of a `validate` processor.
    pub(crate) fn schema_registry(&self) -> Option<&Arc<SchemaRegistry>> {
        let Self::Validate(validate) = self else { return None };
        match &validate.schemas.as_ref()?.place {
            SchemaStorage::Registry(subjects) => Some(&subjects.registry),
            SchemaStorage::Folder(_) => None,
        }
    }
}

/// The action to take for an event that breaks the rule `sequence` or `unique`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BrokenRuleAction {
    /// Let the event pass, and count the violation.
    Ignore,
    /// Let the event pass, count the violation, and log a warning.
    #[default]
    Warn,
    /// Apply the policy `errors.invalid`.
    Invalid,
    DeadLetter,
    Halt,
}

/// The action to take when no schema exists for an event's type and version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnMissingSchema {
    /// Treat the event as invalid.
    #[default]
    Reject,
    Allow,
}

keys! {
    struct ValidateKeys {
        id: String = define_processor_id_key("validate"),
        /// The tables and message prefixes to check; others pass.
        tables: Vec<OutboxPattern> = name_pattern_list(OutboxPattern::parse).or_empty().with_documented_default("all"),
        /// The JSON Schemas that payloads must [match](../operate/filters.md#validation).
        schemas: Option<SchemaStorage> = mapping(SchemaStorageKeys::section().and_then(choose_schema_storage)).optional(),
        /// The field with the event type.
        event_type: Vec<String> = field_path_parser().with_default("event_type"),
        /// The field with the schema's version.
        version: Option<Vec<String>> = field_path_parser().optional(),
        /// The version for events that name none.
        default_version: Option<String> =
            non_empty_text().optional().with_documented_default(format!("`{FOLDER_VERSION}` for a directory, `latest` for a registry")),
        /// The field with the payload.
        payload: Vec<String> = field_path_parser().with_default("payload"),
        /// Whether an event without a schema is `invalid` or passes.
        on_missing_schema: OnMissingSchema =
            keyword_enum([("reject", OnMissingSchema::Reject), ("allow", OnMissingSchema::Allow)]).with_default("reject"),
        /// Values that payloads must contain.
        require: Vec<PayloadRequirement> =
            list("list of requirements", mapping(RequirementKeys::section().map_to_settings())).reject_empty_list(ITEMS).or_empty(),
        /// The fields outside the payload that must exist and not be null.
        require_fields: Vec<Vec<String>> = field_paths_parser().or_empty(),
        /// Checks that each aggregate's [sequence numbers](../operate/filters.md#validation) rise by one.
        sequence: Option<SequenceConfig> = mapping(SequenceKeys::section().map_to_settings()).optional(),
        /// Checks that events with one idempotency key have the same payload, byte for byte.
        unique: Option<UniqueConfig> = mapping(UniqueKeys::section().map_to_settings()).optional(),
    }
}

keys! {
    struct SchemaStorageKeys {
        /// A directory with the files `<event type>/<version>.json`, relative to the pipeline file.
        folder: Option<PayloadSchemas> = non_empty_text().and_then(load_schema_folder).optional(),
        /// A schema registry, instead of `folder`.
        registry: Option<RegistrySubjects> = mapping(OwnRegistryKeys::section().map_to_settings()).optional(),
        /// The subject in `spec.schema_registry`, instead of `folder` and `registry`.
        subject: Option<Template> = template_parser().optional().only_in_tailpost_files(),
    }
}

keys! {
    /// A registry, and the rule that gives each event its subject there.
    #[derive(Debug, Clone)]
    pub struct RegistrySubjects from OwnRegistryKeys {
        registry: Arc<SchemaRegistry> = registry_section("schemas.registry.url", "schemas.registry.auth").map(Arc::new),
        /// The subject of an event's schema, such as `${event_type}-value`.
        subject: Option<Template> = template_parser().optional().with_documented_default("the event type"),
    }
}

keys! {
    /// A rule that requires certain values in the payloads of certain event types.
    #[derive(Debug, Clone)]
    pub struct PayloadRequirement from RequirementKeys {
        /// The event types to check.
        event_types: Option<Vec<PrefixPattern>> = name_pattern_list(PrefixPattern::parse)
            .reject_empty_list("at least one pattern")
            .optional()
            .with_documented_default("all events, including events without a type"),
        /// The payload's paths that must exist and not be null.
        paths: Vec<EventPath> =
            list("list of paths", event_path_parser()).reject_empty_list(ITEMS).with_missing_key_hint("a list of paths in the payload").required(),
    }
}

keys! {
    /// A rule that the sequence number must increase by one from event to event within each aggregate.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SequenceConfig from SequenceKeys {
        /// The field with the number.
        field: Vec<String> = field_path_parser().with_missing_key_hint("the name of the field with the sequence number").required(),
        /// The fields that identify an aggregate.
        per: Vec<Vec<String>> = field_paths_parser().with_default(["aggregate_id"]),
        /// The action if the highest number repeats.
        on_repeat: BrokenRuleAction = define_rule_action_key(),
        /// The action if a number is skipped.
        on_gap: BrokenRuleAction = define_rule_action_key(),
        /// The action if a number is below the highest.
        on_backwards: BrokenRuleAction = define_rule_action_key(),
        /// The number of recently seen aggregates to remember.
        max_aggregates: usize = define_rule_capacity_key(),
    }
}

keys! {
    /// Events with the same idempotency key must have the same payload.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct UniqueConfig from UniqueKeys {
        /// The fields of the idempotency key.
        key: Vec<Vec<String>> = field_paths_parser().with_missing_key_hint("a list of the fields that make up the idempotency key").required(),
        /// The action if a known key has another payload.
        on_conflict: BrokenRuleAction = rule_action_parser().with_computed_default(|_| BrokenRuleAction::Invalid).with_documented_default("the event is `invalid`"),
        /// The number of recently seen keys to remember.
        max_keys: usize = define_rule_capacity_key(),
    }
}

/// The default schema version for schemas in a directory.
const FOLDER_VERSION: &str = "1.0.0";
const ITEMS: &str = "at least one item";

pub(crate) fn validator_section() -> Section<ValidateConfig> {
    ValidateKeys::section()
        .with_cross_key_check(reject_keys_without_effect)
        .and_then(build_validator_config)
}

/// Rejects keys that have no effect without another key.
fn reject_keys_without_effect(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut ValidateKeys) {
    let needs = |other: &str| format!("has no effect without {other}");
    check_processor_id_unique(reader, &mut keys.id);
    if let (Ok(Some(SchemaStorage::Registry(_))), Ok(Some(version)), Some(at)) = (
        &keys.schemas.value,
        &keys.default_version.value,
        keys.default_version.location(),
    ) && SchemaVersion::parse(version).is_none()
    {
        keys.default_version.value =
            Err(reader.report_unexpected_value(at, SchemaVersion::EXPECTED, quote_or_redact(version)));
    }
    let has_schemas = keys.schemas.is_set();
    let uses_type = has_schemas || keys.require.is_set();
    let uses_payload = uses_type || keys.unique.is_set();
    keys.event_type
        .reject_if_set_but_not_allowed(uses_type, reader, &needs("`schemas` or `require`"));
    keys.payload
        .reject_if_set_but_not_allowed(uses_payload, reader, &needs("`schemas`, `require` or `unique`"));
    keys.version
        .reject_if_set_but_not_allowed(has_schemas, reader, &needs("`schemas`"));
    keys.default_version
        .reject_if_set_but_not_allowed(has_schemas, reader, &needs("`schemas`"));
    keys.on_missing_schema
        .reject_if_set_but_not_allowed(has_schemas, reader, &needs("`schemas`"));
}

fn build_validator_config(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: ValidateKeys,
) -> ReadResult<ValidateConfig> {
    let checks_payload = keys.schemas.is_set() || keys.require.is_set() || keys.unique.is_set();
    if !checks_payload && !keys.require_fields.is_set() && !keys.sequence.is_set() {
        let message = "the processor has no rule and would accept every event: expected `schemas`, `require`, \
                       `require_fields`, `sequence` or `unique`";
        return Err(reader.refuse_value(whole, message));
    }
    let (version, default_version) = (keys.version.value?, keys.default_version.value?);
    let on_missing = keys.on_missing_schema.value?;
    let schemas = keys.schemas.value?.map(|place| SchemasConfig {
        default_version: default_version.unwrap_or_else(|| match place {
            SchemaStorage::Registry(_) => SchemaVersion::Latest.to_string(),
            SchemaStorage::Folder(_) => FOLDER_VERSION.to_owned(),
        }),
        place,
        version,
        on_missing,
    });
    Ok(ValidateConfig {
        id: keys.id.value?,
        tables: keys.tables.value?,
        schemas,
        event_type: keys.event_type.value?,
        payload: keys.payload.value?,
        require: keys.require.value?,
        sequence: keys.sequence.value?,
        unique: keys.unique.value?,
        require_fields: keys.require_fields.value?,
    })
}

/// `schemas` must have exactly one of `folder`, `registry` and `subject`.
fn choose_schema_storage(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: SchemaStorageKeys,
) -> ReadResult<SchemaStorage> {
    if let Some(at) = keys.registry.location().filter(|_| keys.folder.is_set()) {
        return Err(reader.refuse_value(at, "clashes with `folder`: set only one of `folder` and `registry`"));
    }
    if let Some(at) = keys.subject.location().cloned() {
        if keys.folder.is_set() || keys.registry.is_set() {
            return Err(reader.refuse_value(&at, "clashes with `folder` and `registry`: set only one of the three"));
        }
        let Some(registry) = reader.facts.schema_registry.clone() else {
            return Err(reader.refuse_value(&at, "needs a valid `spec.schema_registry`"));
        };
        return Ok(SchemaStorage::Registry(RegistrySubjects {
            registry,
            subject: keys.subject.value?,
        }));
    }
    match (keys.folder.value?, keys.registry.value?) {
        (Some(folder), _) => Ok(SchemaStorage::Folder(folder)),
        (None, Some(registry)) => Ok(SchemaStorage::Registry(registry)),
        (None, None) => Err(reader.refuse_value(
            whole,
            "the location of the schemas is missing: expected `folder` or `registry`, or a `subject` in \
             `spec.schema_registry`",
        )),
    }
}

/// Loads and compiles the schemas in a directory. Each invalid file is reported as a violation.
fn load_schema_folder(
    reader: &mut ConfigReader<'_>,
    field: &ConfigField<'_>,
    folder: String,
) -> ReadResult<PayloadSchemas> {
    let folder = reader.folder.join(folder);
    reader.environment.track_input_path(&folder);
    PayloadSchemas::read(&folder).map_err(|faults| {
        let mut reported = None;
        for fault in faults {
            reported = Some(reader.refuse_value(field, fault.to_string()));
        }
        reported.unwrap_or_else(|| reader.refuse_value(field, "the directory contains no schemas"))
    })
}

fn define_rule_action_key() -> ConfigKey<BrokenRuleAction> {
    rule_action_parser().with_default("warn")
}

/// The action for an event that breaks the rule `sequence` or `unique`.
fn rule_action_parser() -> ConfigValueParser<BrokenRuleAction> {
    let action = keyword_enum([
        ("ignore", BrokenRuleAction::Ignore),
        ("warn", BrokenRuleAction::Warn),
        ("dead_letter", BrokenRuleAction::DeadLetter),
        ("halt", BrokenRuleAction::Halt),
    ]);
    action.and_then(|reader, field, action| {
        if action == BrokenRuleAction::DeadLetter {
            reader.facts.dead_letter_actions.push(field.at.clone());
        }
        Ok(action)
    })
}

/// The number of aggregates or keys that a `sequence` or `unique` rule remembers.
fn define_rule_capacity_key() -> ConfigKey<usize> {
    integer(1..=10_000_000).with_default(100_000)
}

fn field_paths_parser() -> ConfigValueParser<Vec<Vec<String>>> {
    list("list of fields", field_path_parser()).reject_empty_list(ITEMS)
}

/// The dotted path of an event field: a member or column, or a member nested inside one.
fn field_path_parser() -> ConfigValueParser<Vec<String>> {
    non_empty_text().and_then(|reader, field, text| {
        let path: Vec<String> = text.split('.').map(str::to_owned).collect();
        if path.iter().any(|name| name.is_empty() || name.trim() != name) {
            Err(reader.refuse_value(
                field,
                "invalid field name: expected a name such as `event_type` or `meta.version`",
            ))
        } else {
            Ok(path)
        }
    })
}
