//! Counts the differences of a rehearsal by kind, and prints them.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::json;

use crate::cli::shared::output::escape_control_chars;
use crate::cli::shared::record_difference::{DifferenceKind, RecordDifference};
use crate::cli::verify::{VerifyError, VerifyVerdict, print_json, print_lines};

/// The most kinds for each part of a record. An application can make up topics and header names.
const MOST_KINDS: usize = 50;

#[derive(Default, Serialize)]
pub(super) struct RehearsalCounts {
    pub(super) events: u64,
    same: u64,
    different: u64,
    pub(super) skipped: u64,
    not_compared: u64,
    /// The number of values that are the same, except that their schema is not the latest one.
    pub(super) other_schema_version: u64,
}

#[derive(Serialize)]
struct Occurrences {
    count: u64,
    /// The id of the first event, or the place of the first record that has no event.
    example: String,
    expected: Option<String>,
    found: Option<String>,
}

#[derive(Serialize)]
struct ListedDifference<'a> {
    #[serde(flatten)]
    kind: &'a DifferenceKind,
    #[serde(flatten)]
    occurrences: &'a Occurrences,
}

pub(super) struct RehearsalReport {
    keeps_values: bool,
    pub(super) counts: RehearsalCounts,
    /// The reasons why the comparison may be incomplete.
    pub(super) doubts: Vec<String>,
    differences: BTreeMap<DifferenceKind, Occurrences>,
}

impl RehearsalReport {
    pub(super) fn new(keeps_values: bool) -> Self {
        Self {
            keeps_values,
            counts: RehearsalCounts::default(),
            doubts: Vec::new(),
            differences: BTreeMap::new(),
        }
    }

    pub(super) fn add_event(&mut self, id: &str, differences: Vec<RecordDifference>) {
        if differences.is_empty() {
            self.counts.same += 1;
        } else {
            self.counts.different += 1;
        }
        differences
            .into_iter()
            .for_each(|difference| self.add_difference(id, difference));
    }

    pub(super) fn add_difference(&mut self, example: &str, RecordDifference { kind, values, .. }: RecordDifference) {
        if let Some(known) = self.differences.get_mut(&kind) {
            known.count += 1;
        } else if self.differences.keys().filter(|known| known.part == kind.part).count() < MOST_KINDS {
            tracing::info!("a new kind of difference: {}", escape_control_chars(&kind.text));
            let (expected, found) = values.filter(|_| self.keeps_values).unzip();
            self.differences.insert(
                kind,
                Occurrences {
                    count: 1,
                    example: example.to_owned(),
                    expected,
                    found,
                },
            );
        }
    }

    /// `failure` is the error that ended the rehearsal early.
    pub(super) fn print(mut self, failure: Option<String>, as_json: bool) -> Result<VerifyVerdict, VerifyError> {
        let RehearsalCounts {
            events,
            same,
            different,
            skipped,
            ..
        } = self.counts;
        let not_compared = events - same - different - skipped;
        self.counts.not_compared = not_compared;
        let doubt = failure.or_else(|| match (not_compared, same + different) {
            (0, 0) => Some("no event was compared: let the application write some".to_owned()),
            (0, _) => None,
            _ => Some(
                "more records waited for their partner than fit into memory: repeat this under less load".to_owned(),
            ),
        });
        self.doubts.extend(doubt);
        let verdict = match (self.differences.is_empty(), self.doubts.first()) {
            (false, _) => VerifyVerdict::Faulty,
            (true, Some(_)) => VerifyVerdict::CannotKnow,
            (true, None) => VerifyVerdict::Complete,
        };
        if as_json {
            let differences = Vec::from_iter(
                self.differences
                    .iter()
                    .map(|(kind, occurrences)| ListedDifference { kind, occurrences }),
            );
            print_json(
                &json!({"verdict": verdict, "counts": self.counts, "differences": differences, "doubts": self.doubts}),
            )?;
            return Ok(verdict);
        }
        let mut lines = Vec::new();
        for (
            kind,
            Occurrences {
                count,
                example,
                expected,
                found,
            },
        ) in &self.differences
        {
            lines.push(format!("{count} x {} (first: {example})", kind.text));
            lines.extend(expected.iter().map(|value| format!("  this file: {value}")));
            lines.extend(found.iter().map(|value| format!("  target:    {value}")));
            lines.push(format!("  to remove it: {}", kind.remedy));
        }
        lines.push(format!(
            "{events} events: {same} the same, {different} different, {skipped} skipped, {not_compared} not compared"
        ));
        if let count @ 1.. = self.counts.other_schema_version {
            lines.push(format!(
                "note: {count} values have the same content, but another schema than this file's `latest`"
            ));
        }
        lines.extend(self.doubts.iter().map(|text| format!("cannot know: {text}")));
        print_lines(&lines).map(|()| verdict)
    }
}
