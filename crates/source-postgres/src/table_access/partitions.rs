//! Finds, detaches and drops the old partitions of an outbox table.

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use tailpost_core::report::{ACCOUNT, diagnosis};
use tailpost_core::row::ColumnKind;
use tailpost_source::select::ChangeSelector;
use tailpost_source::{SourceError, TableError, TimeRange};
use tailpost_table_access::{
    OldPartition, PartitionAttachment, Partitions, TableDescription, TimeColumn, time_range_condition,
};

use super::PostgresTableConnection;
use crate::connection::control::{column_value, first_cell, quote_literal};
use crate::connection::pooler;
use crate::pgoutput::relation::RelationName;

const ACTION: &str = "list the partitions of an outbox table";

/// For a partitioned table: whether its only key is the range of the column `$2`, whether it has a default partition,
/// whether our role owns it and its partitions, and the type of that column.
const PARTITIONING: &str = "
SELECT p.partstrat = 'r' AND p.partnatts = 1 AND p.partattrs[0] IS NOT DISTINCT FROM a.attnum, p.partdefid <> 0,
       (SELECT bool_and(pg_has_role(o.relowner, 'USAGE')) FROM pg_class o
        WHERE o.oid = c.oid OR o.oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid)),
       format_type(a.atttypid, NULL)
FROM pg_partitioned_table p JOIN pg_class c ON c.oid = p.partrelid
     LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = $2
WHERE c.oid = $1::text::regclass";

/// The earliest time that the server can still give a new row: `now()` is the start of the row's transaction.
const EARLIEST_NOW: &str = "
SELECT (extract(epoch FROM least(now(), min(xact_start))) * 1e6)::int8 FROM pg_stat_activity
WHERE datname = current_database() AND backend_type = 'client backend'";

/// The open transactions of other roles, whose start the server hides from a role without `pg_read_all_stats`.
const HIDDEN_TRANSACTIONS: &str = "
SELECT ARRAY(SELECT virtualtransaction FROM pg_locks JOIN pg_stat_activity USING (pid)
             WHERE locktype = 'virtualxid' AND datname = current_database() AND backend_type IS NULL AND usesysid IS NOT NULL)";

/// No zone is further behind UTC.
const WESTMOST: SignedDuration = SignedDuration::from_hours(12);

fn digest_query(partition: &OldPartition) -> String {
    format!(
        "SELECT concat(count(*), ' ', sum(xmin::text::int8)) FROM {}",
        partition.quoted
    )
}

/// The start of the comment by which a detached partition is found again. The partition's own name follows, so that a
/// table is spared if an operator has renamed it since.
fn detach_comment_prefix(table: &TableDescription) -> String {
    format!("tailpost drops this old partition of {}: ", table.name)
}

impl PostgresTableConnection {
    /// The type of the partition key; `None` if the table is not partitioned. Fails if no partition may be dropped.
    async fn query_partition_key_type(
        &self,
        table: &TableDescription,
        time: Option<&TimeColumn>,
    ) -> Result<Option<String>, SourceError> {
        let name = &time.map(|time| &table.table.columns[time.at].name);
        let rows = self
            .control
            .query_rows(ACTION, PARTITIONING, &[&table.quoted, name])
            .await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let selector = ChangeSelector::for_postgres(&self.starter.config);
        let is_selected = |partition: &&String| {
            let name = partition.split_once('.');
            name.is_some_and(|(schema, name)| selector.table_role(schema, name).is_some())
        };
        let reason = if !first_cell::<bool>(&rows, ACTION)? {
            diagnosis!("it is not partitioned by the range of its time column").with_remedy(
                "if its partition key is a time, name it in `cleanup.column`, and otherwise remove `drop_partitions`",
            )
        } else if column_value(row, 1, ACTION)? {
            diagnosis!("it has a default partition, so writers would have to wait for a detach")
                .with_remedy("remove `drop_partitions`")
        } else if !column_value::<bool>(row, 2, ACTION)? {
            let owners = "SELECT string_agg(DISTINCT relowner::regrole::text, ', ') FROM pg_partition_tree($1::text::regclass) \
                          JOIN pg_class c ON c.oid = relid WHERE NOT pg_has_role(relowner, 'USAGE')";
            let owners: String = first_cell(
                &self.control.query_rows(ACTION, owners, &[&table.quoted]).await?,
                ACTION,
            )?;
            diagnosis!("the DSN's role does not own it and all its partitions")
                .with_remedy(format!("remove `drop_partitions`, or run GRANT {owners} TO {ACCOUNT}"))
        } else if table.published.is_some() {
            diagnosis!("the publication leaves out some of its rows").with_remedy("remove `drop_partitions`")
        } else if let Some(partition) = table.partitions.iter().find(is_selected) {
            diagnosis!("the source also selects `{partition}`, and would publish it again once it is detached")
                .with_remedy("select only the parent")
        } else {
            return Ok(Some(column_value(row, 3, ACTION)?));
        };
        let table = table.name.to_string();
        Err(TableError::Partitions { table, reason }.into())
    }
}

