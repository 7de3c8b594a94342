//! Asks the server about the work of another connection. Each user may see its own connections.

use super::{SqlConnection, SqlDialect};
use crate::SourceError;
use crate::backfill::long_query::QUIET;

impl dyn SqlConnection {
    /// A pooler may use another server process for each transaction.
    pub(crate) async fn query_session_id(&mut self) -> Result<u64, SourceError> {
        let statement = match self.dialect() {
            SqlDialect::Postgres => "SELECT pg_backend_pid()",
            SqlDialect::Mysql => "SELECT CONNECTION_ID()",
        };
        let mut cell = None;
        self.for_each_row(statement, &mut |mut cells| cell = cells.pop().flatten())
            .await?;
        Ok(cell
            .and_then(|id| String::from_utf8_lossy(&id).parse().ok())
            .unwrap_or(0))
    }

    /// Whether that connection has just begun or ended a query, or runs one that waits neither for a lock nor for the network.
    pub(crate) async fn is_session_working(&mut self, id: u64) -> Result<bool, SourceError> {
        let recent = QUIET.as_secs() / 2;
        let statement = match self.dialect() {
            SqlDialect::Postgres => format!(
                "SELECT 1 FROM pg_stat_activity WHERE pid = {id} AND (state_change > now() - interval '{recent} s' \
                 OR state = 'active' AND coalesce(wait_event_type, '') NOT IN ('Lock', 'Client'))"
            ),
            SqlDialect::Mysql => format!(
                "SELECT 1 FROM information_schema.PROCESSLIST WHERE id = {id} AND (time < {recent} OR command = 'Query' \
                 AND state NOT LIKE 'Waiting for%' AND state NOT IN ('Sending to client', 'Writing to net'))"
            ),
        };
        let mut is_working = false;
        self.for_each_row(&statement, &mut |_| is_working = true).await?;
        Ok(is_working)
    }
}
