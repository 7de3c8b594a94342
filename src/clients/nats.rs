//! A connection to NATS, for the sink and for the shared store.
//!
//! The client library would reconnect in the background and leave requests waiting. Here a connection ends with its
//! first failure, so that the caller can tell why and connect again.

use std::sync::Arc;

use async_nats::{Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ServerError};
use secrecy::ExposeSecret;
use tokio::sync::watch;

use super::tls;
use crate::config::{NatsConfig, NatsLogin};
use crate::model::delivery::DeliveryError;
use crate::model::error_text::error_chain;

#[derive(Debug)]
pub(crate) struct NatsConnection {
    pub(crate) client: Client,
    /// Why the connection must not be used any more; `None` while it works.
    failure: watch::Receiver<Option<DeliveryError>>,
}

impl NatsConnection {
    /// Connects to one of the servers and logs in.
    ///
    /// # Errors
    /// No server answers, or the login is refused.
    pub(crate) async fn connect(config: &NatsConfig) -> Result<Self, DeliveryError> {
        let servers = &config.servers;
        let name = format!("NATS {servers}");
        let (fail, failure) = watch::channel(None);
        let of_events = name.clone();
        let options = login(config).await?.event_callback(move |event| {
            if let Some(error) = failure_in(&of_events, event) {
                fail.send_modify(|first| _ = first.get_or_insert(error));
            }
            std::future::ready(())
        });
        let mut options = options
            .name("tailpost")
            .connection_timeout(servers.connect_timeout)
            .max_reconnects(servers.addresses.len());
        // A server may ask for TLS although the URL does not. The library then builds its own configuration.
        tls::install_provider();
        if let Some(tls) = tls::for_servers(servers)? {
            options = options.require_tls(true).tls_client_config(Arc::unwrap_or_clone(tls));
        }
        let urls: Vec<String> = servers
            .addresses
            .iter()
            .map(|address| format!("nats://{address}"))
            .collect();
        let client = Box::pin(options.connect(urls)).await;
        let client = client.map_err(|error| connect_failure(&name, &error))?;
        Ok(Self { client, failure })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.failure.borrow().is_none()
    }

    /// Waits until the connection fails, and returns the reason. Cancel safe.
    pub(crate) async fn failed(&self) -> DeliveryError {
        let mut failure = self.failure.clone();
        let error = failure
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|error| error.clone());
        error.unwrap_or_else(|| DeliveryError::unavailable("the connection to NATS is closed".to_owned()))
    }
}

async fn login(config: &NatsConfig) -> Result<ConnectOptions, DeliveryError> {
    let options = ConnectOptions::new();
    let servers = &config.servers;
    let password = servers
        .password
        .as_ref()
        .map(|password| password.expose_secret().to_owned());
    Ok(match (&config.login, servers.username.clone(), password) {
        (Some(NatsLogin::Token(token)), ..) => options.token(token.expose_secret().to_owned()),
        (Some(NatsLogin::Nkey(seed)), ..) => options.nkey(seed.expose_secret().trim().to_owned()),
        (Some(NatsLogin::CredentialsFile(path)), ..) => options.credentials_file(path).await.map_err(|error| {
            DeliveryError::refused(format!(
                "cannot use the NATS credentials file `{}` ({error}), expected a user's JWT and seed: correct \
                 `credentials_file` of the sink",
                path.display()
            ))
        })?,
        (None, Some(user), Some(password)) => options.user_and_password(user, password),
        // In a NATS URL, a user name without a password is a token.
        (None, Some(token), None) => options.token(token),
        (None, None, _) => options,
    })
}

fn connect_failure(name: &str, error: &ConnectError) -> DeliveryError {
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => DeliveryError::refused(format!(
            "{name} refuses the login ({}), expected a known user: correct `username` and `password`, `token`, \
             `nkey_seed` or `credentials_file` of the sink",
            error.kind()
        )),
        // The library's text already contains its cause.
        _ => DeliveryError::unavailable(format!(
            "cannot connect to {name} ({}), expected a connection: start the server, or correct `url` and `tls` of the \
             sink",
            std::error::Error::source(error).map_or_else(|| error.to_string(), error_chain)
        )),
    }
}

fn failure_in(name: &str, event: Event) -> Option<DeliveryError> {
    match event {
        // The server drops such a message and answers nothing else.
        Event::ServerError(ServerError::Other(text)) if text.to_lowercase().contains("permissions violation") => {
            Some(DeliveryError::refused(format!(
                "{name} answers `{text}`, expected a permission: allow the user to publish to that subject, and to \
                 subscribe to `_INBOX.>`"
            )))
        }
        Event::ServerError(error) => Some(DeliveryError::unavailable(format!("{name} reports an error: {error}"))),
        Event::Disconnected | Event::Closed => Some(DeliveryError::unavailable(format!(
            "the connection to {name} broke; tailpost connects again"
        ))),
        _ => None,
    }
}
