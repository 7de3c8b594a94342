//! The sizes of the outbox tables, for the metrics.

use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::tls;
use tailpost_config as config;
use tailpost_config::NamePattern;
use tailpost_core::event::SelectedAs;
use tailpost_facts::OutboxSize;
use tailpost_source::select::ChangeSelector;

use crate::connection::control::{ControlConnection, column_value};
use crate::error::PostgresError;

const ACTION: &str = "read the sizes of the outbox tables";

/// The query for outbox sizes, including partitions and child tables. A standby has no live row counts, so it uses the
/// planner's estimate. The size of a locked table is an estimate too, because to measure it would wait for the lock.
const SIZES: &str = "
WITH RECURSIVE family(schema, name, member) AS (
    SELECT n.nspname::text, c.relname::text, c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition
      AND EXISTS (SELECT FROM unnest($1::text[], $2::text[]) p(schema, name) WHERE n.nspname LIKE p.schema AND c.relname LIKE p.name)
    UNION SELECT f.schema, f.name, i.inhrelid FROM family f JOIN pg_inherits i ON i.inhparent = f.member
)
SELECT f.schema, f.name,
       sum(CASE WHEN pg_is_in_recovery() THEN greatest(c.reltuples, 0)::int8 ELSE pg_stat_get_live_tuples(c.oid) END)::int8,
       coalesce(sum(CASE WHEN c.oid IN (SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock')
           THEN c.relpages * current_setting('block_size')::int8 ELSE pg_total_relation_size(c.oid) END), 0)::int8
FROM family f JOIN pg_class c ON c.oid = f.member AND c.relkind = 'r' GROUP BY 1, 2 ORDER BY 1, 2";

/// Reads the outbox sizes over a new connection to the first reachable server of the DSN.
pub(crate) async fn fetch_outbox_sizes(
    config: &config::PostgresSourceConfig,
) -> Result<Vec<OutboxSize>, PostgresError> {
    let tls = tls::client_config(&config.dsn.ssl, tls::LIBPQ)?;
    let mut last = PostgresError::Client(PostgresClientError::Closed);
    for endpoint in PostgresEndpoint::list_from_dsn(&config.dsn) {
        match ControlConnection::connect(&config.dsn, &endpoint, &tls).await {
            Ok(control) => return query_outbox_sizes(&control, config).await,
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn query_outbox_sizes(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
) -> Result<Vec<OutboxSize>, PostgresError> {
    // A migration may begin during the query.
    // The setting is local, because a pooler may give this connection to the application next.
    control
        .execute(ACTION, "BEGIN READ ONLY; SET LOCAL lock_timeout = '100ms'")
        .await?;
    let (schemas, names): (Vec<String>, Vec<String>) = config
        .outbox
        .tables
        .iter()
        .map(NamePattern::to_sql_like_patterns)
        .unzip();
    let selector = ChangeSelector::for_postgres(config);
    let mut sizes = Vec::new();
    for row in control.query_rows(ACTION, SIZES, &[&schemas, &names]).await? {
        let (schema, name): (String, String) = (column_value(&row, 0, ACTION)?, column_value(&row, 1, ACTION)?);
        let count = |index| column_value::<i64>(&row, index, ACTION).map(|count| u64::try_from(count).unwrap_or(0));
        if selector.table_role(&schema, &name) == Some(SelectedAs::Outbox) {
            sizes.push(OutboxSize {
                table: format!("{schema}.{name}"),
                rows: count(2)?,
                bytes: count(3)?,
            });
        }
    }
    control.execute(ACTION, "COMMIT").await?;
    Ok(sizes)
}
