//! Reads the unique indexes and exclusion constraints of tables.

use std::collections::HashMap;

use tailpost_config::UniqueIndex;

use crate::connection::control::{ControlConnection, column_value};
use crate::error::PostgresError;
use crate::lock_free_sql::expression_sql;

const ACTION: &str = "read the unique indexes";

/// A partition's part of its parent's index is left out. PostgreSQL 14 lacks `indnullsnotdistinct`.
fn indexes_sql() -> String {
    format!("
SELECT i.indrelid, x.relname::text, coalesce(key.names, '{{}}'), key.has_generated_id IS TRUE,
    concat_ws(' ', {condition}, {expressions}, key.expressions),
    coalesce((SELECT format('ALTER TABLE %I.%I DROP CONSTRAINT %I', n.nspname, c.relname, conname) FROM pg_constraint
        WHERE conindid = x.oid AND contype <> 'f'), format('DROP INDEX %I.%I', n.nspname, x.relname))
FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid JOIN pg_class c ON c.oid = i.indrelid
    JOIN pg_namespace n ON n.oid = c.relnamespace, LATERAL (
    SELECT array_agg(attname::text) AS names,
        bool_or(attidentity <> '' OR attgenerated = '' AND filled ~ 'nextval|uuid.*[(]') AS has_generated_id,
        string_agg(CASE WHEN attgenerated <> '' THEN filled
            WHEN (to_jsonb(i) ->> 'indnullsnotdistinct')::bool OR filled ~ '^(0|''(000|1970|-inf))' THEN attname::text END, ' ') AS expressions
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum), LATERAL {filled} printed(filled)
    WHERE attrelid = c.oid AND attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])) key
WHERE i.indrelid = ANY ($1) AND (i.indisunique OR i.indisexclusion) AND i.indisready AND NOT x.relispartition
ORDER BY 2",
        condition = expression_sql("i.indpred", "i.indrelid"),
        expressions = expression_sql("i.indexprs", "i.indrelid"),
        filled = expression_sql("adbin", "adrelid"),
    )
}

/// The indexes by the id of their table.
pub(crate) async fn query_unique_indexes(
    control: &ControlConnection,
    tables: &[u32],
) -> Result<HashMap<u32, Vec<UniqueIndex>>, PostgresError> {
    let mut indexes = HashMap::<u32, Vec<UniqueIndex>>::new();
    if tables.is_empty() {
        return Ok(indexes);
    }
    for row in control.query_rows(ACTION, &indexes_sql(), &[&tables]).await? {
        let table = column_value(&row, 0, ACTION)?;
        indexes.entry(table).or_default().push(UniqueIndex {
            name: column_value(&row, 1, ACTION)?,
            columns: column_value(&row, 2, ACTION)?,
            has_generated_id: column_value(&row, 3, ACTION)?,
            expressions: column_value(&row, 4, ACTION)?,
            drop_sql: column_value(&row, 5, ACTION)?,
        });
    }
    Ok(indexes)
}
