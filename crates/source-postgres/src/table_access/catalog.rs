//! Describes the selected tables as the log would show them.

use std::collections::HashMap;
use std::sync::Arc;

use tailpost_config as config;
use tailpost_core::event::SelectedAs;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::{Column, ColumnKind, NameCase, Table};
use tailpost_source::SqlDialect;
use tailpost_source::select::ChangeSelector;
use tailpost_table_access::{CatalogColumn, ColumnUse, TableDescription};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::connection::control::{ControlConnection, column_value, quote_identifier};
use crate::error::PostgresError;
use crate::pgoutput::types::{column_kind, declared_type};
use crate::publication::adoption::copy::{LoggedColumns, query_columns};
use crate::publication::catalog::{MatchedRelations, PublishedTable, PublishedTables, TableFacts};

/// The ids of the types for a time.
const DATE: u32 = 1082;
const TIMESTAMP: u32 = 1114;
const TIMESTAMPTZ: u32 = 1184;

const ACTION: &str = "describe the selected tables";

/// A default's row in `pg_depend` leads to the sequence of a serial column, and a column's row to that of an identity.
/// Without a table's id, `pg_get_expr` takes no lock. Only a generated column's expression would need it.
const TRAITS: &str = "
SELECT c.oid, row_security_active(c.oid) AS hides_rows,
    (has_schema_privilege(c.relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')) IS TRUE AS is_granted,
    ARRAY(SELECT a.attname::text
          FROM pg_index i, unnest((i.indkey::int2[])[0:i.indnkeyatts - 1]) WITH ORDINALITY k(number, place), pg_attribute a
          WHERE i.indrelid = c.oid AND i.indisprimary AND a.attrelid = c.oid AND a.attnum = k.number ORDER BY k.place) AS key,
    coalesce(filled.names, '{}'), coalesce(filled.defaults, '{}'), coalesce(filled.counted_in_blocks, '{}'),
    ARRAY(SELECT a.attname::text FROM pg_index i JOIN pg_attribute a ON (a.attrelid, a.attnum) = (i.indrelid, i.indkey[0])
          WHERE i.indrelid = c.oid AND i.indisvalid AND i.indpred IS NULL
          AND pg_index_column_has_property(i.indexrelid, 1, 'orderable') IS NOT FALSE) AS indexed
FROM pg_class c, LATERAL (
    SELECT array_agg(a.attname::text) AS names, array_agg(CASE a.attgenerated WHEN '' THEN pg_get_expr(f.adbin, 0) END) AS defaults,
        array_agg(a.attname::text) FILTER (WHERE EXISTS (
            SELECT FROM pg_sequence s WHERE (s.seqincrement <> 1 OR s.seqcache > 1) AND s.seqrelid = ANY (ARRAY(
                SELECT refobjid FROM pg_depend WHERE classid = 'pg_attrdef'::regclass AND objid = f.oid UNION ALL
                SELECT objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND (refobjid, refobjsubid) = (c.oid, a.attnum)
        )))) AS counted_in_blocks
    FROM pg_attribute a LEFT JOIN pg_attrdef f ON (f.adrelid, f.adnum) = (a.attrelid, a.attnum)
    WHERE a.attrelid = c.oid AND (a.atthasdef OR a.attidentity <> '')) filled
WHERE c.oid = ANY ($1)";

/// A row of [`TRAITS`].
struct TableTraits {
    hides_rows: bool,
    is_granted: bool,
    key: Vec<String>,
    defaults: HashMap<String, Option<String>>,
    /// The columns whose sequence gives its numbers out in blocks.
    counted_in_blocks: Vec<String>,
    /// The columns with which an index begins.
    indexed: Vec<String>,
}

impl TableTraits {
    fn from_row(row: &Row) -> Result<Self, PostgresError> {
        let names: Vec<String> = column_value(row, 4, ACTION)?;
        let defaults: Vec<Option<String>> = column_value(row, 5, ACTION)?;
        Ok(Self {
            hides_rows: column_value(row, 1, ACTION)?,
            is_granted: column_value(row, 2, ACTION)?,
            key: column_value(row, 3, ACTION)?,
            defaults: names.into_iter().zip(defaults).collect(),
            counted_in_blocks: column_value(row, 6, ACTION)?,
            indexed: column_value(row, 7, ACTION)?,
        })
    }
}

/// Lists the selected tables. A partitioned table stands for its partitions.
pub(super) async fn list_selected_tables(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
    database: &str,
) -> Result<Vec<TableDescription>, PostgresError> {
    let selector = ChangeSelector::for_postgres(config);
    let matched = MatchedRelations::read(control, &selector).await?.tables;
    let published = PublishedTable::read(control, &config.publication).await?;
    let mut selected = HashMap::new();
    for facts in matched.iter().filter(|facts| facts.unlogged.is_none()) {
        let mut ancestors = facts.ancestors.iter();
        let is_child = ancestors.any(|parent| selector.table_role(&parent.schema, &parent.name).is_some());
        let Some(selection) = selector
            .table_role(&facts.name.schema, &facts.name.name)
            .filter(|_| !is_child)
        else {
            continue;
        };
        let children = matched.iter().filter(|child| child.ancestors.contains(&facts.name));
        let family = TableHierarchy {
            parent: facts,
            children: children.collect(),
        };
        selected.insert(facts.oid, (family, selection));
    }
    let ids = Vec::from_iter(selected.keys().copied());
    let mut columns = query_columns(control, &ids).await?;
    let mut tables = Vec::new();
    for row in control.query_rows(ACTION, TRAITS, &[&ids]).await? {
        let id: u32 = column_value(&row, 0, ACTION)?;
        if let Some((family, selection)) = selected.get(&id) {
            let (columns, traits) = (columns.remove(&id).unwrap_or_default(), TableTraits::from_row(&row)?);
            tables.push(describe_table(
                database, family, *selection, &published, columns, &traits,
            ));
        }
    }
    Ok(tables)
}

/// A table with its partitions or child tables.
struct TableHierarchy<'a> {
    parent: &'a TableFacts,
    children: Vec<&'a TableFacts>,
}

impl TableHierarchy<'_> {
    fn unreadable_reason(&self, published: &PublishedTables) -> Option<Diagnosis> {
        let is_limited = |child: &&TableFacts| {
            published.get(&child.name).is_some_and(|published| {
                let mut columns = child.columns.iter().filter(|name| !child.generated.contains(name));
                published.row_filter.is_some() || columns.any(|name| published.omits_column(name))
            })
        };
        if !self.parent.partitioned && !self.children.is_empty() {
            Some(
                diagnosis!("other tables inherit from it, and its primary key does not cover them")
                    .with_remedy("select the child tables instead"),
            )
        } else if self.children.iter().any(is_limited) {
            Some(
                diagnosis!("the publication filters its partitions")
                    .with_remedy("set publish_via_partition_root = true"),
            )
        } else {
            None
        }
    }
}

