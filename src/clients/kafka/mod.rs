//! The parts of a Kafka client that the sink, the checkpoint store and the dead-letter topic share.

pub mod admin;
pub mod bootstrap_state;
pub(crate) mod brokers;
pub mod checkpoint_topic;
pub mod connection;
pub(crate) mod consumer;
pub(crate) mod group;
pub(crate) mod login;
pub mod metadata;
pub(crate) mod native;
pub mod provider;
pub mod remedies;
pub mod replicas;
pub mod settings;
pub mod transaction;
pub mod wait_reason;
pub(crate) mod wanted_security;
