//! The keys that all sinks behind the delivery engine share: ordering, retries and timeouts.

use std::time::Duration;

use crate::document::NodeValue;
use crate::error::text::describe_value;
use crate::key::{
    ConfigKey, ConfigValueParser, DAY, HOUR, MILLISECOND, SECOND, Section, duration, integer, keys, keyword_enum,
    mapping,
};
use crate::pipeline::BackoffConfig;
use crate::pipeline::delivery::backoff_section;
use crate::pipeline::template::template_with_metadata_parser;
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::template::Template;

/// Defines which events the delivery engine delivers in commit order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrderingConfig {
    /// Keep the order among events with the same record key. Events without a key are unordered.
    Key,
    /// Keep the order among events for which the template gives the same text. Events for which it gives no text are
    /// unordered.
    Template(Template),
    /// Keep the order among all events of the source.
    Source,
    /// Deliver events in any order.
    Unordered,
}

keys! {
    struct OrderingKeys {
        /// Which events stay in order: those with one record key, all, or none.
        ordering: OrderingConfig =
            keyword_enum([("key", OrderingConfig::Key), ("source", OrderingConfig::Source), ("none", OrderingConfig::Unordered)]).with_default("key"),
        /// Orders by this text instead of the record's key. Needs `ordering: key`.
        ordering_key: Option<Template> = template_with_metadata_parser().optional(),
    }
}

keys! {
    /// How often and when a failed delivery is retried.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct RetryConfig from RetryKeys {
        /// The attempts after which an event is `rejected`.
        max_attempts: Option<u32> = max_attempts_parser()
            .with_default(MAX_ATTEMPTS)
            .with_documented_default(format!("`{MAX_ATTEMPTS}`; `4` if `errors.rejected` is `hold`, and `unlimited` if it is `halt`")),
        /// A longer attempt is abandoned, and the event is sent again.
        attempt_timeout: Duration = duration(MILLISECOND..=HOUR).with_default("30s"),
        /// The time after which an event is `rejected`, even in an outage. It begins anew at a restart.
        give_up_after: Option<Duration> = duration(SECOND..=30 * DAY).optional().with_documented_default("no limit"),
        delays: BackoffConfig = backoff_section("1s", "1m", [0.75, 1.25]),
    }
}

const MAX_ATTEMPTS: u32 = 5;

pub(super) fn define_connect_timeout_key() -> ConfigKey<Duration> {
    let timeout = duration(MILLISECOND..=HOUR).with_default("10s");
    timeout.with_description("The time limit for connecting.")
}

pub(super) fn ordering_section() -> Section<OrderingConfig> {
    OrderingKeys::section().and_then(resolve_ordering)
}

pub(super) fn define_retry_key() -> ConfigKey<RetryConfig> {
    let retry = mapping(retry_section()).or_empty_mapping();
    retry.with_description("How often and when a failed delivery is retried.")
}

fn resolve_ordering(
    reader: &mut ConfigReader<'_>,
    _: &ConfigField<'_>,
    mut keys: OrderingKeys,
) -> ReadResult<OrderingConfig> {
    let ordering = keys.ordering.value?;
    keys.ordering_key.reject_if_set_but_not_allowed(
        ordering == OrderingConfig::Key,
        reader,
        "has no effect without `ordering: key`",
    );
    Ok(keys.ordering_key.value?.map_or(ordering, OrderingConfig::Template))
}

fn retry_section() -> Section<RetryConfig> {
    RetryKeys::section()
        .with_cross_key_check(|reader, _, keys| reader.facts.sink.sets_max_attempts = keys.max_attempts.is_set())
        .map_to_settings()
}

/// A number of attempts, or `None` for `unlimited`.
fn max_attempts_parser() -> ConfigValueParser<Option<u32>> {
    const ATTEMPTS: &str = "a whole number, 1 or more, or `unlimited`";
    let unlimited =
        keyword_enum([("unlimited", None)]).wrap_read_function(|reader, field, word| match &field.node.value {
            NodeValue::Text(text) if text == "unlimited" => word.read(reader, field),
            value => Err(reader.report_unexpected_value(field, ATTEMPTS, describe_value(value))),
        });
    // A placeholder can only stand for a number.
    let is_word = |value: &NodeValue| matches!(value, NodeValue::Text(text) if !text.contains('$'));
    integer(1..=1_000_000).map(Some).or(unlimited, is_word)
}

impl Default for RetryConfig {
    fn default() -> Self {
        retry_section().into_default_settings()
    }
}
