//! Decides a start on every database. No function here does I/O, logs or reads the clock.
//!
//! The decision has two halves, because the flag and the traces choose the position that the server is asked for.
//! [`StartTerms::choose`] finds that position, and [`StartTerms::decide`] judges the server's answer. A first start also
//! looks at the outboxes and the targets, by the rules in `ownership/waiting_rows.rs`.

use std::sync::Arc;

use tailpost_core::position::{Checkpoint, History, Position, RecoveryFlag};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, Failure};

use super::{AcceptedGap, StartPlan, WantedPosition, WantedStart};
use crate::RecoveryOverride::{self, AcceptGap, FromSlot, Nothing, Refill, RefillFlag};
use crate::ownership::waiting_rows::RowsToSend;
use crate::ownership::{ApprovedStart, EarlierRun, EarlierRuns, judge_earlier_runs};
use crate::replay::truncate_to_second;
use crate::{OwnershipError, PipelineIdentity, SourceError};

/// The reason why a server does not continue a pipeline's past.
#[derive(Debug)]
pub enum StartObstacle {
    /// Events may be missing, and the operator may accept that.
    Gap(SourceError),
    /// The log or the slot belongs to somebody else, so `--accept-gap` must not read it.
    Foreign(SourceError),
}

impl StartObstacle {
    /// Returns the gap that the flag passes; `None` if the flag sets the pipeline's past aside.
    ///
    /// # Errors
    /// The flag does not pass this obstacle.
    pub fn pass(self, flag: RecoveryOverride) -> Result<Option<Diagnosis>, SourceError> {
        match self {
            _ if flag == FromSlot => Ok(None),
            Self::Gap(gap) if flag.passes_gap() => Ok(Some(gap.diagnosis())),
            Self::Foreign(gap) if flag.is_refill() && gap.fault().gap.is_some() => Ok(Some(gap.diagnosis())),
            Self::Gap(error) | Self::Foreign(error) => Err(error),
        }
    }
}

/// The facts about a pipeline's past that a start has gathered.
#[derive(Debug, Default)]
pub struct LoadedPast {
    pub checkpoint: Option<Checkpoint>,
    /// The traces from this server, if there is no checkpoint.
    pub runs: EarlierRuns,
    /// Whether the server keeps the pipeline's position in a slot.
    pub has_slots: bool,
    /// The result of comparing the slots with the traces.
    pub obstacle: Option<StartObstacle>,
    /// The gap that only the last stream has shown.
    pub refusal: Option<Diagnosis>,
}

/// The first half of the decision.
#[derive(Debug)]
pub struct StartTerms {
    pub wanted: WantedStart,
    approved: ApprovedStart,
    has_slots: bool,
    /// The passed gap that the traces or the last stream have shown.
    gap: Option<Diagnosis>,
}

impl StartTerms {
    /// Chooses the position that the server is asked for. `P` is the type of that server's positions.
    ///
    /// # Errors
    /// The pipeline has run before and cannot continue by itself, or its checkpoint is from another kind of database.
    pub fn choose<P: TryFrom<Position, Error = Position>>(
        identity: &PipelineIdentity,
        mut approved: ApprovedStart,
        past: LoadedPast,
    ) -> Result<Self, SourceError> {
        let (flag, runs) = (approved.recovery, past.runs);
        let (mut checkpoint, mut continued_from, mut gap) = (past.checkpoint, None, None);
        if let Some(obstacle) = past.obstacle {
            gap = obstacle.pass(flag)?;
        } else if !past.has_slots {
            match judge_earlier_runs(identity, &runs, flag)? {
                EarlierRun::None => {}
                EarlierRun::Skipped { gap: skipped } => gap = Some(skipped),
                EarlierRun::Continued { position, place } => {
                    (checkpoint, continued_from) = (Some(position), Some(place))
                }
            }
        }
        if let Some(Err(other)) = (checkpoint.as_ref()).map(|saved| P::try_from(saved.log_position().into())) {
            if flag != FromSlot {
                let place = format!("the checkpoint ({other})");
                return Err(Box::new(OwnershipError::OtherKind { place }).into());
            }
            checkpoint = None;
        }
        // If the flag answers a halt or confirms a narrower file, it does not also skip the slot's events.
        let has_other_use = !runs.own.is_empty() && (gap.is_some() || approved.has_removed_patterns());
        let refusal = past.refusal.filter(|_| flag.passes_gap());
        let is_refused = refusal.is_some();
        let gap = refusal.or(gap);
        let wanted = WantedStart {
            position: match flag {
                Nothing | AcceptGap | RefillFlag => WantedPosition::Next,
                FromSlot => WantedPosition::Afresh,
                Refill {
                    reads_rest_of_log: true,
                } => WantedPosition::RestOfLog,
                Refill { .. } => WantedPosition::LogEnd,
            },
            is_first_start: checkpoint.is_none()
                && gap.is_none()
                && !flag.is_refill()
                && !identity.is_temporary_reader(),
            checkpoint,
            continued_from,
            runs,
            last_run: approved.last_run.take(),
            is_refused,
            leaves_rows_undecided: identity.leaves_rows_undecided(),
            is_past_backfill: approved.is_past_backfill(),
            may_skip_slot: flag == AcceptGap && !has_other_use,
            may_skip_unusable_events: flag == AcceptGap,
        };
        Ok(Self {
            wanted,
            approved,
            has_slots: past.has_slots,
            gap,
        })
    }

