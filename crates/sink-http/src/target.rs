//! Makes one delivery attempt: builds the HTTP request, sends it and reads the response.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use reqwest::{Client, Url};
use tailpost_clients::http::read_body_up_to;
use tailpost_clients::tls;
use tailpost_config::HttpMethod;
use tailpost_core::delivery::RecordFault;
use tailpost_core::record::Record;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_sink::engine::{
    AttemptFailure, AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient, refused_certificate, slow_target,
};
use tokio::time::{Instant, sleep, timeout};

use super::answer::{StatusCodeRules, turn_409_refusal_into_retry};
use super::client::TlsReloadingHttpClient;
use super::evidence::TargetEvidence;
use super::request::{HttpRequestFactory, NotBatchable};

/// Maximum number of response bytes to read. A longer response closes its connection.
const MAX_ANSWER: usize = 64 * 1024;
/// Records with more headers than this are refused. The limit is higher than what servers accept.
const MAX_HEADERS: usize = 500;
const MAX_PROBES_AFTER: u32 = 4;
/// A task of the client puts a connection back into its pool, a moment after the answer.
const RETURN_TO_POOL_DELAY: Duration = Duration::from_millis(20);

/// The HTTP client and the settings that all requests share.
#[derive(Debug)]
pub(crate) struct HttpTarget {
    pub(crate) client: TlsReloadingHttpClient,
    pub(crate) method: HttpMethod,
    pub(crate) requests: HttpRequestFactory,
    pub(crate) rules: StatusCodeRules,
    pub(crate) evidence: TargetEvidence,
}

fn refused_verdict(why: Diagnosis) -> DeliveryVerdict {
    DeliveryVerdict::refused(RecordFault::Refused, why)
}

impl TargetClient for HttpTarget {
    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        AttemptVerdicts::All(self.deliver_job(&self.client.pooled(), job).await)
    }

    /// The pool can be full of dead connections, so a job that got no answer continues on new ones.
    async fn attempt_within(&self, job: &DeliveryJob, limit: Duration) -> AttemptVerdicts {
        if job.unanswered_in_a_row() > 0
            && let Some(verdict) = Box::pin(self.deliver_between_probes(job, limit)).await
        {
            return AttemptVerdicts::All(verdict);
        }
        let attempt = timeout(limit, self.attempt(job)).await;
        attempt.unwrap_or_else(|_| AttemptVerdicts::All(DeliveryVerdict::timed_out(&self.target_name(job), limit)))
    }

    fn target_name(&self, job: &DeliveryJob) -> String {
        let url = job.records().next().and_then(|record| Url::parse(&record.topic).ok());
        url.map(|url| url.origin().ascii_serialization()).unwrap_or_default()
    }

    fn record_size_in_request(&self, record: &Record) -> u64 {
        record.value.as_ref().map_or(0, |value| value.len() as u64)
    }

    fn remedy_for_failure(how: AttemptFailure) -> Option<Diagnosis> {
        Some(match how {
            AttemptFailure::Unreached => {
                diagnosis!("expected a connection").with_remedy("start the target, or correct `url` of the sink")
            }
            AttemptFailure::Away => diagnosis!("tailpost waits, as in an outage").with_remedy(
                "check the target behind the proxy. If only this event is at fault, `tailpost give-up` makes it a \
                 dead letter",
            ),
            AttemptFailure::Busy | AttemptFailure::Overloaded => {
                "expected a status in `success`: the target is unavailable or overloaded; tailpost waits and retries"
                    .into()
            }
            AttemptFailure::TimedOut => diagnosis!("tailpost waits, as in an outage").with_remedy(
                "check the target and any proxy before it. If it is only slow, lower `concurrency`, or raise \
                 `retry.attempt_timeout`. If only this event is at fault, `tailpost give-up` makes it a dead letter",
            ),
            AttemptFailure::Cut => diagnosis!("tailpost waits, as in an outage").with_remedy(
                "check the target and any proxy before it. If only this event is at fault, `tailpost give-up` makes \
                 it a dead letter",
            ),
            AttemptFailure::TimedOutByEvent => slow_target(),
            AttemptFailure::Denied | AttemptFailure::Unread => return None,
            AttemptFailure::Certificate => refused_certificate(),
            AttemptFailure::CutByEvent
            | AttemptFailure::Answered
            | AttemptFailure::Missing
            | AttemptFailure::RefusedOrBroken => diagnosis!("expected a complete answer with a status in `success`")
                .with_remedy("check the target; the request is retried"),
        })
    }
}

