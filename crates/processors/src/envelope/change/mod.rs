//! Writes a change as a JSON object with `before`, `after`, `source`, `op` and `ts_ms`. This is the native envelope and
//! the data of a CloudEvent. With small differences, it is also Debezium's envelope.
//!
//! Cells that the log does not contain are left out. If an UPDATE left a cell unchanged and the log lacks its old
//! value, the column is listed in a last member, `unchanged`. That member is omitted if the list is empty. Debezium's
//! form has a placeholder for such cells instead, and null for the missing cells of an old row.
//!
//! `source` says where the change stands, in its database's own terms: of PostgreSQL `db`, `schema`, `table`, `lsn` (a
//! number, as Debezium's readers expect it) and `txId`; a message's `table` is its prefix, and it has no `db` and `schema`.
//! Of MySQL and MariaDB `db`, `table`, `server_id`, `gtid`, `file`, `pos` (the end of the log event; in Debezium's form its
//! start) and `row` (the row's number in it). Debezium's form has the other members of its connectors too: `snapshot`,
//! `sequence`, `origin`, `origin_lsn`, and null for those that are not known here. All times are the commit's: a clock of ours
//! would differ on redelivery.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_core::event::{ChangeEvent, Operation, ReplicationOrigin, RowChange};
use tailpost_core::position::{
    DatabaseKind, EventPosition, Lsn, MysqlEventPosition, PostgresEventPosition, TransactionId,
};
use tailpost_core::row::{CellValue, Column, Row, Table};
use tailpost_json as json;

use super::cell::{CellWriter, write_cell_or_fail, write_cell_or_hex, write_payload};
use crate::error::EventProblem;
use crate::field::{FieldValue, cell_or_old_value};
use crate::outbox::OutboxChange;

/// The placeholder that Debezium's connectors write for an unchanged value that the log does not contain.
const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// Writes the changes of one source as JSON objects.
#[derive(Debug, Clone)]
pub(crate) struct ChangeWriter {
    shape: ChangeFormat,
    /// The source's name in the pipeline file, as a JSON string.
    name: Vec<u8>,
    table: Option<TableJsonFragments>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChangeFormat {
    Native,
    /// Debezium's form adds members to `source`, timestamps in three units, and `transaction`. It writes null for an
    /// old row's missing cells, and a placeholder for unchanged cells.
    Debezium,
}

/// The JSON fragments that all changes of a table share, built once.
#[derive(Debug, Clone)]
struct TableJsonFragments {
    /// Keeps the table alive, because tables are compared by address and a freed address could be reused.
    table: Arc<Table>,
    /// Each column's name as a JSON string, followed by a colon.
    names: Vec<Vec<u8>>,
    /// The start of the `source` object, up to and including the table's name.
    source: Vec<u8>,
}

/// How to write a cell whose value the log does not contain.
enum UnloggedCellFormat<'u, 'a> {
    LeftOut,
    /// Omit the cell. If an UPDATE left the cell unchanged, add its column to this list.
    Noted(&'u mut Vec<&'a Column>),
    /// Write Debezium's placeholder for an unchanged cell, and omit other missing cells.
    Placeholder,
    Null,
}

impl ChangeWriter {
    pub(crate) fn native(source_id: &str) -> Self {
        Self::new(ChangeFormat::Native, source_id)
    }

    pub(crate) fn debezium(source_id: &str) -> Self {
        Self::new(ChangeFormat::Debezium, source_id)
    }

    fn new(shape: ChangeFormat, source_id: &str) -> Self {
        let mut name = Vec::new();
        json::write_string(&mut name, source_id);
        Self {
            shape,
            name,
            table: None,
        }
    }

    /// Appends a change of a captured table as a JSON object.
    pub(super) fn write_row_change(
        &mut self,
        out: &mut Vec<u8>,
        event: &ChangeEvent,
        change: &RowChange,
    ) -> Result<(), EventProblem> {
        self.write_change_with_cell_writer(out, event, change, write_cell_or_fail)
    }

