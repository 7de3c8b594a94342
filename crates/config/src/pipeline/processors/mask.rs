//! The settings of a `mask` processor.

use secrecy::SecretString;

use tailpost_core::row::Table;

use super::{ProcessorConfig, check_processor_id_unique, column_names_match_loosely, define_processor_id_key};
use crate::document::NodeValue;
use crate::error::FileProblem;
use crate::error::text::describe_value;
use crate::key::{
    ConfigValueParser, KeyValue, Section, ValueDescription, boolean, describe_text_format, integer, keys, keyword_enum,
    list, mapping, name_pattern_list, secret, text,
};
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::path::{EventPath, PathStep};
use crate::syntax::pattern::OutboxPattern;

keys! {
    /// A processor that removes or changes sensitive values in an event before later steps see them.
    #[derive(Debug, Clone)]
    pub struct MaskConfig from MaskKeys {
        id: String = define_processor_id_key("mask"),
        /// The tables and message prefixes to mask; others pass unchanged.
        tables: Vec<OutboxPattern> = name_pattern_list(OutboxPattern::parse).or_empty().with_documented_default("all"),
        // No two rules have the same path, and no rule points inside a value that another rule removes or replaces.
        /// The values to [mask](../operate/filters.md#masking).
        rules: Vec<MaskRule> = list("list of rules", mapping(MaskRuleKeys::section().and_then(build_mask_rule)))
            .reject_empty_list("at least one rule")
            .and_then(refuse_shadowed_rules)
            .with_missing_key_hint("a list of rules such as {path: payload.email, action: remove}")
            .required(),
        /// If a rule does not fit a value, `reject` makes the event `invalid`, and `ignore` leaves the value unmasked.
        on_mismatch: OnMismatch =
            keyword_enum([("reject", OnMismatch::Reject), ("ignore", OnMismatch::Ignore)]).with_default("reject"),
    }
}

#[derive(Debug, Clone)]
pub struct MaskRule {
    pub path: EventPath,
    pub action: MaskAction,
    pub is_optional: bool,
}

impl MaskRule {
    /// The column or top-level member at which the path begins; `None` if it begins with an index.
    pub fn first_name(&self) -> Option<&String> {
        match self.path.steps().first()? {
            PathStep::Member(name) => Some(name),
            PathStep::Item(_) | PathStep::EveryItem => None,
        }
    }

    /// Whether the path begins at this column. A rule for `id` leaves MongoDB's own key alone.
    pub fn begins_at(&self, column: &str) -> bool {
        self.first_name()
            .is_some_and(|name| name == column || column != "_id" && column_names_match_loosely(name, column))
    }
}

/// The first of these columns that a mask changes.
pub fn find_masked_column<'c>(
    processors: &[ProcessorConfig],
    table: &Table,
    mut columns: impl Iterator<Item = &'c String>,
) -> Option<&'c String> {
    let matches =
        |pattern: &OutboxPattern| pattern.matches_table_with_case(table.name_case, &table.schema, &table.name);
    let masks = processors.iter().filter_map(ProcessorConfig::as_mask);
    let rules = masks
        .filter(|mask| mask.tables.is_empty() || mask.tables.iter().any(matches))
        .flat_map(|mask| &mask.rules);
    columns.find(|column| rules.clone().any(|rule| rule.begins_at(column)))
}

/// How a masking rule changes a value.
#[derive(Debug, Clone)]
pub enum MaskAction {
    /// Remove a JSON member together with its comma, or set a column to null.
    Remove,
    Replace(MaskValue),
    /// Replace the value with the hex HMAC-SHA-256 of its text, computed with this key.
    Hash(SecretString),
    /// Round a number to this number of decimal places.
    Round(u32),
}

impl MaskAction {
    /// Whether the action can be applied to a value of any type.
    pub(crate) fn applies_to_any_type(&self) -> bool {
        matches!(self, Self::Remove | Self::Replace(_))
    }
}

/// A constant from the pipeline file that replaces a masked value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MaskValue {
    Null,
    Boolean(bool),
    /// A number, as text in JSON syntax.
    Number(String),
    Text(String),
}

/// The action to take when a masking rule cannot be applied to a value in an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnMismatch {
    /// Treat the event as invalid.
    #[default]
    Reject,
    /// Leave the value unmasked.
    Ignore,
}

keys! {
    struct MaskRuleKeys {
        /// The value's path, from a column or a message's member.
        path: EventPath = event_path_parser().required(),
        /// How the value is masked. `remove` deletes a member, or sets a column to null.
        action: ActionKind = keyword_enum([
            ("remove", ActionKind::Remove),
            ("replace", ActionKind::Replace),
            ("hash", ActionKind::Hash),
            ("round", ActionKind::Round),
        ])
        .required(),
        /// The new value, for `replace`.
        value: Option<MaskAction> = mask_replacement_parser().map(MaskAction::Replace).optional(),
        /// The secret of the HMAC-SHA-256, for `hash`. It needs 16 bytes or more.
        key: Option<MaskAction> = hash_secret_parser().map(MaskAction::Hash).optional(),
        /// The digits after the decimal point, for `round`.
        digits: Option<MaskAction> = integer(0..=30).map(MaskAction::Round).optional(),
        /// Lets events pass although the rule [seems to miss its value](../operate/filters.md#masking).
        optional: bool = boolean().with_default(false),
    }
}

/// The `action` of a masking rule, without the action's parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ActionKind {
    Remove,
    Replace,
    Hash,
    Round,
}

