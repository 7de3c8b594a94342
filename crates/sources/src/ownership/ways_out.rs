//! The flags that each error offers as a way out, and the advice that tailpost adds about those flags.

use std::sync::PoisonError;

use tailpost_base::model::position::{Position, RecoveryFlag};
use tailpost_base::model::report::diagnosis::Diagnosis;
use tailpost_base::model::report::error_text::error_chain;

use super::recovery_flag::RecoveryFlagHistory;
use super::{OwnershipError, PipelineIdentity, StartContext};
use crate::{MysqlError, PostgresError, RecoveryAction, SourceError, TableError};

type WaysOut = &'static [RecoveryFlag];

pub(super) const ACCEPT_GAP: WaysOut = &[RecoveryFlag::AcceptGap];
pub(super) const FROM_SLOT: WaysOut = &[RecoveryFlag::FromSlot];
pub(super) const BOTH_FLAGS: WaysOut = &[RecoveryFlag::AcceptGap, RecoveryFlag::FromSlot];

impl PipelineIdentity {
    /// Adds advice about the flags in the error's remedy. If this start has used up or ignored such a flag, the error names
    /// the value that will work.
    pub(crate) fn explain_ways_out(&self, error: SourceError) -> SourceError {
        let offered = ways_out(&error);
        let Some(context) = self.role.context() else {
            return point_to_check(error, offered);
        };
        let error = add_backfill_and_replay_hints(context, error, offered);
        match self.used_flag() {
            Some((flag, number)) if offered.contains(&flag) => {
                let reason = error_chain(&error);
                SourceError::FlagUsed { reason, flag, number }
            }
            _ => error,
        }
    }

    /// The command line's flag if it has no effect any more, and the number with which it would take effect.
    pub(crate) fn used_flag(&self) -> Option<(RecoveryFlag, u32)> {
        let next_use = *self.next_use.lock().unwrap_or_else(PoisonError::into_inner);
        Some((self.role.context()?.flag?.flag, next_use?))
    }

    /// The flag as the next start must have it, such as `--refill=2`.
    pub(crate) fn flag_for_next_start(&self, flag: RecoveryFlag) -> String {
        match self.used_flag() {
            Some((used, number)) if used == flag => format!("{flag}={number}"),
            _ => flag.to_string(),
        }
    }

    /// Notes that the command line's flag is used up, if the position that was handed over records its use.
    pub(crate) fn note_use_of_flag(&self, handed_over: Option<&Position>) {
        let (Some(context), Some(read_by)) = (self.role.context(), handed_over.and_then(Position::reader_identity))
        else {
            return;
        };
        let history = RecoveryFlagHistory {
            in_checkpoint: read_by.history.flags,
            ..context.flags
        };
        if context.flag.is_some() && !history.evaluate_recovery_flag(context.flag).0 {
            *self.next_use.lock().unwrap_or_else(PoisonError::into_inner) = Some(history.use_count().saturating_add(1));
        }
    }
}

/// Leaves out each sentence of the remedy that names a flag which gives events up.
pub(crate) fn without_recovery_flags(text: Diagnosis) -> Diagnosis {
    let has_no_flag = |sentence: &&str| BOTH_FLAGS.iter().all(|flag| !sentence.contains(&flag.to_string()));
    let sentences = text.remedy.iter().flat_map(|remedy| remedy.split(". "));
    let rest = Vec::from_iter(sentences.filter(has_no_flag)).join(". ");
    let mut letters = rest.chars();
    Diagnosis {
        remedy: letters
            .next()
            .map(|first| first.to_lowercase().chain(letters).collect()),
        cause: text.cause,
    }
}

/// A command beside the pipeline does not know which way out loses nothing.
fn point_to_check(error: SourceError, offered: WaysOut) -> SourceError {
    if offered.is_empty() || error.recovery_action() != RecoveryAction::Halt {
        return error;
    }
    let mut text = without_recovery_flags(Diagnosis::from_message(error_chain(&error)));
    let check = "run `tailpost check` with the pipeline's file. It says how the pipeline goes on, and whether a refill can \
                 send the missing events";
    text.remedy = Some(match text.remedy {
        Some(rest) => format!("{check}. Further advice: {rest}"),
        None => check.to_owned(),
    });
    SourceError::Explained {
        text: text.to_string(),
        may_be_overtaken: error.may_be_caused_by_other_instance(),
    }
}

/// Tells the operator how the `offered` flags of a halt affect the pipeline's rows.
fn add_backfill_and_replay_hints(context: &StartContext, error: SourceError, offered: WaysOut) -> SourceError {
    if error.recovery_action() != RecoveryAction::Halt || matches!(error, SourceError::Table(_)) {
        return error;
    }
    let pipeline = &context.marks.pipeline;
    let mut hints = String::new();
    if offered.contains(&RecoveryFlag::FromSlot) && pipeline.backfill.is_some() {
        hints +=
            ". --from-slot also repeats the backfill, unless you remove `start.backfill` and `existing_rows` first";
    }
    let has_better_way = matches!(error, SourceError::Postgres(PostgresError::RowInFormerOutbox { .. }));
    if offered.contains(&RecoveryFlag::AcceptGap) && !has_better_way && pipeline.source.selects_outbox_tables() {
        let (rows, option) = match pipeline.cleanup {
            Some(_) => ("the clean-up keeps them", "--kept"),
            None => ("if the outbox still has them", "--from rows --since TIME"),
        };
        hints += &format!(
            ". Afterwards, `{} {option}` sends the rows of a gap ({rows})",
            context.format_cli_command("replay")
        );
    }
    if hints.is_empty() {
        return error;
    }
    SourceError::Explained {
        text: error_chain(&error) + hints.as_str(),
        may_be_overtaken: error.may_be_caused_by_other_instance(),
    }
}

