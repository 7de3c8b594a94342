//! Reads a publication, and the tables that could be in it, from the server's catalog.

use std::collections::{HashMap, HashSet};

use tailpost_config::NamePattern;
use tailpost_core::row::NameCase;
use tailpost_source::select::ChangeSelector;

use super::journal::AdoptionJournal;
use crate::connection::control::{ControlConnection, column_value, first_cell};
use crate::error::PostgresError;
use crate::lock_free_sql::{expression_sql, published_tables_sql};
use crate::pgoutput::relation::RelationName;

/// From this version on a publication can leave out rows and columns, and have the tables of a schema.
pub(crate) const PARTS_OF_TABLES: u32 = 150_000;
/// From this version on a publication can have stored generated columns.
pub(crate) const GENERATED_COLUMNS: u32 = 180_000;

/// The wording for an unlogged table in messages.
pub(super) const UNLOGGED: &str = "an unlogged table";

/// A publication's settings from `pg_publication`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublicationFacts {
    pub(super) all_tables: bool,
    /// The schemas whose tables are all published, including future tables.
    pub(super) schemas: Vec<String>,
    pub(super) inserts: bool,
    pub(super) updates: bool,
    pub(super) deletes: bool,
    pub(super) truncates: bool,
    /// Whether a partition's rows come under the name of the partitioned table.
    pub(super) via_root: bool,
    /// How many transactions ago the publication was created or last altered.
    pub(super) age: i32,
    pub(super) owner: String,
    /// Whether the server is a primary, and the publication has the form that tailpost creates.
    pub(super) has_own_form: bool,
    /// Whether tailpost may alter the publication: it has that form, and our role owns it.
    pub(crate) is_ours: bool,
    pub(super) journal: AdoptionJournal,
    /// Whether the server refuses updates, because a replica identity has a stored generated column that is not published.
    /// A publication from before PostgreSQL 18 has this fault after the upgrade.
    pub(super) lacks_generated: bool,
}

impl PublicationFacts {
    pub(crate) async fn read(control: &ControlConnection, name: &str) -> Result<Option<Self>, PostgresError> {
        const ACTION: &str = "read the publication";
        let schemas = if control.version() >= PARTS_OF_TABLES {
            "ARRAY(SELECT n.nspname::text FROM pg_publication_namespace s JOIN pg_namespace n ON n.oid = s.pnnspid \
                 WHERE s.pnpubid = p.oid)"
        } else {
            "'{}'::text[]"
        };
        let lacks_generated = if control.version() >= GENERATED_COLUMNS {
            &format!(
                "(pubupdate OR pubdelete) AND pubgencols = 'n' AND EXISTS (SELECT FROM {} t \
                 JOIN pg_class c ON c.oid = t.relid JOIN pg_attribute a ON a.attrelid = c.oid WHERE attgenerated = 's' \
                 AND attnum <> ALL (t.attrs) AND (relreplident = 'f' OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid \
                 AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END \
                 AND indimmediate AND attnum = ANY (indkey::int2[]))))",
                published_tables_sql(control.version(), "$1")
            )
        } else {
            "false"
        };
        let sql = format!(
            "SELECT puballtables, pubinsert, pubupdate, pubdelete, pubtruncate, pubviaroot, age(xmin), {schemas}, \
             NOT puballtables AND NOT pg_is_in_recovery() \
             AND cardinality({schemas}) = 0 \
             AND (pubviaroot OR NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid)), \
             coalesce(obj_description(p.oid, 'pg_publication'), ''), {lacks_generated}, \
             pg_get_userbyid(pubowner) = current_user, pg_get_userbyid(pubowner)::text FROM pg_publication p WHERE pubname = $1"
        );
        let rows = control.query_rows(ACTION, &sql, &[&name]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let has_own_form = column_value(row, 8, ACTION)?;
        Ok(Some(Self {
            all_tables: column_value(row, 0, ACTION)?,
            inserts: column_value(row, 1, ACTION)?,
            updates: column_value(row, 2, ACTION)?,
            deletes: column_value(row, 3, ACTION)?,
            truncates: column_value(row, 4, ACTION)?,
            via_root: column_value(row, 5, ACTION)?,
            age: column_value(row, 6, ACTION)?,
            schemas: column_value(row, 7, ACTION)?,
            has_own_form,
            is_ours: has_own_form && column_value(row, 11, ACTION)?,
            lacks_generated: column_value(row, 10, ACTION)?,
            owner: column_value(row, 12, ACTION)?,
            journal: AdoptionJournal::from_comment(column_value(row, 9, ACTION)?),
        }))
    }

    /// Each operation, as the option `publish` names it, and whether it is published.
    pub(super) fn publish_flags(&self) -> [(&'static str, bool); 4] {
        [
            ("insert", self.inserts),
            ("update", self.updates),
            ("delete", self.deletes),
            ("truncate", self.truncates),
        ]
    }

    /// Whether the publication automatically includes future tables in the pattern's schema.
    pub(super) fn includes_future_tables(&self, pattern: &NamePattern) -> bool {
        self.all_tables
            || self
                .schemas
                .iter()
                .any(|schema| pattern.matches_schema(NameCase::Sensitive, schema))
    }
}

/// The tables whose rows arrive under their own names.
pub(crate) type PublishedTables = HashMap<RelationName, PublishedTable>;

/// The row filter and column list of a published table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PublishedTable {
    /// The condition that a row must meet to be published.
    pub(crate) row_filter: Option<String>,
    /// The columns that arrive; `None` if the server has no column lists.
    pub(super) columns: Option<Vec<String>>,
}

impl PublishedTable {
    pub(crate) async fn read(control: &ControlConnection, publication: &str) -> Result<PublishedTables, PostgresError> {
        const ACTION: &str = "read the publication's tables";
        let sql = format!(
            "SELECT nspname::text, relname::text, CASE WHEN qual IS NOT NULL THEN {} END, CASE WHEN {} THEN \
             ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relid AND attnum = ANY (attrs) ORDER BY attnum) END \
             FROM {} t JOIN pg_class c ON c.oid = relid JOIN pg_namespace n ON n.oid = relnamespace",
            expression_sql("qual", "relid"),
            control.version() >= PARTS_OF_TABLES,
            published_tables_sql(control.version(), "$1")
        );
        let rows = control.query_rows(ACTION, &sql, &[&publication]).await?;
        rows.iter()
            .map(|row| {
                let name = RelationName {
                    schema: column_value(row, 0, ACTION)?,
                    name: column_value(row, 1, ACTION)?,
                };
                Ok((
                    name,
                    Self {
                        row_filter: column_value(row, 2, ACTION)?,
                        columns: column_value(row, 3, ACTION)?,
                    },
                ))
            })
            .collect()
    }

