//! Finds where the stream starts, by comparing the checkpoint, the slot and the server. This module does no I/O.
//!
//! The server does not report that a slot was recreated or advanced: START_REPLICATION accepts any LSN and silently
//! skips the missing log. So tailpost looks for each gap first.

use tailpost_config::PostgresStart;
use tailpost_core::position::{History, Landmark, Lsn, PostgresPosition};
use tailpost_source::SourceError;
use tailpost_source::start::WantedPosition;

use super::timeline::{TimelineHistory, convert_to_server_timeline};
use crate::connection::control::{SLOTS_FOLLOW, SlotFacts};
use crate::error::PostgresError;

/// The server's identity and log position, from `IDENTIFY_SYSTEM`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClusterFacts {
    pub(crate) system_identifier: u64,
    pub(crate) timeline: u32,
    /// End of the flushed log.
    pub(crate) log_end: Lsn,
    /// The server's timeline history, or the reason why it could not be read.
    pub(crate) history: Result<TimelineHistory, String>,
}

/// The way to start the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PostgresStartPlan {
    /// The slot exists, so start at this position.
    Resume(PostgresPosition),
    /// Create the slot, after dropping an unusable one if `drop_first` is set. Events before `from` are skipped.
    CreateSlot { drop_first: bool, from: Lsn },
}

/// The pipeline's settings that decide where the stream starts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartSettings<'a> {
    pub(crate) slot: &'a str,
    pub(crate) database: &'a str,
    pub(crate) create: bool,
    pub(crate) start: PostgresStart,
    pub(crate) position: WantedPosition,
    /// Whether a new slot may begin later than `start`.
    pub(crate) is_recovery: bool,
    /// Whether an earlier stream did not recognise the log.
    pub(crate) is_refused: bool,
    /// Advice on how to make the slot survive a promotion. It depends on the server's version.
    pub(crate) how_to_keep_slots: &'static str,
}

/// Adds each gap after `saved` to `gaps`, and returns the nearest start behind them.
///
/// # Errors
/// The server or its slot cannot be read, whatever gap the operator accepts. Each error names the problem and the remedy.
pub(crate) fn plan_start(
    saved: Option<&PostgresPosition>,
    server: &ClusterFacts,
    slot: Option<&SlotFacts>,
    wanted: StartSettings<'_>,
    gaps: &mut Vec<SourceError>,
) -> Result<PostgresStartPlan, PostgresError> {
    if wanted.position.follows_refill() && saved.is_some_and(|saved| check_same_server(saved, server).is_err()) {
        let start = PostgresStart::Earliest;
        return plan_start(None, server, slot, StartSettings { start, ..wanted }, gaps);
    }
    if let (None, PostgresStart::Lsn(start), WantedPosition::Next) = (saved, wanted.start, wanted.position)
        && start > server.log_end
    {
        return Err(PostgresError::StartTooLate {
            start,
            end: server.log_end,
        });
    }
    // The earliest LSN to resume from after an accepted gap. The log before it is already processed.
    let mut done = Lsn::ZERO;
    let mut carried = None;
    if let Some(saved) = saved {
        check_same_server(saved, server)?;
        match convert_to_server_timeline(saved, server) {
            Ok(position) => carried = Some(position),
            // This server is a replaced primary that may still take writes. `--accept-gap` must not make us read from
            // it.
            Err(error @ PostgresError::OlderTimeline { .. }) => return Err(error),
            Err(error) => {
                if let PostgresError::PastSwitchPoint { resume, .. } = error {
                    done = resume;
                }
                gaps.push(error.into());
            }
        }
    }
    let promoted = saved.filter(|saved| saved.timeline != server.timeline);
    if let Some(error) = promoted.and_then(|saved| unsynchronised_slot_error(saved, server, slot, wanted)) {
        gaps.push(error.into());
        return plan_new_slot(saved, server, wanted, slot.is_some());
    }
    let Some(slot) = slot else {
        if let Some(saved) = saved {
            let (slot, saved) = (wanted.slot.to_owned(), Box::new(saved.clone()));
            gaps.push(PostgresError::SlotLost { slot, saved }.into());
        }
        return plan_new_slot(saved, server, wanted, false);
    };
    check_slot_kind(slot, wanted)?;
    if let Some(reason) = slot.invalidation_cause() {
        let error = PostgresError::SlotInvalidated {
            slot: wanted.slot.to_owned(),
            reason,
        };
        gaps.push(error.into());
        return plan_new_slot(saved, server, wanted, true);
    }
    let confirmed = slot.confirmed.unwrap_or(Lsn::ZERO);
    let at = |base| PostgresPosition {
        landmark: Some(landmark_at_start(base, confirmed, slot.seen_us)),
        ..PostgresPosition::at_lsn(server.system_identifier, server.timeline, base)
    };
    let position = match carried {
        // The checkpoint does not fit the server's timeline.
        None if saved.is_some() => at(confirmed.max(done)),
        None => at(start_lsn_without_checkpoint(server, confirmed, wanted)?),
        Some(_) if wanted.is_refused => at(confirmed),
        Some(carried) => match (
            check_checkpoint_in_slot_range(&carried, server, confirmed, wanted),
            carried.landmark,
        ) {
            (Err(error), _) => {
                gaps.push(error.into());
                at(confirmed)
            }
            (Ok(()), Some(_)) => carried,
            (Ok(()), None) => PostgresPosition {
                landmark: Some(Landmark::ChosenStart(carried.base)),
                ..carried
            },
        },
    };
    Ok(PostgresStartPlan::Resume(position))
}

