//! The statement that copies a table's rows into the log, each as the Insert message that pgoutput would have sent.

use std::collections::HashMap;

use super::{AdoptionStep, CopiedColumn, CopySnapshot, ROW_PREFIX};
use crate::connection::control::{ControlConnection, column_value, first_cell, quote_identifier};
use crate::error::PostgresError;
use crate::publication::catalog::GENERATED_COLUMNS;

const ACTION: &str = "prepare to copy the table's existing rows";
/// The largest table that is copied. A copy writes about the table's size into the log, which could fill the server's
/// disk.
const MAX_TABLE_BYTES: u64 = 1 << 30;

pub(super) struct TableCopy {
    pub(super) step: AdoptionStep,
    pub(super) statement: String,
}

/// The signs that a table was written to. A rollback leaves them too.
#[derive(Debug, Clone, Copy)]
pub(super) struct EarlierWrites {
    has_pages: bool,
    /// A session reports its statistics up to ten seconds late.
    has_counted_deletes: bool,
}

pub(super) async fn query_earlier_writes(
    control: &ControlConnection,
    relation: u32,
) -> Result<EarlierWrites, PostgresError> {
    let sql = "SELECT coalesce(sum(pg_relation_size(relid)), 0) > 0, sum(pg_stat_get_tuples_deleted(relid)) > 0 \
               FROM (SELECT relid FROM pg_partition_tree($1::oid) UNION SELECT $1::oid::regclass) tree";
    let rows = control.query_rows(ACTION, sql, &[&relation]).await?;
    Ok(EarlierWrites {
        has_pages: first_cell(&rows, ACTION)?,
        has_counted_deletes: rows.first().map_or(Ok(false), |row| column_value(row, 1, ACTION))?,
    })
}

/// Begins the transaction that copies a table. Returns `None` if the table was dropped. With `first_xid`, the rows of
/// earlier transactions are left out. `earlier_writes` is `None` if an earlier connection has added the table.
pub(super) async fn begin_table_copy(
    control: &ControlConnection,
    relation: u32,
    first_xid: Option<u32>,
    earlier_writes: Option<EarlierWrites>,
) -> Result<Option<TableCopy>, PostgresError> {
    let table = loop {
        let Some(table) = query_table_name(control, relation).await? else {
            return Ok(None);
        };
        // Lock the table before taking the snapshot: a table that is rewritten after the snapshot looks empty in it.
        control
            .execute(
                ACTION,
                &format!("BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK TABLE {table} IN ACCESS SHARE MODE"),
            )
            .await?;
        if query_table_name(control, relation).await?.as_ref() == Some(&table) {
            break table;
        }
        control.execute(ACTION, "ROLLBACK").await?;
    };
    let wanted = match first_xid {
        Some(xid) => format!("age(t.xmin) BETWEEN 0 AND age('{xid}'::xid)"),
        None => "true".to_owned(),
    };
    check_table_size_for_copy(control, relation).await?;
    let LoggedColumns { columns, serial } = query_columns(control, &[relation])
        .await?
        .remove(&relation)
        .unwrap_or_default();
    // The commit order of existing rows is unknown. Approximate it by a sequence column or, without one, by transaction
    // id.
    let order = serial.map_or_else(
        || "age(t.xmin) DESC, t.cmin::text::bigint, t.ctid".to_owned(),
        |name| format!("t.{}", quote_identifier(&name)),
    );
    // `format` calls a type's output function, as pgoutput does; a cast to text differs for booleans and others.
    let texts = columns.iter().map(|column| quote_identifier(&column.name));
    let texts: Vec<String> = texts
        .map(|name| format!("CASE WHEN num_nulls(t.{name}) = 0 THEN format('%s', t.{name}) END"))
        .collect();
    let statement = format!(
        "SELECT count(pg_logical_emit_message(true, '{ROW_PREFIX}', \
           'I'::bytea || oidsend({relation}::oid) || 'N'::bytea || int2send(cardinality(cells)::int2) || \
           (SELECT string_agg(coalesce('t'::bytea || int4send(octet_length(cell)) || convert_to(cell, getdatabaseencoding()), 'n'), \
             '' ORDER BY n) FROM unnest(cells) WITH ORDINALITY u(cell, n)))) \
         FROM (SELECT ARRAY[{}]::text[] AS cells FROM {table} t WHERE {wanted} ORDER BY {order} OFFSET 0) sorted",
        texts.join(", ")
    );
    let snapshot = query_snapshot(control).await?;
    let earlier_writes = match earlier_writes {
        Some(known) => known,
        // By now the statistics also count the deletes of rows that the log has.
        None => EarlierWrites {
            has_counted_deletes: false,
            ..query_earlier_writes(control, relation).await?
        },
    };
    let is_empty = format!("SELECT NOT EXISTS (SELECT FROM {table})");
    let lacks_deleted_rows = earlier_writes.has_counted_deletes
        || earlier_writes.has_pages && first_cell(&control.query_rows(ACTION, &is_empty, &[]).await?, ACTION)?;
    Ok(Some(TableCopy {
        step: AdoptionStep::Copied {
            columns,
            snapshot,
            lacks_deleted_rows,
        },
        statement,
    }))
}

