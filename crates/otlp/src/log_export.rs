//! The task that exports dispatch records, by OTLP over HTTP with Protocol Buffers.
//!
//! If the collector is temporarily unavailable, the batch is retried as OTLP specifies, so a short outage loses
//! nothing. The queue fills in the meantime, and records that do not fit are dropped.

use std::env;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use opentelemetry_http::{Bytes, Response};
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceResponse;
use percent_encoding::percent_decode_str;
use prost::Message as _;
use reqwest::Url;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use tailpost_config::BackoffConfig;
use tailpost_config::syntax::url::parse_url;
use tailpost_core::report::error_text::error_chain;
use tailpost_facts::trace::dispatch::DispatchRecord;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::batching::fill_batch_from_queue;
use super::client::CollectorClient;
use super::export::{build_instrumentation_scope, otel_resource_of_this_process};
use super::log_record::LogResourceAndScope;
use super::{FLUSH_TIMEOUT, OtlpError};
use tailpost_clients::http::parse_retry_after;
use tailpost_config::backoff::Backoff;

/// Maximum number of records per request.
const MAX_RECORDS: usize = 1024;
/// How long one batch is retried. There is a limit because a proxy's error response may be specific to that batch.
const GIVE_UP: Duration = Duration::from_secs(300);
/// The longest `Retry-After` delay that is honoured. The queue is full by then.
const MAX_WAIT: Duration = Duration::from_secs(60);
const RETRY: BackoffConfig = BackoffConfig {
    base_delay: Duration::from_millis(200),
    max_delay: Duration::from_secs(5),
    multiplier: 2.0,
    jitter: (0.5, 1.5),
};
/// Minimum time between two warnings that the collector is not accepting records.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Builds the logs endpoint from the collector's base URL.
fn logs_endpoint(url: &str) -> Option<Url> {
    let mut url = parse_url(url).filter(|url| url.query().is_none())?;
    url.set_path(&format!("{}/v1/logs", url.path().trim_end_matches('/')));
    Some(url)
}

pub(super) fn spawn_log_export_task(
    collector: &super::CollectorEndpoint,
    records: mpsc::Receiver<DispatchRecord>,
    stop: CancellationToken,
) -> Result<JoinHandle<()>, OtlpError> {
    let url = &collector.url;
    let logs = if collector.is_exact {
        parse_url(url)
    } else {
        logs_endpoint(url)
    };
    let mut headers = match env::var("OTEL_EXPORTER_OTLP_HEADERS") {
        Ok(text) => parse_headers(&text).ok_or_else(|| OtlpError::Settings {
            // Leave the variable's value out of the error, because it can contain a secret.
            text: "OTEL_EXPORTER_OTLP_HEADERS: expected headers such as `name=value,name=value`".to_owned(),
        })?,
        Err(_) => HeaderMap::new(),
    };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
    let task = LogExportTask {
        client: CollectorClient::new()?,
        url: logs.ok_or_else(|| OtlpError::Url { url: url.to_owned() })?,
        headers,
        envelope: LogResourceAndScope::new(&otel_resource_of_this_process(), &build_instrumentation_scope()),
        records,
        batch: Vec::with_capacity(MAX_RECORDS),
        in_trouble: false,
        last_warning: None,
    };
    Ok(tokio::spawn(task.run(stop)))
}

/// Parses comma-separated `name=value` pairs with percent-encoded values; `None` if the text is malformed.
fn parse_headers(text: &str) -> Option<HeaderMap> {
    let pairs = text.split(',').map(str::trim).filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| {
            let (name, value) = pair.split_once('=')?;
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
            let mut value = HeaderValue::from_str(&value).ok()?;
            value.set_sensitive(true);
            Some((HeaderName::try_from(name.trim()).ok()?, value))
        })
        .collect()
}

/// The meaning of the collector's response for a batch of records.
#[derive(Debug, PartialEq, Eq)]
enum ExportVerdict {
    /// The collector accepted the batch, except for `rejected` records.
    Taken {
        rejected: usize,
        why: String,
    },
    /// The export failed temporarily and should be retried.
    Later {
        why: String,
        after: Option<Duration>,
    },
    Never {
        why: String,
    },
}

impl ExportVerdict {
    /// Classifies a response according to the OTLP specification.
    fn from_response(answer: Result<Response<Bytes>, reqwest::Error>, now: SystemTime) -> Self {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                let why = error_chain(&error);
                return Self::Later { why, after: None };
            }
        };
        let status = answer.status();
        let why = format!("the OTLP collector answers with HTTP status {}", status.as_u16());
        match status.as_u16() {
            200..=299 => {
                let partial = ExportLogsServiceResponse::decode(answer.into_body())
                    .ok()
                    .and_then(|response| response.partial_success)
                    .unwrap_or_default();
                Self::Taken {
                    rejected: usize::try_from(partial.rejected_log_records).unwrap_or(0),
                    why: format!("the OTLP collector rejects the records: {}", partial.error_message),
                }
            }
            429 | 502 | 503 | 504 => Self::Later {
                why,
                after: parse_retry_after(answer.headers(), now),
            },
            _ => Self::Never { why },
        }
    }
}

struct LogExportTask {
    client: CollectorClient,
    url: Url,
    headers: HeaderMap,
    envelope: LogResourceAndScope,
    records: mpsc::Receiver<DispatchRecord>,
    /// Records taken from the queue and not exported yet. They are kept here, so that a cancelled export can count them
    /// as dropped.
    batch: Vec<DispatchRecord>,
    in_trouble: bool,
    last_warning: Option<Instant>,
}

