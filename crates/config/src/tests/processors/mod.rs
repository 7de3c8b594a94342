//! The keys of the processors.

mod filter;
mod idempotency;
mod mask;
mod outbox;
mod validate;
