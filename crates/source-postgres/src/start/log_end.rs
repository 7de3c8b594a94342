//! Reads the bounds of the log that a pipeline can read, for commands in which an operator names a position.

use std::sync::Arc;

use tailpost_config as config;
use tailpost_core::position::{Lsn, PostgresPosition};

use crate::connection::server_choice::UsableServerSearch;
use crate::error::PostgresError;

pub(crate) struct ReadableLog {
    /// The slot's position; `None` if the slot is missing or has lost its log.
    pub(crate) start: Option<Lsn>,
    /// The end of the flushed log.
    pub(crate) end: PostgresPosition,
}

/// Asks the server that the pipeline would read.
///
/// # Errors
/// No usable server can be reached.
pub(crate) async fn query_readable_lsn_range(
    config: &config::PostgresSourceConfig,
) -> Result<ReadableLog, PostgresError> {
    let config = Arc::new(config.clone());
    let (reached, _) = UsableServerSearch::new(&config)?.connect_to_next().await?;
    let server = reached.starter.server;
    let slot = reached.slot.filter(|slot| slot.invalidation_cause().is_none());
    Ok(ReadableLog {
        start: slot.and_then(|slot| slot.confirmed),
        end: PostgresPosition {
            last_event_end: server.log_end,
            ..PostgresPosition::at_lsn(server.system_identifier, server.timeline, server.log_end)
        },
    })
}
