//! `tailpost run`: runs several independent pipelines in one process.

mod abandoned_slots;
mod once;
mod pipelines;
mod reload_watcher;
mod restarts;
mod systemd;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use pipelines::{MonitoringSettings, RunningPipelines};
use secrecy::SecretString;
use tailpost_config::{LoadedPipeline, PipelineFiles};
use tailpost_core::position::RecoveryFlag;
use tailpost_core::report::error_text::error_chain;
use tailpost_core::report::shell::pipeline_arguments;
use tailpost_core::report::{Diagnosis, diagnosis, log_failure};
use tailpost_factories::pipeline::RunOptions;
use tailpost_group::{GroupCluster, GroupMembership};
use tailpost_observe::http;
use tailpost_observe::http::{ControlAccess, EndpointState};
use tailpost_observe::logs::LogFormat;
use tailpost_observe::metrics::MetricPrefix;
use tailpost_observe::ready::{MaxDeadLetters, MaxLag, ReadinessLimits};
use tailpost_otlp::{CollectorEndpoint, DispatchLogExporters, OtlpError, TraceExporter};
use tailpost_source::{GivenFlag, ReadAhead};
use tokio_util::sync::CancellationToken;

use super::shared::group_options::{self, GroupArguments};
use super::shared::option_values::parse_token;
use super::shared::pipeline_choice::PipelineListArguments;
use super::shared::signals::stop_on_signals;
use crate::cli::shared::first_start::judge_first_start;
use crate::cli::shared::output;

#[derive(Debug, Args)]
pub(super) struct RunArguments {
    #[command(flatten)]
    pipelines: PipelineListArguments,
    /// Address on which to serve the status page, /status, /metrics, /healthz and /readyz, or `off`.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:9095")]
    http: HttpAddress,
    /// Token that pause, resume, give-up and reload requests must send, from any machine. Without a token, these requests
    /// are accepted only from this machine.
    #[arg(long, value_name = "TOKEN", env = "TAILPOST_HTTP_TOKEN", hide_env_values = true, value_parser = parse_token)]
    http_token: Option<SecretString>,
    /// Prefix of all metric names.
    #[arg(long, value_name = "NAME", default_value = "tailpost", hide_short_help = true)]
    metrics_prefix: MetricPrefix,
    /// Report a pipeline as not ready above this lag: a size of the database's log, such as 64MiB, or an age of the
    /// oldest unpublished event, such as 5m. The default is no limit.
    #[arg(long, value_name = "LAG", hide_short_help = true)]
    ready_max_lag: Option<MaxLag>,
    /// Keep a pipeline ready for up to this many failed attempts of a delivery, if the sink can connect to its target.
    /// The default is 0, or no limit for a sink that the checkpoint does not wait for.
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    ready_max_attempts: Option<u32>,
    /// Report a pipeline as not ready above this number of dead letters in a period, such as 10/15m. The default is no
    /// limit.
    #[arg(long, value_name = "COUNT/TIME", hide_short_help = true)]
    ready_max_dead_letters: Option<MaxDeadLetters>,
    /// Read the database's log up to the end that it had at startup, then exit. The exit code is 0 only if every event was delivered.
    #[arg(long, conflicts_with = "group")]
    once: bool,
    /// Start, restart and stop pipelines when their files change. Without this option, only SIGHUP and `tailpost reload`
    /// do that. Also wait for a missing table, privilege or setting, instead of exiting.
    #[arg(long, conflicts_with = "once")]
    watch: bool,
    /// For a development database: wait for it, and start afresh after each reset. Keeps no position, so events can be lost.
    #[arg(long, conflicts_with_all = ["once", "group", "refill", "accept_gap", "from_slot"])]
    dev: bool,
    #[command(flatten)]
    group: GroupArguments,
    /// This machine's name in the group's status. The default is the host name.
    #[arg(long, value_name = "NAME", requires = "group", hide_short_help = true)]
    group_member: Option<String>,
    /// Format of the log lines on stderr.
    #[arg(long, value_enum, default_value = "text")]
    log_format: LogFormat,
    /// URL of an OpenTelemetry collector (OTLP over HTTP). It receives spans for batches and for events with a trace
    /// context, and dispatch records of type otlp. The default is OTEL_EXPORTER_OTLP_ENDPOINT, if that is set.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    otlp: Option<String>,
    /// For this start only: if the log has a gap, send the outbox rows that may be missing, and then follow the log. The
    /// flag takes effect again as --accept-gap does.
    #[arg(long, value_name = "NUMBER", require_equals = true, conflicts_with_all = ["accept_gap", "from_slot", "group"])]
    refill: Option<Option<u32>>,
    /// For this start only: continue although events may be missing, and log the positions of the gap. In a binlog, also
    /// skip unreadable changes up to the binlog's current end, such as rows that were logged as statements. As with
    /// --from-slot the flag takes effect again only after a start without it, or with the number that the log names.
    #[arg(long, value_name = "NUMBER", require_equals = true, conflicts_with_all = ["from_slot", "group"])]
    accept_gap: Option<Option<u32>>,
    /// For this start only: ignore the checkpoint. Continue at the position of the PostgreSQL slot, or begin in the
    /// binlog where `start` in the pipeline file says. The flag takes effect again as --accept-gap does.
    #[arg(
        long,
        value_name = "NUMBER",
        require_equals = true,
        conflicts_with = "group",
        hide_short_help = true
    )]
    from_slot: Option<Option<u32>>,
}