    /// Builds the JSON object for a table's change. It cannot fail: text that is not UTF-8 is written as hexadecimal
    /// bytes.
    pub(crate) fn change_to_json_with_hex_fallback(&mut self, event: &ChangeEvent, change: &RowChange) -> Bytes {
        let mut out = Vec::with_capacity(estimate_json_size(change));
        let Ok(()) = self.write_change_with_cell_writer(&mut out, event, change, write_cell_or_hex);
        Bytes::from(out)
    }

    /// Builds a JSON object of the change's new row, or of the old row if there is no new row. Text that is not UTF-8
    /// is written as hexadecimal bytes.
    pub(crate) fn row_to_json_with_hex_fallback(&mut self, event: &ChangeEvent, change: &RowChange) -> Bytes {
        let text = self.cached_table_json(event, &change.table);
        let (before, after) = (change.before.as_ref(), change.after.as_ref());
        let mut out = Vec::with_capacity(estimate_row_json_size(after.or(before)));
        let Ok(()) = text.write_row(
            &mut out,
            after.or(before),
            before,
            UnloggedCellFormat::LeftOut,
            write_cell_or_hex,
        );
        Bytes::from(out)
    }

    fn write_change_with_cell_writer<E>(
        &mut self,
        out: &mut Vec<u8>,
        event: &ChangeEvent,
        change: &RowChange,
        write_cell: impl CellWriter<E>,
    ) -> Result<(), E> {
        let shape = self.shape;
        let text = self.cached_table_json(event, &change.table);
        let (before, after) = match change.operation {
            Operation::Truncate => (None, None),
            _ => (change.before.as_ref(), change.after.as_ref()),
        };
        let mut noted = Vec::new();
        let (of_old, of_new) = match shape {
            ChangeFormat::Native => (UnloggedCellFormat::LeftOut, UnloggedCellFormat::Noted(&mut noted)),
            ChangeFormat::Debezium => (UnloggedCellFormat::Null, UnloggedCellFormat::Placeholder),
        };
        out.extend_from_slice(b"{\"before\":");
        text.write_row(out, before, None, of_old, write_cell)?;
        out.extend_from_slice(b",\"after\":");
        text.write_row(out, after, before, of_new, write_cell)?;
        out.extend_from_slice(b",\"source\":");
        out.extend_from_slice(&text.source);
        write_position_operation_and_timestamps(out, shape, event, change.operation);
        if !noted.is_empty() {
            out.extend_from_slice(b",\"unchanged\":[");
            for (at, column) in noted.iter().enumerate() {
                if at > 0 {
                    out.push(b',');
                }
                json::write_string(out, &column.name);
            }
            out.push(b']');
        }
        out.push(b'}');
        Ok(())
    }

    /// Appends an outbox event as a change whose new row is the payload.
    pub(crate) fn write_outbox_event_as_change(
        &mut self,
        out: &mut Vec<u8>,
        event: &ChangeEvent,
        change: OutboxChange<'_>,
        payload: FieldValue<'_>,
    ) -> Result<(), EventProblem> {
        out.extend_from_slice(b"{\"before\":null,\"after\":");
        write_payload(out, payload)?;
        out.extend_from_slice(b",\"source\":");
        match change {
            OutboxChange::Insert(row) => out.extend_from_slice(&self.cached_table_json(event, &row.table).source),
            OutboxChange::Message(message) => {
                write_common_source_fields(out, self.shape, &self.name, &event.position);
                out.extend_from_slice(b",\"table\":");
                json::write_string(out, &message.prefix);
            }
        }
        write_position_operation_and_timestamps(out, self.shape, event, Operation::Insert);
        out.push(b'}');
        Ok(())
    }