impl LogExportTask {
    /// Exports records until `stop` is cancelled, then flushes the queue for a limited time.
    async fn run(mut self, stop: CancellationToken) {
        let too_late = async {
            stop.cancelled().await;
            sleep(FLUSH_TIMEOUT).await;
        };
        tokio::select! {
            biased; // a finished export wins over the timeout
            () = self.export_all(&stop) => {}
            () = too_late => tracing::warn!("the OTLP collector did not accept the last dispatch records within {FLUSH_TIMEOUT:?} at shutdown"),
        }
        self.records.close();
        while let Ok(record) = self.records.try_recv() {
            self.batch.push(record);
        }
        report_dropped_records(&self.batch, "the process ended before the export");
    }

    async fn export_all(&mut self, stop: &CancellationToken) {
        while fill_batch_from_queue(&mut self.records, &mut self.batch, MAX_RECORDS, stop).await {
            self.export_batch().await;
            self.batch.clear();
        }
    }

    /// Sends the batch, and retries until the collector accepts it, refuses it permanently, or the time limit is
    /// reached.
    async fn export_batch(&mut self) {
        let body = self
            .envelope
            .build_export_request(&self.batch, SystemTime::now())
            .encode_to_vec();
        let body = Bytes::from(body);
        let give_up = Instant::now() + GIVE_UP;
        let mut backoff = Backoff::new(RETRY);
        loop {
            let answer = self.client.post(&self.url, &self.headers, body.clone()).await;
            match ExportVerdict::from_response(answer, SystemTime::now()) {
                ExportVerdict::Taken { rejected, why } => {
                    if std::mem::take(&mut self.in_trouble) {
                        tracing::info!("dispatch records are exported again");
                    }
                    // The collector does not say which records it rejected, so count the first ones as dropped.
                    report_dropped_records(self.batch.get(..rejected).unwrap_or(&self.batch), &why);
                    return;
                }
                ExportVerdict::Never { why } => {
                    report_dropped_records(&self.batch, &why);
                    return;
                }
                ExportVerdict::Later { why, after } => {
                    self.warn_of_export_failure(&why);
                    let asked = after.unwrap_or_default().min(MAX_WAIT);
                    let next = Instant::now() + backoff.next_delay().max(asked);
                    if next > give_up {
                        report_dropped_records(&self.batch, &why);
                        return;
                    }
                    sleep_until(next).await;
                }
            }
        }
    }

    fn warn_of_export_failure(&mut self, why: &str) {
        if self
            .last_warning
            .is_none_or(|last_warning| last_warning.elapsed() >= WARN_EVERY)
        {
            self.last_warning = Some(Instant::now());
            self.in_trouble = true;
            tracing::warn!(
                error = why,
                "dispatch records are not exported to the OTLP collector; the delivery of events is not affected"
            );
        }
    }
}

/// Counts the records as dropped, each for the pipeline that it came from.
fn report_dropped_records(records: &[DispatchRecord], why: &str) {
    for of_one in records.chunk_by(|one, next| Arc::ptr_eq(&one.origin, &next.origin)) {
        if let Some(first) = of_one.first() {
            first.origin.report_dropped(of_one.len() as u64, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsPartialSuccess;

    use super::*;

    fn answer(status: u16, retry_after: Option<&'static str>, body: Vec<u8>) -> ExportVerdict {
        let mut answer = Response::new(Bytes::from(body));
        *answer.status_mut() = status.try_into().unwrap();
        let headers = answer.headers_mut();
        headers.extend(retry_after.map(|text| (reqwest::header::RETRY_AFTER, HeaderValue::from_static(text))));
        ExportVerdict::from_response(Ok(answer), SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn only_http_429_502_503_and_504_responses_are_retried() {
        for status in [429, 502, 503, 504] {
            let ExportVerdict::Later { why, after: None } = answer(status, None, Vec::new()) else {
                panic!("{status}");
            };
            assert!(why.contains(&status.to_string()), "{why}");
        }
        for status in [301, 400, 401, 404, 413, 500, 501] {
            assert!(
                matches!(answer(status, None, Vec::new()), ExportVerdict::Never { .. }),
                "{status}"
            );
        }
        for (text, seconds) in [("7", 7), ("Thu, 01 Jan 1970 00:00:09 GMT", 9)] {
            let ExportVerdict::Later { after, .. } = answer(503, Some(text), Vec::new()) else {
                panic!("{text}");
            };
            assert_eq!(after, Some(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn a_partial_success_reports_the_rejected_count_and_the_reason() {
        let rejected = |count| ExportLogsServiceResponse {
            partial_success: Some(ExportLogsPartialSuccess {
                rejected_log_records: count,
                error_message: "too old".to_owned(),
            }),
        };
        for (body, expected) in [
            (Vec::new(), 0),
            (b"{}".to_vec(), 0),
            (rejected(3).encode_to_vec(), 3),
            (rejected(-3).encode_to_vec(), 0),
        ] {
            let ExportVerdict::Taken { rejected, why } = answer(200, None, body.clone()) else {
                panic!("{body:?}");
            };
            assert_eq!(rejected, expected, "{body:?}");
            assert!(rejected == 0 || why.contains("too old"), "{why}");
        }
    }

    #[test]
    fn headers_are_parsed_from_comma_separated_pairs_and_percent_decoded() {
        let headers = parse_headers(" authorization = Bearer%20a%3Db%2C , x-scope=1,").unwrap();
        assert_eq!(headers.get("authorization").unwrap(), "Bearer a=b,");
        assert_eq!(headers.get("x-scope").unwrap(), "1");
        assert!(headers.get("authorization").unwrap().is_sensitive());
        assert!(parse_headers("").unwrap().is_empty());
        for text in ["a", "=1", "a b=1", "a=%00", "a=1;b"] {
            assert_eq!(parse_headers(text).is_some(), text == "a=1;b", "{text}");
        }
    }
}