impl HttpTarget {
    /// Sends the job on a new connection, and blames a single event for a missing answer if there is
    /// [evidence](super::evidence). `None` if nothing was sent.
    async fn deliver_between_probes(&self, job: &DeliveryJob, limit: Duration) -> Option<DeliveryVerdict> {
        let url = Url::parse(&job.records().next()?.topic).ok()?;
        let probe = |client: &Client| {
            let request = client.request(reqwest::Method::OPTIONS, url.clone());
            request.headers(self.requests.configured_headers())
        };
        let mut client = self.client.unconnected().ok()?;
        let was_healthy = job.items.len() == 1 && self.evidence.is_healthy_before(probe(&client), limit).await;
        // Attempts take turns. The probe's connection rules out a load balancer's dead backend, and another connection
        // rules out a server that silently closes each one after its first request.
        if was_healthy && job.unanswered_in_a_row().is_multiple_of(2) {
            sleep(RETURN_TO_POOL_DELAY).await;
        } else {
            client = self.client.unconnected().ok()?;
        }
        let attempt = timeout(limit, self.deliver_job(&client, job)).await;
        let mut verdict = attempt.unwrap_or_else(|_| DeliveryVerdict::timed_out(&self.target_name(job), limit));
        if let DeliveryVerdict::Later { why, how, .. } = &mut verdict
            && let Some(by_event) = how.blamed_on_event().filter(|_| was_healthy)
        {
            // With a fixed number of probes, a round-robin balancer could give each attempt to the same dead backend.
            let probes = 1 + job.unanswered_in_a_row() % MAX_PROBES_AFTER;
            let probes = (0..probes).map(|_| self.client.unconnected().ok().map(|client| probe(&client)));
            if self.evidence.is_healthy_after(probes, limit).await {
                *how = by_event;
                *why = diagnosis!("{why}; the target answered other requests just before and after");
            }
        }
        Some(verdict)
    }

    async fn deliver_job(&self, client: &Client, job: &DeliveryJob) -> DeliveryVerdict {
        let Some(url) = job.items.first().map(|item| &item.record.topic) else {
            return DeliveryVerdict::Accepted;
        };
        let url = match Url::parse(url) {
            Ok(url) => url,
            Err(error) => return refused_verdict(diagnosis!("the URL for this event is invalid: {error}")),
        };
        let host = url.origin().ascii_serialization();
        let body = match self.requests.build_body(&job.items) {
            Ok(body) => body,
            Err(NotBatchable { .. }) => {
                let why = diagnosis!("the event's value is not JSON, which `batch` requires")
                    .with_remedy("remove `batch`, or set `body: envelope`");
                return refused_verdict(why.to_owned());
            }
        };
        if let Some(count) = job
            .items
            .iter()
            .map(|item| item.record.headers.len())
            .find(|count| *count > MAX_HEADERS)
        {
            return refused_verdict(diagnosis!(
                "the record has {count} headers, expected at most {MAX_HEADERS} for one request"
            ));
        }
        match self.send_request(client, job, url, &host, body).await {
            Ok(verdict) => verdict,
            // The request could not be built, for example because its URL is too long.
            Err(error) if error.is_builder() => refused_verdict(error_chain(&error.without_url()).into()),
            Err(error) => {
                let how = match (error.is_connect(), error.is_timeout()) {
                    _ if tls::is_caused_by_tls_refusal(&error) => AttemptFailure::Certificate,
                    (true, _) => AttemptFailure::Unreached,
                    (false, true) => AttemptFailure::TimedOut,
                    (false, false) => AttemptFailure::Cut,
                };
                DeliveryVerdict::retry_later(how, diagnosis!("{host}: {}", error_chain(&error.without_url())))
            }
        }
    }

    async fn send_request(
        &self,
        client: &Client,
        job: &DeliveryJob,
        url: Url,
        host: &str,
        body: Bytes,
    ) -> Result<DeliveryVerdict, reqwest::Error> {
        let now = SystemTime::now();
        let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let headers = self.requests.build_headers(&job.items, &body, seconds);
        // The Idempotency-Key draft specifies a 409 while an earlier request is running. That request may date from
        // before a restart.
        let may_still_run = job.is_retry() || headers.contains_key("idempotency-key");
        let method = match self.method {
            HttpMethod::Post => reqwest::Method::POST,
            HttpMethod::Put => reqwest::Method::PUT,
            HttpMethod::Patch => reqwest::Method::PATCH,
        };
        let begun = Instant::now();
        let mut answer = client.request(method, url).headers(headers).body(body).send().await?;
        // An incomplete response counts as a failure whatever its status, because the target may have failed while
        // processing.
        let said = read_body_up_to(&mut answer, MAX_ANSWER).await?.bytes;
        let status = answer.status().as_u16();
        self.evidence.note_answer(begun, status);
        let headers = answer.headers();
        let verdict = self.rules.classify_response(host, status, headers, &said, now);
        Ok(match (status, may_still_run) {
            (409, true) => turn_409_refusal_into_retry(verdict, host, headers, now),
            _ => verdict,
        })
    }
}
