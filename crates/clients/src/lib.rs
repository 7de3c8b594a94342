//! Connects and authenticates to servers, for the sources, sinks and stores that share them.
//!
//! Each server has a module, such as [`postgres`] or [`kafka`]. Begin with [`transport`], the TCP or TLS connection below our own clients.

pub mod abandoned_query;
pub mod aws;
pub mod certificate_renewal;
mod credential_context;
pub mod google;
pub mod hosting;
pub mod http;
pub mod kafka;
pub mod known_servers;
pub mod mysql;
pub mod nats;
pub mod password;
pub mod postgres;
pub mod private_address;
pub mod redis;
pub mod scram;
pub mod tls;
pub mod transport;
