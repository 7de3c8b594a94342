//! The sink's HTTP client, which is replaced when its certificate files change.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use reqwest::Client;
use tailpost_base::config;
use tailpost_base::model::report::error_text::error_chain;
use tailpost_io::clients::certificate_renewal::CertificateFileStamps;
use tailpost_io::clients::http::{self, HttpClientError};

/// Idle connections are closed after this time, which is shorter than the timeout of most servers and load balancers.
const IDLE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct TlsReloadingHttpClient {
    config: config::HttpSinkConfig,
    current: Mutex<(CertificateFileStamps, Client)>,
}

impl TlsReloadingHttpClient {
    pub(super) fn new(config: &config::HttpSinkConfig) -> Result<Self, HttpClientError> {
        Ok(Self {
            current: Mutex::new((
                CertificateFileStamps::from_tls_settings(&config.tls),
                build_client(config)?,
            )),
            config: config.clone(),
        })
    }

    /// The last usable client stays while only some of its files are renewed.
    pub(super) fn client_with_current_tls_files(&self) -> Client {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.0.have_changed() {
            current.0 = CertificateFileStamps::from_tls_settings(&self.config.tls);
            match build_client(&self.config) {
                Ok(client) => current.1 = client,
                Err(error) => tracing::warn!(error = error_chain(&error), "the sink keeps its earlier certificates"),
            }
        }
        current.1.clone()
    }
}

fn build_client(config: &config::HttpSinkConfig) -> Result<Client, HttpClientError> {
    let client = http::client_builder_with_tls(&config.tls)?
        .retry(reqwest::retry::never())
        .connect_timeout(config.connect_timeout)
        .pool_idle_timeout(IDLE)
        .pool_max_idle_per_host(config.concurrency.unwrap_or(super::MOST_CONCURRENCY));
    Ok(client.build()?)
}
