//! Positions in the binlog of MySQL or MariaDB.
//!
//! A transaction is complete when its last binlog event was read. Inside a transaction, the position counts the rows of
//! each table. So the position stays valid if other tables are selected, or if the rows are split into binlog events
//! differently.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{CheckpointTables, LogCoordinates};
use tailpost_gtid::{Gtid, GtidSet, MariadbGtid, MariadbGtids};

/// The position at which reading of a binlog resumes. All transactions in `base` are complete. `partial` counts the
/// processed rows of incomplete transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MysqlPosition {
    pub server: ServerIdentity,
    #[serde(flatten)]
    pub base: MysqlBase,
    /// The binlog file and offset on `server`. With [`MysqlBase::File`], reading resumes here. With GTIDs they are only
    /// informative, because another server has the same transactions at other offsets.
    #[serde(flatten)]
    pub place: BinlogCoordinates,
    /// Transactions that are only partly processed. Normally there is at most one. After a failover the interrupted
    /// transaction may not come next, so it stays in this list until it does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partial: Vec<MysqlPartial>,
    /// The earlier position at which reading must begin, to get the rows of XA transactions that were prepared but
    /// undecided at `base`. Everything else up to `base` is already processed. MySQL's GTID sets do not need this
    /// field, because they leave such a transaction out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reread: Option<Box<RereadFrom>>,
    #[serde(flatten)]
    pub mark: LogMark,
    /// The columns of the selected tables at this position; `None` while the binlog itself contains the column names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<Arc<CheckpointTables>>,
}

/// Details that distinguish this binlog from a reset or rebuilt binlog, which reuses the same GTIDs and file names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogMark {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_file: Option<Arc<FileMark>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_transaction: Option<LastTransaction>,
    /// The position before the last transactions, if those had no events. Another server need not have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before_eventless: Option<Arc<MysqlBase>>,
    /// Identifies the node of a Galera cluster, because the nodes can share one `server_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub galera_node: Option<Arc<str>>,
}

/// The binlog file that was read last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMark {
    pub name: Arc<str>,
    /// When the binlog file was created, in seconds since 1970 by the server's clock.
    pub created: u32,
}

/// The last transaction that was read to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastTransaction {
    pub id: TransactionId,
    pub commit_time_us: i64,
    /// The transaction's offset in [`LogMark::last_file`]; `None` if the transaction is in another file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
}

/// The position from which the binlog is read again to get undecided XA transactions ([`MysqlPosition::reread`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RereadFrom {
    #[serde(flatten)]
    pub base: MysqlBase,
    #[serde(flatten)]
    pub place: BinlogCoordinates,
}

/// Identifies the server that a binlog belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerIdentity {
    /// The server's `@@server_uuid`; `None` for MariaDB, which has no UUID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<Arc<str>>,
    /// The server's `@@server_id`.
    pub id: u32,
}

impl ServerIdentity {
    /// Compares two servers by UUID if both have one, because a UUID is permanent and `server_id` can be changed.
    pub fn is_same(&self, other: &Self) -> bool {
        match (&self.uuid, &other.uuid) {
            (Some(uuid), Some(other)) => uuid == other,
            _ => self.id == other.id,
        }
    }
}

impl fmt::Display for ServerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.uuid {
            Some(uuid) => f.write_str(uuid),
            None => write!(f, "server_id {}", self.id),
        }
    }
}

/// The transactions that are completely processed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MysqlBase {
    /// For MySQL with GTIDs: the set of processed transactions, including those that the server has purged.
    #[serde(rename = "gtid_set")]
    Gtids(GtidSet),
    /// For MariaDB: the last transaction that was read in each replication domain.
    #[serde(rename = "mariadb_gtids")]
    Mariadb(MariadbGtids),
    /// For a server without GTIDs: all transactions before the file and offset in [`MysqlPosition::place`].
    #[serde(rename = "by_file")]
    File(ByFile),
}

/// Marks a position that uses a binlog file and offset instead of GTIDs. It is serialized as `true`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ByFile;

impl Serialize for ByFile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bool(true)
    }
}

impl<'de> Deserialize<'de> for ByFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        bool::deserialize(deserializer).map(|_| Self)
    }
}

