//! Decides what a first start does with the events that were written before it: it skips only what the pipeline file
//! tells it to skip.
//!
//! A source says where it would begin, a [`FirstStartJudge`] gathers the facts, and [`FirstStartFacts::decide`] does no I/O.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_config::Pipeline;
use tailpost_core::report::Diagnosis;
use tailpost_core::row::Table;

use super::PipelineIdentity;
use crate::discovery::FirstStart;
use crate::error::Remedies;
use crate::{SourceError, TableError};

/// Looks at the outboxes and the targets, and decides. Only the commands can reach both.
pub type FirstStartJudge = for<'a> fn(&'a Pipeline, &'a StartPoint) -> BoxFuture<'a, Result<RowsToSend, SourceError>>;

/// The rows that a backfill must send, in words. `None` if no row waits, the log brings the rows, or the file decides.
pub type RowsToSend = Option<String>;

/// Where a first start begins, unless the file states a position.
#[derive(Debug)]
pub enum StartPoint {
    NewSlot {
        is_latest: bool,
    },
    /// The oldest binlog or oplog. `begins` is `None` if the server has dropped nothing of it.
    OldestLog {
        begins: Option<Timestamp>,
        end: FirstStart,
    },
    LogEnd(FirstStart),
    /// Stands for the rules that hold wherever a first start begins.
    Anywhere,
}

/// An outbox that has rows, or that cannot be read.
#[derive(Debug)]
pub struct OutboxWithRows {
    pub name: String,
    /// `None` if the rows cannot be read.
    pub table: Option<Arc<Table>>,
    /// Such as "20 rows".
    pub count: String,
    /// The number of rows; `u64::MAX` if it is not known.
    pub number: u64,
    pub age: RowAge,
    /// Why no backfill can send the rows.
    pub obstacle: Option<Diagnosis>,
}

/// Compares an outbox's rows with a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowAge {
    AllNewer,
    /// All rows are newer unless their times, which have no zone, are local times east of UTC.
    NewerInUtc,
    SomeOlder,
    Unknown,
}

/// A poller's columns say that some rows were sent.
#[derive(Debug)]
pub struct SentRows {
    pub columns: String,
    /// The condition for the other rows; `None` if it is not known.
    pub waiting: Option<String>,
}

#[derive(Debug, Default)]
pub struct FirstStartFacts {
    pub is_deltaforge_file: bool,
    /// The rows' age is measured against the log's beginning if [`StartPoint::only_asks_for_lost_rows`], and otherwise
    /// against an hour ago.
    pub outboxes: Vec<OutboxWithRows>,
    pub sent: Option<SentRows>,
    /// Whether no target has ever had a record in a topic of the pipeline.
    pub are_targets_empty: bool,
    /// Whether the rows that no backfill can send are all newer than the log's beginning.
    pub has_log_all_rows: bool,
    /// Whether the log may have a selected event before its end.
    pub may_log_have_events: bool,
    /// A topic that has records of another producer, if the log has more events than the outboxes have rows.
    pub topic_with_old_events: Option<String>,
    /// Says how the file would move the keys that another producer has written.
    pub moved_keys: Option<Diagnosis>,
}

impl RowAge {
    pub fn seems_newer(self) -> bool {
        matches!(self, Self::AllNewer | Self::NewerInUtc)
    }
}

impl StartPoint {
    /// DeltaForge's files have no key to skip rows, and must run as they are.
    pub fn only_asks_for_lost_rows(&self, is_deltaforge_file: bool) -> bool {
        is_deltaforge_file && matches!(self, Self::OldestLog { .. })
    }
}

impl OutboxWithRows {
    pub fn unreadable(name: &str, error: TableError) -> Self {
        Self {
            name: name.to_owned(),
            table: None,
            count: "rows".to_owned(),
            number: u64::MAX,
            age: RowAge::Unknown,
            obstacle: Some(SourceError::from(error).describe_without_flags()),
        }
    }

