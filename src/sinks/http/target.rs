//! Makes one delivery attempt: builds the HTTP request, sends it and reads the response.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use reqwest::{Client, Url};
use tokio::time::timeout;

use crate::config::Method;
use crate::model::error_text::error_chain;

use super::answer::{AnswerVerdict, Failed, Rules};
use super::ordering_queues::Job;
use super::request::{NotBatchable, RequestMaker};

/// Maximum number of response bytes to read. A longer response closes its connection.
const MAX_ANSWER: usize = 64 * 1024;
/// Records with more headers than this are refused. The limit is higher than what servers accept.
const MAX_HEADERS: usize = 500;

/// The HTTP client and the settings that all requests share.
#[derive(Debug)]
pub(super) struct HttpTarget {
    pub(super) client: Client,
    pub(super) method: Method,
    pub(super) requests: RequestMaker,
    pub(super) rules: Rules,
    pub(super) attempt_timeout: Duration,
}

fn refused(why: String) -> AnswerVerdict {
    AnswerVerdict::Refused {
        why,
        said: String::new(),
    }
}

impl HttpTarget {
    pub(super) async fn attempt(&self, job: &Job) -> AnswerVerdict {
        let Some(url) = job.items.first().map(|item| &item.record.topic) else {
            return AnswerVerdict::Accepted;
        };
        let url = match Url::parse(url) {
            Ok(url) => url,
            Err(error) => return refused(format!("the URL for this event is invalid: {error}")),
        };
        let host = url.origin().ascii_serialization();
        let body = match self.requests.body(&job.items) {
            Ok(body) => body,
            Err(NotBatchable { .. }) => {
                let why =
                    "the event's value is not JSON, which `batch` requires: remove `batch`, or set `body: envelope`";
                return refused(why.to_owned());
            }
        };
        if let Some(count) = job
            .items
            .iter()
            .map(|item| item.record.headers.len())
            .find(|count| *count > MAX_HEADERS)
        {
            return refused(format!(
                "the record has {count} headers, expected at most {MAX_HEADERS} for one request"
            ));
        }
        match timeout(self.attempt_timeout, self.send(job, url, &host, body)).await {
            Ok(Ok(verdict)) => verdict,
            // The request could not be built, for example because its URL is too long.
            Ok(Err(error)) if error.is_builder() => refused(error_chain(&error.without_url())),
            Ok(Err(error)) => AnswerVerdict::Later {
                how: match (error.is_connect(), error.is_timeout()) {
                    (true, _) => Failed::Unreached,
                    (false, true) => Failed::TimedOut,
                    (false, false) => Failed::Cut,
                },
                why: format!("{host}: {}", error_chain(&error.without_url())),
                said: String::new(),
                after: None,
            },
            Err(_) => AnswerVerdict::Later {
                why: format!(
                    "{host} did not answer within {:?} (`retry.attempt_timeout`); it may have processed the request \
                     anyway",
                    self.attempt_timeout
                ),
                said: String::new(),
                after: None,
                how: Failed::TimedOut,
            },
        }
    }

    async fn send(&self, job: &Job, url: Url, host: &str, body: Bytes) -> Result<AnswerVerdict, reqwest::Error> {
        let now = SystemTime::now();
        let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let headers = self.requests.headers(&job.items, &body, seconds);
        // The Idempotency-Key draft specifies a 409 while an earlier request is running. That request may date from
        // before a restart.
        let may_still_run = job.trouble.is_some() || headers.contains_key("idempotency-key");
        let method = match self.method {
            Method::Post => reqwest::Method::POST,
            Method::Put => reqwest::Method::PUT,
            Method::Patch => reqwest::Method::PATCH,
        };
        let mut answer = self
            .client
            .request(method, url)
            .headers(headers)
            .body(body)
            .send()
            .await?;
        let mut said = Vec::new();
        // An incomplete response counts as a failure whatever its status, because the target may have failed while
        // processing.
        while let Some(chunk) = answer.chunk().await? {
            let room = MAX_ANSWER - said.len();
            said.extend_from_slice(&chunk[..chunk.len().min(room)]);
            if chunk.len() > room {
                break;
            }
        }
        let (status, headers) = (answer.status().as_u16(), answer.headers());
        let verdict = self.rules.verdict(host, status, headers, &said, now);
        Ok(match (status, may_still_run) {
            (409, true) => verdict.of_possible_repeat(host, headers, now),
            _ => verdict,
        })
    }
}