    /// The row's key columns as a JSON object; `None` if the table or the change has no key.
    pub(super) fn row_key_json(
        &mut self,
        event: &ChangeEvent,
        change: &RowChange,
    ) -> Result<Option<Bytes>, EventProblem> {
        let (Some(row), true) = (change.after.as_ref().or(change.before.as_ref()), change.table.keyed) else {
            return Ok(None);
        };
        let text = self.cached_table_json(event, &change.table);
        let mut out = Vec::with_capacity(64);
        let (old, is_key) = (change.before.as_ref(), |column: &Column| column.key);
        text.write_members(
            &mut out,
            row,
            old,
            is_key,
            UnloggedCellFormat::LeftOut,
            write_cell_or_fail,
        )?;
        Ok((out != b"{}").then(|| Bytes::from(out)))
    }

    fn cached_table_json(&mut self, event: &ChangeEvent, table: &Arc<Table>) -> &TableJsonFragments {
        let known = self.table.take().filter(|known| Arc::ptr_eq(&known.table, table));
        self.table
            .insert(known.unwrap_or_else(|| TableJsonFragments::new(self.shape, &self.name, &event.position, table)))
    }
}

impl TableJsonFragments {
    fn new(shape: ChangeFormat, name: &[u8], position: &EventPosition, table: &Arc<Table>) -> Self {
        let mut source = Vec::new();
        write_common_source_fields(&mut source, shape, name, position);
        let schema = match position.database_kind() {
            DatabaseKind::Postgres => Some(("schema", &table.schema)),
            // In MySQL a schema is the same as a database, so `source` has no `schema` member.
            DatabaseKind::Mysql | DatabaseKind::Mariadb | DatabaseKind::Mongodb => None,
        };
        let names = [Some(("db", &table.database)), schema, Some(("table", &table.name))];
        for (member, text) in names.into_iter().flatten() {
            source.push(b',');
            json::write_string(&mut source, member);
            source.push(b':');
            json::write_string(&mut source, text);
        }
        let names = table.columns.iter().map(|column| {
            let mut name = Vec::new();
            json::write_string(&mut name, &column.name);
            name.push(b':');
            name
        });
        Self {
            names: names.collect(),
            source,
            table: Arc::clone(table),
        }
    }

    fn write_row<'a, E>(
        &'a self,
        out: &mut Vec<u8>,
        row: Option<&Row>,
        old: Option<&Row>,
        unlogged: UnloggedCellFormat<'_, 'a>,
        write_cell: impl CellWriter<E>,
    ) -> Result<(), E> {
        match row {
            Some(row) => self.write_members(out, row, old, |_| true, unlogged, write_cell),
            None => {
                out.extend_from_slice(b"null");
                Ok(())
            }
        }
    }

    /// Writes the cells of the `wanted` columns as a JSON object. `unlogged` says how to treat cells that the log does
    /// not contain.
    fn write_members<'a, E>(
        &'a self,
        out: &mut Vec<u8>,
        row: &Row,
        old: Option<&Row>,
        wanted: impl Fn(&Column) -> bool,
        mut unlogged: UnloggedCellFormat<'_, 'a>,
        write_cell: impl CellWriter<E>,
    ) -> Result<(), E> {
        out.push(b'{');
        let mut first = true;
        for (at, (column, name)) in self.table.columns.iter().zip(&self.names).enumerate() {
            if !wanted(column) {
                continue;
            }
            let value = match (cell_or_old_value(row, old, at), &mut unlogged) {
                (None, _) | (Some(CellValue::Absent | CellValue::Unchanged), UnloggedCellFormat::LeftOut) => continue,
                (Some(CellValue::Absent | CellValue::Unchanged), UnloggedCellFormat::Null) => Some(&CellValue::Null),
                (Some(CellValue::Absent), _) => continue,
                (Some(CellValue::Unchanged), UnloggedCellFormat::Noted(columns)) => {
                    columns.push(column);
                    continue;
                }
                (Some(CellValue::Unchanged), UnloggedCellFormat::Placeholder) => None,
                (value, _) => value,
            };
            if !first {
                out.push(b',');
            }
            first = false;
            out.extend_from_slice(name);
            match value {
                Some(value) => write_cell(out, value, column)?,
                None => json::write_string(out, UNAVAILABLE),
            }
        }
        out.push(b'}');
        Ok(())
    }
}

