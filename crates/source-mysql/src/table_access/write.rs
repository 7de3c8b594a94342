//! Marks and deletes rows without harm to the application's own transactions.
//!
//! A statement that waits for a lock holds other locks, and InnoDB ends a deadlock by rolling back the smaller transaction,
//! which is the application's. MariaDB is told never to wait. MySQL cannot be, so each statement first takes its locks, and
//! leaves out the rows for which it does not get them all.

use std::collections::VecDeque;

use jiff::tz::Offset;
use tailpost_clients::mysql::writer::{MysqlParameter, MysqlWriter};
use tailpost_clients::mysql::{ER_LOCK_WAIT_TIMEOUT, MysqlClientError};
use tailpost_core::row::CellValue;
use tailpost_source::{SourceError, SqlDialect, TableError};
use tailpost_table_access::{
    HIDDEN_MESSAGE, QueryRow, RowWrite, SqlValue, TableDescription, WriteOutcome, zone_literal,
};

use super::{MysqlTableConnection, SETTINGS};
use crate::connection::server::{Flavor, parse_first_row_cell, quote_literal};
use crate::error::MysqlError;

const MARK: &str = "mark delivered rows";
const DELETE: &str = "delete delivered rows";
/// Without a strict mode, the server would store another value in place of one that does not fit.
const STRICT: &str = "SET SESSION sql_mode = 'STRICT_ALL_TABLES'";
const ER_LOCK_DEADLOCK: u16 = 1213;
/// The refusals whose messages have only names: a NULL, a number or a text that does not fit; a foreign key; and the CHECK of
/// MySQL and of MariaDB.
const REFUSALS_WITHOUT_VALUES: [u16; 10] = [1048, 1264, 1265, 1406, 1216, 1217, 1451, 1452, 3819, 4025];
/// A character that does not fit, and a trigger's SIGNAL. They need not have one of the next classes.
const REFUSALS_WITH_VALUES: [u16; 3] = [1366, 3988, 1644];
const REFUSAL_CLASSES: [&str; 3] = ["22", "23", "45"];

/// An index beside the primary key, with its names quoted for SQL.
pub(super) struct SecondaryIndex {
    name: String,
    columns: Vec<String>,
    is_unique: bool,
}

/// The table, joined to those of the wanted rows that are free, and whose entries in these indexes are free. An
/// application that comes through an index has the entry before it asks for the row.
fn free_rows_sql(table: &TableDescription, condition: &str, indexes: &[SecondaryIndex], order: &[String]) -> String {
    // The limit keeps the server from merging a subquery, and from dropping its order.
    let lock = format!(
        "LIMIT {} FOR UPDATE /*!80001 SKIP LOCKED */ /*M!100600 SKIP LOCKED */",
        u32::MAX
    );
    // InnoDB would read all of a small table, and wait for each row that the application is inserting.
    let by_key = format!("{} FORCE INDEX (PRIMARY)", table.quoted);
    let key = Vec::from_iter(table.key.iter().map(|at| &table.columns[*at].quoted));
    let mut columns = key.clone();
    for column in indexes.iter().flat_map(|index| &index.columns) {
        columns.extend((!columns.contains(&column)).then_some(column));
    }
    let list = |columns: &[&String], separator: &str, item: &dyn Fn(usize, &str) -> String| {
        Vec::from_iter(columns.iter().enumerate().map(|(at, column)| item(at, column))).join(separator)
    };
    let (mut joins, mut are_free) = (String::new(), "TRUE".to_owned());
    for (number, index) in indexes.iter().enumerate() {
        let (entry, own) = (format!("entry{number}"), Vec::from_iter(&index.columns));
        // Only a unique index does not end with the primary key, so a search for its NULL would read many entries.
        let (equals, compared, has_null) = if index.is_unique {
            (
                "=",
                own.clone(),
                list(&own, "", &|_, column| format!(" OR wanted.{column} IS NULL")),
            )
        } else {
            ("<=>", [own, key.clone()].concat(), String::new())
        };
        let is_same = list(&compared, " AND ", &|_, column| {
            format!("{entry}.{column} {equals} wanted.{column}")
        });
        joins += &format!(
            " LEFT JOIN {} {entry} FORCE INDEX ({}) ON {is_same}",
            table.quoted, index.name
        );
        are_free += &format!(" AND ({entry}.{} IS NOT NULL{has_null})", key[0]);
    }
    format!(
        "(SELECT {} FROM (SELECT {} FROM {by_key} WHERE {condition} {lock}) wanted{joins} WHERE {are_free} ORDER BY {} {lock}) \
         free STRAIGHT_JOIN {by_key} ON {}",
        list(&key, ", ", &|at, column| format!("wanted.{column} AS tailpost_key{at}")),
        list(&columns, ", ", &|_, column| column.to_owned()),
        list(
            &Vec::from_iter(order.iter().chain(key.clone())),
            ", ",
            &|_, column| format!("wanted.{column}")
        ),
        list(&key, " AND ", &|at, column| format!(
            "{}.{column} = free.tailpost_key{at}",
            table.quoted
        )),
    )
}

