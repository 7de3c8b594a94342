//! The HTTP client for a schema registry. Status codes and error codes follow Confluent's reference:
//! https://docs.confluent.io/platform/current/schema-registry/develop/api.html

use std::sync::Arc;
use std::time::Duration;

use reqwest::{Client, Response, StatusCode, Url};
use secrecy::ExposeSecret;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::resolve::{Registered, SchemaBundle};
use super::{FetchedSchema, RegistryAnswer, RegistryError, SchemaId};
use crate::clients::http;
use crate::clients::http::read_body;
use crate::config::payload_schemas::MAX_BYTES;
use crate::config::syntax::schema_version::SchemaVersion;
use crate::config::{HttpAuth, Pipeline, SchemaRegistry};
use crate::model::report::error_text::error_chain;
use crate::model::report::finding::Finding;

/// The timeout for one request to the schema registry.
const PATIENCE: Duration = Duration::from_secs(10);
const CONNECTING: Duration = Duration::from_secs(3);
/// The maximum number of schemas that one schema may refer to, directly or indirectly.
const MOST_REFERENCED: usize = 100;

/// The HTTP client for one schema registry. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct RegistryClient {
    http: Client,
    config: Arc<SchemaRegistry>,
}

/// The body of an error response from the registry.
#[derive(Debug, Deserialize)]
struct RegistryFault {
    error_code: u32,
}

/// A valid answer from the registry, as opposed to a failed request.
enum RegistryReply<T> {
    Found(T),
    /// The registry has no such subject or version.
    Missing,
}

impl RegistryClient {
    pub(super) fn new(config: &Arc<SchemaRegistry>) -> Result<Self, RegistryError> {
        let set_up = |cause: String| RegistryError::SetUp {
            url: config.url.to_string(),
            cause,
        };
        let builder = http::builder_with_tls(&config.tls).map_err(|error| set_up(error_chain(&error)))?;
        let http = builder
            .timeout(PATIENCE)
            .connect_timeout(CONNECTING)
            .build()
            .map_err(|error| set_up(error_chain(&error)))?;
        Ok(Self {
            http,
            config: Arc::clone(config),
        })
    }

    pub(super) fn is_for_registry(&self, registry: &Arc<SchemaRegistry>) -> bool {
        Arc::ptr_eq(&self.config, registry)
    }

    /// Checks that the registry answers, allows reading, and supports JSON Schema.
    pub(super) async fn check_registry(&self) -> Result<(), RegistryError> {
        match self.fetch_json::<Vec<String>>(&["schemas", "types"]).await? {
            RegistryReply::Found(types) if types.iter().any(|found| found == "JSON") => Ok(()),
            RegistryReply::Found(types) => Err(RegistryError::NoJson {
                url: self.config.url.to_string(),
                types: types.join(", "),
            }),
            RegistryReply::Missing => Err(self.not_a_registry_error(StatusCode::NOT_FOUND)),
        }
    }

    /// Fetches a schema and all schemas that it refers to, and compiles them.
    pub(super) async fn fetch_and_compile_schema(&self, id: &SchemaId) -> Result<RegistryAnswer, RegistryError> {
        let RegistryReply::Found(registered) = self.fetch_subject_version(&id.subject, id.version).await? else {
            return Ok(RegistryAnswer::Missing);
        };
        let (mut assembly, mut open) = match SchemaBundle::new(&registered) {
            Ok(begun) => begun,
            Err(fault) => return Ok(RegistryAnswer::Unusable(fault)),
        };
        while let Some(wanted) = open.pop() {
            if assembly.has_reference(&wanted) {
                continue;
            }
            if assembly.len() == MOST_REFERENCED {
                let fault = format!("refers to more than {MOST_REFERENCED} other schemas");
                return Ok(RegistryAnswer::Unusable(fault));
            }
            let reference = &wanted.reference;
            let found = self
                .fetch_subject_version(&reference.subject, SchemaVersion::Number(reference.version))
                .await?;
            let RegistryReply::Found(registered) = found else {
                return Ok(RegistryAnswer::Unusable(format!(
                    "{} does not exist in the registry",
                    wanted.error_prefix()
                )));
            };
            match assembly.add_referenced_schema(wanted, &registered) {
                Ok(more) => open.extend(more),
                Err(fault) => return Ok(RegistryAnswer::Unusable(fault)),
            }
        }
        let version = assembly.version();
        Ok(match assembly.compile() {
            Ok(validator) => RegistryAnswer::Schema(Arc::new(FetchedSchema { version, validator })),
            Err(fault) => RegistryAnswer::Unusable(fault),
        })
    }

