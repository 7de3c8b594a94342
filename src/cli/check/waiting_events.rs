//! Tells which events wait in the log, by the checkpoint's frontiers.

use std::time::{Duration, UNIX_EPOCH};

use tailpost_core::position::{Checkpoint, Frontier, MAX_HOLD_AGE};
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::{agree, count_of};
use tailpost_time::calendar::format_rfc3339_millis;

/// A hold is no failure, because `check` may guard the deploy that brings its repair.
pub(super) fn describe_holds(saved: &Checkpoint) -> impl Iterator<Item = Finding> {
    let sinks = saved.history.frontiers.iter().flat_map(|frontiers| &frontiers.sinks);
    sinks.filter_map(|(sink, frontier)| describe_hold(sink, frontier))
}

fn describe_hold(sink: &str, frontier: &Frontier) -> Option<Finding> {
    let since = frontier.held.0.iter().map(|held| held.since).min()?;
    let until = format_rfc3339_millis(UNIX_EPOCH + Duration::from_secs(since.into()) + MAX_HOLD_AGE);
    let count = frontier.held.0.len();
    let (events, are) = (count_of(count, "events"), agree(count, "is", "are"));
    let cause = frontier.cause.as_ref().map(|cause| format!(", because {cause}"));
    let text = diagnosis!(
        "{events} {are} held for sink `{sink}`, until {until} at most{}",
        cause.unwrap_or_default()
    );
    Some(Finding::warning(
        "hold",
        text.with_remedy("`tailpost status` shows the next step while the pipeline runs"),
    ))
}
