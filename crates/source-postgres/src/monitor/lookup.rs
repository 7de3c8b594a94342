//! Facts that the stream needs and the log does not hold. The stream waits while the monitor asks the server.

use tailpost_clients::postgres::PostgresClientError;
use tailpost_core::report::{Failure, RecoveryAction};

use tokio::sync::{mpsc, oneshot};

use crate::connection::control::{ControlConnection, column_value};
use crate::error::PostgresError;
use crate::pgoutput::encoding::Character;
use crate::pgoutput::relation::RelationName;
use crate::publication::journal;
use crate::stream::commit_wait::{TransactionSnapshot, query_snapshot};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CatalogLookup {
    /// Asks for the catalog entry of the table with this id.
    Table(u32),
    /// Asks for the UTF-8 form of these characters.
    Characters(Vec<Character>),
    /// Whether the publication's owner wrote this transaction to add a table.
    Adoption { xid: u32 },
    /// Asks which transactions have ended.
    Snapshot,
}

/// The answer to the [`CatalogLookup`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LookupAnswer {
    /// `None` if the table was dropped.
    Table(u32, Option<CatalogEntry>),
    Characters(Vec<(Character, Option<String>)>),
    Adoption {
        is_genuine: bool,
    },
    /// `None` if the monitor's server is not that of the stream.
    Snapshot(Option<TransactionSnapshot>),
}

/// A table's current catalog entry, which may be newer than the rows being read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CatalogEntry {
    /// Empty if there is no primary key.
    pub(crate) primary_key: Vec<String>,
    /// The table's ancestors, the nearest first.
    pub(crate) ancestors: Vec<RelationName>,
}

/// The stream's handle for sending catalog lookups to the monitor.
#[derive(Debug)]
pub(crate) struct CatalogLookupSender(mpsc::Sender<LookupRequest>);

pub(crate) type LookupRequests = mpsc::Receiver<LookupRequest>;

#[derive(Debug)]
pub(crate) struct LookupRequest {
    lookup: CatalogLookup,
    /// The monitor must first report the changes of the catalog up to the transaction with this id.
    pub(super) checks_catalog_for: Option<u32>,
    answer: oneshot::Sender<Result<LookupAnswer, PostgresError>>,
}

pub(crate) fn channel() -> (CatalogLookupSender, LookupRequests) {
    // The stream waits for an answer before it asks again.
    let (sender, requests) = mpsc::channel(1);
    (CatalogLookupSender(sender), requests)
}

impl CatalogLookupSender {
    /// # Errors
    /// The server reports a permanent error. After a connection failure, the lookup is retried instead.
    pub(crate) async fn request_lookup(
        &self,
        lookup: CatalogLookup,
        checks_catalog_for: Option<u32>,
    ) -> Result<LookupAnswer, PostgresError> {
        let (answer, answered) = oneshot::channel();
        if self
            .0
            .send(LookupRequest {
                lookup,
                checks_catalog_for,
                answer,
            })
            .await
            .is_err()
        {
            return Err(PostgresError::Client(PostgresClientError::Closed));
        }
        answered
            .await
            .unwrap_or(Err(PostgresError::Client(PostgresClientError::Closed)))
    }
}

impl LookupRequest {
    /// Answers the request, or returns it with the error if the connection fails.
    pub(crate) async fn query_and_answer(
        self,
        control: &ControlConnection,
        publication: &str,
        server_started_us: i64,
    ) -> Result<(), (Self, PostgresError)> {
        let found = match &self.lookup {
            CatalogLookup::Table(relation) => query_catalog_entry(control, *relation, publication)
                .await
                .map(|entry| LookupAnswer::Table(*relation, entry)),
            CatalogLookup::Characters(wanted) => convert_characters_to_utf8(control, wanted)
                .await
                .map(LookupAnswer::Characters),
            CatalogLookup::Adoption { xid } => journal::journal_lists_transaction(control, publication, *xid)
                .await
                .map(|is_genuine| LookupAnswer::Adoption { is_genuine }),
            CatalogLookup::Snapshot => query_snapshot(control, server_started_us)
                .await
                .map(LookupAnswer::Snapshot),
        };
        match found {
            Err(error) if error.recovery_action() == RecoveryAction::Retry => return Err((self, error)),
            // The stream may have ended.
            found => drop(self.answer.send(found)),
        }
        Ok(())
    }
}

/// Has a row if all rows of the partition `$1` have come under its root's name since it was attached. A row under its own
/// name was then written while it was no partition.
const ATTACHED_LATER: &str = "
SELECT FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid, pg_publication p
WHERE c.oid = $1 AND c.relispartition AND p.pubname = $2 AND p.pubviaroot AND age(i.xmin) BETWEEN 0 AND age(p.xmin) - 1
  AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid IN (c.oid, pg_partition_root(c.oid)))";

async fn query_catalog_entry(
    control: &ControlConnection,
    relation: u32,
    publication: &str,
) -> Result<Option<CatalogEntry>, PostgresError> {
    const ACTION: &str = "read the primary key and the parent tables of a table";
    // Take only the index's key columns. INCLUDE columns come after them.
    let sql = "WITH RECURSIVE line(oid, step) AS (SELECT $1::oid, 0 UNION ALL \
         SELECT i.inhparent, step + 1 FROM pg_inherits i JOIN line ON i.inhrelid = line.oid) \
         SELECT n.nspname::text, c.relname::text, ARRAY(SELECT a.attname::text FROM pg_index i JOIN pg_attribute a \
         ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]) \
         WHERE i.indrelid = c.oid AND i.indisprimary) \
         FROM line JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY step, c.oid";
    let rows = control.query_rows(ACTION, sql, &[&relation]).await?;
    let Some((own, ancestors)) = rows.split_first() else {
        return Ok(None);
    };
    let is_attached_later = !ancestors.is_empty()
        && !control
            .query_rows(ACTION, ATTACHED_LATER, &[&relation, &publication])
            .await?
            .is_empty();
    let ancestors = ancestors.iter().filter(|_| !is_attached_later).map(|row| {
        Ok(RelationName {
            schema: column_value(row, 0, ACTION)?,
            name: column_value(row, 1, ACTION)?,
        })
    });
    Ok(Some(CatalogEntry {
        primary_key: column_value(own, 2, ACTION)?,
        ancestors: ancestors.collect::<Result<_, PostgresError>>()?,
    }))
}

/// Asks the server to convert characters to UTF-8. One unconvertible character fails the whole statement, so a failed
/// list is split in half and retried.
async fn convert_characters_to_utf8(
    control: &ControlConnection,
    wanted: &[Character],
) -> Result<Vec<(Character, Option<String>)>, PostgresError> {
    const ACTION: &str = "convert characters to UTF-8";
    let sql = "SELECT c, convert(c, getdatabaseencoding(), 'UTF8') FROM unnest($1::bytea[]) c";
    let mut found = Vec::new();
    let mut lists = vec![wanted];
    while let Some(list) = lists.pop() {
        match control.query_rows(ACTION, sql, &[&list]).await {
            Ok(rows) => {
                for row in rows {
                    found.push((
                        column_value(&row, 0, ACTION)?,
                        String::from_utf8(column_value(&row, 1, ACTION)?).ok(),
                    ));
                }
            }
            // These codes are untranslatable_character and character_not_in_repertoire.
            Err(PostgresError::Client(PostgresClientError::Server { source, .. }))
                if matches!(&*source.code, "22P05" | "22021") =>
            {
                match list {
                    [character] => found.push((character.clone(), None)),
                    _ => lists.extend(list.chunks(list.len().div_ceil(2))),
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
