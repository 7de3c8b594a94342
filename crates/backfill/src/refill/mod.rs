//! Fills a gap in the log from the outbox's rows.
//!
//! A connection first halts at the gap as without a refill. If a refill is decided, a second connection goes on with the
//! log, and a backfill first sends the rows that may be missing.
//!
//! Nothing is saved before that second connection. If the process dies after it has made a new slot, that slot is ahead of
//! the checkpoint, which is a gap again.

pub mod bounds;
mod decision;
pub(crate) mod preflight;
pub mod risks;
pub mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;

use decision::{GapFacts, RefillDecision};
use survey::{KeptRows, PipelinePast, RefillSurvey};
use tailpost_config::Pipeline;
use tailpost_core::position::{Checkpoint, HighestKeys, History, Horizon, LogCoordinates, RecoveryFlag, RowsBeforeGap};
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction, diagnosis, log_failure};
use tailpost_source::error::{GapKind, RemedyKind};
use tailpost_source::{PipelineIdentity, RecoveryOverride, SourceError, TableError};

use crate::Rows;

/// A halt names no more risks than this.
const MAX_NAMED_RISKS: usize = 5;

/// What follows when a connection has ended with an error.
pub enum GapResponse {
    Refill(Box<DecidedRefill>),
    Fail(SourceError),
}

/// Says whether a halt follows `--refill` or an earlier refill. That decides whether a refill may begin now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BeforeHalt {
    #[default]
    Nothing,
    /// The start was given `--refill`.
    Flag,
    /// A refill has just run, and the source has halted before it could go on with the log.
    Refill,
    /// An operator's refill has just run from the oldest log, in case that log has events of deleted rows. If the server has
    /// dropped that log meanwhile, one more refill may begin without a new flag.
    CautiousRefill,
}

/// A refill that the next connection begins.
#[derive(Debug)]
pub struct DecidedRefill {
    pub(crate) before: RowsBeforeGap,
    /// The horizon and the keys with which the log goes on.
    pub(crate) next: (Option<Horizon>, HighestKeys),
    log_end: Option<LogCoordinates>,
    gap_kind: Option<GapKind>,
    /// See [`RecoveryOverride::Refill`].
    reads_rest_of_log: bool,
    /// [`respond_to_halt`] gets this value if the source halts again before it goes on with the log.
    pub before_next_halt: BeforeHalt,
    /// The checkpoint, if the decision holds only as long as no key has two rows.
    checkpoint_for_second_look: Option<Checkpoint>,
    /// Says for each outbox whether its rows of the gap are complete. The map is empty after `--refill`, or with `refill: true`.
    kept_rows: BTreeMap<Arc<str>, KeptRows>,
}

impl DecidedRefill {
    /// How the next connection passes the gap. If the server has kept its log, that connection starts as any other.
    pub fn recovery(&self, requested: RecoveryOverride) -> RecoveryOverride {
        if self.before.has_whole_log {
            return requested;
        }
        RecoveryOverride::Refill {
            reads_rest_of_log: self.reads_rest_of_log,
        }
    }

    /// Records this refill in the stream's first history.
    pub(crate) fn note_in(&self, history: &mut History) {
        if let Some(reader) = history.reader.as_mut().filter(|_| !self.before.has_only_new_tables()) {
            let gaps = &mut Arc::make_mut(reader).gaps;
            gaps.refilled_us = Some(jiff::Timestamp::now().as_microsecond());
            gaps.is_refill_checked = !self.kept_rows.is_empty();
        }
        let Some(compared) = history.compared.as_mut().map(Arc::make_mut) else {
            return;
        };
        if self.before.has_whole_log {
            compared.note_refill(&self.before, self.log_end);
        }
        for (name, kept) in &self.kept_rows {
            let outbox = Arc::make_mut(compared.tables.entry(Arc::clone(name)).or_default());
            outbox.refilled_until = kept.complete_until;
            if kept.complete_until.is_none() {
                outbox.note_unproven_refill();
            }
        }
    }

