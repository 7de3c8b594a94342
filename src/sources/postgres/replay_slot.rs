//! A second slot that stays `replay.keep` behind the pipeline, so that the server keeps published events for a replay.
//!
//! The commit times in the log itself say how far the slot may move. So no state is stored, and a restart changes nothing.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::sleep;

use super::choice::ServerChoice;
use super::control::{Control, SlotFacts, quote_identifier, quote_literal};
use super::error::PostgresError;
use super::login::{SettingScope, no_timeouts};
use super::wire::EPOCH_US;
use crate::config;
use crate::model::error_text::error_chain;
use crate::model::finding::Finding;
use crate::model::position::Lsn;
use crate::model::status::{PipelineStatus, State};

/// The most log that one query looks through. The server keeps the query's rows in a temporary file.
const STEP_BYTES: u64 = 64 << 20;
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// Creates the second slot as a copy of the pipeline's slot, or warns of one that is no longer wanted. A failure does not
/// stop the pipeline.
pub(super) async fn prepare(control: &Control, config: &config::Postgres) {
    let name = config.replay_slot();
    let prepared = match config.replay_keep {
        _ if config.temporary => return,
        Some(_) => ensure(control, config).await.map(drop),
        None => (control.slot(&name).await).map(|slot| slot.iter().for_each(|_| tracing::warn!("{}", unwanted(&name)))),
    };
    if let Err(error) = prepared {
        tracing::warn!(slot = name, error = %error_chain(&error), "cannot keep the log for a replay");
    }
}

fn unwanted(name: &str) -> String {
    format!(
        "slot `{name}` makes the server keep its log, and nothing advances it without `replay.keep`: run SELECT \
         pg_drop_replication_slot('{name}')"
    )
}

async fn ensure(control: &Control, config: &config::Postgres) -> Result<Option<SlotFacts>, PostgresError> {
    let name = config.replay_slot();
    match control.slot(&name).await? {
        Some(slot) if slot.invalidation().is_none() => return Ok(Some(slot)),
        Some(_) => {
            tracing::warn!(
                slot = name,
                "the server gave up the log that was kept for a replay; raise max_slot_wal_keep_size, or lower `replay.keep`"
            );
            control.drop_useless_slot(&name).await?;
        }
        None => {}
    }
    let copy = "SELECT FROM pg_copy_logical_replication_slot($1::text::name, $2::text::name, false)";
    control
        .rows("create the slot for replays", copy, &[&config.slot, &name])
        .await?;
    tracing::info!(slot = name, "slot for replays created");
    control.slot(&name).await
}

