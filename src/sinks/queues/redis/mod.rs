//! Adds records to Redis streams: at least once behind the delivery engine, or exactly once in transactions.

mod entry;
mod preflight;
mod streams;
mod transactions;
mod trim;
mod writer;

pub(in crate::sinks) use entry::ABSENT;
pub(super) use preflight::check_redis_sink;
pub(super) use streams::RedisStreamsClient;
pub(in crate::sinks) use transactions::{RedisExactlyOnceSink, RedisTransactionParts};
pub(in crate::sinks) use trim::StreamsToTrim;