    /// The application has gone on writing between the decision and the log's new position.
    pub(crate) async fn confirm_after_stream_start(
        &self,
        rows: &dyn Rows,
        pipeline: &Pipeline,
    ) -> Result<(), SourceError> {
        let past = PipelinePast {
            rows,
            pipeline,
            saved: self.checkpoint_for_second_look.as_ref(),
            gap_kind: self
                .gap_kind
                .filter(|kind| *kind == GapKind::MissedRows)
                .or(Some(GapKind::LostLog)),
        };
        if past.saved.is_some() && !past.survey_gap().await?.risks(past).is_empty() {
            return Err(TableError::RefillOutdated.into());
        }
        Ok(())
    }
}

/// Decides whether a refill follows `error`.
pub async fn respond_to_halt(
    rows: &dyn Rows,
    identity: &PipelineIdentity,
    error: SourceError,
    checkpoint: Option<&Checkpoint>,
    before: BeforeHalt,
) -> GapResponse {
    let (gap_kind @ Some(_), Some(pipeline)) = (error.fault().gap, identity.pipeline()) else {
        return GapResponse::Fail(identity.explain_remedies(error));
    };
    // A checkpoint on a server is not claimed if it is from another database server.
    let peeked = match checkpoint {
        None => identity.peek_checkpoint().await,
        Some(_) => None,
    };
    let past = PipelinePast {
        rows,
        pipeline,
        saved: checkpoint.or(peeked.as_ref()),
        gap_kind,
    };
    let survey = match past.survey_gap().await {
        Ok(survey) => survey,
        Err(passing) if passing.recovery_action() != RecoveryAction::Halt => return GapResponse::Fail(passing),
        Err(obstacle) => {
            let is_wanted = before == BeforeHalt::Flag || pipeline.refill == Some(true);
            return GapResponse::Fail(explain_obstacle(identity, error, &obstacle, is_wanted));
        }
    };
    let (decision, risks) = gather_facts(identity, past, &survey, before).decide();
    if decision == RefillDecision::WaitForOperator {
        return GapResponse::Fail(offer_refill(identity, error, &survey, &risks));
    }
    let is_by_default = pipeline.refill.is_none()
        && !survey.before.has_only_new_tables()
        && matches!(decision, RefillDecision::Unattended | RefillDecision::Provisional);
    if survey.before.has_only_new_tables() {
        tracing::info!("a new table has rows that the log lacks, so a refill sends them first");
    } else if is_by_default {
        tracing::warn!(
            gap = error.diagnosis().cause(),
            "the log has a gap, and the outbox keeps its rows, so a refill sends {}. Some events will be redelivered",
            survey.describe_count()
        );
    } else {
        tracing::warn!(
            gap = error.diagnosis().cause(),
            "the log has a gap, so a refill sends {}. Some events will be redelivered. tailpost cannot know whether \
             somebody has deleted or changed rows of the gap",
            survey.describe_count()
        );
    }
    for risk in risks {
        tracing::warn!("the operator has asked for this refill, although {risk}");
    }
    if decision == RefillDecision::SecondTry {
        log_failure!(
            warn,
            diagnosis!(
                "the server has dropped its oldest log during the last refill, so this one goes on at the end of the \
                 log. It lacks the events whose rows are deleted"
            )
            .with_remedy("if there are such, send them with `tailpost replay --from log`")
        );
    }
    let is_cautious = decision == RefillDecision::Cautious;
    let kept_rows = if is_by_default {
        survey.kept_rows
    } else {
        BTreeMap::new()
    };
    // The rest of the log may have the events of deleted rows.
    let may_lack_rows = kept_rows.values().any(|kept| kept.complete_until.is_none());
    let reads_rest_of_log = survey.may_have_events_without_rows || is_cautious || may_lack_rows;
    let (horizon, keys) = survey.next;
    GapResponse::Refill(Box::new(DecidedRefill {
        before: survey.before,
        log_end: survey.log_end,
        gap_kind,
        kept_rows,
        next: (horizon.filter(|_| !reads_rest_of_log), keys),
        reads_rest_of_log,
        before_next_halt: if is_cautious {
            BeforeHalt::CautiousRefill
        } else {
            BeforeHalt::Refill
        },
        checkpoint_for_second_look: past.saved.filter(|_| decision == RefillDecision::Provisional).cloned(),
    }))
}