impl PostgresStartPlan {
    /// The part of the checkpoint's history that holds in the log of this start.
    pub(crate) fn continue_history(&self, saved: &PostgresPosition, mut history: History) -> History {
        match self {
            Self::Resume(position) if position.system_identifier == saved.system_identifier => {
                if position.timeline != saved.timeline {
                    history.horizons = history
                        .horizons
                        .map(|horizons| horizons.moved_to_other_log(position.base.into()));
                }
                history
            }
            _ => History::default(),
        }
    }
}

/// The landmark of a stream that begins at `base`, in a slot whose position was `confirmed` at `time_us`.
pub(crate) fn landmark_at_start(base: Lsn, confirmed: Lsn, time_us: i64) -> Landmark {
    if base == confirmed {
        Landmark::SlotStart { at: base, time_us }
    } else {
        Landmark::ChosenStart(base)
    }
}

/// The LSN at which to start reading an existing slot if there is no checkpoint. `confirmed` is the slot's position.
fn start_lsn_without_checkpoint(
    server: &ClusterFacts,
    confirmed: Lsn,
    wanted: StartSettings<'_>,
) -> Result<Lsn, PostgresError> {
    // `--from-slot` starts at the slot's position, whatever `start` says in the pipeline file.
    if wanted.position == WantedPosition::Afresh {
        return Ok(confirmed);
    }
    match wanted.start {
        PostgresStart::Earliest => Ok(confirmed),
        PostgresStart::Latest => Ok(confirmed.max(server.log_end)),
        PostgresStart::Lsn(start) if start < confirmed => Err(PostgresError::StartTooEarly {
            slot: wanted.slot.to_owned(),
            start,
            confirmed,
        }),
        PostgresStart::Lsn(start) => Ok(start),
    }
}

/// Checks that the checkpoint `saved` lies between the slot's position `confirmed` and the end of the server's log.
fn check_checkpoint_in_slot_range(
    position: &PostgresPosition,
    server: &ClusterFacts,
    confirmed: Lsn,
    wanted: StartSettings<'_>,
) -> Result<(), PostgresError> {
    let saved = position.base;
    // tailpost saves before it confirms, so a slot ahead of the checkpoint was moved by somebody else.
    if confirmed > saved {
        return Err(PostgresError::SlotAhead {
            slot: wanted.slot.to_owned(),
            confirmed,
            saved,
        });
    }
    let partly_relayed = position.partial.map(|partial| partial.commit);
    if saved > server.log_end || partly_relayed.is_some_and(|commit| commit >= server.log_end) {
        return Err(PostgresError::BeyondLog {
            saved: partly_relayed.unwrap_or(saved),
            end: server.log_end,
        });
    }
    Ok(())
}

/// Checks that the checkpoint was saved for this server.
pub(crate) fn check_same_server(saved: &PostgresPosition, server: &ClusterFacts) -> Result<(), PostgresError> {
    if saved.system_identifier != server.system_identifier {
        return Err(PostgresError::OtherServer {
            found: server.system_identifier,
            saved: saved.system_identifier,
        });
    }
    Ok(())
}

