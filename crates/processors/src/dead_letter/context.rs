//! The header `tailpost-dlq-context`: what a dead letter's value and other headers do not say about its event. With it, a replay
//! rebuilds the event exactly. The JSON is stored, so its members must keep their names and meanings.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tailpost_core::event::Change;

use super::event_position::PositionDetails;
use super::masks::AppliedMasks;
use super::rows::RowChangeMetadata;
use crate::{EventProblem, ProcessError};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct EventContext {
    pub(super) commit_time_us: i64,
    pub(super) place: PositionDetails,
    /// The name and the LSN of the transaction's replication origin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<(String, u64)>,
    /// `None` for a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) row: Option<RowChangeMetadata>,
    /// The mask rules that the value has been through.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) masked: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) damage: Option<IncompleteReason>,
}

/// Why a dead letter does not hold its whole event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum IncompleteReason {
    #[error("the source could read only a part of the dead letter's event")]
    Unreadable,
    #[error(
        "a mask failed on the dead letter's event after it had removed a value, or had masked only some values of a \
         rule"
    )]
    HalfMasked,
}

impl EventContext {
    /// `value` is the dead letter's.
    pub(super) fn from_error(error: &ProcessError, value: &Bytes, masks: &AppliedMasks) -> Self {
        let event = &*error.change;
        let masked = masks.rules_applied_before_error(error);
        Self {
            commit_time_us: event.commit_time_us,
            place: PositionDetails::from_position(&event.position),
            origin: event
                .replicated_from
                .as_ref()
                .map(|origin| (origin.name.clone(), origin.lsn.0)),
            row: match event.change.underlying_change() {
                Change::Row(row) => Some(RowChangeMetadata::from_change(row, event.selection, value)),
                Change::Message(_) | Change::Oversized(_) | Change::Unreadable(_) => None,
            },
            damage: match *error.problem {
                EventProblem::Unreadable { .. } => Some(IncompleteReason::Unreadable),
                _ => masked.is_none().then_some(IncompleteReason::HalfMasked),
            },
            masked: masked.unwrap_or_default(),
        }
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        // Texts, numbers and lists can always be JSON.
        serde_json::to_vec(self).unwrap_or_default()
    }
}
