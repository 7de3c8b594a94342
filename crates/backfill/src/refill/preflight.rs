//! The lines of `tailpost check` about a refill.

use tailpost_config::Pipeline;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction, diagnosis};
use tailpost_source::{PipelineIdentity, SourceError};

use super::risks::{RowsToRefill, risks_about_pipeline};
use super::survey::{PipelinePast, RefillOutlook};
use super::{BeforeHalt, RefillDecision, explain_obstacle, gather_facts, offer_refill};
use crate::Rows;

const REFILL: &str = "refill";

/// The findings for an error with which a start would halt, unless it refills.
pub async fn check_halt(
    rows: &dyn Rows,
    identity: &PipelineIdentity,
    subject: &'static str,
    error: SourceError,
    saved: Option<&Checkpoint>,
) -> Vec<Finding> {
    let failure = |error: SourceError| Finding::bad(subject, error.diagnosis());
    let (gap_kind @ Some(_), Some(pipeline)) = (error.fault().gap, identity.pipeline()) else {
        return vec![failure(error)];
    };
    let past = PipelinePast {
        rows,
        pipeline,
        saved,
        gap_kind,
    };
    let survey = match past.survey_gap().await {
        Ok(survey) => survey,
        Err(obstacle) => {
            return vec![failure(explain_obstacle(
                identity,
                error,
                &obstacle,
                pipeline.refill == Some(true),
            ))];
        }
    };
    let (decision, risks) = gather_facts(identity, past, &survey, BeforeHalt::Nothing).decide();
    let halt = if decision != RefillDecision::WaitForOperator {
        let gap = error.diagnosis().without_remedies();
        Finding::warning(subject, diagnosis!("{gap}. The next start refills this gap by itself"))
    } else {
        failure(offer_refill(identity, error, &survey, &risks))
    };
    Vec::from_iter([halt].into_iter().chain(survey.outboxes.iter().map(describe_rows)))
}

fn describe_rows(rows: &RowsToRefill) -> Finding {
    let text = format!("would send {}, in the order of {}", rows.describe_count(), rows.order);
    if rows.are_all && rows.count > 0 {
        Finding::warning(REFILL, format!("{text}. Nothing shows which of them were read"))
    } else {
        Finding::good(REFILL, text)
    }
}

/// Says for each outbox what a later gap will bring, if the file sets `refill`. `earlier` has the findings about the database.
pub async fn check_refill(
    rows: &dyn Rows,
    pipeline: &Pipeline,
    saved: Option<&Checkpoint>,
    earlier: &[Finding],
) -> Vec<Finding> {
    // The file's own warning covers events without rows.
    let is_expected = pipeline.refill == Some(true) && pipeline.source.events_without_rows().is_none();
    if !is_expected || earlier.iter().any(|found| found.subject == REFILL) {
        return Vec::new();
    }
    let past = PipelinePast {
        rows,
        pipeline,
        saved,
        gap_kind: None,
    };
    let uncertain = |text: Diagnosis| Finding::warning(REFILL, text);
    let outlook = match past.look_ahead().await {
        Ok(outlook) => outlook,
        Err(obstacle @ SourceError::Table(_)) if obstacle.recovery_action() == RecoveryAction::Halt => {
            let text = diagnosis!("a gap cannot be filled: {}", obstacle.describe_without_flags());
            return vec![Finding::warning(REFILL, text)];
        }
        Err(error) => {
            let text = diagnosis!("cannot tell what a gap will bring: {error}");
            return vec![Finding::warning(REFILL, text)];
        }
    };
    let lines = group_outboxes_by_risks(past, &outlook)
        .into_iter()
        .map(|(outboxes, risks)| {
            if risks.is_empty() {
                return Finding::good(REFILL, format!("a gap in {outboxes} heals by itself"));
            }
            let causes = Diagnosis::join(risks, ", and ");
            uncertain(diagnosis!(
                "a gap in {outboxes} may wait for --refill, because {causes}"
            ))
        });
    lines.collect()
}

/// Outboxes with equal risks share a line, such as "`a.outbox` and 99 more".
fn group_outboxes_by_risks(past: PipelinePast<'_>, outlook: &RefillOutlook) -> Vec<(String, Vec<Diagnosis>)> {
    const MAX_NAMED: usize = 5;
    let pipeline = past.pipeline;
    let of_file = [
        risks_about_pipeline(pipeline).map(Diagnosis::from),
        past.owes_limited_backfill().then(|| {
            diagnosis!("the backfill, which leaves some rows out, has not ended yet")
                .with_remedy("run `tailpost check` again after it")
        }),
    ];
    let mut common = Vec::from_iter(of_file.into_iter().flatten());
    common.extend(outlook.risks.iter().cloned());
    let cleanup_age = pipeline.cleanup.as_ref().map(|cleanup| cleanup.after);
    let mut groups: Vec<(Vec<String>, Vec<Diagnosis>)> = Vec::new();
    for outbox in &outlook.outboxes {
        let name = format!("`{}`", outbox.traits.name);
        let risks = [outbox.all_risks(cleanup_age), common.clone()].concat();
        match groups.iter_mut().find(|(_, others)| *others == risks) {
            Some((names, _)) => names.push(name),
            None => groups.push((vec![name], risks)),
        }
    }
    let has_several = groups.len() > 1;
    let lines = groups.into_iter().map(|(mut names, mut risks)| {
        if has_several && risks.is_empty() {
            risks.push(Diagnosis::from("another outbox can halt the pipeline"));
        }
        let more = names.split_off(names.len().min(MAX_NAMED)).len();
        let more = if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        };
        (names.join(", ") + &more, risks)
    });
    lines.collect()
}