impl MysqlPosition {
    /// This start position in a form that can be saved before any event is read.
    ///
    /// A first start asks for the GTIDs and for the binlog's end in two queries, so they disagree if a transaction commits
    /// in between. The GTIDs decide where the stream starts, so the offset goes back to the start of its file.
    pub fn rewind_to_safe_start_offset(mut self) -> Self {
        if self.mark.last_file.is_none() && !matches!(self.base, MysqlBase::File(_)) {
            self.place.pos = BinlogCoordinates::FILE_START;
        }
        self
    }

    /// The position from which the server is asked to send its binlog.
    pub fn stream_start(&self) -> (&MysqlBase, &BinlogCoordinates) {
        match &self.reread {
            Some(from) => (&from.base, &from.place),
            None => (&self.base, &self.place),
        }
    }
}

impl fmt::Display for MysqlPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.base {
            MysqlBase::Gtids(set) if set.is_empty() => write!(f, "before the first GTID")?,
            MysqlBase::Gtids(set) => set.fmt(f)?,
            MysqlBase::Mariadb(gtids) if gtids.is_empty() => write!(f, "before the first GTID")?,
            MysqlBase::Mariadb(gtids) => gtids.fmt(f)?,
            MysqlBase::File(_) => self.place.fmt(f)?,
        }
        for partial in &self.partial {
            write!(f, " + {} of transaction {}", partial.rows, partial.transaction)?;
        }
        Ok(())
    }
}

/// A file and offset in one server's binlog. The order is by file number, then by offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinlogCoordinates {
    pub file: Arc<str>,
    /// The offset in the file, in bytes.
    pub pos: u64,
}

impl BinlogCoordinates {
    /// The offset of the first event in a binlog file, after the magic number.
    pub const FILE_START: u64 = 4;

    /// The number of the binlog file. Files are ordered by number, not by name: `binlog.999999` comes before
    /// `binlog.1000000`.
    pub fn file_number(&self) -> u64 {
        file_number(&self.file).unwrap_or(0)
    }

    pub fn log_coordinates(&self) -> LogCoordinates {
        LogCoordinates {
            file: self.file_number(),
            offset: self.pos,
        }
    }
}

/// The number after the last dot in a binlog file's name.
fn file_number(file: &str) -> Option<u64> {
    file.rsplit_once('.')?.1.parse().ok()
}

impl fmt::Display for BinlogCoordinates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.pos)
    }
}

/// A transaction of which only some rows are processed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MysqlPartial {
    pub transaction: TransactionId,
    pub rows: RowCounts,
}

/// The number of processed rows in a transaction, for each table (`schema.table`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RowCounts(pub BTreeMap<Arc<str>, u64>);

impl fmt::Display for RowCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (table, rows)) in self.0.iter().enumerate() {
            let separator = if at > 0 { ", " } else { "" };
            let unit = if *rows == 1 { "row" } else { "rows" };
            write!(f, "{separator}{rows} {unit} of {table}")?;
        }
        Ok(())
    }
}

/// Identifies a transaction in the binlog.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum TransactionId {
    Gtid(Gtid),
    Mariadb(MariadbGtid),
    /// A transaction without a GTID is identified by the file and offset where it begins.
    Place {
        file: Arc<str>,
        pos: u64,
    },
}

impl TransactionId {
    /// The part of the id that grows from one transaction to the next.
    pub(super) fn number(&self) -> u64 {
        match self {
            Self::Gtid(gtid) => gtid.number(),
            Self::Mariadb(gtid) => gtid.sequence,
            Self::Place { pos, .. } => *pos,
        }
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gtid(gtid) => gtid.fmt(f),
            Self::Mariadb(gtid) => gtid.fmt(f),
            Self::Place { file, pos } => write!(f, "{file}:{pos}"),
        }
    }
}

/// The error for text that is not a transaction id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a transaction id: expected a GTID or file:position")]
pub struct ParseTransactionIdError {
    text: String,
}

impl FromStr for TransactionId {
    type Err = ParseTransactionIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(gtid) = text.parse() {
            return Ok(Self::Gtid(gtid));
        }
        if let Ok(gtid) = text.parse() {
            return Ok(Self::Mariadb(gtid));
        }
        let place = text
            .rsplit_once(':')
            .and_then(|(file, pos)| Some((Arc::from(file), pos.parse().ok()?)));
        match place {
            Some((file, pos)) => Ok(Self::Place { file, pos }),
            None => Err(ParseTransactionIdError { text: text.to_owned() }),
        }
    }
}

