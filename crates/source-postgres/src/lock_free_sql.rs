//! Replaces the catalog functions that lock a table, and so wait for each migration of it.

use crate::publication::catalog::{GENERATED_COLUMNS, PARTS_OF_TABLES};

/// Like `pg_get_expr`, which opens the table only to learn the names of its columns. So this lets the server print the
/// expression with the names of its widest system view, and then puts the table's names in their places. Only a table
/// with more columns than that view is opened.
pub(crate) fn expression_sql(expression: &str, table_id: &str) -> String {
    format!(
        r#"(SELECT string_agg(coalesce(quote_ident(own.attname), token[1]), '' ORDER BY place)
        FROM coalesce((SELECT oid FROM pg_class WHERE relname = 'routines' AND relnamespace = to_regnamespace('information_schema')
            AND relnatts >= (SELECT relnatts FROM pg_class WHERE oid = {table_id})), {table_id}) dummy_id
        CROSS JOIN regexp_matches(pg_get_expr({expression}, dummy_id), E'\'[^\']*\'|"[^"]*"|(?:::)?[[:alnum:]_.]+[(]?|.', 'g')
            WITH ORDINALITY tokens(token, place)
        LEFT JOIN pg_attribute dummy ON (dummy.attrelid, dummy.attname) = (dummy_id, token[1]::name)
        LEFT JOIN pg_attribute own ON (own.attrelid, own.attnum) = ({table_id}, dummy.attnum))"#
    )
}

/// Like `pg_get_publication_tables`, which locks every published table. Has the columns `relid`, `attrs` and `qual`.
/// `name` is the SQL for the publication's name.
pub(crate) fn published_tables_sql(version: u32, name: &str) -> String {
    let (schemas, column_list, filter) = if version >= PARTS_OF_TABLES {
        let schemas = "ARRAY(SELECT pnnspid FROM pg_publication_namespace WHERE pnpubid = pub.oid)";
        (schemas, "entry.prattrs::int2[]", "entry.prqual")
    } else {
        ("'{}'::oid[]", "NULL::int2[]", "NULL::pg_node_tree")
    };
    let has_stored = if version >= GENERATED_COLUMNS {
        "pubgencols = 's'"
    } else {
        "false"
    };
    // The system's tables have ids below 16384. The entries of a publication of all tables are its exceptions.
    format!(
        "(WITH RECURSIVE pub AS MATERIALIZED (SELECT pub.*, {schemas} AS schemas FROM pg_publication pub WHERE pubname = {name}),
        entries AS (SELECT prrelid FROM pg_publication_rel JOIN pub ON prpubid = pub.oid),
        listed(relid) AS (SELECT prrelid FROM entries, pub WHERE NOT puballtables
            UNION SELECT c.oid FROM pg_class c, pub WHERE relkind IN ('r', 'p') AND relpersistence = 'p' AND c.oid >= 16384
            AND (relnamespace = ANY (schemas) OR puballtables AND coalesce(pg_partition_root(c.oid), c.oid) NOT IN (TABLE entries))),
        parts(relid) AS (SELECT inhrelid FROM listed JOIN pg_inherits ON inhparent = relid JOIN pg_class c ON c.oid = inhrelid
            WHERE relispartition UNION SELECT inhrelid FROM parts JOIN pg_inherits ON inhparent = relid),
        published AS (TABLE listed UNION SELECT relid FROM parts, pub WHERE NOT puballtables
            EXCEPT SELECT relid FROM parts, pub WHERE pubviaroot)
        SELECT relid, {filter} AS qual, coalesce({column_list}, ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = relid
            AND attnum > 0 AND NOT attisdropped AND (attgenerated = '' OR attgenerated = 's' AND {has_stored}))) AS attrs
        FROM pub CROSS JOIN published JOIN pg_class c ON c.oid = relid AND (pubviaroot OR relkind <> 'p')
        LEFT JOIN pg_publication_rel entry ON (prpubid, prrelid) = (pub.oid, relid) AND relnamespace <> ALL (schemas))"
    )
}