    async fn fetch_subject_version(
        &self,
        subject: &str,
        version: SchemaVersion,
    ) -> Result<RegistryReply<Registered>, RegistryError> {
        let mut reply: RegistryReply<Registered> = self
            .fetch_json(&["subjects", subject, "versions", &version.to_string()])
            .await?;
        if let RegistryReply::Found(registered) = &mut reply {
            registered.qualify_references(subject);
        }
        Ok(reply)
    }

    async fn fetch_json<T: DeserializeOwned>(&self, path: &[&str]) -> Result<RegistryReply<T>, RegistryError> {
        let request = self.http.get(self.endpoint(path));
        let request = match &self.config.auth {
            None => request,
            Some(HttpAuth::Basic { username, password }) => {
                request.basic_auth(username, Some(password.expose_secret()))
            }
            Some(HttpAuth::Bearer { token }) => request.bearer_auth(token.expose_secret()),
        };
        let response = request.send().await.map_err(|error| self.unreachable_error(error))?;
        let code = response.status();
        let body = self.read_bounded_body(response).await?;
        match code {
            _ if code.is_success() => serde_json::from_slice(&body)
                .map(RegistryReply::Found)
                .map_err(|_| self.not_a_registry_error(code)),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                Err(RegistryError::Refused {
                    url: self.config.url.to_string(),
                    code: code.as_u16(),
                })
            }
            // These error codes mean that the subject, version or schema was not found, or that the version is invalid.
            StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY => match serde_json::from_slice(&body) {
                Ok(RegistryFault {
                    error_code: 40401..=40403 | 42202,
                }) => Ok(RegistryReply::Missing),
                _ => Err(self.not_a_registry_error(code)),
            },
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => Err(self.busy_error(code)),
            _ if code.is_server_error() => Err(self.busy_error(code)),
            _ => Err(self.not_a_registry_error(code)),
        }
    }

    /// Reads the body of a response. Fails if the body is larger than `MAX_BYTES`.
    async fn read_bounded_body(&self, mut response: Response) -> Result<Vec<u8>, RegistryError> {
        match read_body(&mut response, MAX_BYTES as usize).await {
            Ok(body) if body.is_cut => Err(self.not_a_registry_error(response.status())),
            Ok(body) => Ok(body.bytes),
            Err(error) => Err(self.unreachable_error(error)),
        }
    }

    fn endpoint(&self, path: &[&str]) -> Url {
        let mut url = self.config.url.clone();
        // `path_segments_mut` cannot fail, because the URL has a host.
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        url
    }

    fn unreachable_error(&self, error: reqwest::Error) -> RegistryError {
        RegistryError::Unreachable {
            url: self.config.url.to_string(),
            cause: error_chain(&error.without_url()),
        }
    }

    fn busy_error(&self, code: StatusCode) -> RegistryError {
        RegistryError::Unreachable {
            url: self.config.url.to_string(),
            cause: format!("it answered with HTTP status {}", code.as_u16()),
        }
    }

    fn not_a_registry_error(&self, code: StatusCode) -> RegistryError {
        RegistryError::Foreign {
            url: self.config.url.to_string(),
            code: code.as_u16(),
        }
    }
}

/// Checks that each schema registry of the pipeline can be read.
pub(crate) async fn preflight(pipeline: &Pipeline) -> Vec<Finding> {
    let mut findings = Vec::new();
    for registry in pipeline.schema_registries() {
        let subject = "schemas";
        let contacted = match RegistryClient::new(registry) {
            Ok(client) => client.check_registry().await,
            Err(error) => Err(error),
        };
        findings.push(match contacted {
            Ok(()) => Finding::good(
                subject,
                format!("schema registry {} answers and supports JSON Schema", registry.url),
            ),
            Err(error) => Finding::bad(subject, error.to_string()),
        });
    }
    findings
}