fn plan_new_slot(
    saved: Option<&PostgresPosition>,
    server: &ClusterFacts,
    wanted: StartSettings<'_>,
    drop_first: bool,
) -> Result<PostgresStartPlan, PostgresError> {
    if !wanted.create && !drop_first {
        return Err(PostgresError::SlotMissing {
            slot: wanted.slot.to_owned(),
        });
    }
    Ok(PostgresStartPlan::CreateSlot {
        drop_first,
        from: new_slot_start_lsn(saved, server, wanted)?,
    })
}

/// Advice on how to make a slot survive the promotion of a standby.
pub(crate) fn slot_failover_advice(version: u32) -> &'static str {
    if version >= SLOTS_FOLLOW {
        "enable failover for the slot (ALTER_REPLICATION_SLOT ... (FAILOVER true)), and on the standby set \
         sync_replication_slots = on, hot_standby_feedback = on and a dbname in primary_conninfo"
    } else {
        "upgrade to PostgreSQL 17 or later, which can synchronise slots to a standby"
    }
}

/// The error for a slot that did not survive a promotion; `None` if it survived.
fn unsynchronised_slot_error(
    saved: &PostgresPosition,
    server: &ClusterFacts,
    slot: Option<&SlotFacts>,
    wanted: StartSettings<'_>,
) -> Option<PostgresError> {
    let found = match slot {
        None => "does not exist".to_owned(),
        // A synchronised slot that is still temporary is dropped when the server's synchronisation worker exits.
        Some(slot) if slot.synced && slot.temporary => "is only temporary".to_owned(),
        Some(slot) if slot.synced => format!("is invalid ({})", slot.invalidation_cause()?),
        Some(_) => return None,
    };
    Some(PostgresError::SlotNotSynchronised {
        slot: wanted.slot.to_owned(),
        found,
        timeline: server.timeline,
        saved: saved.base,
        how: wanted.how_to_keep_slots,
    })
}

/// The LSN at which to start reading a slot that is not created yet. A new slot has no changes from before its
/// creation.
fn new_slot_start_lsn(
    saved: Option<&PostgresPosition>,
    server: &ClusterFacts,
    wanted: StartSettings<'_>,
) -> Result<Lsn, PostgresError> {
    match wanted.start {
        PostgresStart::Lsn(start) if saved.is_none() && !wanted.is_recovery => {
            if start < server.log_end {
                return Err(PostgresError::StartTooEarly {
                    slot: wanted.slot.to_owned(),
                    start,
                    confirmed: server.log_end,
                });
            }
            Ok(start)
        }
        _ => Ok(Lsn::ZERO),
    }
}

/// Checks that the slot is one that this source can read.
pub(crate) fn check_slot_kind(slot: &SlotFacts, wanted: StartSettings<'_>) -> Result<(), PostgresError> {
    let wrong = |found: String, expected, remedy| {
        Err(PostgresError::SlotKind {
            slot: wanted.slot.to_owned(),
            found,
            expected,
            remedy,
        })
    };
    match (&slot.plugin, &slot.database) {
        (None, _) => wrong(
            "a physical slot".to_owned(),
            "a logical slot",
            "name another slot in the pipeline file",
        ),
        (Some(plugin), _) if plugin != "pgoutput" => wrong(
            format!("for plugin `{plugin}`"),
            "`pgoutput`",
            "name another slot in the pipeline file, or drop this slot if nobody reads it",
        ),
        (_, Some(database)) if database != wanted.database => wrong(
            format!("for database `{database}`"),
            "a slot for the DSN's database",
            "name another slot in the pipeline file, or name the slot's database in the DSN",
        ),
        _ if slot.two_phase => wrong(
            "a slot with two_phase enabled".to_owned(),
            "a slot without two_phase",
            "drop it and create a new slot, because this slot would deliver prepared transactions before they commit",
        ),
        _ if slot.temporary => wrong(
            "temporary".to_owned(),
            "a permanent slot",
            "name another slot in the pipeline file; this slot is still being synchronised from a primary, or \
             belongs to another connection",
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
pub(super) mod tests;
