//! The HTTP endpoints: the page at `/`, `/status`, `/metrics`, `/healthz`, `/readyz`, and the operator's requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::control::ReaderRights;
pub use super::control::{ControlAccess, REQUEST_HEADER};
use super::give_up::{self, GiveUp};
use super::history::TrendHistory;
use super::metrics::{self, MetricPrefix};
use super::page::{self, PageQuery};
use super::pipeline_registry::{PipelineRegistry, ReloadResponder};
pub use super::port::listen;
use super::ready::ReadinessLimits;
use super::report::{PipelineReport, Report};
use super::status::PipelineStatus;

/// How long the answer to a reload waits for the removed pipelines to stop. `tailpost reload` gives up after 10 s.
const MAX_REMOVAL_WAIT: Duration = Duration::from_secs(8);

/// The pipelines and settings that the HTTP endpoints use.
#[derive(Debug)]
pub struct EndpointState {
    pub pipeline_registry: watch::Receiver<PipelineRegistry>,
    /// `None` with `--once`.
    pub reload: Option<mpsc::Sender<ReloadResponder>>,
    pub metrics_prefix: MetricPrefix,
    pub bounds: ReadinessLimits,
    pub access: ControlAccess,
}

type SharedEndpoints = Shared<Arc<EndpointState>>;