impl RunArguments {
    /// Returns `None` without `--group`. The error is the exit code; the failure is already reported.
    fn find_group_cluster(&self, files: &[LoadedPipeline]) -> Result<Option<GroupCluster>, ExitCode> {
        let mut place = self.group.find_kafka_cluster(files);
        if let Ok(Some(_)) = place {
            for file in files {
                if let Some(obstacle) = group_options::reason_pipeline_cannot_run_in_group(&file.pipeline) {
                    complain!("{}: {}", file.path.display(), obstacle.line());
                    place = Err(ExitCode::from(super::BAD_CONFIG));
                }
            }
        }
        place
    }

    fn member_name(&self) -> String {
        let host = || std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        let name = self.group_member.clone().or_else(host);
        name.map_or_else(|| "tailpost".to_owned(), |name| name.trim().to_owned())
    }

    fn run_options(&self) -> RunOptions {
        let given = |flag, number: Option<Option<u32>>| number.map(|number| GivenFlag { flag, number });
        let flag = given(RecoveryFlag::AcceptGap, self.accept_gap)
            .or(given(RecoveryFlag::FromSlot, self.from_slot))
            .or(given(RecoveryFlag::Refill, self.refill));
        RunOptions {
            state_dir: self.pipelines.state_dir().to_owned(),
            once: self.once,
            dev: self.dev,
            read_ahead: ReadAhead::default(),
            flag,
            recovery: flag.into(),
            neighbours: [].into(),
            judge_first_start,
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
    output::start_log(arguments.log_format);
    let paths = match arguments.pipelines.find_paths() {
        Ok(paths) => paths,
        Err(code) => return code,
    };
    // Validate all pipeline files before any pipeline starts.
    let loaded = match super::load_pipeline_files(&paths) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    if let Some(refusal) = refuse_flag_for_directory(&arguments, &paths, &loaded) {
        complain!("error: {}", refusal.line());
        return ExitCode::from(super::BAD_CONFIG);
    }
    let place = match arguments.find_group_cluster(&loaded) {
        Ok(place) => place,
        Err(code) => return code,
    };
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(error = %error, "cannot start the async runtime");
            return ExitCode::from(super::FAILURE);
        }
    };
    let code = runtime.block_on(run_pipelines(arguments, paths, loaded, place));
    super::end_runtime(runtime);
    code
}

/// A recovery flag must not decide for a pipeline that the operator has not named.
fn refuse_flag_for_directory(
    arguments: &RunArguments,
    paths: &[PathBuf],
    loaded: &[LoadedPipeline],
) -> Option<Diagnosis> {
    let flag = arguments.run_options().flag?.flag;
    let directory = paths.iter().find(|path| path.is_dir() && loaded.len() > 1)?;
    let command = pipeline_arguments(&directory.join("FILE.yaml"), arguments.pipelines.state_dir());
    let cause = diagnosis!("{flag} would decide for every pipeline in `{}`", directory.display());
    Some(cause.with_remedy(format!(
        "run the directory without the flag. Repair each halted pipeline with `tailpost run {command} {flag} --once --http off`, \
         and then run `tailpost reload`"
    )))
}

