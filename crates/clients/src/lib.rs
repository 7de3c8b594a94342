//! Clients that several sources, sinks or stores share.

pub mod aws;
pub mod backoff;
pub mod certificate_renewal;
mod credential_context;
pub mod google;
pub mod hosting;
pub mod http;
pub mod kafka;
pub mod known_servers;
pub mod mysql;
pub mod nats;
pub mod otlp;
pub mod password;
pub mod postgres;
pub mod redis;
pub mod schema_registry;
pub mod scram;
pub mod tls;
pub mod transport;