/// Answers until cancelled, and records the history that the page shows.
pub async fn serve(listener: TcpListener, endpoints: EndpointState, stop: CancellationToken) {
    let (history, pipeline_registry) = (Arc::new(TrendHistory::default()), endpoints.pipeline_registry.clone());
    let router = Router::new()
        .route("/", get(serve_status_page).layer(Extension(Arc::clone(&history))))
        .route("/metrics", get(serve_metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(serve_readiness))
        .route("/status", get(serve_status_json))
        .route("/reload", post(reload_pipelines))
        .route("/pipelines/pause", post(pause_all))
        .route("/pipelines/resume", post(resume_all))
        .route("/pipelines/{name}/pause", post(pause_pipeline))
        .route("/pipelines/{name}/resume", post(resume_pipeline))
        .route("/pipelines/{name}/give-up", post(give_up_event))
        .with_state(Arc::new(endpoints));
    let serving = super::port::serve(listener, router, &stop);
    tokio::join!(
        serving,
        stop.run_until_cancelled(history.record_trends_forever(&pipeline_registry))
    );
}

impl EndpointState {
    fn pipeline_registry(&self) -> PipelineRegistry {
        self.pipeline_registry.borrow().clone()
    }

    fn build_status_report(&self, pipeline_registry: &PipelineRegistry) -> Report {
        Report {
            invalid_files: pipeline_registry.invalid_files.clone(),
            abandoned_slots: pipeline_registry.abandoned_slots.clone(),
            group: pipeline_registry.machine_group_view(),
            ..Report::from_pipelines(pipeline_registry.pipelines.iter().map(Arc::as_ref), &self.bounds)
        }
    }
}

async fn serve_status_page(
    Shared(endpoints): SharedEndpoints,
    Extension(history): Extension<Arc<TrendHistory>>,
    RawQuery(query): RawQuery,
    request_headers: HeaderMap,
) -> impl IntoResponse {
    // Nothing from elsewhere, no scripts, and in no frame of another page.
    const POLICY: &str =
        "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let query = PageQuery::parse(query.as_deref().unwrap_or_default());
    let pipeline_registry = endpoints.pipeline_registry();
    let (report, trends) = (
        endpoints.build_status_report(&pipeline_registry),
        history.trends(&pipeline_registry.pipelines),
    );
    let events = Vec::from_iter(
        pipeline_registry
            .pipelines
            .iter()
            .map(|status| status.recent_events_of_all_sinks()),
    );
    let rights = endpoints.access.reader_rights(&request_headers);
    let needs_login = query.wants_keys && rights == ReaderRights::LacksToken;
    let challenge = needs_login.then_some([(header::WWW_AUTHENTICATE, r#"Basic realm="the token is the password""#)]);
    let code = match query.requested_name_if_unknown(&report) {
        _ if needs_login => StatusCode::UNAUTHORIZED,
        Some(_) => StatusCode::NOT_FOUND,
        None => StatusCode::OK,
    };
    let page = page::render(&report, &trends, &events, query, rights);
    (code, headers, challenge, Html(page))
}

async fn serve_metrics(Shared(endpoints): SharedEndpoints) -> impl IntoResponse {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let pipeline_registry = endpoints.pipeline_registry();
    let text = metrics::render(&pipeline_registry, &endpoints.metrics_prefix);
    pipeline_registry
        .pipelines
        .iter()
        .for_each(|status| status.handles.control.record_metrics_scrape());
    ([(header::CONTENT_TYPE, OPEN_METRICS)], text)
}

/// Answers 200 if every pipeline is ready. Otherwise answers 503, with one line for each pipeline that is not ready,
/// and for a group that does not work.
async fn serve_readiness(Shared(endpoints): SharedEndpoints) -> impl IntoResponse {
    let report = endpoints.build_status_report(&endpoints.pipeline_registry());
    let group = report.group.iter();
    let group = group.filter_map(|group| {
        Some(format!(
            "group {}: {}\n",
            group.name,
            group.not_ready_because.as_ref()?.line()
        ))
    });
    let reasons: String = report
        .pipelines
        .iter()
        .filter_map(|one| Some(format!("{}: {}\n", one.name, one.not_ready_because.as_ref()?.line())))
        .chain(group)
        .collect();
    if reasons.is_empty() {
        (StatusCode::OK, "ready\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, reasons)
    }
}

async fn serve_status_json(Shared(endpoints): SharedEndpoints, headers: HeaderMap) -> Json<Report> {
    let mut report = endpoints.build_status_report(&endpoints.pipeline_registry());
    if endpoints.access.reader_rights(&headers) != ReaderRights::HasToken {
        report.pipelines.iter_mut().for_each(PipelineReport::hide_event_keys);
    }
    Json(report)
}

async fn reload_pipelines(
    Shared(endpoints): SharedEndpoints,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    if let Err(denied) = endpoints.access.authorize_request(peer, &headers) {
        return (denied.code, denied.text).into_response();
    }
    let (answer, answered) = oneshot::channel();
    if let Some(requests) = &endpoints.reload
        && requests.send(answer).await.is_ok()
        && let Ok(report) = answered.await
    {
        // The operator's next command may need the slot and the files of a removed pipeline.
        let has_file = |status: &Arc<PipelineStatus>| report.pipelines.iter().any(|name| name == status.name());
        let mut pipeline_registry = endpoints.pipeline_registry.clone();
        let removal = pipeline_registry.wait_for(|registry| registry.pipelines.iter().all(has_file));
        let _ = timeout(MAX_REMOVAL_WAIT, removal).await;
        return Json(report).into_response();
    }
    let text = "the process runs with --once or is ending, so it does not read its files again\n";
    (StatusCode::CONFLICT, text).into_response()
}

/// The response to a pause or resume request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub pipelines: Vec<String>,
    pub paused: bool,
}

async fn pause_all(
    endpoints: SharedEndpoints,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    pause_or_resume(&endpoints, peer, &headers, None, true)
}

async fn resume_all(
    endpoints: SharedEndpoints,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    pause_or_resume(&endpoints, peer, &headers, None, false)
}

async fn pause_pipeline(
    endpoints: SharedEndpoints,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Response {
    pause_or_resume(&endpoints, peer, &headers, Some(&name), true)
}

async fn resume_pipeline(
    endpoints: SharedEndpoints,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Response {
    pause_or_resume(&endpoints, peer, &headers, Some(&name), false)
}

async fn give_up_event(
    Shared(endpoints): SharedEndpoints,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Json(request): Json<GiveUp>,
) -> Response {
    if let Err(denied) = endpoints.access.authorize_request(peer, &headers) {
        return (denied.code, denied.text).into_response();
    }
    let pipeline_registry = endpoints.pipeline_registry();
    let Some(pipeline) = pipeline_registry.pipelines.iter().find(|status| status.name() == name) else {
        return pipeline_not_found_response(&pipeline_registry, &name);
    };
    let given_up = give_up::ask_relays_to_give_up_event(&pipeline.handles, &request).await;
    for event in given_up.iter().flatten() {
        tracing::info!(name, sink = event.sink, at = event.position, peer = %peer, "an operator gave up an event, which becomes a dead letter");
    }
    given_up.map(Json).into_response()
}

fn pipeline_not_found_response(pipeline_registry: &PipelineRegistry, name: &str) -> Response {
    let names: Vec<&str> = pipeline_registry.pipelines.iter().map(|status| status.name()).collect();
    let text = format!(
        "there is no pipeline `{name}`; the pipelines are: {}\n",
        names.join(", ")
    );
    (StatusCode::NOT_FOUND, text).into_response()
}

/// Pauses or resumes the named pipeline or, without a name, every pipeline that has not ended.
fn pause_or_resume(
    endpoints: &EndpointState,
    peer: SocketAddr,
    headers: &HeaderMap,
    name: Option<&str>,
    paused: bool,
) -> Response {
    if let Err(denied) = endpoints.access.authorize_request(peer, headers) {
        return (denied.code, denied.text).into_response();
    }
    let pipeline_registry = endpoints.pipeline_registry();
    let all = pipeline_registry.pipelines.iter();
    let mut chosen = all
        .filter(|status| name.is_none_or(|name| status.name() == name))
        .peekable();
    if let (Some(name), None) = (name, chosen.peek()) {
        return pipeline_not_found_response(&pipeline_registry, name);
    }
    let (ended, running): (Vec<_>, Vec<_>) = chosen.partition(|status| status.has_ended_permanently());
    if let (Some(name), Some(_)) = (name, ended.first()) {
        let text = format!("pipeline `{name}` has ended, so it cannot be paused or resumed\n");
        return (StatusCode::CONFLICT, text).into_response();
    }
    for status in &running {
        match (status.handles.control.set_paused(paused), paused) {
            (true, true) => tracing::info!(name = status.name(), peer = %peer, "an operator paused the pipeline"),
            (true, false) => tracing::info!(name = status.name(), peer = %peer, "an operator resumed the pipeline"),
            (false, _) => {}
        }
    }
    let pipelines = running.into_iter().map(|status| status.name().to_owned()).collect();
    Json(Paused { pipelines, paused }).into_response()
}
