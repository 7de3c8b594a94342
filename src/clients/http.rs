//! Settings that all HTTP clients share. No client follows redirects: a redirect would send the request's data to an
//! address that the user did not configure.

mod proxy;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder};

use crate::clients::tls;
use crate::clients::tls::TlsSetupError;
use crate::config::Ssl;

pub(crate) use proxy::proxy_for;

/// The longest wait that a server can ask for with `Retry-After`. A longer wait is cut to this limit.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(60 * 60);

/// Why an HTTP client could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    #[error("cannot set up TLS for the HTTP client")]
    Tls(#[from] TlsSetupError),
    #[error("cannot set up the HTTP client")]
    Client(#[from] reqwest::Error),
}

/// A builder for an HTTP client that trusts the system's root certificates.
pub(crate) fn builder() -> ClientBuilder {
    tls::install_provider();
    plain()
}

/// A builder for an HTTP client that uses the certificates named in the pipeline file.
///
/// # Errors
/// When a certificate or key cannot be used.
pub(crate) fn builder_with(ssl: &Ssl) -> Result<ClientBuilder, HttpClientError> {
    let tls = tls::client_config(ssl, tls::HTTP)?;
    Ok(plain().tls_backend_preconfigured(Arc::unwrap_or_clone(tls)))
}

/// A builder for an HTTP client without TLS settings.
pub(crate) fn plain() -> ClientBuilder {
    proxy::configure(Client::builder())
        .redirect(Policy::none())
        .user_agent(concat!("tailpost/", env!("CARGO_PKG_VERSION")))
}

/// The wait that a server asks for in its `Retry-After` header, which holds seconds or an HTTP date.
pub(crate) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let wait = match text.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = httpdate::parse_http_date(text).ok()?;
            date.duration_since(now).unwrap_or_default()
        }
    };
    Some(wait.min(LONGEST_RETRY_AFTER))
}