fn gather_facts(
    identity: &PipelineIdentity,
    past: PipelinePast<'_>,
    survey: &RefillSurvey,
    before: BeforeHalt,
) -> GapFacts {
    GapFacts {
        before,
        is_same_log: past.gap_kind == Some(GapKind::LostLog),
        is_flag_used: identity.used_flag().is_some(),
        may_run_unattended: past.pipeline.refill.unwrap_or_else(|| survey.shows_kept_rows())
            || survey.before.has_only_new_tables(),
        risks: survey.risks(past),
        sends_whole_outbox: !past.has_whole_log() && survey.outboxes.iter().any(|rows| rows.are_all),
        has_unordered_outbox: survey.outboxes.iter().any(|rows| !rows.traits.has_known_order),
        hides_deleted_rows: survey.hides_deleted_rows,
        has_deleted_rows: survey.may_have_events_without_rows,
    }
}

/// Makes the refill the first remedy of the halt, unless the position can be brought back. A flag that gives the events up
/// is named only for an outbox without them.
fn offer_refill(
    identity: &PipelineIdentity,
    error: SourceError,
    survey: &RefillSurvey,
    risks: &[String],
) -> SourceError {
    let halt = error.diagnosis();
    let mut cause = format!("{}. A refill would send {}", halt.cause(), survey.describe_count());
    if !risks.is_empty() {
        let named = &risks[..risks.len().min(MAX_NAMED_RISKS)];
        cause += &format!(". Only an operator may begin it, because {}", named.join(", and "));
        if let more @ 1.. = risks.len() - named.len() {
            cause += &format!(", and for {reasons}", reasons = count_of(more, "more reasons"));
        }
    }
    let mut remedy = format!(
        "if this is the right server and its outbox keeps the rows, start once with {} to send them",
        identity.flag_for_next_start(RecoveryFlag::Refill)
    );
    let remedies = error.remedies();
    if let Some(better) = remedies.describe(&[RemedyKind::Resume]) {
        remedy = format!("{better}. Otherwise, {remedy}");
    }
    remedy.extend(
        remedies
            .describe(&[RemedyKind::Advice])
            .map(|rest| format!(". Other ways: {rest}")),
    );
    if let Some(flag) = remedies.preferred_flag() {
        let flag = identity.flag_for_next_start(flag);
        remedy += &format!(". Only if no row has the missing events, start once with {flag} to go on without them");
    }
    if let Some(obstacle) = &survey.obstacle_to_horizons {
        cause += &format!(". Nothing shows which rows were read, because {}", obstacle.cause());
        remedy.extend(
            obstacle
                .remedy()
                .map(|step| format!(". To let a later gap heal by itself, {step}")),
        );
    } else if risks.is_empty() && identity.pipeline().is_some_and(|pipeline| pipeline.refill.is_none()) {
        cause += if survey.sends_whole_outbox() {
            ". It does not begin by itself, because the checkpoint does not show which rows were read"
        } else {
            ". It does not begin by itself, because nothing shows that the outbox keeps its rows"
        };
    }
    SourceError::Explained {
        text: Diagnosis::from(cause).with_remedy(remedy),
        may_be_overtaken: error.fault().may_be_overtaken,
    }
}

/// Says why no refill is possible, unless nobody has asked for one and nothing could make it possible.
fn explain_obstacle(
    identity: &PipelineIdentity,
    error: SourceError,
    obstacle: &SourceError,
    is_wanted: bool,
) -> SourceError {
    if !is_wanted && matches!(obstacle, SourceError::Table(TableError::NoRows { .. })) {
        return identity.explain_remedies(error);
    }
    let obstacle = obstacle.describe_without_flags();
    let may_be_overtaken = error.fault().may_be_overtaken;
    let halt = identity.explain_remedies(error).diagnosis();
    let remedy = match obstacle.remedy() {
        Some(first) => Some(format!(
            "for a refill, {first}. If that is not possible: {}",
            halt.remedy().unwrap_or_default()
        )),
        None => halt.remedy(),
    };
    let cause = format!("{}. No refill is possible: {}", halt.cause(), obstacle.cause());
    SourceError::Explained {
        text: Diagnosis::from(cause).with_remedies(remedy),
        may_be_overtaken,
    }
}
