//! Calls the REST API of Pub/Sub or of its emulator.

use std::time::SystemTime;

use bytes::Bytes;
use percent_encoding::utf8_percent_encode;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Url};
use serde_json::Value;
use tailpost_clients::google::{GoogleToken, GoogleTokens};
use tailpost_clients::http as http_client;
use tailpost_clients::http::{HttpClientError, RESERVED};
use tailpost_config::PubsubConfig;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::{Failure, diagnosis};

use super::errors::{CallError, PubsubError};

#[derive(Debug)]
pub(super) struct PubsubApi {
    http: Client,
    /// Without a slash at its end.
    pub(super) endpoint: String,
    project: String,
    /// `None` for an emulator.
    tokens: Option<GoogleTokens>,
}

/// A topic's path within its project, with `suffix` for one of its methods.
pub(super) fn topic_path(topic: &str, suffix: &str) -> String {
    format!("topics/{}{suffix}", utf8_percent_encode(topic, RESERVED))
}

impl PubsubApi {
    /// As in Google's clients, the emulator's variable overrides every setting.
    pub(super) fn new(config: &PubsubConfig) -> Result<Self, DeliveryError> {
        let emulator = std::env::var("PUBSUB_EMULATOR_HOST")
            .ok()
            .filter(|host| !host.is_empty());
        let endpoint = match &emulator {
            Some(host) => Url::parse(&format!("http://{}", host.trim_start_matches("http://"))).map_err(|_| {
                DeliveryError::refused(
                    diagnosis!("PUBSUB_EMULATOR_HOST is not valid").with_remedy("set it to HOST:PORT"),
                )
            })?,
            None => config.endpoint.clone(),
        };
        let build = || {
            let http = http_client::client_builder_with_tls(&config.tls)?.retry(reqwest::retry::never());
            let http = http.connect_timeout(config.connect_timeout).build()?;
            let tokens = GoogleTokens::new(config.credentials_file.as_deref(), &config.memory, http.clone())?;
            Ok::<_, HttpClientError>(Self {
                http,
                endpoint: endpoint.as_str().trim_end_matches('/').to_owned(),
                project: config.project.clone(),
                tokens: emulator.is_none().then_some(tokens),
            })
        };
        build().map_err(|error| DeliveryError::refused(error.diagnosis()))
    }

    pub(super) fn is_emulator(&self) -> bool {
        self.tokens.is_none()
    }

    pub(super) async fn token(&self) -> Result<Option<GoogleToken>, DeliveryError> {
        match &self.tokens {
            Some(tokens) => tokens.token().await.map(Some),
            None => Ok(None),
        }
    }

    /// Sends a POST with this body, or else a GET. `path` is within the project, unless it begins with `projects/`.
    pub(super) async fn call(&self, path: &str, body: Option<Bytes>) -> Result<Value, CallError> {
        let token = self.token().await?;
        let answer = self.send(path, body.clone(), token.as_ref()).await;
        match (&answer, &self.tokens, token) {
            // Google can end a token early.
            (Err(CallError::Service(error)), Some(tokens), Some(refused)) if error.http_status == 401 => {
                tokens.forget(&refused.text);
                self.send(path, body, Some(&tokens.token().await?)).await
            }
            _ => answer,
        }
    }

    async fn send(&self, path: &str, body: Option<Bytes>, token: Option<&GoogleToken>) -> Result<Value, CallError> {
        let Self { endpoint, project, .. } = self;
        let url = if path.starts_with("projects/") {
            format!("{endpoint}/v1/{path}")
        } else {
            format!("{endpoint}/v1/projects/{project}/{path}")
        };
        let mut request = match body {
            Some(body) => self.http.post(url).header(CONTENT_TYPE, "application/json").body(body),
            None => self.http.get(url),
        };
        if let Some(token) = token {
            request = request.bearer_auth(&token.text);
            if let Some(project) = &token.quota_project {
                request = request.header("x-goog-user-project", &**project);
            }
        }
        let broken = |error: reqwest::Error| {
            let (is_unsent, why) = (error.is_connect(), error_chain(&error.without_url()));
            if !is_unsent {
                return CallError::Cut(why);
            }
            let setting = if self.is_emulator() {
                "PUBSUB_EMULATOR_HOST"
            } else {
                "`endpoint` of the sink"
            };
            CallError::Unsent(DeliveryError::unavailable(
                diagnosis!("cannot connect to {endpoint} ({why}), expected a connection")
                    .with_remedy(format!("check the network, and {setting}")),
            ))
        };
        let answer = request.send().await.map_err(broken)?;
        let retry_after = http_client::parse_retry_after(answer.headers(), SystemTime::now());
        let (status, body) = http_client::read_status_and_capped_body(answer).await.map_err(broken)?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status == 200 && body.is_object() {
            return Ok(body);
        }
        let text = |name| body["error"][name].as_str().unwrap_or_default().to_owned();
        let schema_mismatch = body["error"]["details"][0]["metadata"]["revisionInfo"].as_str();
        Err(CallError::Service(PubsubError {
            http_status: status.as_u16(),
            code: text("status"),
            message: text("message") + &schema_mismatch.map(|why| format!(" {why}")).unwrap_or_default(),
            retry_after,
        }))
    }
}