pub(crate) fn ways_out(error: &SourceError) -> WaysOut {
    match error {
        SourceError::Postgres(error) => postgres_ways_out(error),
        SourceError::Mysql(error) => mysql_ways_out(error),
        SourceError::Mongodb(error) if error.is_gap() => ACCEPT_GAP,
        SourceError::Table(error) => table_ways_out(error),
        SourceError::Ownership(error) => ownership_ways_out(error),
        SourceError::TakenOver(cause) => ways_out(cause),
        _ => &[],
    }
}

fn ownership_ways_out(error: &OwnershipError) -> WaysOut {
    match error {
        OwnershipError::OtherScope { ways_out, .. }
        | OwnershipError::Renamed { ways_out, .. }
        | OwnershipError::CheckpointGone { ways_out, .. } => ways_out,
        OwnershipError::OtherKind { .. }
        | OwnershipError::OtherDatabase { .. }
        | OwnershipError::OtherSlot { .. }
        | OwnershipError::SlotOfOther { .. }
        | OwnershipError::SlotSeenInUse { .. } => FROM_SLOT,
        _ => &[],
    }
}

fn postgres_ways_out(error: &PostgresError) -> WaysOut {
    match error {
        PostgresError::Ownership(error) => ownership_ways_out(error),
        PostgresError::OnStandby { source, .. } => postgres_ways_out(source),
        PostgresError::PublicationTooYoung { .. }
        | PostgresError::RowInFormerOutbox { .. }
        | PostgresError::SlotLost { .. }
        | PostgresError::SlotInvalidated { .. }
        | PostgresError::SlotAhead { .. }
        | PostgresError::SlotAndCheckpointLost { .. }
        | PostgresError::OtherLog { .. }
        | PostgresError::Timeline { .. }
        | PostgresError::PastSwitchPoint { .. }
        | PostgresError::SlotNotSynchronised { .. }
        | PostgresError::BeyondLog { .. } => ACCEPT_GAP,
        PostgresError::OtherServer { .. } | PostgresError::OlderTimeline { .. } => FROM_SLOT,
        _ => &[],
    }
}

fn mysql_ways_out(error: &MysqlError) -> WaysOut {
    match error {
        MysqlError::Ownership(error) => ownership_ways_out(error),
        MysqlError::Purged { .. }
        | MysqlError::Ahead { .. }
        | MysqlError::OtherServer { .. }
        | MysqlError::OtherKind { .. }
        | MysqlError::StatementForm { .. }
        | MysqlError::RowIncomplete { .. }
        | MysqlError::PartialUpdate { .. }
        | MysqlError::KeyForm { .. }
        | MysqlError::OtherLog { .. }
        | MysqlError::RolledBack { .. }
        | MysqlError::XaTooLarge { .. }
        | MysqlError::Incident { .. }
        | MysqlError::Fragments { .. } => ACCEPT_GAP,
        MysqlError::BeyondProtocol { .. } => BOTH_FLAGS,
        _ => &[],
    }
}

fn table_ways_out(error: &TableError) -> WaysOut {
    match error {
        TableError::Interrupted(cause) => ways_out(cause),
        TableError::OtherOrder { .. } | TableError::Sealed => FROM_SLOT,
        TableError::OtherChoice | TableError::Unread { .. } => BOTH_FLAGS,
        TableError::Abandoned | TableError::Hidden { .. } | TableError::Gone { .. } => ACCEPT_GAP,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    #[test]
    fn each_error_offers_the_flags_that_its_text_names() {
        let (_, lists) = include_str!("ways_out.rs").split_once("fn ways_out").unwrap();
        let variants = Regex::new(r"(?s)#\[error\((.*?)\)\][ \n]*([A-Za-z]+)").unwrap();
        for (kind, code) in [
            ("OwnershipError", include_str!("error.rs")),
            ("PostgresError", include_str!("../postgres/error.rs")),
            ("MysqlError", include_str!("../mysql/error.rs")),
            ("TableError", include_str!("../error/table.rs")),
        ] {
            for variant in variants.captures_iter(code) {
                let named = match (variant[1].contains("--accept-gap"), variant[1].contains("--from-slot")) {
                    (true, true) => Some("BOTH_FLAGS"),
                    (true, false) => Some("ACCEPT_GAP"),
                    (false, true) => Some("FROM_SLOT"),
                    (false, false) => None,
                };
                let name = format!("{kind}::{}", &variant[2]);
                let arm = Regex::new(&format!("{name}[ \n][^=]*=>[ \n{{]*([A-Za-z_]+)")).unwrap();
                let listed = arm.captures(lists).map(|arm| arm.get(1).unwrap().as_str());
                // The other arms take the flags from a field or from a cause.
                if listed.is_none_or(|listed| !listed.ends_with("ways_out")) {
                    assert_eq!(listed, named, "{name}");
                }
            }
        }
    }
}
