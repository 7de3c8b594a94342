//! `tailpost run`: runs several independent pipelines in one process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use secrecy::SecretString;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::clients::otlp::{Collector, DispatchExporters, Exporter, OtlpError};
use crate::config::Loaded;
use crate::model::error_text::error_chain;
use crate::model::status::PipelineStatus;
use crate::observe::http::{Access, Endpoints};
use crate::observe::logs::LogFormat;
use crate::observe::metrics::MetricPrefix;
use crate::observe::ready::{MaxDeadLetters, MaxLag, ReadyBounds};
use crate::observe::{http, logs};
use crate::relay::supervise::{self, PipelineError, RunOptions};
use crate::sources::OperatorWord;

use super::client::parse_token;

#[derive(Debug, Args)]
pub(super) struct RunArguments {
    /// Pipeline files, or folders with pipeline files.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Directory for checkpoints, and for the state files that a pipeline file names by a relative path.
    #[arg(long, value_name = "DIR", default_value = "./data")]
    state_dir: PathBuf,
    /// Address on which to serve the status page, /status, /metrics, /healthz and /readyz, or `off`.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:9095")]
    http: HttpAddress,
    /// Token that pause, resume and give-up requests must send, from any machine. Without a token, these requests are
    /// accepted only from this machine.
    #[arg(long, value_name = "TOKEN", env = "TAILPOST_HTTP_TOKEN", hide_env_values = true, value_parser = parse_token)]
    http_token: Option<SecretString>,
    /// Prefix of all metric names.
    #[arg(long, value_name = "NAME", default_value = "tailpost")]
    metrics_prefix: MetricPrefix,
    /// Report a pipeline as not ready above this lag: a size of the database's log, such as 64MiB, or an age of the
    /// oldest unpublished event, such as 5m. The default is no limit.
    #[arg(long, value_name = "LAG")]
    ready_max_lag: Option<MaxLag>,
    /// Keep a pipeline ready for up to this many failed attempts of a delivery, if the sink can connect to its target.
    /// The default is 0, or no limit for a sink that the checkpoint does not wait for.
    #[arg(long, value_name = "COUNT")]
    ready_max_attempts: Option<u32>,
    /// Report a pipeline as not ready above this number of dead letters in a period, such as 10/15m. The default is no
    /// limit.
    #[arg(long, value_name = "COUNT/TIME")]
    ready_max_dead_letters: Option<MaxDeadLetters>,
    /// Read the database's log up to the end that it had at startup, then exit.
    #[arg(long)]
    once: bool,
    /// Format of the log lines on stderr.
    #[arg(long, value_enum, default_value = "text")]
    log_format: LogFormat,
    /// URL of an OpenTelemetry collector (OTLP over HTTP). It receives spans for batches and for events with a trace
    /// context, and dispatch records of type otlp. The default is OTEL_EXPORTER_OTLP_ENDPOINT, if that is set.
    #[arg(long, value_name = "URL")]
    otlp: Option<String>,
    /// For this start only: continue although events may be missing, and log the positions of the gap. In a binlog, also
    /// skip unreadable changes up to the binlog's current end, such as rows that were logged as statements.
    #[arg(long, conflicts_with = "from_slot")]
    accept_gap: bool,
    /// For this start only: ignore the checkpoint. Continue at the position of the PostgreSQL slot, or begin in the
    /// binlog where `start` in the pipeline file says.
    #[arg(long)]
    from_slot: bool,
}

impl RunArguments {
    fn run_options(&self) -> RunOptions {
        RunOptions {
            state_dir: self.state_dir.clone(),
            once: self.once,
            word: match (self.accept_gap, self.from_slot) {
                (true, _) => OperatorWord::AcceptGap,
                (_, true) => OperatorWord::FromSlot,
                _ => OperatorWord::Nothing,
            },
        }
    }
}

/// The value of `--http`: a socket address, or `None` for `off`.
#[derive(Debug, Clone, Copy)]
struct HttpAddress(Option<SocketAddr>);

impl FromStr for HttpAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "off" {
            return Ok(Self(None));
        }
        let parsed = text.parse().map(|address| Self(Some(address)));
        parsed.map_err(|_| "expected an address such as 127.0.0.1:9095, or off".to_owned())
    }
}

pub(super) fn run(arguments: RunArguments) -> ExitCode {
    logs::start(arguments.log_format);
    // Validate all pipeline files before any pipeline starts.
    let loaded = match super::load(&arguments.paths) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(error = %error, "cannot start the async runtime");
            return ExitCode::from(super::FAILURE);
        }
    };
    let code = runtime.block_on(run_all(arguments, loaded));
    // Do not wait for threads that are still blocked on a Kafka broker.
    runtime.shutdown_background();
    code
}

