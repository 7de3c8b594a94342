//! Turns a record into an `XADD`.

use std::time::{SystemTime, UNIX_EPOCH};

use redis::Pipeline;

use crate::clients::redis::{RedisConnection, RedisFailure};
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

pub(super) fn add(commands: &mut Pipeline, config: &RedisConfig, record: &Record) {
    // Room for all arguments at once: a command that grows is copied several times.
    let mut command = redis::Cmd::with_capacity(10 + 2 * record.headers.len(), record.byte_len() + 128);
    command.arg("XADD").arg(stream_of(config, &record.topic));
    match config.trim {
        None => {}
        Some(RedisTrim::MaxLength(length)) => _ = command.arg("MAXLEN").arg("~").arg(length),
        Some(RedisTrim::MaxAge(age)) => {
            let oldest = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .saturating_sub(age);
            command.arg("MINID").arg("~").arg(oldest.as_secs() * 1000);
        }
    }
    command.arg("*");
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    match config.entry {
        RedisEntry::Compact => _ = command.arg(key.unwrap_or(ABSENT)).arg(value.unwrap_or(ABSENT)),
        RedisEntry::Fields => {
            if let Some(key) = key {
                command.arg("key").arg(key);
            }
            command.arg("value").arg(value.unwrap_or_default());
            for header in &record.headers {
                match (&*header.name, header.value.as_deref()) {
                    (_, None) => {}
                    (name @ ("key" | "value"), Some(value)) => _ = command.arg(format!("header:{name}")).arg(value),
                    (name, Some(value)) => _ = command.arg(name).arg(value),
                }
            }
        }
    }
    commands.add_command(command);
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
                "the record has {bytes} bytes, expected at most {limit}: raise `proto-max-bulk-len` of Redis"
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
            text: format!("the Redis key `{stream}` holds a {found}, expected a stream: delete or rename the key"),
        }),
    }
}