/// How a mark moves the entries of an index.
#[derive(Default)]
struct MovedEntries {
    /// The index's other columns. The new entries are inserted in their order, so they never go into a gap that was locked
    /// by a scan which waits for an earlier one.
    order: Vec<String>,
    /// How many of them come before the first marked column.
    leading: usize,
}

impl MovedEntries {
    /// `None` if no index has a marked column.
    fn find(table: &TableDescription, update: &RowWrite, indexes: &[SecondaryIndex]) -> Option<Self> {
        let is_set = |column: &String| update.values.iter().any(|(at, _)| table.columns[*at].quoted == *column);
        indexes.iter().find_map(|index| {
            Some(Self {
                leading: index.columns.iter().position(is_set)?,
                order: index.columns.iter().filter(|column| !is_set(column)).cloned().collect(),
            })
        })
    }
}

/// The texts of each row's key, with the rank of its leading columns in an index.
type RankedKeys = VecDeque<(Vec<String>, u64)>;

fn parse_ranked_keys(table: &TableDescription, listed: Vec<QueryRow>) -> Result<RankedKeys, TableError> {
    let mut row = vec![CellValue::Null; table.columns.len()];
    let keys = listed.into_iter().map(|mut cells| {
        let rank = table.parse_number(cells.pop().flatten())?;
        table.fill_row(&mut row, &table.key, cells)?;
        Ok((table.key_texts(&table.key, &row)?, rank))
    });
    keys.collect()
}

fn set_zone_sql(zone: Offset) -> String {
    format!("SET SESSION time_zone = {}", zone_literal(zone))
}

impl MysqlTableConnection {
    /// Empty on MariaDB, which never waits for an entry.
    async fn list_indexes_to_lock(&mut self, table: &TableDescription) -> Result<Vec<SecondaryIndex>, MysqlError> {
        if self.facts.flavor == Flavor::Mariadb {
            return Ok(Vec::new());
        }
        let statement = format!(
            "SELECT INDEX_NAME, NON_UNIQUE, COLUMN_NAME FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {} \
             AND TABLE_NAME = {} AND IS_VISIBLE = 'YES' AND INDEX_TYPE = 'BTREE' AND INDEX_NAME <> 'PRIMARY' \
             ORDER BY INDEX_NAME, SEQ_IN_INDEX",
            quote_literal(&table.table.schema),
            quote_literal(&table.table.name)
        );
        let rows = self.client.query("list a table's indexes", &statement).await?;
        let quote = |name: &Option<String>| Some(SqlDialect::Mysql.quote_name(name.as_ref()?));
        // An expression has no column's name, and a column that the user may not read is not described.
        let known =
            |name: &Option<String>| quote(name).filter(|name| table.columns.iter().any(|own| own.quoted == *name));
        let indexes = rows.chunk_by(|one, next| one[0] == next[0]).filter_map(|parts| {
            Some(SecondaryIndex {
                name: quote(&parts[0][0])?,
                is_unique: parts[0][1].as_deref() == Some("0"),
                columns: parts.iter().map(|part| known(&part[2])).collect::<Option<_>>()?,
            })
        });
        Ok(indexes.collect())
    }

    async fn connect_writer(&self) -> Result<MysqlWriter, MysqlClientError> {
        let mut writer = MysqlWriter::connect(&self.client).await?;
        for statement in SETTINGS.into_iter().chain([STRICT]) {
            writer.execute(MARK, statement, Vec::new()).await?;
        }
        Ok(writer)
    }

    pub(super) async fn update_free_rows(
        &mut self,
        table: &TableDescription,
        update: &RowWrite,
        indexes: &[SecondaryIndex],
        zone: Offset,
    ) -> Result<u64, MysqlError> {
        let (mut writer, its_zone) = match self.writer.take() {
            Some(writer) => writer,
            None => (self.connect_writer().await?, Offset::UTC),
        };
        if its_zone != zone {
            writer.execute(MARK, &set_zone_sql(zone), Vec::new()).await?;
        }
        let statement = format!(
            "UPDATE {} SET {}",
            free_rows_sql(
                table,
                &update.condition,
                indexes,
                &MovedEntries::find(table, update, indexes).unwrap_or_default().order
            ),
            update.assignments_sql(table, |_| "?".to_owned())
        );
        let parameters = Vec::from_iter(update.values.iter().map(|(_, value)| match value {
            SqlValue::Null => MysqlParameter::NULL,
            SqlValue::Integer(number) => MysqlParameter::Int(*number),
            SqlValue::Text(text) => text.into(),
        }));
        let updated = writer.execute(MARK, &statement, parameters).await;
        if matches!(updated, Ok(_) | Err(MysqlClientError::Server { .. })) {
            self.writer = Some((writer, zone));
        }
        Ok(updated?)
    }

