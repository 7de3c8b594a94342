//! Turns a record into an `XADD`.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::clients::redis::{PackedCommands, RedisConnection, RedisFailure};
use crate::config::{RedisConfig, RedisEntry, RedisTrim};
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use crate::model::record::Record;

/// The default of `proto-max-bulk-len`.
const LONGEST_TEXT: usize = 512 << 20;
/// Debezium Server's stand-in for a missing key or value in a compact entry.
const ABSENT: &[u8] = b"default";

pub(super) fn stream_of(config: &RedisConfig, topic: &str) -> String {
    [&config.prefix, topic].concat()
}

pub(super) fn add(commands: &mut PackedCommands, config: &RedisConfig, record: &Record) {
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    let headers = record.headers.iter();
    let headers = headers.filter_map(|header| Some((&*header.name, header.value.as_deref()?)));
    let fields = match config.entry {
        RedisEntry::Compact => 1,
        RedisEntry::Fields => usize::from(key.is_some()) + 1 + headers.clone().count(),
    };
    let trim = config.trim.map(threshold_of);
    commands.begin(3 + trim.map_or(0, |_| 3) + 2 * fields);
    commands.argument([b"XADD"]);
    commands.argument([config.prefix.as_bytes(), record.topic.as_bytes()]);
    if let Some((strategy, threshold)) = trim {
        commands.argument([strategy.as_bytes()]).argument([b"~"]);
        commands.argument([itoa::Buffer::new().format(threshold).as_bytes()]);
    }
    commands.argument([b"*"]);
    if config.entry == RedisEntry::Compact {
        commands
            .argument([key.unwrap_or(ABSENT)])
            .argument([value.unwrap_or(ABSENT)]);
        return;
    }
    if let Some(key) = key {
        commands.argument([b"key"]).argument([key]);
    }
    commands.argument([b"value"]).argument([value.unwrap_or_default()]);
    for (name, value) in headers {
        match name {
            "key" | "value" => commands.argument([b"header:", name.as_bytes()]),
            _ => commands.argument([name.as_bytes()]),
        };
        commands.argument([value]);
    }
}

/// The strategy and the threshold by which `XADD` trims a stream now.
pub(super) fn threshold_of(trim: RedisTrim) -> (&'static str, u64) {
    match trim {
        RedisTrim::MaxLength(length) => ("MAXLEN", length),
        RedisTrim::MaxAge(age) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            ("MINID", now.saturating_sub(age).as_secs() * 1000)
        }
    }
}

/// The size limit for a record on this server. The server closes a connection that sends a longer text.
pub(super) async fn size_limit(connection: &mut RedisConnection) -> Result<usize, RedisFailure> {
    let limit = connection.setting("proto-max-bulk-len").await?;
    Ok(limit.and_then(|limit| limit.parse().ok()).unwrap_or(LONGEST_TEXT))
}

pub(super) fn check_size(record: &Record, limit: usize) -> Result<(), DeliveryError> {
    match record.byte_len() {
        bytes if bytes <= limit => Ok(()),
        bytes => Err(DeliveryError {
            kind: DeliveryErrorKind::Record(RecordFault::TooLarge),
            text: format!(
                "the record has {bytes} bytes, expected at most {limit}. Remedy: raise `proto-max-bulk-len` of Redis"
            ),
        }),
    }
}

/// Fails unless the answer to `TYPE` allows an `XADD` to this key.
pub(super) fn check_type(stream: &str, answer: &redis::Value) -> Result<(), DeliveryError> {
    match crate::clients::redis::text_of(answer).unwrap_or_default().as_str() {
        "stream" | "none" => Ok(()),
        found => Err(DeliveryError {
            kind: DeliveryErrorKind::Record(RecordFault::Refused),
            text: format!(
                "the Redis key `{stream}` holds a {found}, expected a stream. Remedy: delete or rename the key"
            ),
        }),
    }
}
