//! Predicts what a start would decide about the slot and the checkpoint.

use tailpost_config::PostgresStart;
use tailpost_core::position::{History, LogPosition, Lsn, PostgresPosition};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, RecoveryAction, diagnosis};
use tailpost_source::PositionOrTraces;
use tailpost_source::select::ChangeSelector;
use tailpost_table_access::comparison::Moment;

use crate::connection::client::ReplicationClient;
use crate::connection::control::SlotFacts;
use crate::error::PostgresError;
use crate::publication::PublicationCoverage;
use crate::publication::age::{check_publication_predates_slot, passes_missing_publication};
use crate::start::ownership::SlotOwnershipCheck;
use crate::start::same_log_check::SameLogCheck;
use crate::start::setup::{PostgresStartPlan, StartSettings, check_slot_kind, plan_start};
use crate::start::{notice, slot_copy_decoding};

/// Adds the findings about the slot. `connect` opens a second replication connection, if one is needed.
///
/// # Errors
/// The error with which a start would halt.
pub(super) async fn add_slot_findings(
    ownership_check: SlotOwnershipCheck<'_>,
    (mut client, connect): (
        ReplicationClient,
        impl Future<Output = Result<ReplicationClient, PostgresError>>,
    ),
    slot: Option<&SlotFacts>,
    beginning: Option<&PositionOrTraces>,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    let SlotOwnershipCheck { config, control, .. } = ownership_check;
    let from = beginning.and_then(|beginning| beginning.from.as_ref());
    let database = control.query_database_name().await?;
    let mut wanted = ownership_check.start_settings(&database);
    let reader = slot.and_then(|slot| slot.active_pid);
    if let Some(pid) = reader {
        let error = ownership_check.diagnose_busy_slot(pid, from.is_some()).await;
        match error.recovery_action() {
            RecoveryAction::Halt => return Err(error),
            RecoveryAction::WaitForReader => findings.push(Finding::warning("slot", error.diagnosis())),
            _ => {}
        }
    }
    let selector = ChangeSelector::for_postgres(config);
    let coverage = PublicationCoverage::read(control, config, &selector).await?;
    if let Some(beginning) = beginning {
        let admission = ownership_check
            .check_ownership(from, beginning.traces.found.clone(), wanted.recovery)
            .await?;
        findings.extend(admission.approved_start.findings());
        let risk = coverage.missed_rows_warning(admission.seen.revision, admission.selected.as_ref());
        findings.extend(risk.map(|text| Finding::warning("publication", text)));
        for moment in coverage.moments_since(&admission.seen, admission.selected.as_ref()) {
            if let (Moment::Evidence { table, evidence, .. }, None) = (moment, reader) {
                let text = format!(
                    "the next start halts if the log may lack rows of `{table}`: {}",
                    evidence.cause
                );
                findings.push(Finding::warning("publication", text));
            }
        }
        if let (None, Some(slot)) = (from, slot) {
            wanted.start = ownership_check.choose_start_in_slot(slot, &admission, connect).await?;
            findings.extend((config.start == PostgresStart::Latest && wanted.start != PostgresStart::Latest).then(|| {
                let text = "`latest`, but the slot exists and there is no checkpoint: the events that the slot holds are \
                            published, unless the start has --accept-gap";
                Finding::warning("start", text)
            }));
        }
        let first_start = match (from, reader) {
            (None, None) => ownership_check.find_first_start(slot, &admission).await?,
            _ => None,
        };
        if let Some(point) = &first_start {
            findings.extend(ownership_check.identity.check_first_start(point).await);
        }
        let is_explained = match slot {
            Some(_) => first_start.is_some() || admission.has_run.is_none() && ownership_check.is_slot_from_setup(),
            // The notice would repeat the warning about the publication's owner.
            None => coverage.missing_handover_warning().is_some(),
        };
        if from.is_none() && reader.is_none() && !is_explained {
            let notice = notice::no_checkpoint_notice(config, &coverage, &admission, slot);
            findings.extend(notice.map(|text| Finding::warning("checkpoint", text)));
        }
    }
    if config.start == PostgresStart::Latest && !coverage.can_record_slot_reader() {
        findings.extend(ownership_check.identity.checkpoint_loss_risk_warning(from.is_some()));
    }
    // A running pipeline moves its slot past the checkpoint that was read a moment ago.
    let mut unread_from = Lsn::ZERO;
    if let (None, Some(from)) = (reader, from)
        && let LogPosition::Postgres(saved) = from.log_position()
    {
        unread_from = saved.base;
        findings.extend(
            check_checkpoint_is_resumable(ownership_check, &mut client, (saved, &from.history), slot, wanted).await?,
        );
    }
    if beginning.is_some() && from.is_none() && matches!(wanted.start, PostgresStart::Lsn(_)) {
        plan_start(None, ownership_check.server, slot, wanted)?;
    }
    findings.push(check_slot_state(slot, wanted)?);
    // Check the publication's age only for an idle slot: a running stream would already have failed if the publication
    // were too new.
    if reader.is_none()
        && let Some(error) =
            check_publication_predates_slot(control, std::future::ready(Ok(client)), config, unread_from).await?
    {
        // A later `start` may skip the rows that are older than the publication, so that case is only a warning.
        let passes = from.is_some_and(|from| passes_missing_publication(control.version(), &selector, &from.history));
        findings.push(if passes {
            let text =
                "was missing while the database was written, so the next start looks for rows that the log lacks";
            Finding::warning("publication", text)
        } else if from.is_some() || wanted.start == PostgresStart::Earliest {
            Finding::bad("publication", error.diagnosis())
        } else {
            Finding::warning("publication", error.diagnosis())
        });
    }
    Ok(())
}

