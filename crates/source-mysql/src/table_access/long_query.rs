//! Runs a query for as long as the server works on it.

use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::transport::ReadActivity;
use tailpost_source::DatabaseError;
use tailpost_source::progress::lost_answer::{MUTE_AFTER, RequestState, wait_until_answer_is_lost};
use tailpost_table_access::QueryRow;
use tokio::time::Instant;

use super::{MysqlTableConnection, READ};
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::MysqlServerInfo;
use crate::error::MysqlError;

/// The states in which MySQL and MariaDB wait for the client.
const SENDING: [&str; 2] = ["Sending to client", "Writing to net"];

impl MysqlTableConnection {
    pub(super) async fn read_rows_unless_mute(
        &mut self,
        statement: &str,
        take: &mut (dyn FnMut(QueryRow) + Send),
    ) -> Result<(), MysqlError> {
        let (activity, deadline) = (self.client.read_activity(), Instant::now() + self.lock_timeout);
        // A long wait for a lock consists of short ones, because MySQL would go on waiting for a process that was killed.
        let reading = async {
            loop {
                match self
                    .client
                    .for_each_row(READ, statement, take)
                    .await
                    .map_err(MysqlError::from)
                {
                    // The server locks a table before it sends its rows, and keeps the transaction. Its error is no progress.
                    Err(error) if error.fault().is_lock_timeout && Instant::now() < deadline => {
                        activity.has_read_since_last_call();
                    }
                    read => return read,
                }
            }
        };
        let look = || look_at_request(&self.endpoint, &self.facts, &activity, statement);
        tokio::select! {
            biased; // an answer counts, even if it comes late
            read = reading => read,
            () = wait_until_answer_is_lost(MUTE_AFTER, look) => Err(MysqlClientError::Silent { silence: MUTE_AFTER }.into()),
        }
    }
}

/// Finds the statement by its text, because a proxy hides the connection's id. A proxy may also lead to another server.
async fn look_at_request(
    endpoint: &MysqlEndpoint,
    server: &MysqlServerInfo,
    activity: &ReadActivity,
    statement: &str,
) -> Result<RequestState, MysqlError> {
    if activity.has_read_since_last_call() {
        return Ok(RequestState::Advances);
    }
    let mut second = endpoint.connect().await?;
    let is_other_server = MysqlServerInfo::query(&mut second).await?.identity != server.identity;
    let sessions = second.query_as_maps(READ, "SHOW PROCESSLIST").await?;
    second.close().await;
    if is_other_server {
        return Ok(RequestState::Waits);
    }
    let states = sessions
        .iter()
        .filter(|session| session.get("info").is_some_and(|shown| is_shown_as(statement, shown)))
        .map(|session| session.get("state").map_or("", String::as_str))
        .filter(|state| !SENDING.contains(state));
    Ok(RequestState::from_lock_waits(states.map(|state| {
        state.starts_with("Waiting for") || state.ends_with(" lock")
    })))
}

/// The process list shows only a statement's beginning, and can garble the characters outside ASCII.
fn is_shown_as(statement: &str, shown: &str) -> bool {
    let pairs = statement.trim_start().chars().zip(shown.trim_start().chars());
    !shown.is_empty()
        && pairs
            .take_while(|(own, _)| own.is_ascii())
            .all(|(own, other)| own == other)
}