    fn describe(&self) -> String {
        format!("{} of `{}`", self.count, self.name)
    }
}

const LOST_CHECKPOINT: &str =
    ". Do not skip them if this pipeline has lost its checkpoint, because the newest rows are then unsent";

impl FirstStartFacts {
    /// # Errors
    /// The start is refused until the file decides.
    pub fn decide(&self, point: &StartPoint) -> Result<RowsToSend, SourceError> {
        if let Some(moved) = &self.moved_keys {
            return Err(refuse_moved_keys(moved));
        }
        if let StartPoint::LogEnd(end) = point {
            let may_skip = self.may_log_have_events || !self.outboxes.is_empty();
            return if may_skip { Err(refuse_latest(end)) } else { Ok(None) };
        }
        let only_lost_rows = point.only_asks_for_lost_rows(self.is_deltaforge_file);
        let is_log_whole = self.has_log_all_rows || matches!(point, StartPoint::OldestLog { begins: None, .. });
        for outbox in &self.outboxes {
            let reason = match (&outbox.obstacle, &self.sent) {
                (Some(obstacle), _) if only_lost_rows && outbox.age == RowAge::SomeOlder => {
                    format!("some are older than the log, and {}", obstacle.cause())
                }
                _ if only_lost_rows => continue,
                (Some(obstacle), _) if outbox.table.is_none() || !is_log_whole => obstacle.cause().to_owned(),
                (_, Some(sent)) => format!("another relay seems to mark sent rows in {}", sent.columns),
                _ if matches!(point, StartPoint::NewSlot { is_latest: true }) => {
                    "`start: latest` would skip them".to_owned()
                }
                _ if !outbox.age.seems_newer() && !self.are_targets_empty => {
                    "they may be older than an hour, and the target may have them from another relay".to_owned()
                }
                _ => continue,
            };
            return Err(self.refuse_rows(point, outbox, &reason));
        }
        if let (Some(topic), StartPoint::OldestLog { end, .. }) = (&self.topic_with_old_events, point) {
            return Err(refuse_old_log(topic, end, !self.outboxes.is_empty()));
        }
        let sent = Vec::from_iter(self.outboxes.iter().filter(|outbox| outbox.obstacle.is_none()));
        Ok(match sent[..] {
            [] => None,
            [only] => Some(only.describe()),
            _ => Some(format!("the rows of {} outboxes", sent.len())),
        })
    }

    fn refuse_rows(&self, point: &StartPoint, outbox: &OutboxWithRows, reason: &str) -> SourceError {
        let first = outbox.obstacle.as_ref().and_then(Diagnosis::remedy);
        let first = first.map(|remedy| format!("{remedy}, and ")).unwrap_or_default();
        let waiting = self.sent.as_ref().and_then(|sent| sent.waiting.as_deref());
        let (which, backfill) = match waiting.filter(|_| self.outboxes.len() == 1) {
            Some(condition) => {
                let quoted = serde_json::json!(condition.replace('$', "$$"));
                ("those that seem to wait", format!("{{where: {quoted}}}"))
            }
            None => ("them all", "true".to_owned()),
        };
        let all = if backfill == "true" {
            ""
        } else {
            ". If no relay has sent any row, write `true` as the backfill"
        };
        let remedies = Remedies::default().with_advice(format!(
            "to send {which}, {first}give the source a `start.backfill`: `start: {{backfill: {backfill}}}`{all}"
        ));
        let position = match point {
            StartPoint::OldestLog { end, .. } => end.to_setting(),
            StartPoint::NewSlot { .. } | StartPoint::LogEnd(_) | StartPoint::Anywhere => None,
        };
        let position = position
            .map(|setting| format!(", and `{setting}` in the source"))
            .unwrap_or_default();
        SourceError::Refused {
            cause: format!(
                "this is a first start, and the pipeline file must say whether to send the {}: {reason}",
                outbox.describe()
            ),
            remedies: if self.is_deltaforge_file {
                remedies.with_accept_gap("to go on without them, start once with --accept-gap")
            } else {
                remedies.with_advice(format!(
                    "to skip them, set `existing_rows: skip` in `spec`{position}{LOST_CHECKPOINT}"
                ))
            },
        }
    }
}