async fn run_pipelines(
    arguments: RunArguments,
    paths: Vec<PathBuf>,
    loaded: Vec<LoadedPipeline>,
    place: Option<GroupCluster>,
) -> ExitCode {
    let stop = CancellationToken::new();
    let files = PipelineFiles::new(paths, loaded.clone());
    let exporter = match start_span_exporter(arguments.otlp.as_deref()) {
        Ok(exporter) => exporter,
        Err(error) => {
            log_failure!(error, error = error, "cannot start the export of trace spans");
            return ExitCode::from(super::BAD_CONFIG);
        }
    };
    let stop_http = CancellationToken::new();
    let mut endpoints = None;
    let settings = MonitoringSettings {
        max_dead_letters: arguments.ready_max_dead_letters,
        spans: exporter,
        dispatches: DispatchLogExporters::default(),
        otlp: arguments.otlp.clone(),
    };
    let joining = place.map(|place| GroupMembership::start(place, arguments.member_name(), stop.clone()));
    let (membership, link) = match joining.transpose() {
        Ok(joining) => joining.unzip(),
        Err(error) => {
            tracing::error!(error, "cannot create the Kafka client for the group");
            return ExitCode::from(super::BAD_CONFIG);
        }
    };
    let pipelines = match RunningPipelines::new(loaded, link, arguments.run_options(), settings, stop.clone()) {
        Ok(pipelines) => pipelines,
        Err(error) => {
            log_failure!(error, error = error, "cannot start the export of dispatch records");
            return ExitCode::from(super::BAD_CONFIG);
        }
    };
    let (reload, requests) = tokio::sync::mpsc::channel(1);
    let listen = || {
        reload_watcher::spawn_reload_watcher(
            files,
            arguments.watch,
            requests,
            pipelines.subscribe_to_pipeline_registry(),
        )
    };
    let listening = stop_on_signals(stop.clone()).and_then(|task| Ok((task, listen()?)));
    let (signals, reloads) = match listening {
        Ok(listening) => listening,
        Err(error) => {
            tracing::error!(error = %error, "cannot listen for signals");
            return ExitCode::from(super::FAILURE);
        }
    };
    if let HttpAddress(Some(address)) = arguments.http {
        match http::listen(address).await {
            Ok(listener) => {
                tracing::info!(
                    "the status page is at http://{}/",
                    listener.local_addr().unwrap_or(address)
                );
                let shown = EndpointState {
                    pipeline_registry: pipelines.subscribe_to_pipeline_registry(),
                    reload: (!arguments.once).then_some(reload),
                    metrics_prefix: arguments.metrics_prefix,
                    bounds: ReadinessLimits {
                        max_lag: arguments.ready_max_lag,
                        max_attempts: arguments.ready_max_attempts,
                        max_dead_letters: arguments.ready_max_dead_letters,
                    },
                    access: ControlAccess {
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
    tokio::spawn(systemd::send_systemd_notifications(stop));
    let failed = pipelines.run(reloads, arguments.watch).await;
    if let Some(membership) = membership {
        membership.wait_until_left().await;
    }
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

/// Starts the span exporter for the `--otlp` URL, or else for the collector in OpenTelemetry's environment variables.
/// Those variables may be set for the whole machine, so a failure with them is only a warning.
fn start_span_exporter(url: Option<&str>) -> Result<Option<TraceExporter>, OtlpError> {
    if let Some(url) = url {
        return TraceExporter::start(&CollectorEndpoint::from_base_url(url)).map(Some);
    }
    let Some(collector) = CollectorEndpoint::from_environment("TRACES") else {
        return Ok(None);
    };
    match TraceExporter::start(&collector) {
        Ok(exporter) => Ok(Some(exporter)),
        Err(error) => {
            log_failure!(
                warn,
                error = error,
                "cannot export trace spans to the collector in OTEL_EXPORTER_OTLP_ENDPOINT; continuing without traces"
            );
            Ok(None)
        }
    }
}
