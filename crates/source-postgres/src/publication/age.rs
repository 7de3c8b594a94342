//! Finds out whether a slot must read rows that were written while the publication did not exist, and where those rows end.
//! At such a row, PostgreSQL 18 warns and leaves the row out. Older servers end the stream.
//!
//! The catalog gives only a hint: a new slot looks as old as the older slots on its server, and ALTER PUBLICATION makes
//! a publication look new. So the start of the slot's log is decoded on a temporary copy of the slot.

use tailpost_config as config;
use tailpost_core::position::{History, Lsn};
use tailpost_core::report::log_failure;
use tailpost_source::select::ChangeSelector;

use super::catalog::PublicationFacts;
use crate::connection::client::ReplicationClient;
use crate::connection::control::ControlConnection;
use crate::error::PostgresError;
use crate::start::slot_copy_decoding::decode_from_slot_copy;

/// The number of changes that the probe decodes. Rows older than the publication come first, so a short probe is
/// enough.
const TRIAL_CHANGES: u32 = 10_000;
/// From this version on, a missing publication does not end the stream.
const ONLY_WARNS: u32 = 180_000;
/// The first step of the search for readable log. The steps grow, because a far probe must read all log before it.
const FIRST_STEP_BYTES: u64 = 4096;

/// Whether a pipeline with this history goes on over such rows, because it can compare its outboxes with the log instead.
pub(crate) fn passes_missing_publication(version: u32, selector: &ChangeSelector, history: &History) -> bool {
    version >= ONLY_WARNS
        && !selector.selects_any_ordinary_table()
        && (history.compared.is_some() || !selector.selects_any_table())
}

/// Decodes this number of changes from `from` on. Returns the stream's error if one of them lacks the publication.
pub(crate) async fn probe_changes(
    client: &mut ReplicationClient,
    config: &config::PostgresSourceConfig,
    from: Lsn,
    changes: u32,
) -> Result<Option<PostgresError>, PostgresError> {
    let count = |changes: &str| format!("SELECT count(*) FROM {changes}");
    let Err(error) = decode_from_slot_copy(client, config, from, &format!("NULL, {changes}"), count).await else {
        return Ok(None);
    };
    match error.as_server_error().filter(|answer| answer.is_missing_publication()) {
        Some(answer) => Ok(Some(PostgresError::PublicationTooYoung {
            publication: config.publication.clone(),
            slot: config.slot.clone(),
            detail: answer.message.clone(),
        })),
        None => Err(error),
    }
}

/// The first position after the transactions without a publication, which begin at `unreadable`. If a probe fails, the result
/// is a later position, at most the log's `end`.
pub(crate) async fn find_readable_log(
    client: &mut ReplicationClient,
    config: &config::PostgresSourceConfig,
    (Lsn(mut unreadable), Lsn(mut end)): (Lsn, Lsn),
) -> Lsn {
    let mut step = FIRST_STEP_BYTES;
    while unreadable + 1 < end {
        let middle = unreadable + step.min((end - unreadable) / 2);
        match probe_changes(client, config, Lsn(middle), TRIAL_CHANGES).await {
            Ok(Some(_)) => (unreadable, step) = (middle, step.saturating_mul(4)),
            Ok(None) => end = middle,
            // A probe that has run out of time has met no such transaction.
            Err(error) if error.as_server_error().is_some_and(|answer| answer.code == "57014") => end = middle,
            Err(error) => {
                log_failure!(
                    warn,
                    error = error,
                    "cannot find the exact end of the gap, so more log is skipped"
                );
                break;
            }
        }
    }
    Lsn(end)
}

/// Returns the error that a stream at `from` would hit if the publication is newer than the slot's rows. Also returns
/// `None` if this cannot be tested, as when no slot is free.
pub(crate) async fn check_publication_predates_slot(
    control: &ControlConnection,
    connect: impl Future<Output = Result<ReplicationClient, PostgresError>>,
    config: &config::PostgresSourceConfig,
    from: Lsn,
) -> Result<Option<PostgresError>, PostgresError> {
    let publication = PublicationFacts::read(control, &config.publication).await?;
    // Ages grow with each transaction. The slot is read last, so that it cannot look too young.
    let slot = control.query_slot(&config.slot).await?;
    let slot_age = slot.and_then(|slot| slot.catalog_xmin_age);
    // A publication that does not exist yet will be younger than any row.
    let age = publication.map_or(0, |publication| publication.age);
    if !slot_age.is_some_and(|slot_age| seems_newer_than_slot(age, slot_age)) {
        return Ok(None);
    }
    let tried = Box::pin(async { probe_changes(&mut connect.await?, config, from, TRIAL_CHANGES).await }).await;
    Ok(tried.unwrap_or_else(|error| {
        log_failure!(
            debug,
            error = error,
            "cannot check whether the publication is older than the slot: decoding a copy of the slot failed"
        );
        None
    }))
}

/// Both ages count transactions back from now. The age of a row that is over 2^31 transactions old wraps around to below zero.
fn seems_newer_than_slot(publication_age: i32, slot_age: i32) -> bool {
    (0..=slot_age).contains(&publication_age)
}
