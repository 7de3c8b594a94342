//! The keys `topic` and `route` of an `outbox` processor.

use crate::key::{
    ConfigValueParser, Section, describe_text_format, keys, list, mapping, non_empty_text, unexpanded_text,
};
use crate::pipeline::template::{remember_topic_if_constant, topic_template_parser};
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::route::{RegexRewrite, Route};
use crate::syntax::template::Template;

/// The rule that computes a topic from an event's fields.
#[derive(Debug, Clone)]
pub enum TopicRule {
    Template(Template),
    Route(Route),
}

impl TopicRule {
    pub fn template(&self) -> Option<&Template> {
        match self {
            Self::Template(template) => Some(template),
            Self::Route(_) => None,
        }
    }
}

keys! {
    struct TopicKeys {
        /// The record's [topic](../operate/records.md#topic).
        topic: Option<Template> = topic_template_parser().and_then(remember_topic_if_constant).optional(),
        /// Builds the topic with a regular expression, instead of `topic`.
        route: Option<Route> = mapping(RouteKeys::section().and_then(build_topic_route)).optional(),
    }
}

keys! {
    struct RouteKeys {
        /// The field to match.
        by: String = non_empty_text().with_missing_key_hint("the name of the field to match").required(),
        /// The expression, which must match the whole text. Placeholders are not expanded.
        regex: String = regex_parser().required(),
        /// The topic, with the groups as `${name}` or `${1}`.
        replacement: Template = topic_replacement_parser().required(),
        /// Rules that rename the topic in turn, if they match.
        renames: Vec<RegexRewrite> = list("list of mappings", mapping(RenameKeys::section().and_then(build_topic_rename))).or_empty(),
    }
}

keys! {
    struct RenameKeys {
        /// The expression, which must match the whole name.
        regex: String = regex_parser().required(),
        /// The new name, with the expression's groups.
        replacement: Template = topic_replacement_parser().required(),
    }
}

pub(super) fn topic_rule_section() -> Section<Option<TopicRule>> {
    TopicKeys::section().and_then(|reader, _, keys| {
        if let Some(at) = keys.route.location().filter(|_| keys.topic.is_set()) {
            return Err(reader.refuse_value(at, "`route` cannot be combined with `topic`: set only one of the two"));
        }
        let (topic, route) = (keys.topic.value?, keys.route.value?);
        Ok(topic.map(TopicRule::Template).or(route.map(TopicRule::Route)))
    })
}

fn build_topic_route(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: RouteKeys) -> ReadResult<Route> {
    let at = keys.regex.location().unwrap_or(whole).clone();
    match RegexRewrite::new(&keys.regex.value?, &keys.replacement.value?) {
        Ok(rewrite) => Ok(Route::new(keys.by.value?, rewrite).with_topic_renames(keys.renames.value?)),
        Err(err) => Err(reader.refuse_value(&at, err.to_string())),
    }
}

fn build_topic_rename(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: RenameKeys,
) -> ReadResult<RegexRewrite> {
    let at = keys.regex.location().unwrap_or(whole).clone();
    RegexRewrite::new(&keys.regex.value?, &keys.replacement.value?)
        .map_err(|err| reader.refuse_value(&at, err.to_string()))
}

fn regex_parser() -> ConfigValueParser<String> {
    unexpanded_text()
        .documented_as(describe_text_format("regular expression", ""))
        .with_missing_key_hint("a regular expression")
}

/// A topic template with regex groups. Java's `$1` syntax is rejected, because it would be taken as literal text.
fn topic_replacement_parser() -> ConfigValueParser<Template> {
    let replacement = topic_template_parser().wrap_read_function(|reader, field, template| {
        match find_java_group_reference(reader.read_unexpanded_text(field)?) {
            Some(digit) => Err(reader.refuse_value(
                field,
                format!("`${digit}` does not refer to a regex group: write `${{{digit}}}`"),
            )),
            None => template.read(reader, field),
        }
    });
    replacement.with_missing_key_hint("a topic, with groups as `${name}` or `${1}`")
}

/// Finds the first group reference without braces, such as `$1`, and returns its digit. `$$1` is literal text and does
/// not count.
fn find_java_group_reference(source: &str) -> Option<char> {
    let mut characters = source.chars();
    while let Some(character) = characters.next() {
        if character == '$'
            && let Some(next) = characters.next()
            && next.is_ascii_digit()
        {
            return Some(next);
        }
    }
    None
}
