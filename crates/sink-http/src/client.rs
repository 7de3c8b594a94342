//! The sink's HTTP clients. They change when the certificate files do.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Client;
use rustls::ClientConfig;
use tailpost_clients::certificate_renewal::CertificateFileStamps;
use tailpost_clients::http::HttpClientError;
use tailpost_clients::{http, tls};
use tailpost_config as config;
use tailpost_core::report::log_failure;

/// Idle connections are closed after this time, which is shorter than the timeout of most servers and load balancers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct TlsReloadingHttpClient {
    config: config::HttpSinkConfig,
    current: Mutex<CurrentClient>,
}

#[derive(Debug)]
struct CurrentClient {
    files: CertificateFileStamps,
    tls: Arc<ClientConfig>,
    pooled: Client,
}

impl CurrentClient {
    fn load(config: &config::HttpSinkConfig) -> Result<Self, HttpClientError> {
        let files = CertificateFileStamps::from_tls_settings(&config.tls);
        let tls = tls::client_config(&config.tls, tls::HTTP)?;
        let pooled = build_client(config, &tls)?;
        Ok(Self { files, tls, pooled })
    }
}

impl TlsReloadingHttpClient {
    pub(crate) fn new(config: &config::HttpSinkConfig) -> Result<Self, HttpClientError> {
        Ok(Self {
            current: Mutex::new(CurrentClient::load(config)?),
            config: config.clone(),
        })
    }

    pub(crate) fn pooled(&self) -> Client {
        self.current().pooled.clone()
    }

    /// Returns a client that has no connection yet.
    pub(crate) fn unconnected(&self) -> Result<Client, reqwest::Error> {
        let tls = Arc::clone(&self.current().tls);
        build_client(&self.config, &tls)
    }

    /// The last usable client stays while only some of its files are renewed.
    fn current(&self) -> MutexGuard<'_, CurrentClient> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if current.files.have_changed() {
            current.files = CertificateFileStamps::from_tls_settings(&self.config.tls);
            match CurrentClient::load(&self.config) {
                Ok(renewed) => *current = renewed,
                Err(error) => log_failure!(warn, error = error, "the sink keeps its earlier certificates"),
            }
        }
        current
    }
}

fn build_client(config: &config::HttpSinkConfig, tls: &ClientConfig) -> Result<Client, reqwest::Error> {
    http::client_builder_without_tls()
        .tls_backend_preconfigured(tls.clone())
        .retry(reqwest::retry::never())
        .connect_timeout(config.connect_timeout)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(config.concurrency.unwrap_or(super::MAX_CONCURRENCY))
        .build()
}
