//! Signed requests to one AWS service.

mod environment;
mod search;
pub(crate) mod tokens;

use std::sync::Arc;

use bytes::Bytes;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::Signer;
use reqwest::{Client, Url};

use super::http as http_client;
use crate::config::AwsConfig;
use crate::model::delivery::DeliveryError;
use crate::model::error_text::error_chain;
use environment::LastFailure;
use search::{CredentialSearch, no_credentials};

#[derive(Debug)]
pub(crate) struct AwsClient {
    pub(crate) region: String,
    pub(crate) endpoint: Url,
    http: Client,
    /// Keeps the credentials, and renews them before they expire.
    signer: Signer<Credential>,
    last_failure: Arc<LastFailure>,
}

#[derive(Debug)]
pub(crate) enum AwsFailure {
    /// Nothing was sent.
    Unsent(DeliveryError),
    /// The service may have processed the request.
    Cut(String),
}

impl AwsClient {
    /// Finds the region and the endpoint as the AWS tools do. `service` is the name for signatures, such as `sqs`.
    ///
    /// # Errors
    /// There is no region, or a certificate file cannot be used.
    pub(crate) async fn connect(config: &AwsConfig, service: &str) -> Result<Self, DeliveryError> {
        let unusable = |error: http_client::HttpClientError| DeliveryError::refused(error_chain(&error));
        let builder = http_client::builder_with(&config.tls).map_err(unusable)?;
        let builder = builder
            .retry(reqwest::retry::never())
            .connect_timeout(config.connect_timeout);
        let http = builder.build().map_err(|error| unusable(error.into()))?;
        let CredentialSearch {
            region,
            context,
            sources,
            last_failure,
        } = CredentialSearch::new(&config.identity, http.clone()).await?;
        let endpoint = match config.endpoint.clone().or_else(|| environment::endpoint_of(service)) {
            Some(endpoint) => endpoint,
            None => default_endpoint(service, &region)?,
        };
        Ok(Self {
            signer: Signer::new(context, sources, RequestSigner::new(service, &region)),
            region,
            endpoint,
            http,
            last_failure,
        })
    }

    /// The second part of an ARN in this region.
    pub(crate) fn partition(&self) -> &'static str {
        match &self.region {
            region if region.starts_with("cn-") => "aws-cn",
            region if region.starts_with("us-gov-") => "aws-us-gov",
            _ => "aws",
        }
    }

    /// Sends a signed POST to the endpoint, and returns the answer's status and body.
    pub(crate) async fn post(&self, headers: &[(&str, &str)], body: Vec<u8>) -> Result<(u16, Bytes), AwsFailure> {
        let request = self.signed(headers, &body).await.map_err(AwsFailure::Unsent)?;
        let request = self.http.post(self.endpoint.clone()).headers(request.headers);
        let answer = async { http_client::read_bounded(request.body(body).send().await?).await };
        let (status, body) = answer.await.map_err(|error| {
            let (origin, is_unsent) = (self.endpoint.origin().ascii_serialization(), error.is_connect());
            let why = error_chain(&error.without_url());
            match is_unsent {
                true => AwsFailure::Unsent(DeliveryError::unavailable(format!(
                    "cannot connect to {origin} ({why}), expected a connection: check the network, and `region` and \
                     `endpoint` of the sink"
                ))),
                false => AwsFailure::Cut(format!(
                    "the connection to {origin} broke ({why}); tailpost connects again"
                )),
            }
        })?;
        Ok((status.as_u16(), body))
    }

    async fn signed(&self, headers: &[(&str, &str)], body: &[u8]) -> Result<http::request::Parts, DeliveryError> {
        let mut request = http::Request::post(self.endpoint.as_str());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.header("x-amz-content-sha256", reqsign_core::hash::hex_sha256(body));
        let request = request.body(());
        let request =
            request.map_err(|error| DeliveryError::refused(format!("cannot build an AWS request: {error}")))?;
        let (mut request, ()) = request.into_parts();
        match Box::pin(self.signer.sign(&mut request, None)).await {
            Ok(()) => Ok(request),
            Err(error) => Err(no_credentials(&self.last_failure, &error.to_string())),
        }
    }
}

fn default_endpoint(service: &str, region: &str) -> Result<Url, DeliveryError> {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    let is_plain = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let url = Url::parse(&format!("https://{service}.{region}.amazonaws.com{country}/"));
    url.ok().filter(|_| is_plain).ok_or_else(|| {
        DeliveryError::refused("the AWS region is invalid: expected a name such as `eu-west-1`".to_owned())
    })
}
