//! Adds records to Redis streams: at least once behind the delivery engine, or exactly once in transactions.

mod entry;
mod preflight;
mod streams;
mod transactions;
mod trim;
mod writer;

pub(crate) use entry::ABSENT;
pub(super) use preflight::check_redis_sink;
pub(super) use streams::RedisStreamsClient;
pub(crate) use transactions::{RedisExactlyOnceSink, RedisTransactionParts};
pub(crate) use trim::StreamsToTrim;