    pub(crate) fn omits_column(&self, column: &String) -> bool {
        self.columns.as_ref().is_some_and(|columns| !columns.contains(column))
    }
}

/// A relation that the pipeline may select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableFacts {
    pub(crate) oid: u32,
    /// The transaction that last altered the table.
    pub(super) version: u32,
    pub(crate) name: RelationName,
    pub(crate) partitioned: bool,
    pub(super) is_partition: bool,
    /// Whether other tables inherit from this table, or did until recently.
    pub(super) has_children: bool,
    /// The tables that this table is a partition of or inherits from, the nearest first.
    pub(crate) ancestors: Vec<RelationName>,
    /// Whether the table has a replica identity, which publishing UPDATE and DELETE requires.
    pub(super) identified: bool,
    /// Whether our role owns the table, and so may add it to a publication.
    pub(super) owned: bool,
    pub(super) owner: String,
    /// The kind of relation, such as "a view", if its rows never appear in the log.
    pub(crate) unlogged: Option<String>,
    pub(crate) columns: Vec<String>,
    /// The generated columns that this server never publishes.
    pub(crate) generated: Vec<String>,
    pub(super) has_generated_column: bool,
    /// The columns of type `oid`, or of a domain over it such as `lo`.
    pub(super) large_objects: Vec<String>,
}

impl TableFacts {
    /// The name by which the pipeline selects this table: its own, or that of the nearest ancestor that a pattern
    /// matches.
    pub(super) fn selected_own_or_ancestor_name(&self, selector: &ChangeSelector) -> Option<&RelationName> {
        [&self.name]
            .into_iter()
            .chain(&self.ancestors)
            .find(|name| is_selected_by_name(selector, name))
    }
}

fn is_selected_by_name(selector: &ChangeSelector, table: &RelationName) -> bool {
    selector.table_role(&table.schema, &table.name).is_some()
}

/// The relations that a pattern matches, with their partitions and children.
#[derive(Debug, Default)]
pub(crate) struct MatchedRelations {
    pub(crate) tables: Vec<TableFacts>,
    /// The names of the database's tables, as `schema.table`. Empty unless a table's name in the file matches nothing.
    pub(super) all_names: Vec<String>,
}

