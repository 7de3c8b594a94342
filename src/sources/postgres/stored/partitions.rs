//! Finds, detaches and drops the old partitions of an outbox table.

use super::super::control::{column, first, quote_literal};
use super::super::error::PostgresError;
use super::super::publication::Survey;
use super::super::relation::RelationName;
use super::PostgresTables;
use crate::sources::SourceError;
use crate::sources::select::Selector;
use crate::sources::stored::{StoredTable, TableError, TimeRange};

const ACTION: &str = "list the partitions of an outbox table";

/// For a partitioned table: whether its only key is the range of the column `$2`, whether it has a default partition,
/// whether our role owns it, and the type of that column.
const PARTITIONING: &str = "
SELECT p.partstrat = 'r' AND p.partnatts = 1 AND p.partattrs[0] = a.attnum, p.partdefid <> 0,
       pg_has_role(c.relowner, 'USAGE'), format_type(a.atttypid, NULL)
FROM pg_partitioned_table p JOIN pg_class c ON c.oid = p.partrelid
     JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = $2
WHERE c.oid = $1::text::regclass";

/// A partition whose rows are all old enough.
#[derive(Debug)]
pub(in crate::sources) struct OldPartition {
    name: RelationName,
    /// Whether an earlier attempt to detach the partition was interrupted.
    is_half_detached: bool,
}

impl OldPartition {
    pub(in crate::sources) fn name(&self) -> String {
        self.name.to_string()
    }
}

impl PostgresTables {
    /// Whether every selected table is in the publication, with all its rows in the log.
    pub(in crate::sources) async fn is_all_published(&self) -> Result<bool, PostgresError> {
        let config = &self.starter.config;
        let selector = Selector::of_postgres(config);
        let survey = Survey::read(&self.control, config, &selector).await?;
        Ok(survey.misfit().is_none() && !survey.needs_adoption())
    }

    /// The partitions that end within `old`; `None` if the table is not partitioned.
    pub(in crate::sources) async fn old_partitions(
        &self,
        table: &StoredTable,
        time_column: usize,
        old: TimeRange,
    ) -> Result<Option<Vec<OldPartition>>, SourceError> {
        let Some(key_type) = self.key_type(table, time_column).await? else {
            return Ok(None);
        };
        let end = "substring(pg_get_expr(c.relpartbound, c.oid) FROM ' TO \\(''?([^'')]+)''?\\)$')";
        let end = format!("nullif({end}, 'MAXVALUE')::{key_type}");
        let statement = format!(
            "SELECT n.nspname, c.relname, i.inhdetachpending FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid \
             JOIN pg_namespace n ON n.oid = c.relnamespace \
             WHERE CASE WHEN i.inhparent = {}::regclass AND c.oid = i.inhrelid THEN {} END ORDER BY 3 DESC, 1, 2",
            quote_literal(&table.quoted),
            old.condition(&end, table.kind(time_column)),
        );
        let mut partitions = Vec::new();
        self.each_row(&statement, &mut |cells| {
            let mut texts = cells
                .iter()
                .flatten()
                .map(|cell| String::from_utf8_lossy(cell).into_owned());
            if let (Some(schema), Some(name), Some(pending)) = (texts.next(), texts.next(), texts.next()) {
                partitions.push(OldPartition {
                    name: RelationName { schema, name },
                    is_half_detached: pending == "t",
                });
            }
        })
        .await?;
        Ok(Some(partitions))
    }

    /// The type of the partition key; `None` if the table is not partitioned. Fails if no partition may be dropped.
    async fn key_type(&self, table: &StoredTable, time_column: usize) -> Result<Option<String>, SourceError> {
        let name = &table.table.columns[time_column].name;
        let rows = self.control.rows(ACTION, PARTITIONING, &[&table.quoted, name]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let selector = Selector::of_postgres(&self.starter.config);
        let is_selected = |partition: &&String| {
            let name = partition.split_once('.');
            name.is_some_and(|(schema, name)| selector.table(schema, name).is_some())
        };
        let reason = if !first::<bool>(&rows, ACTION)? {
            format!("it is not partitioned by the range of `{name}`; name its partition key in `cleanup.column`")
        } else if column(row, 1, ACTION)? {
            "it has a default partition, so writers would have to wait for a detach; remove `drop_partitions`"
                .to_owned()
        } else if !column::<bool>(row, 2, ACTION)? {
            "the DSN's role does not own it; grant the owner's role to it, or remove `drop_partitions`".to_owned()
        } else if table.published.is_some() {
            "the publication leaves out some of its rows; remove `drop_partitions`".to_owned()
        } else if let Some(partition) = table.partitions.iter().find(is_selected) {
            format!(
                "the source also selects `{partition}`, and would publish it again once it is detached; select only the parent"
            )
        } else {
            return Ok(Some(column(row, 3, ACTION)?));
        };
        let table = table.name.to_string();
        Err(TableError::Partitions { table, reason }.into())
    }

    /// Takes a partition out of its table. This waits for open transactions, and no writer waits for it.
    pub(in crate::sources) async fn detach(
        &self,
        table: &StoredTable,
        partition: &OldPartition,
    ) -> Result<(), PostgresError> {
        let how = if partition.is_half_detached {
            "FINALIZE"
        } else {
            "CONCURRENTLY"
        };
        let statement = format!(
            "ALTER TABLE {} DETACH PARTITION {} {how}",
            table.quoted,
            partition.name.quoted()
        );
        self.control.execute("detach an old partition", &statement).await
    }

    pub(in crate::sources) async fn drop_detached(&self, partition: &OldPartition) -> Result<(), PostgresError> {
        let statement = format!("DROP TABLE {}", partition.name.quoted());
        self.control.execute("drop a detached partition", &statement).await
    }
}
