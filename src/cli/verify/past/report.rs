//! The result for a range of past events, as text and as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use tailpost_core::report::plural::count_of;
use tailpost_readers::comparison::outcome::EventOutcome;
use tailpost_readers::comparison::tally::ListedEvent;

use crate::cli::verify::VerifyVerdict;

#[derive(Serialize)]
pub(super) struct PastEventsReport {
    pub(super) verdict: VerifyVerdict,
    pub(super) since: String,
    pub(super) until: String,
    pub(super) counts: BTreeMap<EventOutcome, u64>,
    pub(super) events: Vec<ListedEvent>,
    /// Describes the first event after the checkpoint, if events wait.
    pub(super) waiting_behind: Option<String>,
    /// The reasons why the database may have had more events.
    #[serde(rename = "doubts")]
    pub(super) risks: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The shell command that sends the missing events.
    pub(super) replay: Option<String>,
}

/// At-least-once delivery allows a doubled event.
pub(super) fn choose_verdict(
    counts: &BTreeMap<EventOutcome, u64>,
    has_risks: bool,
    is_exactly_once: bool,
) -> VerifyVerdict {
    use EventOutcome::*;
    let has = |outcome| counts[&outcome] > 0;
    if has(Missing) || has(Different) || has(OutOfOrder) || has(Doubled) && is_exactly_once {
        VerifyVerdict::Faulty
    } else if has(CannotKnow) || has_risks {
        VerifyVerdict::CannotKnow
    } else if has(Waiting) || has(DeadLetter) {
        VerifyVerdict::Pending
    } else {
        VerifyVerdict::Complete
    }
}

impl PastEventsReport {
    pub(super) fn to_text_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let id_width = self
            .events
            .iter()
            .map(|event| event.id.chars().count())
            .max()
            .unwrap_or(0)
            .min(64);
        for event in &self.events {
            let details = [&event.topic, &event.place, &event.reason]
                .into_iter()
                .filter_map(Option::as_deref);
            let details = Vec::from_iter(details).join(", ");
            lines.push(format!(
                "{}  {:id_width$}  {:12}  {details}",
                event.time,
                event.id,
                event.outcome.name()
            ));
            lines.extend(event.expected.iter().map(|record| format!("  expected: {record}")));
            lines.extend(event.found.iter().map(|record| format!("  found:    {record}")));
        }
        lines.extend((!self.events.is_empty()).then(String::new));
        lines.extend(self.summary_lines());
        lines.extend(self.replay.iter().flat_map(|command| {
            [
                "This command sends the missing events:".to_owned(),
                format!("  {command}"),
            ]
        }));
        lines
    }

    pub(super) fn summary_lines(&self) -> Vec<String> {
        let total: u64 = self.counts.values().sum();
        let mut lines = vec![format!(
            "{} from {} to {}",
            count_of(total, "events"),
            self.since,
            self.until
        )];
        let shown = self
            .counts
            .iter()
            .filter(|(outcome, count)| **count > 0 || matches!(outcome, EventOutcome::Found | EventOutcome::Missing));
        lines.extend(shown.map(|(outcome, count)| format!("{count:>9} {}", outcome.name())));
        lines.extend(self.waiting_behind.iter().map(|text| format!("waiting: {text}")));
        lines.extend(self.risks.iter().map(|text| format!("cannot know: {text}")));
        lines.extend(self.notes.iter().map(|text| format!("note: {text}")));
        lines
    }
}