#[async_trait]
impl Partitions for PostgresTableConnection {
    async fn list_old_partitions(
        &self,
        table: &TableDescription,
        time: Option<&TimeColumn>,
        until: Timestamp,
    ) -> Result<Option<Vec<OldPartition>>, SourceError> {
        let Some((key_type, time)) = self.query_partition_key_type(table, time).await?.zip(time) else {
            return Ok(None);
        };
        if table.column_kind(time.at) == ColumnKind::Integer && time.form.unit.is_none() {
            return Err(TableError::NoUnit {
                table: table.name.to_string(),
            }
            .into());
        }
        let now_us = first_cell(&self.control.query_rows(ACTION, EARLIEST_NOW, &[]).await?, ACTION)?;
        let until = until.min(Timestamp::from_microsecond(now_us).unwrap_or(until));
        let until = if table.lacks_time_zone(time) {
            until - WESTMOST
        } else {
            until
        };
        let is_old = time_range_condition(
            &TimeRange { since: None, until },
            "ends",
            table.column_kind(time.at),
            &time.form,
        );
        let parent = quote_literal(&table.quoted);
        let mark = quote_literal(&detach_comment_prefix(table));
        let end = "substring(pg_get_expr(c.relpartbound, c.oid) FROM ' TO \\(''?([^'')]+)''?\\)$')";
        let statement = format!(
            "WITH parts AS MATERIALIZED (SELECT c.oid, i.inhdetachpending, nullif({end}, 'MAXVALUE')::{key_type} AS ends \
               FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = {parent}::regclass), \
             marked AS (SELECT c.oid FROM pg_description JOIN pg_class c ON c.oid = objoid JOIN pg_namespace n ON n.oid = relnamespace \
               WHERE classoid = 'pg_class'::regclass AND description = concat({mark}, nspname, '.', relname)), \
             found AS (SELECT oid, inhdetachpending::text AS state FROM parts p WHERE ({is_old}) \
                 AND EXISTS (SELECT FROM parts later WHERE later.ends IS NULL OR later.ends > p.ends) \
                 AND (NOT inhdetachpending OR oid IN (TABLE marked)) \
               UNION ALL SELECT oid, 'detached' FROM marked JOIN pg_class USING (oid) WHERE NOT relispartition) \
             SELECT n.nspname, c.relname, state FROM found JOIN pg_class c USING (oid) \
             JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 3 DESC, 1, 2"
        );
        let mut partitions = Vec::new();
        self.query_rows(&statement, &mut |cells| {
            let mut texts = cells
                .iter()
                .flatten()
                .map(|cell| String::from_utf8_lossy(cell).into_owned());
            if let (Some(schema), Some(name), Some(pending)) = (texts.next(), texts.next(), texts.next()) {
                let name = RelationName { schema, name };
                partitions.push(OldPartition {
                    name: name.to_string(),
                    quoted: name.quoted(),
                    attachment: match &*pending {
                        "false" => PartitionAttachment::Attached,
                        "true" => PartitionAttachment::HalfDetached,
                        _ => PartitionAttachment::Detached,
                    },
                });
            }
        })
        .await?;
        Ok(Some(partitions))
    }