fn refuse_moved_keys(moved: &Diagnosis) -> SourceError {
    SourceError::Refused {
        cause: format!("this is a first start, and {}", moved.cause()),
        remedies: Remedies::default()
            .with_advice(moved.remedy().unwrap_or_default())
            .with_advice("to move the keys all the same, set `partitioner: murmur2_random` there"),
    }
}

/// If rows wait, the first remedy must send them.
fn refuse_old_log(topic: &str, end: &FirstStart, has_rows: bool) -> SourceError {
    let (mut remedies, mut skipped) = (Remedies::default(), "them");
    if has_rows {
        remedies =
            remedies.with_advice("to send only the outbox's rows, write `start: {backfill: true}` in the source");
        skipped = "those rows too";
    }
    let position = end.to_setting().unwrap_or_default();
    SourceError::Refused {
        cause: format!(
            "this is a first start, and the pipeline file must say whether to send the log's earlier events: topic \
             `{topic}` may have them from another relay"
        ),
        remedies: remedies
            .with_advice(format!("to skip {skipped}, write `{position}` in the source"))
            .with_advice("to send all events, write `start: earliest`"),
    }
}

fn refuse_latest(end: &FirstStart) -> SourceError {
    let remedies = Remedies::default().with_advice("to send the earlier events, remove `start`");
    SourceError::Refused {
        cause: "the pipeline has no checkpoint, and `start: latest` may skip events".to_owned(),
        remedies: remedies.with_advice(format!(
            "to skip them, write `{}` instead, which also holds after a lost checkpoint",
            end.to_setting().unwrap_or_default()
        )),
    }
}

/// Whether the file says nothing about the rows of its outbox tables.
pub fn leaves_rows_undecided(pipeline: &Pipeline) -> bool {
    pipeline.existing_rows.is_none() && pipeline.backfill.is_none() && pipeline.source.selects_outbox_tables()
}

/// Whether the file says nothing about the events that the log has from before the first start.
pub fn leaves_old_log_undecided(pipeline: &Pipeline) -> bool {
    !(pipeline.is_start_stated || pipeline.is_deltaforge_file)
}

impl PipelineIdentity {
    pub fn with_first_start_judge(self, judge: FirstStartJudge) -> Self {
        Self {
            judge: Some(judge),
            ..self
        }
    }

    pub(crate) fn leaves_rows_undecided(&self) -> bool {
        self.pipeline().is_some_and(leaves_rows_undecided)
    }

    pub fn set_owes_waiting_rows(&self, owes: bool) {
        self.owes_waiting_rows.store(owes, Ordering::Relaxed);
    }

    /// Whether a start without a checkpoint must send the waiting rows.
    pub fn owes_waiting_rows(&self) -> bool {
        self.owes_waiting_rows.load(Ordering::Relaxed)
    }

    /// Call this only if nothing shows an earlier run, and no slot is taken over.
    ///
    /// # Errors
    /// The start is refused, or a server must be waited for.
    pub async fn judge_first_start(&self, point: &StartPoint) -> Result<RowsToSend, SourceError> {
        let is_due = |pipeline: &&Pipeline| match point {
            StartPoint::LogEnd(_) => pipeline.backfill.is_none(),
            StartPoint::OldestLog { begins: None, .. } if pipeline.is_deltaforge_file => false,
            StartPoint::OldestLog { .. } => self.leaves_rows_undecided() || leaves_old_log_undecided(pipeline),
            StartPoint::NewSlot { .. } => self.leaves_rows_undecided(),
            StartPoint::Anywhere => !pipeline.is_deltaforge_file,
        };
        let Some((judge, pipeline)) = self.judge.zip(self.pipeline().filter(is_due)) else {
            return Ok(None);
        };
        judge(pipeline, point).await
    }
}