/// Estimates the size of a change as JSON, in bytes.
pub(super) fn estimate_json_size(change: &RowChange) -> usize {
    estimate_row_json_size(change.before.as_ref()) + estimate_row_json_size(change.after.as_ref()) + 512
}

/// Estimates the size of a row as JSON, in bytes.
fn estimate_row_json_size(row: Option<&Row>) -> usize {
    let cells = row.iter().flat_map(|row| &row.values).map(|value| match value {
        CellValue::Text(bytes) => bytes.len() + 24,
        CellValue::Bytes(bytes) => bytes.len() * 2 + 24,
        CellValue::Null | CellValue::Unchanged | CellValue::Absent => 24,
    });
    cells.sum()
}

/// Writes the first members of `source`, which all databases have in common.
fn write_common_source_fields(out: &mut Vec<u8>, shape: ChangeFormat, name: &[u8], position: &EventPosition) {
    out.extend_from_slice(b"{\"version\":");
    json::write_string(out, env!("CARGO_PKG_VERSION"));
    out.extend_from_slice(b",\"connector\":");
    json::write_string(out, debezium_connector_name(position));
    out.extend_from_slice(b",\"name\":");
    out.extend_from_slice(name);
    match (shape, position.is_backfilled()) {
        (ChangeFormat::Debezium, false) => out.extend_from_slice(b",\"snapshot\":\"false\""),
        (ChangeFormat::Debezium, true) => out.extend_from_slice(b",\"snapshot\":\"true\""),
        (ChangeFormat::Native, _) => {}
    }
}

/// The `op` of a backfilled row, as in Debezium's snapshots.
const READ: &str = "r";

/// Writes the rest of `source` after the table's name, and then the members that follow `source`.
fn write_position_operation_and_timestamps(
    out: &mut Vec<u8>,
    shape: ChangeFormat,
    event: &ChangeEvent,
    operation: Operation,
) {
    match event.position.whole_change_position() {
        EventPosition::Postgres(position) => {
            write_lsn(out, shape, position);
            if shape == ChangeFormat::Debezium {
                write_replication_origin(out, event.replicated_from.as_deref());
            }
        }
        EventPosition::Mysql(position) => write_binlog_position(out, shape, position),
        EventPosition::Mongodb(position) => {
            out.extend_from_slice(b",\"ord\":");
            out.extend_from_slice(itoa::Buffer::new().format(position.time().counter()).as_bytes());
        }
        // A backfilled row has no place in the log.
        EventPosition::Backfill(_) | EventPosition::Part(_) => {}
    }
    let times = out.len();
    write_timestamp_members(out, shape, event.commit_time_us);
    let times = times..out.len();
    out.extend_from_slice(b"},\"op\":\"");
    let letter = if event.position.is_backfilled() {
        READ
    } else {
        operation.op_code()
    };
    out.extend_from_slice(letter.as_bytes());
    out.push(b'"');
    out.extend_from_within(times);
    if shape == ChangeFormat::Debezium {
        out.extend_from_slice(b",\"transaction\":null");
    }
}

fn write_timestamp_members(out: &mut Vec<u8>, shape: ChangeFormat, micros: i64) {
    let mut digits = itoa::Buffer::new();
    out.extend_from_slice(b",\"ts_ms\":");
    out.extend_from_slice(digits.format(micros.div_euclid(1000)).as_bytes());
    if shape == ChangeFormat::Debezium {
        out.extend_from_slice(b",\"ts_us\":");
        out.extend_from_slice(digits.format(micros).as_bytes());
        out.extend_from_slice(b",\"ts_ns\":");
        out.extend_from_slice(digits.format(i128::from(micros) * 1000).as_bytes());
    }
}