fn describe_table(
    database: &str,
    family: &TableHierarchy<'_>,
    selection: SelectedAs,
    published: &PublishedTables,
    LoggedColumns { mut columns, serial }: LoggedColumns,
    traits: &TableTraits,
) -> TableDescription {
    let name = &family.parent.name;
    let own = published.get(name);
    columns.retain(|column| !own.is_some_and(|own| own.omits_column(&column.name)));
    let mut table = Table {
        database: database.to_owned(),
        schema: name.schema.clone(),
        name: name.name.clone(),
        keyed: columns.iter().any(|column| column.is_key),
        id_restarts: false,
        id_generation: None,
        name_case: NameCase::Sensitive,
        columns: (columns.iter())
            .map(|column| Column {
                name: column.name.clone(),
                kind: column_kind(column.type_id),
                declared: declared_type(column.type_id, column.type_modifier.unwrap_or(-1)),
                key: column.is_key,
            })
            .collect(),
    };
    let mut obstacle = family.unreadable_reason(published);
    let mut key = Vec::new();
    for column in &traits.key {
        match table.column_index(column) {
            Some(at) => key.push(at),
            None => {
                obstacle = Some(
                    diagnosis!("the log lacks a column of its primary key")
                        .with_remedy("add that column to the publication"),
                );
            }
        }
    }
    // The cleanup needs a key also without a replica identity.
    if !table.keyed && selection == SelectedAs::Outbox {
        key.iter().for_each(|at| table.columns[*at].key = true);
        table.keyed = !key.is_empty();
    }
    let stored = columns.iter().zip(&table.columns).map(|(found, column)| CatalogColumn {
        quoted: quote_identifier(&column.name),
        selected: quote_identifier(&column.name),
        is_string: [Type::TEXT.oid(), Type::VARCHAR.oid()].contains(&found.type_id),
        is_widened: false,
        follows_updates: false,
        is_indexed: traits.indexed.contains(&column.name),
        default: traits.defaults.get(&column.name).cloned().flatten(),
        usable_as: match column.kind {
            ColumnKind::Json => ColumnUse::Nothing,
            ColumnKind::Integer if serial.as_ref() == Some(&column.name) => ColumnUse::Counter {
                is_in_blocks: traits.counted_in_blocks.contains(&column.name),
            },
            _ if found.type_id == DATE => ColumnUse::Date,
            _ if found.type_id == TIMESTAMP => ColumnUse::LocalTime,
            _ if found.type_id == TIMESTAMPTZ => ColumnUse::Time,
            _ => ColumnUse::Order,
        },
    });
    TableDescription {
        dialect: SqlDialect::Postgres,
        name: name.to_string().into(),
        id: Some(family.parent.oid),
        quoted: name.quoted(),
        partitions: family.children.iter().map(|child| child.name.to_string()).collect(),
        selection,
        columns: stored.collect(),
        table: Arc::new(table),
        key,
        // The catalog lists all columns, so a query for a forbidden one fails.
        hides_columns: false,
        hides_rows: traits.hides_rows,
        is_readable: traits.is_granted && !traits.hides_rows,
        published: own.and_then(|own| own.row_filter.clone()),
        obstacle,
    }
}