async fn run_all(arguments: RunArguments, loaded: Vec<Loaded>) -> ExitCode {
    let stop = CancellationToken::new();
    let signals = match stop_on_signals(stop.clone()) {
        Ok(task) => task,
        Err(error) => {
            tracing::error!(error = %error, "cannot listen for signals");
            return ExitCode::from(super::FAILURE);
        }
    };
    let exporter = match exporter(arguments.otlp.as_deref()) {
        Ok(exporter) => exporter,
        Err(error) => {
            tracing::error!(error = %error_chain(&error), "cannot start the export of trace spans");
            return ExitCode::from(super::BAD_CONFIG);
        }
    };
    let stop_http = CancellationToken::new();
    let mut endpoints = None;
    let statuses = create_statuses(&loaded, arguments.ready_max_dead_letters, exporter.as_ref());
    let dispatches = match export_dispatches(&loaded, &statuses, arguments.otlp.as_deref()) {
        Ok(exporters) => exporters,
        Err(error) => {
            tracing::error!(error = %error_chain(&error), "cannot start the export of dispatch records");
            return ExitCode::from(super::BAD_CONFIG);
        }
    };
    let options = arguments.run_options();
    if let HttpAddress(Some(address)) = arguments.http {
        match http::listen(address).await {
            Ok(listener) => {
                let shown = Endpoints {
                    pipelines: statuses.clone(),
                    metrics_prefix: arguments.metrics_prefix,
                    bounds: ReadyBounds {
                        max_lag: arguments.ready_max_lag,
                        max_attempts: arguments.ready_max_attempts,
                        max_dead_letters: arguments.ready_max_dead_letters,
                    },
                    access: Access {
                        token: arguments.http_token,
                    },
                };
                endpoints = Some(tokio::spawn(http::serve(listener, shown, stop_http.clone())));
            }
            Err(error) => {
                tracing::error!(error = %error_chain(&error), "cannot start the HTTP endpoints");
                return ExitCode::from(super::FAILURE);
            }
        }
    }
    let failed = run_pipelines(loaded, statuses, options, &stop).await;
    let spans = async {
        if let Some(exporter) = exporter {
            exporter.close().await;
        }
    };
    tokio::join!(spans, dispatches.close());
    stop_http.cancel();
    if let Some(endpoints) = endpoints {
        // Wait only briefly, so that an HTTP client with an open connection cannot block the exit.
        let _ = tokio::time::timeout(Duration::from_secs(1), endpoints).await;
    }
    signals.abort();
    if failed {
        ExitCode::from(super::FAILURE)
    } else {
        super::SUCCESS
    }
}

/// Creates the status of each pipeline, in the order of `loaded`.
fn create_statuses(
    loaded: &[Loaded],
    max_dead_letters: Option<MaxDeadLetters>,
    exporter: Option<&Exporter>,
) -> Vec<Arc<PipelineStatus>> {
    let statuses: Vec<_> = loaded
        .iter()
        .map(|file| crate::relay::status_of(&file.pipeline))
        .collect();
    if let Some(max) = max_dead_letters {
        statuses.iter().for_each(|status| status.watch_dead_letters(max.within));
    }
    if let Some(exporter) = exporter {
        for (file, status) in loaded.iter().zip(&statuses) {
            status.trace(exporter.tracer(&file.pipeline));
        }
    }
    statuses
}

/// Runs each pipeline in its own task until all have ended. Returns `true` if any pipeline failed.
async fn run_pipelines(
    loaded: Vec<Loaded>,
    statuses: Vec<Arc<PipelineStatus>>,
    options: RunOptions,
    stop: &CancellationToken,
) -> bool {
    let mut pipelines: JoinSet<Result<(), PipelineError>> = JoinSet::new();
    for (file, status) in loaded.into_iter().zip(statuses) {
        pipelines.spawn(supervise::run(file.pipeline, options.clone(), status, stop.clone()));
    }
    let mut failed = false;
    while let Some(ended) = pipelines.join_next().await {
        match ended {
            Ok(result) => failed |= result.is_err(),
            Err(error) => {
                failed = true;
                tracing::error!(error = %error, "a pipeline's task failed; this is a bug in tailpost");
            }
        }
    }
    failed
}

/// Starts the span exporter for the `--otlp` URL, or else for the collector in OpenTelemetry's environment variables.
/// Those variables may be set for the whole machine, so a failure with them is only a warning.
fn exporter(url: Option<&str>) -> Result<Option<Exporter>, OtlpError> {
    if let Some(url) = url {
        return Exporter::start(&Collector::below(url)).map(Some);
    }
    let Some(collector) = Collector::of_environment("TRACES") else {
        return Ok(None);
    };
    match Exporter::start(&collector) {
        Ok(exporter) => Ok(Some(exporter)),
        Err(error) => {
            tracing::warn!(error = %error_chain(&error), "cannot export trace spans to the collector in OTEL_EXPORTER_OTLP_ENDPOINT; continuing without traces");
            Ok(None)
        }
    }
}

fn export_dispatches(
    loaded: &[Loaded],
    statuses: &[Arc<PipelineStatus>],
    otlp: Option<&str>,
) -> Result<DispatchExporters, OtlpError> {
    let mut exporters = DispatchExporters::default();
    for (file, status) in loaded.iter().zip(statuses) {
        if let Some(queue) = exporters.queue(&file.pipeline, otlp)? {
            status.export_dispatches(queue);
        }
    }
    Ok(exporters)
}

/// Signals within this interval count as one stop request, because the `timeout` command signals both the process and
/// its group.
const SAME_SIGNAL: Duration = Duration::from_secs(1);

/// Starts a task that handles SIGTERM and SIGINT. The first signal drains the pipelines, and the second exits at once.
pub(super) fn stop_on_signals(stop: CancellationToken) -> std::io::Result<JoinHandle<()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(tokio::spawn(async move {
        let mut first: Option<Instant> = None;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            if repeats(first, Instant::now()) {
                continue;
            }
            first = Some(Instant::now());
            if stop.is_cancelled() {
                tracing::warn!(
                    "stopped at once by a second signal; unacknowledged events are sent again at the next start"
                );
                std::process::exit(i32::from(super::FAILURE));
            }
            tracing::info!("stopping: waiting for the events in flight; a second signal stops the process at once");
            stop.cancel();
        }
    }))
}

/// Whether a signal came so soon after the first one that it counts as the same stop request.
fn repeats(first: Option<Instant>, now: Instant) -> bool {
    first.is_some_and(|first| now - first < SAME_SIGNAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_signals_within_a_second_are_one() {
        let first = Instant::now();
        assert!(!repeats(None, first));
        assert!(repeats(Some(first), first + Duration::from_millis(900)));
        assert!(!repeats(Some(first), first + Duration::from_millis(1100)));
    }
}
