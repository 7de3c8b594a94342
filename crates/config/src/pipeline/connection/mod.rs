//! The keys with which sources, sinks and stores connect and log in.

pub(super) mod http_client;
pub(super) mod login;
pub(super) mod tls;
