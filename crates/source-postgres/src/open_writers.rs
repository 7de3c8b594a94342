//! Finds the open transactions that may have written events. The log shows their events only after the commit.

use std::time::Duration;

use tailpost_source::select::ChangeSelector;
use tokio::time::{Instant, sleep};

use super::PostgresError;
use super::connection::control::{ControlConnection, first_cell};

/// A busy database always has open transactions, and most of them end within this time.
const LONG_WAIT_THRESHOLD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits a moment for the transactions that write to these tables now. Returns the ids of those that stay open.
/// A logical message takes no lock, so with `reads_messages` every writer in the database counts.
pub(crate) async fn find_long_running_writer_xids(
    control: &ControlConnection,
    tables: &[u32],
    reads_messages: bool,
) -> Result<Vec<String>, PostgresError> {
    let deadline = Instant::now() + LONG_WAIT_THRESHOLD;
    let mut lasting = query_writer_xids(control, tables, reads_messages).await?;
    while !lasting.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let open = query_writer_xids(control, tables, reads_messages).await?;
        lasting.retain(|xid| open.contains(xid));
    }
    Ok(lasting)
}

/// Adds the OIDs of the tables that open transactions have created, and that may be selected. Their names are still hidden.
/// Without a wildcard, such a table counts only if its transaction may have renamed or dropped a `selected` table.
pub(crate) async fn query_possibly_selected_oids(
    control: &ControlConnection,
    selected: Vec<u32>,
    selector: &ChangeSelector,
) -> Result<Vec<u32>, PostgresError> {
    const ACTION: &str = "list the tables that open transactions have created";
    let has_wildcard = selector
        .table_patterns()
        .any(|pattern| !pattern.is_literal() || !pattern.as_str().contains('.'));
    let sql = "WITH locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) \
         SELECT $1::oid[] || ARRAY(SELECT relation FROM locks WHERE NOT EXISTS (SELECT FROM pg_class WHERE oid = relation) \
         AND ($2 OR virtualtransaction IN (SELECT virtualtransaction FROM locks WHERE relation = ANY($1::oid[]))))";
    first_cell(
        &control.query_rows(ACTION, sql, &[&selected, &has_wildcard]).await?,
        ACTION,
    )
}

/// The ids of the open transactions that may have written to the tables or their partitions, or a message.
pub(crate) async fn query_writer_xids(
    control: &ControlConnection,
    tables: &[u32],
    with_messages: bool,
) -> Result<Vec<String>, PostgresError> {
    const ACTION: &str = "list the transactions that write to a table";
    let sql = "WITH RECURSIVE locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE granted), \
         tree(oid) AS (SELECT unnest($1::oid[]) UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid) \
         SELECT ARRAY(SELECT x.transactionid::text FROM locks r JOIN locks x USING (virtualtransaction) \
         WHERE r.relation IN (SELECT oid FROM tree) AND r.mode = 'RowExclusiveLock' \
         AND r.database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
         AND x.locktype = 'transactionid' AND x.mode = 'ExclusiveLock' \
         UNION SELECT backend_xid::text FROM pg_stat_activity WHERE $2 AND datname = current_database() \
         AND backend_xid IS NOT NULL AND usesysid IS NOT NULL \
         UNION SELECT transaction::text FROM pg_prepared_xacts WHERE $2 AND database = current_database())";
    first_cell(
        &control.query_rows(ACTION, sql, &[&tables, &with_messages]).await?,
        ACTION,
    )
}