#[cfg(test)]
mod tests {
    use super::RowAge::{AllNewer, SomeOlder, Unknown};
    use super::*;

    type Edit = fn(&mut FirstStartFacts);

    const NO_ROWS: Edit = |facts| facts.outboxes.clear();
    const OLD: Edit = |facts| facts.outboxes[0].age = SomeOlder;
    const UNDATED: Edit = |facts| facts.outboxes[0].age = Unknown;
    const NO_KEY: Edit = |facts| facts.outboxes[0].obstacle = Some("no key".into());
    const UNREADABLE: Edit = |facts| facts.outboxes[0] = OutboxWithRows::unreadable("t", TableError::NoGtids);
    const EMPTY_TARGET: Edit = |facts| facts.are_targets_empty = true;
    const LOGGED: Edit = |facts| facts.may_log_have_events = true;
    const IN_LOG: Edit = |facts| facts.has_log_all_rows = true;
    const DELTAFORGE: Edit = |facts| facts.is_deltaforge_file = true;
    const MARKED: Edit = |facts| {
        facts.sent = Some(SentRows {
            columns: String::new(),
            waiting: None,
        })
    };

    #[test]
    fn rows_are_sent_only_if_nobody_can_have_sent_them_and_never_skipped() {
        let oldest = |begins| StartPoint::OldestLog {
            begins,
            end: FirstStart::WholeLog,
        };
        let [slot, latest] = [false, true].map(|is_latest| StartPoint::NewSlot { is_latest });
        let (whole, purged) = (oldest(None), oldest(Some(Timestamp::UNIX_EPOCH)));
        let end = StartPoint::LogEnd(FirstStart::WholeLog);
        let cases: &[(&StartPoint, &[Edit], &str)] = &[
            (&slot, &[], "send"),
            (&slot, &[NO_ROWS], "nothing"),
            (&slot, &[OLD], "refuse"),
            (&slot, &[UNDATED], "refuse"),
            (&slot, &[OLD, EMPTY_TARGET], "send"),
            (&slot, &[MARKED, EMPTY_TARGET], "refuse"),
            (&slot, &[NO_KEY], "refuse"),
            (&slot, &[OLD, DELTAFORGE], "refuse"),
            (&latest, &[], "refuse"),
            (&latest, &[NO_ROWS], "nothing"),
            (&whole, &[], "send"),
            (&whole, &[NO_KEY], "nothing"),
            (&whole, &[NO_KEY, MARKED], "refuse"),
            (&whole, &[UNREADABLE, EMPTY_TARGET], "refuse"),
            (&purged, &[NO_KEY], "refuse"),
            (&purged, &[NO_KEY, IN_LOG], "nothing"),
            (&purged, &[DELTAFORGE, OLD], "send"),
            (&purged, &[DELTAFORGE, UNREADABLE], "nothing"),
            (&purged, &[DELTAFORGE, NO_KEY, OLD], "refuse"),
            (&end, &[], "refuse"),
            (&end, &[NO_ROWS], "nothing"),
            (&end, &[NO_ROWS, LOGGED], "refuse"),
        ];
        for (at, (point, edits, expected)) in cases.iter().enumerate() {
            let mut facts = FirstStartFacts::default();
            let table = Table {
                database: String::new(),
                schema: String::new(),
                name: String::new(),
                keyed: true,
                id_restarts: false,
                id_generation: None,
                name_case: Default::default(),
                columns: Vec::new(),
            };
            facts.outboxes.push(OutboxWithRows {
                number: 1,
                name: "t".to_owned(),
                table: Some(Arc::new(table)),
                count: "1 row".to_owned(),
                age: AllNewer,
                obstacle: None,
            });
            edits.iter().for_each(|edit| edit(&mut facts));
            let found = facts
                .decide(point)
                .map_or("refuse", |rows| rows.map_or("nothing", |_| "send"));
            assert_eq!(found, *expected, "case {at}");
        }
    }
}
