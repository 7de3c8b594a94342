//! Decodes a slot's log on a temporary copy of the slot, which leaves the slot itself as it is.

use std::time::Duration;

use bytes::Bytes;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::backend::PostgresTextRow;
use tailpost_config as config;
use tailpost_core::position::{Landmark, Lsn};
use tailpost_table_access::bytea;
use tokio::time::timeout;

use super::same_log_check::{SameLogCheck, SameLogStatus, landmark_of_message};
use crate::connection::client::ReplicationClient;
use crate::connection::control::{quote_identifier, quote_literal};
use crate::error::PostgresError;
use crate::pgoutput::{PgoutputMessage, decode};

const TRIAL_TIME: Duration = Duration::from_secs(10);

/// Runs the query that `select` makes of a table of changes, whose column `data` has pgoutput's messages. The changes
/// begin at `from` or at the slot's position. `limits` are the SQL values for the last LSN and the number of changes.
/// The server drops the copy after an error or a disconnect.
pub(crate) async fn decode_from_slot_copy(
    client: &mut ReplicationClient,
    config: &config::PostgresSourceConfig,
    from: Lsn,
    limits: &str,
    select: impl FnOnce(&str) -> String,
) -> Result<Vec<PostgresTextRow>, PostgresError> {
    const COPY: &str = "('tailpost_check_' || pg_backend_pid())::name";
    let changes = format!(
        "pg_logical_slot_peek_binary_changes({COPY}, {limits}, 'proto_version', '1', 'publication_names', {}, \
         'messages', 'true')",
        quote_literal(&quote_identifier(&config.publication))
    );
    let statements = format!(
        "SET statement_timeout = {}; SELECT FROM pg_copy_logical_replication_slot({}, {COPY}, true); \
         SELECT FROM (SELECT pg_replication_slot_advance(slot_name, '{from}') FROM pg_replication_slots \
         WHERE slot_name = {COPY} AND confirmed_flush_lsn < '{from}') AS advanced; {}; \
         SELECT FROM pg_drop_replication_slot({COPY})",
        TRIAL_TIME.as_millis(),
        quote_literal(&config.slot),
        select(&changes),
    );
    let rows = timeout(TRIAL_TIME * 2, client.query(&statements)).await;
    let mut rows = rows.unwrap_or(Err(PostgresError::Silent { silence: TRIAL_TIME }))?;
    rows.retain(|row| !row.is_empty());
    Ok(rows)
}

/// Makes the comparison that a stream would make.
///
/// # Errors
/// [`PostgresError::OtherLog`] if the log is another one. Any other error means that the log could not be compared.
pub(crate) async fn verify_same_log(
    client: &mut ReplicationClient,
    config: &config::PostgresSourceConfig,
    mut same_log_check: SameLogCheck,
) -> Result<(), PostgresError> {
    let start = same_log_check.required_stream_start_lsn();
    let end = same_log_check.lsn_needed_to_decide();
    // The start of each transaction that is not empty, and each message outside a transaction. A replication origin is no
    // change. With SQL_ASCII the server converts no text, as in the stream.
    let landmarks = |changes: &str| {
        format!(
            "SET LOCAL client_encoding = 'SQL_ASCII'; \
             SELECT data FROM (SELECT data, lead(get_byte(data, 0)) OVER () AS next FROM {changes} \
             WHERE get_byte(data, 0) <> ascii('O')) AS changes \
             WHERE get_byte(data, 0) = ascii('B') AND next <> ascii('C') OR substring(data FOR 2) = decode('4d00', 'hex')"
        )
    };
    for row in decode_from_slot_copy(client, config, start, &format!("'{end}', NULL"), landmarks).await? {
        let cell = row.into_iter().flatten().next().unwrap_or_default();
        let Some(found) = bytea::parse(cell.into()).ok().as_ref().and_then(parse_landmark) else {
            return Err(PostgresError::Client(PostgresClientError::Unexpected {
                found: "an invalid change from pg_logical_slot_peek_binary_changes()".to_owned(),
                expected: "the start of a transaction, or a message",
            }));
        };
        if same_log_check.compare_log_entry(found)? == SameLogStatus::Yes {
            return Ok(());
        }
    }
    same_log_check.observe_log_sent_up_to(end).map(drop)
}

fn parse_landmark(message: &Bytes) -> Option<Landmark> {
    // A message's prefix may be in another encoding, so only its position is read: it follows the tag and the flags.
    if let [b'M', _, rest @ ..] = &message[..] {
        let end = Lsn(u64::from_be_bytes(*rest.first_chunk()?));
        return Some(landmark_of_message(end, message));
    }
    match decode(message).ok()? {
        PgoutputMessage::Begin {
            final_lsn: commit,
            commit_time_us: time_us,
            xid,
        } => Some(Landmark::Transaction { commit, xid, time_us }),
        _ => None,
    }
}
