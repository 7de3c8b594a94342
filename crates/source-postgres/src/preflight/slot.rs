//! The lines of `tailpost check` that only a slot has. The driver of a start makes the decision itself.

use std::ops::ControlFlow;

use tailpost_config::PostgresStart;
use tailpost_core::position::Lsn;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, RecoveryAction, diagnosis};
use tailpost_source::contract::SetupRequest;
use tailpost_source::start::{ReaderPast, WantedStart};
use tailpost_table_access::comparison::Moment;

use crate::connection::control::SlotFacts;
use crate::error::PostgresError;
use crate::publication::age::{check_publication_predates_slot, passes_missing_publication};
use crate::start::same_log_check::SameLogCheck;
use crate::start::session::{SlotStart, WalServer, earlier_patterns};
use crate::start::setup::{PostgresStartPlan, StartSettings, check_same_server, check_slot_kind};
use crate::start::{notice, slot_copy_decoding};

impl WalServer {
    /// Adds the findings about the slot's reader, and then those about the start.
    pub(super) async fn check_slot(
        mut self,
        request: &SetupRequest<'_, Self>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), PostgresError> {
        if let Some(pid) = self.active_pid() {
            let past = ReaderPast::of_command(request.first_start.is_none());
            let error = self.ownership().diagnose_busy_slot(pid, past).await;
            match error.recovery_action() {
                RecoveryAction::Halt => return Err(error),
                RecoveryAction::WaitForReader => findings.push(Finding::warning("slot", error.diagnosis())),
                _ => {}
            }
        }
        let start = self.config.start;
        if start == PostgresStart::Latest && !self.read_coverage().await?.can_record_slot_reader() {
            findings.extend(request.loss_risk.clone());
        }
        match request.check_start {
            Some(check_start) => findings.extend(check_start(self).await),
            None => {
                self.check_unread_log(Lsn::ZERO, false, start == PostgresStart::Earliest, findings)
                    .await?
            }
        }
        Ok(())
    }

    /// Compares the publication and the slot with the pipeline's last run.
    pub(crate) async fn check_past(
        &self,
        wanted: &WantedStart,
        findings: &mut Vec<Finding>,
    ) -> Result<ControlFlow<()>, PostgresError> {
        let (slot, is_idle) = (self.reached.slot.as_ref(), self.active_pid().is_none());
        if let Some(saved) = wanted.saved_position() {
            check_same_server(&saved, &self.reached.starter.server)?;
        }
        let coverage = self.read_coverage().await?;
        let (seen, selected) = (self.seen_catalog(wanted), earlier_patterns(wanted));
        let risk = coverage.missed_rows_warning(seen.revision, selected);
        findings.extend(risk.map(|text| Finding::warning("publication", text)));
        for moment in coverage.moments_since(&seen, selected) {
            if let (Moment::Evidence { table, evidence, .. }, true) = (moment, is_idle) {
                let text = format!(
                    "the next start halts if the log may lack rows of `{table}`: {}",
                    evidence.cause
                );
                findings.push(Finding::warning("publication", text));
            }
        }
        if wanted.checkpoint.is_some() && !is_idle {
            // A running pipeline moves its slot past the checkpoint that was read a moment ago.
            findings.push(check_slot_state(slot, self.settings())?);
            return Ok(ControlFlow::Break(()));
        }
        let is_explained = match slot {
            Some(_) => self.is_own_new_slot(wanted).await?,
            // The notice would repeat the warning about the publication's owner.
            None => coverage.missing_handover_warning().is_some(),
        };
        if wanted.checkpoint.is_none() && is_idle && !is_explained {
            let notice = notice::no_checkpoint_notice(&self.reached, &coverage, &wanted.runs);
            findings.extend(notice.map(|text| Finding::warning("checkpoint", text)));
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Looks in a copy of the slot for the faults that only the stream would show.
    pub(crate) async fn check_copy_of_slot(
        &mut self,
        start: &SlotStart,
        wanted: &WantedStart,
        findings: &mut Vec<Finding>,
    ) -> Result<(), PostgresError> {
        if self.overrules_latest(start) {
            let text = "`latest`, but the slot exists and there is no checkpoint: the events that the slot holds are \
                        published, unless the start has --accept-gap";
            findings.push(Finding::warning("start", text));
        }
        let (PostgresStartPlan::Resume(position), Some(saved)) = (&start.plan, &wanted.checkpoint) else {
            let reads_all = start.setting == PostgresStart::Earliest;
            return self.check_unread_log(Lsn::ZERO, false, reads_all, findings).await;
        };
        if let Some(same_log_check) = SameLogCheck::new(position, self.confirmed().unwrap_or_default()) {
            let mut client = self.take_client().await?;
            match slot_copy_decoding::verify_same_log(&mut client, &self.config, same_log_check).await {
                Ok(()) => {}
                Err(error @ PostgresError::OtherLog { .. }) => return Err(error),
                Err(error) => {
                    let reason = error.diagnosis();
                    let text = diagnosis!("only the start can compare the log before the checkpoint: {reason}");
                    findings.push(Finding::warning("slot", text));
                }
            }
            self.client = Some(client);
        }
        let passes = passes_missing_publication(self.reached.control.version(), &self.selector, &saved.history);
        self.check_unread_log(position.base, passes, true, findings).await
    }

    /// Adds the slot's state, and looks after `from` for rows that are older than the publication. `passes` says whether a
    /// stream goes on over such rows, and `reads_all` whether it must read them.
    async fn check_unread_log(
        &mut self,
        from: Lsn,
        passes: bool,
        reads_all: bool,
        findings: &mut Vec<Finding>,
    ) -> Result<(), PostgresError> {
        findings.push(check_slot_state(self.reached.slot.as_ref(), self.settings())?);
        // A running stream would already have failed at such a row.
        if self.active_pid().is_some() {
            return Ok(());
        }
        let client = std::future::ready(self.take_client().await);
        if let Some(error) = check_publication_predates_slot(&self.reached.control, client, &self.config, from).await? {
            findings.push(if passes {
                let text =
                    "was missing while the database was written, so the next start looks for rows that the log lacks";
                Finding::warning("publication", text)
            } else if reads_all {
                Finding::bad("publication", error.diagnosis())
            } else {
                Finding::warning("publication", error.diagnosis())
            });
        }
        Ok(())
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
