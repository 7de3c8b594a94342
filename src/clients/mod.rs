//! Clients that several sources, sinks or stores share.

pub(crate) mod aws;
pub mod backoff;
pub(crate) mod certificate_renewal;
pub(crate) mod hosting;
pub mod http;
pub mod kafka;
pub(crate) mod known_servers;
pub(crate) mod mysql;
pub(crate) mod nats;
pub mod otlp;
pub mod password;
pub(crate) mod postgres;
pub(crate) mod redis;
pub mod schema_registry;
pub mod tls;
pub(crate) mod transport;
