//! The settings and the findings of a replay from stored rows.

use tailpost_config::{BackfillConfig, ProcessorConfig};
use tailpost_core::position::{OutboxHistory, RowIdentity, SampledRow};

use crate::TimeRange;
use crate::replay::{PublishHistory, SharedReplayFindings};

/// Publishes the outbox rows of a time again.
#[derive(Debug)]
pub struct RowReplay {
    pub times: TimeRange,
    /// Overrides the table's own time column.
    pub time_column: Option<String>,
    /// Empty to let tailpost choose.
    pub order_by: Vec<String>,
    /// Whether the events go to a target, so that their order matters.
    pub is_sent: bool,
    pub past: PublishHistory,
    /// The cleanup may have deleted the rows before this time, in microseconds since 1970. The command reports that.
    pub cleaned_until_us: i64,
    /// Whether the rows are wanted whatever their time, because each may belong to a gap.
    pub takes_every_row: bool,
    /// The pipeline file's backfill.
    pub backfill: Option<BackfillConfig>,
    /// `None` if the reader needs the other rows of the range too.
    pub choice: Option<RowChoice>,
    pub tally: SharedReplayFindings,
}

/// The events that `--id` and `--where` choose. A source may leave out any row that surely is none of them.
#[derive(Debug)]
pub struct RowChoice {
    /// Each field with the text that it must have.
    pub conditions: Vec<(String, String)>,
    /// `None` if any id is wanted.
    pub ids: Option<Vec<String>>,
    pub processors: Vec<ProcessorConfig>,
}

impl RowReplay {
    /// Notes the outboxes that had wanted rows, and no longer exist.
    pub fn note_missing_tables(&self, exists: impl Fn(&str) -> bool) {
        let wanted = self
            .past
            .run
            .outboxes
            .iter()
            .filter(|(_, history)| self.overlaps_outbox_time_range(history));
        let lost = wanted.filter(|(name, _)| !exists(name));
        self.tally.lock_findings().lost_tables = lost.map(|(name, _)| name.clone()).collect();
    }

    /// Counts a row that the pipeline has still to publish. Returns whether it is wanted all the same.
    pub fn note_unpublished_row(&self, identity: RowIdentity) -> bool {
        let mut findings = self.tally.lock_findings();
        if self.past.wants_unpublished {
            findings.unpublished_rows.insert(identity);
        } else {
            findings.unpublished += 1;
        }
        self.past.wants_unpublished
    }

    /// The sampled rows that the range must have, unless somebody has deleted them.
    pub fn sampled_rows_in_range(&self) -> impl Iterator<Item = &SampledRow> {
        let rows = self.past.run.sampled_rows.iter();
        rows.filter(|row| {
            self.times.since.is_some() && self.times.contains(row.time_us) && row.time_us >= self.cleaned_until_us
        })
    }

    /// Whether the range overlaps the time of an outbox's rows. False for all kept rows, which have no range.
    pub fn overlaps_outbox_time_range(&self, history: &OutboxHistory) -> bool {
        self.times
            .since
            .is_some_and(|since| since.as_microsecond() < history.until_us)
            && history.oldest_row_us.or(history.first_us) < Some(self.times.until.as_microsecond())
    }
}