    async fn list_transactions_of_unknown_age(&self) -> Result<Vec<String>, SourceError> {
        Ok(first_cell(
            &self.control.query_rows(ACTION, HIDDEN_TRANSACTIONS, &[]).await?,
            ACTION,
        )?)
    }

    async fn detach_partition(
        &self,
        table: &TableDescription,
        partition: &mut OldPartition,
    ) -> Result<(), SourceError> {
        const ACTION: &str = "detach an old partition";
        let control = &self.control;
        let starter = &self.starter;
        let name = partition.quoted.clone();
        if control.is_behind_pooler() {
            pooler::check_session_not_shared(control, &starter.config.dsn, &starter.endpoint, &starter.tls).await?;
        }
        // With a foreign key, the server also locks the other table, whose writers would wait behind this statement.
        let sql = "SELECT EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND $1::text::regclass IN (conrelid, confrelid))";
        let has_foreign_key = first_cell(&control.query_rows(ACTION, sql, &[&name]).await?, ACTION)?;
        let timeout = if has_foreign_key { "100ms" } else { "10s" };
        let sql = "SELECT quote_nullable(obj_description($1::text::regclass, 'pg_class'))";
        let own_comment: String = first_cell(&control.query_rows(ACTION, sql, &[&name]).await?, ACTION)?;
        let prepare = format!(
            "SET lock_timeout = '{timeout}'; COMMENT ON TABLE {name} IS {}",
            quote_literal(&(detach_comment_prefix(table) + partition.name.as_str()))
        );
        control.execute(ACTION, &prepare).await?;
        let how = match std::mem::replace(&mut partition.attachment, PartitionAttachment::HalfDetached) {
            PartitionAttachment::Attached => "CONCURRENTLY",
            PartitionAttachment::HalfDetached | PartitionAttachment::Detached => "FINALIZE",
        };
        let detached = control
            .execute(
                ACTION,
                &format!("ALTER TABLE {} DETACH PARTITION {name} {how}", table.quoted),
            )
            .await;
        let sql =
            "SELECT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = $1::text::regclass AND NOT inhdetachpending)";
        if detached.is_err() && first_cell(&control.query_rows(ACTION, sql, &[&name]).await?, ACTION)? {
            // With the mark, the partition would be dropped after an operator has detached it.
            partition.attachment = PartitionAttachment::Attached;
            control
                .execute(ACTION, &format!("COMMENT ON TABLE {name} IS {own_comment}"))
                .await?;
        }
        control.disable_jit_and_timeouts().await?;
        Ok(detached.map(|()| partition.attachment = PartitionAttachment::Detached)?)
    }

    async fn query_partition_digest(&self, partition: &OldPartition) -> Result<String, SourceError> {
        let mut cell = None;
        self.query_rows(&digest_query(partition), &mut |mut cells| cell = cells.pop().flatten())
            .await?;
        Ok(String::from_utf8_lossy(&cell.unwrap_or_default()).into_owned())
    }

    async fn drop_detached_partition(&self, partition: &OldPartition, digest: &str) -> Result<(), SourceError> {
        let name = partition.quoted.clone();
        let query = digest_query(partition);
        let digest = quote_literal(digest);
        let block = format!(
            "BEGIN LOCK TABLE {name}; \
             IF (SELECT relispartition FROM pg_class WHERE oid = {}::regclass) THEN RAISE 'it was attached again'; END IF; \
             IF ({query}) <> {digest} THEN RAISE 'its rows have changed since they were compared'; END IF; \
             DROP TABLE {name}; END",
            quote_literal(&name)
        );
        self.control
            .execute(super::READ, &self.begin_sql("ISOLATION LEVEL READ COMMITTED"))
            .await?;
        let action = "drop a detached partition";
        let statements = format!("SET LOCAL lock_timeout = '100ms'; DO {}", quote_literal(&block));
        let dropped = self.control.for_each_row(action, &statements, &mut drop).await;
        // After an error, COMMIT rolls back.
        self.control.execute(action, "COMMIT").await?;
        Ok(dropped.map(drop)?)
    }
}
