//! Chooses the rule for a record's topic.
//!
//! The event type is never a part of the topic, because the events of one aggregate keep their order only in one topic.

use super::dialogue::Dialogue;
use super::field::{EventField, contains_any};
use super::file::{literal, placeholder};
use super::mapping::ColumnMapping;
use super::target::SinkType;
use crate::config::syntax::route::compile_anchored;
use crate::convert::yaml::{YamlMapping, YamlNode};
use crate::sources::discovery::{FoundColumn, StoredType};

/// Debezium's default, so that its consumers find the same topics.
pub(super) const AGGREGATE_PREFIX: &str = "outbox.event.";

const LEGAL_NAME: &str = "[A-Za-z0-9._-]+";
/// Finds `Order` in `Shop::Order`, `App\Order`, `/topic/Order` and `Order, Shop, Version=1.0`. A legal name stays whole.
const LAST_NAME: &str = r"(?:[^,]*[:\\/+$])?([A-Za-z0-9._-]+)(?:,.*)?";

/// Adds `topic` or `route` to the processor. `fallback` is the topic for events that name none.
pub(super) fn add_topic_rule(
    keys: &mut YamlMapping,
    mapping: &ColumnMapping<'_>,
    sink: SinkType,
    fallback: &str,
    dialogue: &mut Dialogue,
) {
    let (field, prefix) = match mapping.path(EventField::Topic) {
        Some(_) => (EventField::Topic, ""),
        None => (EventField::AggregateType, AGGREGATE_PREFIX),
    };
    let Some(path) = mapping.path(field) else {
        return keys.set(
            "topic",
            literal(fallback),
            "no column names a topic or an aggregate type",
        );
    };
    let column = mapping.column(field);
    let takes_any_name =
        field == EventField::Topic && matches!(sink, SinkType::Nats | SinkType::Rabbitmq | SinkType::Redis);
    match column.filter(|column| !takes_any_name && may_have_illegal_names(column)) {
        None => keys.set("topic", YamlNode::text(format!("{prefix}{}", placeholder(path))), ""),
        Some(column) if all_values_match(column, LAST_NAME) => {
            if field == EventField::Topic && !all_values_match(column, LEGAL_NAME) {
                dialogue.doubt(format!(
                    "`{path}` has characters that no topic may have, so only its last part is the topic. See --topic."
                ));
            }
            let mut route = YamlMapping::default();
            route.set("by", literal(path), "");
            route.set(
                "regex",
                YamlNode::text(LAST_NAME),
                "shortens Shop::Order or /topic/Order to Order",
            );
            route.set("replacement", YamlNode::text(format!("{prefix}${{1}}")), "");
            keys.set("route", YamlNode::Mapping(route), "the topic");
        }
        Some(_) => {
            dialogue.doubt(format!(
                "`{path}` has characters that no topic may have, so all events go to `{fallback}`. See --topic."
            ));
            return keys.set("topic", literal(fallback), "");
        }
    }
    if column.is_none_or(|column| column.is_nullable || column.values().any(<[u8]>::is_empty)) {
        keys.set("default_topic", literal(fallback), format!("if {path} gives no topic"));
    }
}

fn may_have_illegal_names(column: &FoundColumn) -> bool {
    // `aggregatetype` is Debezium's column, whose values are made for topics.
    let is_made_for_topics = contains_any(&column.name, "topic") || column.name == "aggregatetype";
    let is_unseen = column.values().next().is_none() && column.stored_as != StoredType::Integer;
    (is_unseen && !is_made_for_topics) || !all_values_match(column, LEGAL_NAME)
}

fn all_values_match(column: &FoundColumn, pattern: &str) -> bool {
    let mut values = column.values().filter(|value| !value.is_empty());
    compile_anchored(pattern).is_ok_and(|pattern| values.all(|value| pattern.is_match(&String::from_utf8_lossy(value))))
}
