//! The HTTP client with which commands call the endpoints of a running `tailpost run --http`.

use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use reqwest::{RequestBuilder, Response, Url};
use secrecy::{ExposeSecret, SecretString};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tailpost_clients::http;
use tailpost_config::syntax::url::{PORT_AS_HOST, host_is_port_number};
use tailpost_core::report::Failure;
use tailpost_observe::give_up::{GiveUp, GivenUp};
use tailpost_observe::http::{Paused, REQUEST_HEADER};
use tailpost_observe::pipeline_registry::ReloadReport;
use tailpost_observe::report::Report;

use crate::cli::shared::option_values::parse_token;
use crate::cli::shared::pipeline_choice::quoted_list;

/// The timeout of an HTTP request to a running tailpost process.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The address of the running process that a command calls.
#[derive(Debug, Args)]
pub(crate) struct ServerArguments {
    /// Address of the running process (the value of `tailpost run --http`), or the URL of a proxy in front of the process.
    /// A port alone means this machine.
    #[arg(
        long,
        value_name = "ADDRESS",
        env = "TAILPOST_HTTP",
        default_value = "127.0.0.1:9095"
    )]
    pub(crate) http: TailpostApiUrl,
}

/// The token for commands that change a running process.
#[derive(Debug, Args)]
pub(crate) struct TokenArgument {
    /// The token that was given to `tailpost run --http-token`. Requests from another machine always need a token.
    #[arg(long, value_name = "TOKEN", env = "TAILPOST_HTTP_TOKEN", hide_env_values = true, value_parser = parse_token)]
    pub(crate) http_token: Option<SecretString>,
}

/// The base URL of a running tailpost process's HTTP endpoints.
#[derive(Debug, Clone)]
pub(crate) struct TailpostApiUrl(Url);

impl FromStr for TailpostApiUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected an address such as 127.0.0.1:9095, or an http:// or https:// URL";
        let url = match text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
            Ok(port) => format!("http://127.0.0.1:{port}"),
            Err(_) if text.contains("://") => text.to_owned(),
            Err(_) => format!("http://{text}"),
        };
        if host_is_port_number(&url) {
            return Err(PORT_AS_HOST);
        }
        let url = Url::parse(&url).map_err(|_| EXPECTED)?;
        let is_plain = url.query().is_none() && url.fragment().is_none() && url.username().is_empty();
        let is_http = matches!(url.scheme(), "http" | "https") && url.has_host();
        (is_http && is_plain).then_some(Self(url)).ok_or(EXPECTED)
    }
}

impl TailpostApiUrl {
    fn endpoint(&self, segments: &[&str]) -> Url {
        let mut url = self.0.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.pop_if_empty().extend(segments);
        }
        url
    }
}

/// Why a request to a running tailpost process failed.
#[derive(Debug, thiserror::Error, Failure)]
pub(crate) enum ClientError {
    #[error("cannot create the HTTP client")]
    SetUp(#[source] reqwest::Error),
    #[error("no answer from {url}")]
    #[remedy("check that `tailpost run` is running, and pass its address with --http ({cause})")]
    Unreachable { url: Url, cause: String },
    #[error("{url} answered {code}: {text}")]
    Refused { url: Url, code: u16, text: String },
    #[error("the process runs no pipeline `{name}`; its pipelines are: {}", if known.is_empty() { "none" } else { known })]
    UnknownPipeline { name: String, known: String },
    #[error("the server at {url} is not tailpost, or is another version of tailpost")]
    #[remedy("pass the correct address with --http")]
    Answer {
        url: Url,
        #[source]
        source: reqwest::Error,
    },
    #[error("the server at {url} is not tailpost, or is another version of tailpost")]
    #[remedy("pass the correct address with --http")]
    Report {
        url: Url,
        #[source]
        source: serde_json::Error,
    },
}

/// An HTTP client for one running tailpost process.
#[derive(Debug)]
pub(crate) struct TailpostApiClient {
    http: reqwest::Client,
    server: TailpostApiUrl,
}

impl TailpostApiClient {
    pub(crate) fn new(server: TailpostApiUrl) -> Result<Self, ClientError> {
        // Ignore proxy settings: they are meant for outbound traffic, and the tailpost process runs on this machine or
        // nearby.
        let http = http_client_builder().no_proxy().build().map_err(ClientError::SetUp)?;
        Ok(Self { http, server })
    }

    /// Fetches `/status`, and returns both the raw JSON and the parsed report. The keys of events need the token.
    pub(crate) async fn fetch_status(&self, token: Option<&SecretString>) -> Result<(Value, Report), ClientError> {
        let url = self.server.endpoint(&["status"]);
        let json: Value = read_json_response(
            url.clone(),
            with_bearer_token(self.http.get(url.clone()), token).send().await,
        )
        .await?;
        let report = serde_json::from_value(json.clone()).map_err(|source| ClientError::Report { url, source })?;
        Ok((json, report))
    }