fn write_lsn(out: &mut Vec<u8>, shape: ChangeFormat, position: &PostgresEventPosition) {
    let Lsn(lsn) = position.partial.map_or(position.base, |partial| partial.change);
    let mut digits = itoa::Buffer::new();
    out.extend_from_slice(b",\"lsn\":");
    out.extend_from_slice(digits.format(lsn).as_bytes());
    out.extend_from_slice(b",\"txId\":");
    match position.xid {
        Some(id) => out.extend_from_slice(digits.format(id).as_bytes()),
        None => out.extend_from_slice(b"null"),
    }
    if shape == ChangeFormat::Debezium {
        write_debezium_sequence(out, position.last_event_end, Lsn(lsn));
        out.extend_from_slice(b",\"xmin\":null");
    }
}

fn write_replication_origin(out: &mut Vec<u8>, origin: Option<&ReplicationOrigin>) {
    let Some(ReplicationOrigin { name, lsn: Lsn(lsn) }) = origin else {
        return out.extend_from_slice(b",\"origin\":null,\"origin_lsn\":null");
    };
    out.extend_from_slice(b",\"origin\":");
    json::write_string(out, name);
    out.extend_from_slice(b",\"origin_lsn\":");
    out.extend_from_slice(itoa::Buffer::new().format(*lsn).as_bytes());
}

/// A JSON text in a JSON string: where the transaction ended that had events before this one, and where the change is.
fn write_debezium_sequence(out: &mut Vec<u8>, Lsn(before): Lsn, Lsn(lsn): Lsn) {
    let mut digits = itoa::Buffer::new();
    out.extend_from_slice(b",\"sequence\":\"[");
    match before {
        0 => out.extend_from_slice(b"null"),
        before => {
            out.extend_from_slice(b"\\\"");
            out.extend_from_slice(digits.format(before).as_bytes());
            out.extend_from_slice(b"\\\"");
        }
    }
    out.extend_from_slice(b",\\\"");
    out.extend_from_slice(digits.format(lsn).as_bytes());
    out.extend_from_slice(b"\\\"]\"");
}

fn write_binlog_position(out: &mut Vec<u8>, shape: ChangeFormat, position: &MysqlEventPosition) {
    let transaction = &position.transaction;
    let mut digits = itoa::Buffer::new();
    out.extend_from_slice(b",\"server_id\":");
    out.extend_from_slice(digits.format(transaction.server_id).as_bytes());
    out.extend_from_slice(b",\"gtid\":");
    match &transaction.id {
        TransactionId::Place { .. } => out.extend_from_slice(b"null"),
        gtid => json::write_string(out, &gtid.to_string()),
    }
    out.extend_from_slice(b",\"file\":");
    json::write_string(out, &transaction.file);
    out.extend_from_slice(b",\"pos\":");
    let pos = match shape {
        ChangeFormat::Native => position.pos,
        ChangeFormat::Debezium => position.event_start_offset(),
    };
    out.extend_from_slice(digits.format(pos).as_bytes());
    out.extend_from_slice(b",\"row\":");
    out.extend_from_slice(digits.format(position.index).as_bytes());
    if shape == ChangeFormat::Debezium {
        out.extend_from_slice(b",\"sequence\":null,\"thread\":null,\"query\":null");
    }
}

/// The name of Debezium's connector for this kind of database.
fn debezium_connector_name(position: &EventPosition) -> &'static str {
    match position.database_kind() {
        DatabaseKind::Postgres => "postgresql",
        DatabaseKind::Mariadb => "mariadb",
        DatabaseKind::Mysql => "mysql",
        DatabaseKind::Mongodb => "mongodb",
    }
}

#[cfg(test)]
mod tests;