impl MatchedRelations {
    pub(crate) async fn read(control: &ControlConnection, selector: &ChangeSelector) -> Result<Self, PostgresError> {
        const ACTION: &str = "list the tables of the database";
        if !selector.selects_any_table() {
            return Ok(Self::default());
        }
        // PostgreSQL 18 can publish stored generated columns. It refuses an UPDATE if the identity has any other generated one.
        let (unpublished, full_is_whole) = if control.version() >= GENERATED_COLUMNS {
            ("attgenerated = 'v'", "cardinality(g.names) = 0")
        } else {
            ("attgenerated <> ''", "true")
        };
        // A replica identity is FULL, a chosen index, or by default the primary key. A DEFERRABLE key does not count.
        let sql = format!(
            "WITH RECURSIVE wanted(oid) AS (SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
               WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'pg_toast') \
               AND EXISTS (SELECT FROM unnest($1::text[], $2::text[]) p(s, t) WHERE n.nspname LIKE p.s AND c.relname LIKE p.t) \
               UNION SELECT i.inhrelid FROM pg_inherits i JOIN wanted ON i.inhparent = wanted.oid) \
             SELECT n.nspname::text, c.relname::text, c.relkind = 'p', \
               c.relreplident = 'f' AND {full_is_whole} OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid \
                 AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident ELSE false END \
                 AND i.indimmediate AND i.indisvalid AND NOT i.indkey::int2[] && g.numbers), \
               pg_has_role(c.relowner, 'USAGE'), \
               CASE WHEN c.relkind = 'v' THEN 'a view' WHEN c.relkind = 'm' THEN 'a materialized view' \
                 WHEN c.relkind = 'f' THEN 'a foreign table' WHEN c.relpersistence = 'u' THEN '{UNLOGGED}' END, \
               coalesce(above.schemas, '{{}}'), coalesce(above.names, '{{}}'), \
               c.oid, c.relispartition, c.relhassubclass AND c.relkind = 'r', g.names, \
               ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum), \
               ARRAY(SELECT attname::text FROM pg_attribute JOIN pg_type t ON t.oid = atttypid \
                 WHERE attrelid = c.oid AND attnum > 0 AND 'oid'::regtype IN (t.oid, t.typbasetype)), \
               pg_get_userbyid(c.relowner)::text, EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated = 's'), \
               c.xmin::text::oid \
             FROM wanted JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace, \
             LATERAL (SELECT coalesce(array_agg(attname::text), '{{}}') AS names, coalesce(array_agg(attnum), '{{}}') AS numbers \
               FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped AND {unpublished}) g, \
             LATERAL (WITH RECURSIVE line(oid, step) AS (SELECT c.oid, 0 UNION ALL \
                 SELECT i.inhparent, step + 1 FROM pg_inherits i JOIN line ON i.inhrelid = line.oid) \
               SELECT array_agg(an.nspname::text ORDER BY step, ac.oid) AS schemas, \
                 array_agg(ac.relname::text ORDER BY step, ac.oid) AS names \
               FROM line JOIN pg_class ac USING (oid) JOIN pg_namespace an ON an.oid = ac.relnamespace WHERE step > 0) above \
             WHERE c.relpersistence <> 't' ORDER BY 1, 2"
        );
        let (schemas, names): (Vec<_>, Vec<_>) =
            selector.table_patterns().map(NamePattern::to_sql_like_patterns).unzip();
        let mut tables = Vec::new();
        for row in &control.query_rows(ACTION, &sql, &[&schemas, &names]).await? {
            let schemas: Vec<String> = column_value(row, 6, ACTION)?;
            let names: Vec<String> = column_value(row, 7, ACTION)?;
            tables.push(TableFacts {
                name: RelationName {
                    schema: column_value(row, 0, ACTION)?,
                    name: column_value(row, 1, ACTION)?,
                },
                partitioned: column_value(row, 2, ACTION)?,
                identified: column_value(row, 3, ACTION)?,
                owned: column_value(row, 4, ACTION)?,
                unlogged: column_value(row, 5, ACTION)?,
                ancestors: schemas
                    .into_iter()
                    .zip(names)
                    .map(|(schema, name)| RelationName { schema, name })
                    .collect(),
                oid: column_value(row, 8, ACTION)?,
                is_partition: column_value(row, 9, ACTION)?,
                has_children: column_value(row, 10, ACTION)?,
                generated: column_value(row, 11, ACTION)?,
                columns: column_value(row, 12, ACTION)?,
                large_objects: column_value(row, 13, ACTION)?,
                owner: column_value(row, 14, ACTION)?,
                has_generated_column: column_value(row, 15, ACTION)?,
                version: column_value(row, 16, ACTION)?,
            });
        }
        tables.retain(|table| table.selected_own_or_ancestor_name(selector).is_some());
        let mut matched = Self {
            tables,
            all_names: Vec::new(),
        };
        if matched
            .unmatched_patterns(selector)
            .iter()
            .any(|(pattern, _)| pattern.is_literal())
        {
            let sql = "SELECT ARRAY(SELECT schemaname || '.' || tablename FROM pg_tables LIMIT 10000)";
            matched.all_names = first_cell(&control.query_rows(ACTION, sql, &[]).await?, ACTION)?;
        }
        Ok(matched)
    }

    /// The tables that the publication must have. A partition is left out if a selected ancestor covers it.
    pub(super) fn tables_to_publish(&self, selector: &ChangeSelector) -> Vec<&TableFacts> {
        let is_covered = |table: &TableFacts| {
            table.is_partition && table.ancestors.iter().any(|name| is_selected_by_name(selector, name))
        };
        self.tables
            .iter()
            .filter(|table| table.unlogged.is_none() && !is_covered(table))
            .collect()
    }

    /// The patterns that match no logged table. Each comes with a view or unlogged table that it does match, if there
    /// is one.
    pub(super) fn unmatched_patterns<'s>(
        &'s self,
        selector: &'s ChangeSelector,
    ) -> Vec<(&'s NamePattern, Option<&'s TableFacts>)> {
        let patterns = selector.table_patterns();
        let unmatched = patterns.filter_map(|pattern| {
            let named = self
                .tables
                .iter()
                .filter(|table| pattern.matches(&table.name.schema, &table.name.name));
            let (unlogged, logged): (Vec<_>, Vec<_>) = named.partition(|table| table.unlogged.is_some());
            logged.is_empty().then(|| (pattern, unlogged.first().copied()))
        });
        unmatched.collect()
    }

    /// The partitions of a table, at every level.
    pub(super) fn partitions<'s>(&'s self, of: &'s TableFacts) -> impl Iterator<Item = &'s TableFacts> {
        self.tables
            .iter()
            .filter(|table| table.is_partition && table.ancestors.contains(&of.name))
    }

    /// Whether the table's rows arrive under its partitions' names and the patterns select all those partitions, as
    /// `*.*` does.
    pub(super) fn is_published_via_partitions(
        &self,
        table: &TableFacts,
        published: &PublishedTables,
        selector: &ChangeSelector,
    ) -> bool {
        let mut parts = self
            .partitions(table)
            .filter(|part| published.contains_key(&part.name))
            .peekable();
        parts.peek().is_some() && parts.all(|part| is_selected_by_name(selector, &part.name))
    }

    /// The given tables and their leaf partitions that lack a replica identity. Publishing UPDATE and DELETE would make
    /// those statements fail there.
    pub(super) fn tables_without_replica_identity(&self, tables: &[&TableFacts]) -> Vec<&TableFacts> {
        let names: HashSet<_> = tables.iter().map(|table| &table.name).collect();
        let is_leaf = |table: &TableFacts| {
            table.is_partition && !table.partitioned && table.ancestors.iter().any(|name| names.contains(name))
        };
        let lacking = self
            .tables
            .iter()
            .filter(|table| !table.identified && table.unlogged.is_none());
        lacking
            .filter(|table| names.contains(&table.name) || is_leaf(table))
            .collect()
    }
}

/// A cheap summary that changes when a table, an index, a schema or a publication is created, renamed or dropped.
pub(crate) async fn query_catalog_fingerprint(control: &ControlConnection) -> Result<String, PostgresError> {
    const ACTION: &str = "check the system catalog for changed tables and publications";
    let schemas = if control.version() >= PARTS_OF_TABLES {
        "UNION ALL SELECT xmin FROM pg_publication_namespace"
    } else {
        ""
    };
    let sql = format!(
        "SELECT count(*) || ' ' || sum(xmin::text::bigint) FROM (SELECT xmin FROM pg_class WHERE relpersistence <> 't' \
         UNION ALL SELECT xmin FROM pg_namespace UNION ALL SELECT xmin FROM pg_inherits \
         UNION ALL SELECT xmin FROM pg_publication UNION ALL SELECT xmin FROM pg_publication_rel {schemas}) entries"
    );
    first_cell(&control.query_typed_rows(ACTION, &sql, &[]).await?, ACTION)
}