/// The table's name for a FROM clause: with its partitions, without its children.
async fn query_table_name(control: &ControlConnection, relation: u32) -> Result<Option<String>, PostgresError> {
    let sql =
        "SELECT (SELECT CASE relkind WHEN 'p' THEN '' ELSE 'ONLY ' END || oid::regclass FROM pg_class WHERE oid = $1)";
    first_cell(&control.query_rows(ACTION, sql, &[&relation]).await?, ACTION)
}

async fn check_table_size_for_copy(control: &ControlConnection, relation: u32) -> Result<(), PostgresError> {
    let sql =
        "SELECT coalesce(sum(pg_table_size(relid)), pg_table_size($1::oid))::bigint FROM pg_partition_tree($1::oid)";
    let bytes = first_cell::<i64>(&control.query_rows(ACTION, sql, &[&relation]).await?, ACTION)?.unsigned_abs();
    let limit = control
        .query_slot_wal_limit()
        .await?
        .map_or(MAX_TABLE_BYTES, |limit| MAX_TABLE_BYTES.min(limit / 4));
    if bytes > limit {
        Err(PostgresError::TooLargeToCopy { bytes, limit })
    } else {
        Ok(())
    }
}

/// The columns of a table that pgoutput sends.
#[derive(Default)]
pub(crate) struct LoggedColumns {
    pub(crate) columns: Vec<CopiedColumn>,
    /// The first column that a sequence fills.
    pub(crate) serial: Option<String>,
}

pub(crate) async fn query_columns(
    control: &ControlConnection,
    relations: &[u32],
) -> Result<HashMap<u32, LoggedColumns>, PostgresError> {
    let sql = "SELECT a.attname::text, \
         (WITH RECURSIVE types AS (SELECT oid, typbasetype FROM pg_type WHERE oid = a.atttypid UNION ALL \
           SELECT t.oid, t.typbasetype FROM pg_type t JOIN types ON t.oid = types.typbasetype) \
           SELECT oid FROM types WHERE typbasetype = 0), \
         EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]) \
           AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'n' THEN false ELSE i.indisprimary END), \
         a.attidentity <> '' OR EXISTS (SELECT FROM pg_attrdef d WHERE d.adrelid = c.oid AND d.adnum = a.attnum \
           AND CASE a.attgenerated WHEN '' THEN pg_get_expr(d.adbin, 0) END LIKE 'nextval(%'), a.atttypmod, c.oid \
         FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid \
         WHERE c.oid = ANY ($1) AND a.attnum > 0 AND NOT a.attisdropped AND (a.attgenerated = '' OR a.attgenerated = 's' AND $2) \
         ORDER BY a.attnum";
    let mut tables = HashMap::<u32, LoggedColumns>::new();
    for row in control
        .query_rows(ACTION, sql, &[&relations, &(control.version() >= GENERATED_COLUMNS)])
        .await?
    {
        let LoggedColumns { columns, serial } = tables.entry(column_value(&row, 5, ACTION)?).or_default();
        let name: String = column_value(&row, 0, ACTION)?;
        if column_value(&row, 3, ACTION)? {
            serial.get_or_insert_with(|| name.clone());
        }
        columns.push(CopiedColumn {
            name,
            type_id: column_value(&row, 1, ACTION)?,
            type_modifier: column_value(&row, 4, ACTION)?,
            is_key: column_value(&row, 2, ACTION)?,
        });
    }
    Ok(tables)
}

async fn query_snapshot(control: &ControlConnection) -> Result<CopySnapshot, PostgresError> {
    // Cast transaction ids to `oid`, which the client library reads as `u32`.
    let first_unseen = "SELECT pg_snapshot_xmax(pg_current_snapshot())::xid::text::oid";
    let open = "SELECT ARRAY(SELECT pg_snapshot_xip(pg_current_snapshot())::xid::text::oid)";
    Ok(CopySnapshot {
        first_unseen: first_cell(&control.query_rows(ACTION, first_unseen, &[]).await?, ACTION)?,
        open: first_cell(&control.query_rows(ACTION, open, &[]).await?, ACTION)?,
    })
}