    /// Like [`Self::fetch_status`], with only the pipelines of these names. An empty list means all pipelines.
    pub(crate) async fn fetch_status_of_pipelines(
        &self,
        names: &[String],
        token: Option<&SecretString>,
    ) -> Result<(Value, Report), ClientError> {
        let (mut json, mut report) = self.fetch_status(token).await?;
        if names.is_empty() {
            return Ok((json, report));
        }
        let known = || report.pipelines.iter().map(|pipeline| &pipeline.name);
        if let Some(name) = names.iter().find(|name| !known().any(|known| known == *name)) {
            return Err(ClientError::UnknownPipeline {
                name: name.clone(),
                known: quoted_list(known()),
            });
        }
        report.pipelines.retain(|pipeline| names.contains(&pipeline.name));
        if let Some(pipelines) = json.get_mut("pipelines").and_then(Value::as_array_mut) {
            pipelines.retain(|pipeline| names.iter().any(|name| pipeline["name"] == *name));
        }
        Ok((json, report))
    }

    /// Asks `/healthz` whether the process is alive.
    pub(crate) async fn check_health(&self) -> Result<(), ClientError> {
        let url = self.server.endpoint(&["healthz"]);
        require_success_status(url.clone(), self.http.get(url).send().await)
            .await
            .map(drop)
    }

    /// Pauses or resumes one pipeline, or all pipelines if `pipeline` is `None`.
    pub(crate) async fn set_paused(
        &self,
        pipeline: Option<&str>,
        paused: bool,
        token: Option<&SecretString>,
    ) -> Result<Paused, ClientError> {
        let action = if paused { "pause" } else { "resume" };
        let segments: Vec<&str> = ["pipelines"].into_iter().chain(pipeline).chain([action]).collect();
        let url = self.server.endpoint(&segments);
        read_json_response(url.clone(), self.build_post_request(url, token).send().await).await
    }

    /// Turns a waiting event into a dead letter.
    pub(crate) async fn give_up_event(
        &self,
        pipeline: &str,
        request: &GiveUp,
        token: Option<&SecretString>,
    ) -> Result<Vec<GivenUp>, ClientError> {
        let url = self.server.endpoint(&["pipelines", pipeline, "give-up"]);
        read_json_response(
            url.clone(),
            self.build_post_request(url, token).json(request).send().await,
        )
        .await
    }

    pub(crate) async fn reload(&self, token: Option<&SecretString>) -> Result<ReloadReport, ClientError> {
        let url = self.server.endpoint(&["reload"]);
        read_json_response(url.clone(), self.build_post_request(url, token).send().await).await
    }

    fn build_post_request(&self, url: Url, token: Option<&SecretString>) -> RequestBuilder {
        with_bearer_token(self.http.post(url).header(REQUEST_HEADER, "1"), token)
    }
}

fn with_bearer_token(request: RequestBuilder, token: Option<&SecretString>) -> RequestBuilder {
    match token {
        Some(token) => request.bearer_auth(token.expose_secret()),
        None => request,
    }
}

/// Returns a builder for an HTTP client whose requests time out after `REQUEST_TIMEOUT`.
pub(crate) fn http_client_builder() -> reqwest::ClientBuilder {
    http::client_builder_with_system_roots().timeout(REQUEST_TIMEOUT)
}

async fn read_json_response<T: DeserializeOwned>(
    url: Url,
    answer: Result<Response, reqwest::Error>,
) -> Result<T, ClientError> {
    let read = require_success_status(url.clone(), answer).await?.json().await;
    read.map_err(|source| ClientError::Answer {
        url,
        source: source.without_url(),
    })
}

async fn require_success_status(url: Url, answer: Result<Response, reqwest::Error>) -> Result<Response, ClientError> {
    let response = match answer {
        Ok(response) => response,
        Err(error) => {
            let cause = tailpost_core::report::error_text::error_chain(&error.without_url());
            return Err(ClientError::Unreachable { url, cause });
        }
    };
    let code = response.status();
    if !code.is_success() {
        let text = response.text().await.unwrap_or_default();
        let text = text.trim().chars().take(500).collect();
        let code = code.as_u16();
        return Err(ClientError::Refused { url, code, text });
    }
    Ok(response)
}

/// Runs a command's HTTP requests to completion on a single-threaded runtime.
///
/// # Errors
/// The runtime cannot be created. The failure is already reported, and the error is the command's exit code.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Ok(runtime.map_err(crate::cli::report_runtime_error)?.block_on(work))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_and_port_or_a_base_url_yields_the_status_endpoint_url() {
        for (text, status) in [
            ("127.0.0.1:9095", "http://127.0.0.1:9095/status"),
            ("29195", "http://127.0.0.1:29195/status"),
            (":9095", "http://127.0.0.1:9095/status"),
            ("[::1]:9095", "http://[::1]:9095/status"),
            ("tailpost.example:80", "http://tailpost.example/status"),
            ("https://ops.example/tailpost", "https://ops.example/tailpost/status"),
            ("https://ops.example/tailpost/", "https://ops.example/tailpost/status"),
        ] {
            let server: TailpostApiUrl = text.parse().unwrap();
            assert_eq!(server.endpoint(&["status"]).as_str(), status);
        }
        let server: TailpostApiUrl = "h:1".parse().unwrap();
        let url = server.endpoint(&["pipelines", "a/../b?", "pause"]);
        assert_eq!(url.as_str(), "http://h:1/pipelines/a%2F..%2Fb%3F/pause");
        for text in [
            "",
            "ftp://h",
            "http://",
            "h:port",
            "http://u:p@h",
            "http://h/?a",
            "http://9095",
            "9095/",
            "90950",
        ] {
            assert!(text.parse::<TailpostApiUrl>().is_err(), "{text}");
        }
    }
}