/// A hash key shorter than this is refused. An attacker can find a short key by brute force, and then test guesses
/// for the masked values.
const MIN_KEY_BYTES: usize = 16;

pub(crate) fn mask_section() -> Section<MaskConfig> {
    MaskKeys::section()
        .with_cross_key_check(|reader, _, keys| check_processor_id_unique(reader, &mut keys.id))
        .map_to_settings()
}

/// Rejects rules that can never be applied, because another rule always comes first.
fn refuse_shadowed_rules(
    reader: &mut ConfigReader<'_>,
    field: &ConfigField<'_>,
    rules: Vec<MaskRule>,
) -> ReadResult<Vec<MaskRule>> {
    let items = reader.read_list(field)?;
    let mut result = Ok(());
    for (index, (item, rule)) in items.iter().zip(&rules).enumerate() {
        let takes_it = rules.iter().enumerate().find(|(other, outer)| {
            // If two rules select the same value, the earlier rule wins. A rule for an enclosing value wins over both.
            let comes_first = outer.path.steps().len() < rule.path.steps().len() || *other < index;
            let is_same = outer.path == rule.path;
            let is_around = outer.action.applies_to_any_type() && outer.path.covers(&rule.path);
            comes_first && (is_same || is_around)
        });
        if let Some((other, outer)) = takes_it {
            let message = format!("has no effect: rules[{other}] already masks `{}`", outer.path);
            result = Err(reader.refuse_value(item, message));
        }
    }
    result.map(|()| rules)
}

/// Checks that a rule has the parameter of its action, and no parameter of another action.
fn build_mask_rule(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: MaskRuleKeys) -> ReadResult<MaskRule> {
    let kind = keys.action.value?;
    let mut parameter = |mut key: KeyValue<Option<MaskAction>>, needed_by: ActionKind, word: &str| {
        key.reject_if_set_but_not_allowed(
            kind == needed_by,
            reader,
            &format!("has no effect without `action: {word}`"),
        );
        key.value
    };
    let value = parameter(keys.value, ActionKind::Replace, "replace");
    let key = parameter(keys.key, ActionKind::Hash, "hash");
    let digits = parameter(keys.digits, ActionKind::Round, "round");
    let action = match kind {
        ActionKind::Remove => MaskAction::Remove,
        ActionKind::Replace => {
            value?.ok_or_else(|| reader.report_missing_key(whole, "value", "the replacement value"))?
        }
        ActionKind::Hash => {
            key?.ok_or_else(|| reader.report_missing_key(whole, "key", "the secret key, such as `${MASK_KEY}`"))?
        }
        ActionKind::Round => digits?.ok_or_else(|| {
            reader.report_missing_key(whole, "digits", "the number of digits to keep after the decimal point")
        })?,
    };
    let path = keys.path.value?;
    let is_optional = keys.optional.value?;
    Ok(MaskRule {
        path,
        action,
        is_optional,
    })
}

/// A path to a value inside an event or its payload.
pub(crate) fn event_path_parser() -> ConfigValueParser<EventPath> {
    const PATH: &str = "a path such as `payload.customer.email` or `payload.items[*].price`";
    let path = ConfigValueParser::new(describe_text_format("path", "."), |reader, field| {
        let text = reader.read_text(field)?;
        EventPath::parse(&text.value).map_err(|err| {
            let problem = FileProblem::Unexpected {
                expected: PATH.to_owned(),
                found: text.describe_for_error(),
                remedy: Some(format!("{err}")),
            };
            reader.report_at_value(field, problem)
        })
    });
    path.with_missing_key_hint(PATH)
}

fn mask_replacement_parser() -> ConfigValueParser<MaskValue> {
    let takes = vec![
        text().accepted_values(),
        ValueDescription::Number(f64::MIN..=f64::MAX),
        ValueDescription::Boolean,
        ValueDescription::Null,
    ];
    ConfigValueParser::new(ValueDescription::Either(takes), read_mask_value)
}

fn read_mask_value(reader: &mut ConfigReader<'_>, field: &ConfigField<'_>) -> ReadResult<MaskValue> {
    let number = match &field.node.value {
        NodeValue::Text(_) => return Ok(MaskValue::Text(reader.read_text(field)?.value)),
        NodeValue::Bool(_) => return reader.read_boolean(field).map(MaskValue::Boolean),
        NodeValue::Null => return Ok(MaskValue::Null),
        NodeValue::Integer(number) => Some(number.to_string()),
        // Going through a float is acceptable here: the number is a constant from the pipeline file, not event data.
        NodeValue::Float(number) => serde_json::Number::from_f64(*number).map(|number| number.to_string()),
        NodeValue::List(_) | NodeValue::Mapping(_) | NodeValue::Tagged => None,
    };
    number.map(MaskValue::Number).ok_or_else(|| {
        let found = describe_value(&field.node.value);
        reader.report_unexpected_value(field, "text, a number, true, false or null", found)
    })
}

fn hash_secret_parser() -> ConfigValueParser<SecretString> {
    const EXPECTED: &str = "a secret key, such as `${MASK_KEY}`";
    secret(EXPECTED).and_then(|reader, field, key| {
        if key.is_empty() {
            return Err(reader.report_unexpected_value(field, EXPECTED, "empty text".to_owned()));
        }
        if key.len() < MIN_KEY_BYTES {
            let message = format!(
                "the key is shorter than {MIN_KEY_BYTES} bytes: an attacker can find it by brute force, and then \
                 guess the masked values. Use a longer key, such as the output of `openssl rand -hex 16`"
            );
            return Err(reader.refuse_value(field, message));
        }
        Ok(SecretString::from(key))
    })
}
