//! Turns a record into an `XADD`.

use std::time::{SystemTime, UNIX_EPOCH};

use tailpost_clients::redis::{PackedCommands, RedisConnection, RedisFailure};
use tailpost_config::{RedisConfig, RedisEntry, RedisTrim};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::record::Record;
use tailpost_core::report::diagnosis;

/// The default of `proto-max-bulk-len`.
const MAX_TEXT: usize = 512 << 20;
/// Debezium Server's dummy value for a missing key or value in a compact entry.
pub const ABSENT_IN_REDIS: &[u8] = b"default";

pub(super) fn stream_key(config: &RedisConfig, topic: &str) -> String {
    [&config.prefix, topic].concat()
}

pub(super) fn push_xadd_command(commands: &mut PackedCommands, config: &RedisConfig, record: &Record) {
    let key = record.key.as_deref();
    let value = record.value.as_deref();
    let headers = record.headers.iter();
    let headers = headers.filter_map(|header| Some((&*header.name, header.value.as_deref()?)));
    let fields = match config.entry {
        RedisEntry::Compact => 1,
        RedisEntry::Fields => usize::from(key.is_some()) + 1 + headers.clone().count(),
    };
    let trim = config.trim.map(trim_strategy_and_threshold);
    commands.begin_command(3 + trim.map_or(0, |_| 3) + 2 * fields);
    commands.push_argument([b"XADD"]);
    commands.push_argument([config.prefix.as_bytes(), record.topic.as_bytes()]);
    if let Some((strategy, threshold)) = trim {
        commands.push_argument([strategy.as_bytes()]).push_argument([b"~"]);
        commands.push_argument([itoa::Buffer::new().format(threshold).as_bytes()]);
    }
    commands.push_argument([b"*"]);
    if config.entry == RedisEntry::Compact {
        commands
            .push_argument([key.unwrap_or(ABSENT_IN_REDIS)])
            .push_argument([value.unwrap_or(ABSENT_IN_REDIS)]);
        return;
    }
    if let Some(key) = key {
        commands.push_argument([b"key"]).push_argument([key]);
    }
    commands
        .push_argument([b"value"])
        .push_argument([value.unwrap_or_default()]);
    for (name, value) in headers {
        match name {
            "key" | "value" => commands.push_argument([b"header:", name.as_bytes()]),
            _ => commands.push_argument([name.as_bytes()]),
        };
        commands.push_argument([value]);
    }
}

/// The strategy and the threshold by which `XADD` trims a stream now.
pub(super) fn trim_strategy_and_threshold(trim: RedisTrim) -> (&'static str, u64) {
    match trim {
        RedisTrim::MaxLength(length) => ("MAXLEN", length),
        RedisTrim::MaxAge(age) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            ("MINID", now.saturating_sub(age).as_secs() * 1000)
        }
    }
}

/// The size limit for a record on this server. The server closes a connection that sends a longer text.
pub(super) async fn fetch_size_limit(connection: &mut RedisConnection) -> Result<usize, RedisFailure> {
    let limit = connection.fetch_setting("proto-max-bulk-len").await?;
    Ok(limit.and_then(|limit| limit.parse().ok()).unwrap_or(MAX_TEXT))
}

pub(super) fn check_record_size(record: &Record, limit: usize) -> Result<(), DeliveryError> {
    match record.byte_len() {
        bytes if bytes <= limit => Ok(()),
        bytes => Err(DeliveryError::new(
            DeliveryErrorKind::Record(RecordFault::TooLarge),
            diagnosis!("the record has {bytes} bytes, expected at most {limit}")
                .with_remedy("raise `proto-max-bulk-len` of Redis"),
        )),
    }
}

/// Fails unless the answer to `TYPE` allows an `XADD` to this key.
pub(super) fn require_stream_or_missing_key(stream: &str, answer: &redis::Value) -> Result<(), DeliveryError> {
    match tailpost_clients::redis::reply_text(answer).unwrap_or_default().as_str() {
        "stream" | "none" => Ok(()),
        found => Err(DeliveryError::new(
            DeliveryErrorKind::Record(RecordFault::Refused),
            diagnosis!("the Redis key `{stream}` holds a {found}, expected a stream")
                .with_remedy("delete or rename the key"),
        )),
    }
}
