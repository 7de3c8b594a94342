//! Reads the current end of the server's log, for commands in which an operator names a position.

use std::sync::Arc;

use crate::config;
use crate::model::position::PostgresPosition;
use crate::sources::postgres::connection::server_choice::ServerChoice;
use crate::sources::postgres::error::PostgresError;

/// The end of the flushed log of the server that the pipeline would read.
///
/// # Errors
/// No usable server can be reached.
pub(crate) async fn query_log_end(config: &config::Postgres) -> Result<PostgresPosition, PostgresError> {
    let config = Arc::new(config.clone());
    let (reached, _) = ServerChoice::new(&config)?.connect_to_next().await?;
    let server = reached.starter.server;
    Ok(PostgresPosition {
        last_event_end: server.log_end,
        ..PostgresPosition::at_lsn(server.system_identifier, server.timeline, server.log_end)
    })
}