    pub fn applied_flag(&self) -> RecoveryOverride {
        self.approved.recovery
    }

    /// The lines of `tailpost check` about the ways in which the pipeline file has changed.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        self.approved.findings()
    }

    /// Judges the answer of [`LogServer::inspect`](super::LogServer::inspect): the `gaps`, and the start that it has `found`
    /// behind them.
    ///
    /// # Errors
    /// There is a gap that nothing passes, or the server has no start.
    pub fn decide<S>(
        self,
        mut gaps: Vec<SourceError>,
        found: Result<(S, History), SourceError>,
        now_us: i64,
    ) -> Result<(StartPlan, S), SourceError> {
        let Self { wanted, approved, .. } = self;
        let flag = approved.recovery;
        if !gaps.is_empty() && !flag.passes_gap() {
            return Err(gaps.swap_remove(0));
        }
        let (start, history) = found?;
        let gap_of_flag = match (flag, self.has_slots) {
            (FromSlot, true) => {
                Some("--from-slot: the checkpoint is set aside, and reading starts at the slot's position")
            }
            (FromSlot, false) if wanted.checkpoint.is_some() => {
                Some("the checkpoint is set aside because of --from-slot")
            }
            (Refill { .. }, false) => Some("the refill replaces a part of the log"),
            _ => None,
        };
        let gap = gaps.last().map(Failure::diagnosis).or(self.gap);
        let gap = gap.or(gap_of_flag.map(Diagnosis::from));
        // After a gap, nothing is known about the rows before the new position.
        let mut history = if gap.is_some() { History::default() } else { history };
        let has_gap = gap.is_some() || history.compared.as_ref().is_some_and(|compared| compared.has_gap());

        // `--accept-gap` has one effect at a start. It passes a gap, or else confirms a narrower file, or else gives up a
        // former outbox.
        let is_flag_unused = flag == AcceptGap && !has_gap;
        let left_out_warning = approved.removed_patterns_warning().filter(|_| !is_flag_unused);
        let (left_out, given_up) = if is_flag_unused {
            (Default::default(), approved.left_out)
        } else {
            (approved.left_out, Default::default())
        };
        history.reader = approved.read_by.map(|mut reader| {
            reader.file.selected = reader.file.selected.union(&left_out);
            reader.selection.has_left_out &= !left_out.is_empty();
            // The gap may hold the first rows, and a column with whole seconds can date those before the start.
            if let Some(run) = (reader.retention.first_run.as_mut()).filter(|run| has_gap && run.first_event.is_none())
            {
                run.started_us = truncate_to_second(run.started_us);
            }
            if flag.gives_up_events() {
                reader.gaps.gap_ended_us = Some(now_us);
            }
            Arc::new(reader)
        });
        let plan = StartPlan {
            wanted,
            history,
            gap,
            left_out,
            may_release_former_outbox: is_flag_unused && given_up.is_empty(),
            has_refill_flag: approved.has_refill_flag,
            flag,
            given_up,
            left_out_warning,
            gives_up_rows: approved.gives_up_rows,
        };
        Ok((plan, start))
    }
}

/// Says whether a first start sends or skips the rows that are already in the outbox tables.
#[derive(Debug)]
pub enum WaitingRows {
    /// No row waits, the log brings the rows, or the pipeline file decides.
    None,
    /// A backfill must send the rows before the log.
    Owed,
    GivenUp(AcceptedGap),
}

impl WaitingRows {
    /// Applies the flag to the result of [`PipelineIdentity::judge_first_start`].
    pub fn decide(judged: Result<RowsToSend, SourceError>, flag: RecoveryOverride) -> Result<Self, SourceError> {
        match judged {
            Err(refusal) if flag == AcceptGap && refusal.remedies().offers(RecoveryFlag::AcceptGap) => {
                let gap = refusal.to_string();
                Ok(Self::GivenUp(AcceptedGap::WaitingRows { gap }))
            }
            judged => Ok(judged?.map_or(Self::None, |_| Self::Owed)),
        }
    }
}
