//! `POST /pipelines/NAME/give-up`: an operator turns one waiting event into a dead letter.

use std::time::Duration;

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use tailpost_core::report::Failure;
use tailpost_facts::{GiveUpRefusal, PipelineHandles};
use tokio::time::{Instant, timeout_at};

/// How long to wait for a relay's answer. A running relay checks for requests at least once a second, and the CLI
/// commands wait longer than this.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// The body of a request to give up an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GiveUp {
    /// The event's id or position.
    pub event: String,
    /// The sink at which to give the event up; `None` means every sink that the event is waiting for.
    pub sink: Option<String>,
    /// Whether the dead letter may go into a file that the pipeline file does not name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
}

/// One sink at which the event was given up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    pub sink: String,
    pub position: String,
}

/// Asks the relays of the pipeline's sinks to give the event up.
///
/// # Errors
/// No sink gave the event up. The error contains the HTTP status and the text of the response.
pub(super) async fn ask_relays_to_give_up_event(
    pipeline: &PipelineHandles,
    request: &GiveUp,
) -> Result<Vec<GivenUp>, (StatusCode, String)> {
    if pipeline.lifecycle.is_standby() {
        let text = "this instance stands by: give --http the address of the instance that streams\n";
        return Err((StatusCode::CONFLICT, text.to_owned()));
    }
    let sinks = pipeline
        .sinks
        .iter()
        .filter(|sink| request.sink.as_ref().is_none_or(|id| *id == sink.id));
    let asked: Vec<_> = sinks
        .map(|sink| (&sink.id, sink.give_ups.request(&request.event, request.yes)))
        .collect();
    if let (true, Some(id)) = (asked.is_empty(), &request.sink) {
        let ids: Vec<&str> = pipeline.sinks.iter().map(|sink| sink.id.as_str()).collect();
        return Err((
            StatusCode::NOT_FOUND,
            format!(
                "there is no sink `{id}`; the pipeline's sinks are: {}\n",
                ids.join(", ")
            ),
        ));
    }
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut given_up = Vec::new();
    let mut failure = (
        StatusCode::NOT_FOUND,
        format!("{}\n", GiveUpRefusal::NotWaiting.diagnosis().line()),
    );
    for (sink, answer) in asked {
        match timeout_at(deadline, answer).await {
            Ok(Ok(Ok(event))) => given_up.push(GivenUp {
                sink: sink.clone(),
                position: event.position,
            }),
            Ok(Ok(Err(GiveUpRefusal::NotWaiting))) => {}
            Ok(Ok(Err(reason))) => {
                failure = (
                    StatusCode::CONFLICT,
                    format!("sink `{sink}`: {}\n", reason.diagnosis().line()),
                )
            }
            Ok(Err(_)) | Err(_) => {
                let text =
                    format!("sink `{sink}` is not running now: try again when `tailpost status` shows `streaming`\n");
                failure = (StatusCode::CONFLICT, text);
            }
        }
    }
    if given_up.is_empty() {
        Err(failure)
    } else {
        Ok(given_up)
    }
}
