//! The HTTP sink sends each event, or each batch of events, as one request. A status listed in `success` acknowledges
//! it.
//!
//! A failed request is retried, and later events with the same ordering key wait for it. A 429 or 503 pauses all
//! requests. An event is [refused](Acks::refused) if the target rejects it, or if its attempts or its time run out; the
//! other events continue. Only a status listed in `halt_on` ends the sink.

mod answer;
mod dispatch;
mod hold;
mod ordering_queues;
mod request;
mod schedule;
mod target;
mod troubled;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use reqwest::Client;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::clients::http;
use crate::clients::http::HttpClientError;
use crate::config;
use crate::model::acks::{Acks, Seq};
use crate::model::error_text::error_chain;
use crate::model::finding::Finding;
use crate::model::outgoing::Outgoing;
use crate::model::status::PipelineStatus;

use super::{GivenBack, Sink, SinkError};
use crate::sinks::http::ordering_queues::{BatchLimits, OrderingQueues, QueuedRecord};
use answer::Rules;
use dispatch::{DispatchCommand, Dispatcher};
use hold::TargetPause;
use request::RequestMaker;
use target::HttpTarget;
use troubled::RetriedJobs;

/// Idle connections are closed after this time, which is shorter than the timeout of most servers and load balancers.
const IDLE: Duration = Duration::from_secs(30);
const CHECK: Duration = Duration::from_secs(10);

/// The settings from which an HTTP sink is created.
#[derive(Debug, Clone)]
pub struct HttpSinkParts {
    pub config: Arc<config::Http>,
}

/// Sends records as HTTP requests to one server.
#[derive(Debug)]
pub struct HttpSink {
    given: mpsc::UnboundedSender<DispatchCommand>,
    dispatcher: JoinHandle<()>,
}

impl HttpSink {
    /// Creates the sink, which connects when the first event arrives. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// A certificate or key cannot be used.
    pub fn new(parts: &HttpSinkParts, acks: Acks, status: Arc<PipelineStatus>) -> Result<Self, HttpClientError> {
        let config = &parts.config;
        status.sink_trouble(None);
        let one = BatchLimits {
            events: 1,
            bytes: u64::MAX,
        };
        let limits = config.batch.map_or(one, |batch| BatchLimits {
            events: batch.max_events,
            bytes: batch.max_bytes,
        });
        let dispatcher = Dispatcher {
            target: Arc::new(HttpTarget {
                client: client(config)?,
                method: config.method,
                requests: RequestMaker::new(config),
                rules: Rules::new(config),
                attempt_timeout: config.retry.attempt_timeout,
            }),
            queues: OrderingQueues::new(limits),
            retry: config.retry,
            concurrency: config.concurrency,
            acks,
            status,
            under_way: JoinSet::new(),
            waiting: BTreeMap::new(),
            number: 0,
            refused: Vec::new(),
            withdrawn: BTreeSet::new(),
            troubled: RetriedJobs::default(),
            hold: TargetPause::default(),
        };
        #[expect(clippy::disallowed_methods, reason = "the in-flight window bounds this queue")]
        let (given, taken) = mpsc::unbounded_channel();
        let dispatcher = tokio::spawn(dispatcher.run(taken).in_current_span());
        Ok(Self { given, dispatcher })
    }
}

// A command can only fail to arrive if the dispatcher has ended, and it has then already reported the sink as broken.
impl Sink for HttpSink {
    fn send(&mut self, seq: Seq, outgoing: Outgoing) -> Result<(), GivenBack> {
        let record = QueuedRecord::new(seq, outgoing.into_record());
        let _ = self.given.send(DispatchCommand::Item(record));
        Ok(())
    }

    fn release(&mut self, seq: Seq) {
        let _ = self.given.send(DispatchCommand::Released(seq));
    }

    fn withdraw(&mut self, seq: Seq) -> bool {
        let _ = self.given.send(DispatchCommand::Withdrawn(seq));
        true
    }

    /// Aborts all running requests. The target may still process a request that it has already received.
    async fn close(mut self, _deadline: Instant) -> Result<(), SinkError> {
        self.dispatcher.abort();
        // Ignore the result: the task was either just cancelled or had already ended.
        let _ = (&mut self.dispatcher).await;
        Ok(())
    }
}

impl Drop for HttpSink {
    fn drop(&mut self) {
        self.dispatcher.abort();
    }
}

fn client(config: &config::Http) -> Result<Client, HttpClientError> {
    let client = http::builder_with(&config.tls)?
        .retry(reqwest::retry::never())
        .connect_timeout(config.connect_timeout)
        .pool_idle_timeout(IDLE)
        .pool_max_idle_per_host(config.concurrency);
    Ok(client.build()?)
}

/// Checks that the target's host accepts TCP connections. Sends no request, because a request could have side effects.
pub async fn preflight(config: &config::Http) -> Vec<Finding> {
    if let Err(error) = client(config) {
        return vec![Finding::bad("HTTP client", error_chain(&error))];
    }
    // The host is in the literal text at the start of the URL template.
    let beginning = match config.url.parts().first() {
        Some(config::TemplatePart::Literal(text)) => text.as_str(),
        _ => "",
    };
    let Some(url) = reqwest::Url::parse(beginning).ok() else {
        return Vec::new();
    };
    let (url, role, setting) = match http::proxy_for(&url) {
        Some(proxy) => (proxy, "HTTP proxy", "HTTP_PROXY, HTTPS_PROXY, ALL_PROXY or NO_PROXY"),
        None => (url, "HTTP", "`url` of the sink"),
    };
    let (host, port) = (
        url.host_str().unwrap_or_default(),
        url.port_or_known_default().unwrap_or(80),
    );
    let subject = format!("{role} {host}:{port}");
    let address = (host.trim_matches(['[', ']']), port);
    vec![match timeout(CHECK, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Finding::good(subject, "accepts connections; no request was sent"),
        Ok(Err(error)) => Finding::bad(subject, format!("{error}: start the server, or correct {setting}")),
        Err(_) => Finding::bad(
            subject,
            format!("no connection within {CHECK:?}: start the server, or correct {setting}"),
        ),
    }]
}