    /// The [`RankedKeys`] of the rows that nobody has locked, in the index's order.
    async fn list_free_keys(
        &mut self,
        table: &TableDescription,
        update: &RowWrite,
        moved: &MovedEntries,
    ) -> Result<Vec<QueryRow>, MysqlError> {
        let rank = match &moved.order[..moved.leading] {
            [] => "1".to_owned(),
            leading => format!("DENSE_RANK() OVER (ORDER BY {})", leading.join(", ")),
        };
        let order = [moved.order.clone(), vec![table.column_list_sql(&table.key)]].concat();
        let statement = format!(
            "{} FORCE INDEX (PRIMARY) WHERE {} ORDER BY {} FOR UPDATE SKIP LOCKED",
            table.select_sql(&table.key, &[&rank]),
            update.condition,
            order.join(", ")
        );
        let mut listed = Vec::new();
        self.client
            .for_each_row(MARK, &statement, &mut |cells| listed.push(cells))
            .await?;
        Ok(listed)
    }

    /// Marks rows whose index entries move. The insert of an entry cannot skip a locked gap, and a session that waits for
    /// an entry locks the gap before it. So the rows are split into statements that rarely need such a gap.
    async fn update_in_parts(
        &mut self,
        table: &TableDescription,
        update: &RowWrite,
        (indexes, moved): (&[SecondaryIndex], &MovedEntries),
        mut keys: RankedKeys,
        zone: Offset,
    ) -> Result<u64, MysqlError> {
        let part = |keys: &mut dyn Iterator<Item = &(Vec<String>, u64)>| RowWrite {
            values: update.values.clone(),
            condition: format!(
                "({}) AND ({})",
                table.key_in_condition(&table.key, keys.map(|(key, _)| key)),
                update.condition
            ),
        };
        let mut count = 0;
        // A scan of the waiting rows locks the gaps at both ends of the marked rows, and only the outermost rows can go
        // there. InnoDB ends the smaller transaction, so those rows go first and alone.
        for take_outermost in [VecDeque::pop_front, VecDeque::pop_back]
            .into_iter()
            .filter(|_| moved.leading == 0)
        {
            let before = count;
            while count == before
                && let Some(key) = take_outermost(&mut keys)
            {
                let alone = part(&mut std::iter::once(&key));
                count += self.update_free_rows(table, &alone, indexes, zone).await?;
            }
        }
        // With leading columns, a new entry lies next to the old entry of its neighbour. So no statement has both.
        for parity in [0, 1] {
            if keys.iter().any(|(_, rank)| rank % 2 == parity) {
                let alternate = part(&mut keys.iter().filter(|(_, rank)| rank % 2 == parity));
                count += self.update_free_rows(table, &alternate, indexes, zone).await?;
            }
        }
        Ok(count)
    }

    async fn run_delete(&mut self, statement: &str, zone: Offset) -> Result<u64, MysqlError> {
        if zone != Offset::UTC {
            self.client.query(DELETE, &set_zone_sql(zone)).await?;
        }
        let deleting = async {
            self.client.query(DELETE, statement).await?;
            self.client.query(DELETE, "SELECT ROW_COUNT()").await
        };
        let count = deleting.await;
        if zone != Offset::UTC {
            self.client.query(DELETE, &set_zone_sql(Offset::UTC)).await?;
        }
        parse_first_row_cell(&count?, 0, "ROW_COUNT()", "a number")
    }

    pub(super) async fn write_and_commit(
        &mut self,
        table: &TableDescription,
        writes: &[RowWrite],
        zone: Offset,
    ) -> Result<WriteOutcome, SourceError> {
        let (indexes, mut rows) = (self.list_indexes_to_lock(table).await?, 0);
        for write in writes {
            let written = if write.values.is_empty() {
                let free = free_rows_sql(table, &write.condition, &indexes, &[]);
                self.run_delete(&format!("DELETE {} FROM {free}", table.quoted), zone)
                    .await
            } else if let Some(moved) = MovedEntries::find(table, write, &indexes) {
                match self.list_free_keys(table, write, &moved).await {
                    Ok(listed) => {
                        let keys = parse_ranked_keys(table, listed)?;
                        self.update_in_parts(table, write, (&indexes, &moved), keys, zone).await
                    }
                    Err(error) => Err(error),
                }
            } else {
                self.update_free_rows(table, write, &indexes, zone).await
            };
            match written {
                Ok(count) => rows += count,
                Err(error) => return Ok(classify_failure(error)?),
            }
        }
        Ok(WriteOutcome::Rows(rows))
    }
}

fn classify_failure(mut error: MysqlError) -> Result<WriteOutcome, MysqlError> {
    let MysqlError::Client(MysqlClientError::Server { source, .. }) = &mut error else {
        return Err(error);
    };
    if [ER_LOCK_WAIT_TIMEOUT, ER_LOCK_DEADLOCK].contains(&source.code) {
        return Ok(WriteOutcome::GaveWay);
    }
    if !REFUSALS_WITHOUT_VALUES.contains(&source.code) {
        let has_class = REFUSAL_CLASSES.iter().any(|class| source.state.starts_with(class));
        if !has_class && !REFUSALS_WITH_VALUES.contains(&source.code) {
            return Err(error);
        }
        HIDDEN_MESSAGE.clone_into(&mut source.message);
    }
    Ok(WriteOutcome::Refused(Box::new(error.into())))
}