/// Compares the checkpoint with the slot and the log. Returns a warning if the log could not be read.
async fn check_checkpoint_is_resumable(
    ownership_check: SlotOwnershipCheck<'_>,
    client: &mut ReplicationClient,
    (saved, history): (&PostgresPosition, &History),
    slot: Option<&SlotFacts>,
    wanted: StartSettings<'_>,
) -> Result<Option<Finding>, PostgresError> {
    let saved = PostgresPosition {
        landmark: ownership_check.usable_log_identity_marker(saved, history, slot),
        ..saved.clone()
    };
    let confirmed = slot.and_then(|slot| slot.confirmed).unwrap_or_default();
    let recognition = match plan_start(Some(&saved), ownership_check.server, slot, wanted)? {
        PostgresStartPlan::Resume { position, .. } => SameLogCheck::new(&position, confirmed),
        PostgresStartPlan::CreateSlot { .. } => None,
    };
    let Some(recognition) = recognition else {
        return Ok(None);
    };
    match slot_copy_decoding::verify_same_log(client, ownership_check.config, recognition).await {
        Ok(()) => Ok(None),
        Err(error @ PostgresError::OtherLog { .. }) => Err(error),
        Err(error) => {
            let reason = error.diagnosis();
            let text = diagnosis!("only the start can compare the log before the checkpoint: {reason}");
            Ok(Some(Finding::warning("slot", text)))
        }
    }
}

fn check_slot_state(slot: Option<&SlotFacts>, wanted: StartSettings<'_>) -> Result<Finding, PostgresError> {
    let name = wanted.slot;
    let Some(slot) = slot else {
        let text = format!("`{name}` does not exist; tailpost creates it at the pipeline's first start");
        let missing = PostgresError::SlotMissing { slot: name.to_owned() };
        return wanted.create.then(|| Finding::good("slot", text)).ok_or(missing);
    };
    check_slot_kind(slot, wanted)?;
    if let Some(reason) = slot.invalidation_cause() {
        let slot = name.to_owned();
        return Err(PostgresError::SlotInvalidated { slot, reason });
    }
    if slot.wal_status.as_deref() == Some("unreserved") {
        let remedy = "start tailpost now, or raise max_slot_wal_keep_size";
        let text = diagnosis!("`{name}` is about to be lost (wal_status unreserved)").with_remedy(remedy);
        return Ok(Finding::warning("slot", text));
    }
    if let (Some(left), Some(limit)) = (slot.left_bytes, slot.limit_bytes)
        && left < limit / 2
    {
        let text = diagnosis!(
            "{} MiB of {} MiB are left before the server gives `{name}` up",
            left >> 20,
            limit >> 20
        );
        return Ok(Finding::warning(
            "slot",
            text.with_remedy("let the pipeline catch up, or raise max_slot_wal_keep_size"),
        ));
    }
    let confirmed = slot.confirmed.map(|lsn| lsn.to_string()).unwrap_or_default();
    let used = slot.active_pid.map(|pid| format!(", active for pid {pid}"));
    let text = format!("`{name}` is at position {confirmed}{}", used.unwrap_or_default());
    Ok(Finding::good("slot", text))
}