impl Serialize for TransactionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for TransactionId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// The data about a transaction that all its events share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MysqlTransaction {
    pub id: TransactionId,
    /// The `server_id` of the server where the transaction was first committed.
    pub server_id: u32,
    /// The binlog file that contains the transaction. A transaction never spans two files.
    pub file: Arc<str>,
    /// The position just before the transaction's first row.
    pub before: MysqlPosition,
}

/// The position of one row in the binlog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MysqlEventPosition {
    pub transaction: Arc<MysqlTransaction>,
    /// The row's table, as `schema.table`.
    pub table: Arc<str>,
    /// The row's number among the transaction's rows of the same table, counted from 1.
    pub row: u64,
    /// The number of earlier rows of each other table in the transaction; `None` if there are no such rows.
    pub others: Option<Arc<RowCounts>>,
    /// The file offset of the end of the binlog event that contains the row. For a compressed transaction, this is the
    /// end of the event that contains the whole transaction.
    pub pos: u64,
    /// Bytes of that log event. Like `pos`, it is no part of the event's id.
    pub event_bytes: u32,
    /// The row's number in its log event, from 0.
    pub index: u32,
}

impl MysqlEventPosition {
    /// Start of the log event that ends at `pos`.
    pub fn event_start_offset(&self) -> u64 {
        self.pos.saturating_sub(u64::from(self.event_bytes))
    }

    /// The position just behind the row.
    pub(super) fn position_after(&self) -> MysqlPosition {
        let mut position = self.transaction.before.clone();
        let mut rows = self.others.as_deref().cloned().unwrap_or_default();
        rows.0.insert(Arc::clone(&self.table), self.row);
        position
            .partial
            .retain(|partial| partial.transaction != self.transaction.id);
        position.partial.push(MysqlPartial {
            transaction: self.transaction.id.clone(),
            rows,
        });
        position
    }
}

impl fmt::Display for MysqlEventPosition {
    /// Prints transaction, table and row number, such as
    /// `3e11fa47-71ca-11e1-9e33-c80aa9429562:23/shop.orders_outbox/1`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.transaction.id, self.table, self.row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn position(base: MysqlBase, pos: u64, rows: Option<(&TransactionId, u64)>) -> MysqlPosition {
        MysqlPosition {
            server: ServerIdentity { uuid: None, id: 1 },
            base,
            place: BinlogCoordinates {
                file: Arc::from("binlog.000002"),
                pos,
            },
            partial: rows
                .map(|(transaction, rows)| MysqlPartial {
                    transaction: transaction.clone(),
                    rows: RowCounts([(Arc::from("shop.outbox"), rows)].into()),
                })
                .into_iter()
                .collect(),
            reread: None,
            mark: Default::default(),
            tables: None,
        }
    }

    /// The second row of a transaction that ends at 500.
    fn event(id: &TransactionId, before: MysqlPosition) -> MysqlEventPosition {
        MysqlEventPosition {
            transaction: Arc::new(MysqlTransaction {
                id: id.clone(),
                server_id: 1,
                file: Arc::from("binlog.000002"),
                before,
            }),
            table: Arc::from("shop.outbox"),
            row: 2,
            others: None,
            pos: 500,
            index: 0,
            event_bytes: 0,
        }
    }

    #[test]
    fn an_event_counts_as_processed_once_the_position_is_past_its_transaction_or_row() {
        let gtids = |last: u64| MysqlBase::Gtids(format!("{UUID}:1-{last}").parse().unwrap());
        let mariadb = |last: u64| MysqlBase::Mariadb(format!("0-1-{last}").parse().unwrap());
        let by_file = |_| MysqlBase::File(ByFile);
        let bases: [(&str, &dyn Fn(u64) -> MysqlBase); 3] = [
            (&format!("{UUID}:7"), &gtids),
            ("0-1-7", &mariadb),
            ("binlog.000002:300", &by_file),
        ];
        for (id, base) in bases {
            let id: TransactionId = id.parse().unwrap();
            let event = event(&id, position(base(6), 300, None));
            for (last, pos, rows, expected) in [
                (7, 550, None, true),
                (6, 300, Some(2), true),
                (6, 300, Some(1), false),
                (6, 300, None, false),
            ] {
                let rows = rows.map(|rows| (&id, rows));
                let found = position(base(last), pos, rows).is_at_or_past_event(&event);
                assert_eq!(found, expected, "{id}: {last} {pos} {rows:?}");
            }
        }
    }
}
