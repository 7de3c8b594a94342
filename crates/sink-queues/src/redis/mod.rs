//! Adds records to Redis streams: at least once behind the delivery engine, or exactly once in transactions.

mod entry;
mod preflight;
mod streams;
mod transactions;
mod trim;
mod writer;

pub use entry::ABSENT_IN_REDIS;
pub(crate) use preflight::check_redis_sink;
pub(crate) use streams::RedisStreamsClient;
pub use transactions::{RedisExactlyOnceSink, RedisTransactionParts};
pub use trim::StreamsToTrim;
