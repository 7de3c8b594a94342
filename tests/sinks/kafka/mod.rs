//! The Kafka sink, with brokers and topics that have limits or faults.

mod check;
mod created_topics;
mod direct;
mod faults;
mod lost_brokers;
mod policy;
mod replicas;
mod request_limit;
mod rights;
mod round_trips;
mod spreading;
mod timestamps;
mod tls;
mod unknown_topics;
