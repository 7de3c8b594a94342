//! Reads the current end of the server's log, for commands in which an operator names a position.

use std::sync::Arc;

use crate::config;
use crate::model::position::PostgresPosition;

use super::choice::ServerChoice;
use super::error::PostgresError;

/// The end of the flushed log of the server that the pipeline would read.
///
/// # Errors
/// No usable server can be reached.
pub(crate) async fn log_end(config: &config::Postgres) -> Result<PostgresPosition, PostgresError> {
    let config = Arc::new(config.clone());
    let (reached, _) = ServerChoice::new(&config)?.next().await?;
    let server = reached.starter.server;
    Ok(PostgresPosition {
        system_identifier: server.system_identifier,
        timeline: server.timeline,
        base: server.log_end,
        partial: None,
        last_event_end: server.log_end,
    })
}
