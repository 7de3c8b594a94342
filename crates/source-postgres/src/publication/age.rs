//! Finds out whether a slot must read rows that were written before the publication was created. The stream fails at
//! such a row.
//!
//! The catalog gives only a hint: a new slot looks as old as the older slots on its server, and ALTER PUBLICATION makes
//! a publication look new. So the start of the slot's log is decoded on a temporary copy of the slot.

use tailpost_clients::postgres::PostgresClientError;
use tailpost_config as config;
use tailpost_core::position::Lsn;
use tailpost_core::report::log_failure;

use super::catalog::PublicationFacts;
use crate::connection::client::ReplicationClient;
use crate::connection::control::ControlConnection;
use crate::error::PostgresError;
use crate::start::slot_copy_decoding::decode_from_slot_copy;

/// The number of changes that the probe decodes. Rows older than the publication come first, so a short probe is
/// enough.
const TRIAL_CHANGES: u32 = 10_000;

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
    let count = |changes: &str| format!("SELECT count(*) FROM {changes}");
    let tried = Box::pin(async {
        decode_from_slot_copy(
            &mut connect.await?,
            config,
            from,
            &format!("NULL, {TRIAL_CHANGES}"),
            count,
        )
        .await
    })
    .await;
    Ok(match tried {
        Err(PostgresError::Client(PostgresClientError::Server { source, .. })) if source.is_missing_publication() => {
            Some(PostgresError::PublicationTooYoung {
                publication: config.publication.clone(),
                slot: config.slot.clone(),
                detail: source.message,
            })
        }
        Err(error) => {
            log_failure!(
                debug,
                error = error,
                "cannot check whether the publication is older than the slot: decoding a copy of the slot failed"
            );
            None
        }
        Ok(_) => None,
    })
}

/// Both ages count transactions back from now. The age of a row that is over 2^31 transactions old wraps around to below zero.
fn seems_newer_than_slot(publication_age: i32, slot_age: i32) -> bool {
    (0..=slot_age).contains(&publication_age)
}
