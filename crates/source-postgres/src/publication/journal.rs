//! The state of [adoptions](super::adoption), kept as one line of the publication's comment.
//!
//! The comment changes in the same transaction as the publication, so a crash cannot separate the two. Only the publication's
//! owner can write it, while any role can write a logical message: the stream trusts only transactions that are listed here.

use serde::{Deserialize, Serialize};
use tailpost_core::position::Lsn;

use super::catalog::PublicationFacts;
use crate::connection::control::{ControlConnection, quote_identifier, quote_literal};
use crate::error::PostgresError;
use crate::pgoutput::relation::RelationName;

const LINE_START: &str = "tailpost: ";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AdoptionJournal {
    /// Tables that were added and whose rows were not copied yet.
    pub(super) pending: Vec<PendingTable>,
    /// The ids of the transactions that added a table or copied its rows.
    pub(super) transactions: Vec<u32>,
    /// A position before the commit of the last of these transactions, and after the commits of the others.
    pub(super) last: Lsn,
    /// The other lines of the publication's comment, which are preserved.
    #[serde(skip)]
    remarks: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingTable {
    pub(super) oid: u32,
    /// The name that selected the table: its own, or its parent's.
    pub(super) selected_as: RelationName,
}

impl AdoptionJournal {
    pub(super) fn from_comment(comment: &str) -> Self {
        let parse = |line: &str| serde_json::from_str::<Self>(line.strip_prefix(LINE_START)?).ok();
        Self {
            remarks: comment
                .lines()
                .filter(|line| parse(line).is_none())
                .map(str::to_owned)
                .collect(),
            ..comment.lines().find_map(parse).unwrap_or_default()
        }
    }

    pub(super) async fn read(control: &ControlConnection, publication: &str) -> Result<Self, PostgresError> {
        let found = PublicationFacts::read(control, publication).await?;
        Ok(found.map(|found| found.journal).unwrap_or_default())
    }

    /// Whether a slot with this confirmed position is past all additions of tables. A stream never confirms a position
    /// in the middle of an addition.
    pub(super) fn are_table_additions_done_at(&self, confirmed: Lsn) -> bool {
        self.pending.is_empty() && confirmed >= self.last
    }

    pub(super) fn comment_statement(&self, publication: &str) -> String {
        let mut lines = self.remarks.clone();
        lines.push(format!("{LINE_START}{}", serde_json::json!(self)));
        format!(
            "COMMENT ON PUBLICATION {} IS {}",
            quote_identifier(publication),
            quote_literal(&lines.join("\n"))
        )
    }
}

/// Whether the adoption journal lists transaction `xid`. Waits until that transaction is visible.
pub(crate) async fn journal_lists_transaction(
    control: &ControlConnection,
    publication: &str,
    xid: u32,
) -> Result<bool, PostgresError> {
    control.wait_until_visible(xid).await?;
    Ok(AdoptionJournal::read(control, publication)
        .await?
        .transactions
        .contains(&xid))
}