/// Advances the second slot from time to time, while this instance reads the pipeline's slot. Never returns.
pub(crate) async fn keep_behind(config: config::Postgres, keep: Duration, status: Arc<PipelineStatus>) {
    let (config, pause) = (Arc::new(config), (keep / 20).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    let mut last_failure = None;
    loop {
        sleep(pause).await;
        if status.state() != State::Streaming {
            continue;
        }
        match Box::pin(advance(&config, keep)).await {
            Ok(bytes) => {
                status.replay_keeps(bytes);
                last_failure = None;
            }
            Err(error) => {
                let error = error_chain(&error);
                if last_failure.replace(error.clone()).as_ref() != Some(&error) {
                    tracing::warn!(
                        error,
                        "cannot advance the slot for replays, so the server keeps more log"
                    );
                }
            }
        }
    }
}

/// Moves the slot up to the first transaction that is younger than `keep`, but not past the pipeline's slot. Returns the
/// bytes of log that the slot keeps.
async fn advance(config: &Arc<config::Postgres>, keep: Duration) -> Result<Option<u64>, PostgresError> {
    let (reached, _) = ServerChoice::new(config)?.next().await?;
    let (control, name) = (&reached.control, config.replay_slot());
    let Some(published) = reached.slot.and_then(|slot| slot.confirmed) else {
        return Ok(None);
    };
    let mut at = ensure(control, config)
        .await?
        .and_then(|slot| slot.confirmed)
        .unwrap_or(published);
    let oldest = Timestamp::now().saturating_sub(keep).unwrap_or(Timestamp::UNIX_EPOCH);
    while at < published {
        let until = published.min(Lsn(at.0 + STEP_BYTES));
        let young = first_commit_since(control, config, oldest, until).await?;
        let to = young.map_or(until, |young| young.min(until));
        if to > at {
            let timeouts = no_timeouts(SettingScope::Transaction);
            let statements = format!("{timeouts}; SELECT pg_replication_slot_advance('{name}', '{to}')");
            control.execute("advance the slot for replays", &statements).await?;
        }
        at = if young.is_some() { published } else { to };
    }
    kept_bytes(control, control.slot(&name).await?.as_ref()).await
}

async fn kept_bytes(control: &Control, slot: Option<&SlotFacts>) -> Result<Option<u64>, PostgresError> {
    let end = control.log_end().await?;
    Ok(slot.and_then(|slot| Some(end.0.saturating_sub(slot.restart?.0))))
}

/// The start of the first commit record before `until` that is not older than `oldest`. A slot at that position still
/// has the transaction.
async fn first_commit_since(
    control: &Control,
    config: &config::Postgres,
    oldest: Timestamp,
    until: Lsn,
) -> Result<Option<Lsn>, PostgresError> {
    // A Begin message is `B`, the commit's position and the commit's time. Both numbers have their high byte first.
    // With SQL_ASCII the server converts no text, which could fail.
    let statements = format!(
        "DO $$ BEGIN {}; END $$; SET LOCAL client_encoding = 'SQL_ASCII'; \
         SELECT encode(substring(data FROM 2 FOR 8), 'hex') FROM pg_logical_slot_peek_binary_changes('{}', '{until}', NULL, \
         'proto_version', '1', 'publication_names', {}, 'messages', 'true') \
         WHERE get_byte(data, 0) = ascii('B') AND substring(data FROM 10 FOR 8) >= int8send({}::int8) LIMIT 1",
        no_timeouts(SettingScope::Transaction).replacen("SELECT", "PERFORM", 1),
        config.replay_slot(),
        quote_literal(&quote_identifier(&config.publication)),
        (oldest.as_microsecond() - EPOCH_US).max(0),
    );
    let mut found = None;
    let mut take = |cells: Vec<Option<bytes::Bytes>>| found = cells.into_iter().flatten().next();
    control
        .each_row("read the log that is kept for replays", &statements, &mut take)
        .await?;
    let parse = |digits: bytes::Bytes| u64::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok().map(Lsn);
    // An answer that cannot be read keeps the slot where it is.
    Ok(found.map(|digits| parse(digits).unwrap_or(Lsn::ZERO)))
}

/// The line of `tailpost check` about the second slot; `None` if it is neither wanted nor there.
pub(super) async fn finding(control: &Control, config: &config::Postgres) -> Result<Option<Finding>, PostgresError> {
    const SUBJECT: &str = "replay";
    let name = config.replay_slot();
    let slot = control.slot(&name).await?;
    if config.replay_keep.is_none() {
        return Ok(slot.map(|_| Finding::warning(SUBJECT, unwanted(&name))));
    }
    let holds = match kept_bytes(control, slot.as_ref()).await? {
        Some(bytes) => format!(
            "slot `{name}` makes the server keep {} MiB of WAL",
            bytes.div_ceil(1 << 20)
        ),
        None => format!("tailpost creates slot `{name}` when it runs"),
    };
    let text = format!("{holds}; for `replay.keep`, the server keeps the WAL of all its databases");
    Ok(Some(match control.slot_limit().await? {
        Some(limit) => Finding::good(SUBJECT, format!("{text}, up to {} MiB", limit >> 20)),
        None => Finding::warning(SUBJECT, format!("{text}, without a limit: set max_slot_wal_keep_size")),
    }))
}
