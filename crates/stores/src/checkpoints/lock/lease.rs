//! The lock in a table, Redis or NATS: a second checkpoint, which its owner rewrites every two seconds.
//!
//! Each instance measures the silence by its own clock, so the machines' clocks need not agree.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tailpost_config::SharedStorage;
use tailpost_core::delivery::DeliveryError;
use tailpost_state::{LOCK_IDLE_TIMEOUT, LockState, LockStateSender};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::shared::{SharedStoreClient, new_owner_id};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const FREE: &str = "free";

pub(super) async fn hold(
    place: &Arc<SharedStorage>,
    pipeline: &str,
    state: &LockStateSender,
    stop: &CancellationToken,
) -> Result<(), DeliveryError> {
    // No pipeline's name has capital letters.
    let mut store = SharedStoreClient::new(place, &format!("{pipeline}.LOCK"));
    let owner = new_owner_id();
    if let Some(Err(error)) = stop.run_until_cancelled(compete(&mut store, &owner, state)).await {
        return Err(error);
    }
    // The user may lack the right to delete.
    if store.save_checkpoint_if_owner(&owner, FREE).await? {
        store.delete_checkpoint().await?;
    }
    Ok(())
}

async fn compete(
    store: &mut SharedStoreClient,
    owner: &str,
    state: &LockStateSender,
) -> Result<Infallible, DeliveryError> {
    loop {
        wait_until_free(store, state).await?;
        store.claim_checkpoint(owner).await?;
        let mut is_own = store.save_checkpoint_if_owner(owner, &new_owner_id()).await?;
        while is_own {
            state.send_replace(Some(LockState::Own));
            sleep(RENEWAL_INTERVAL).await;
            is_own = store
                .save_checkpoint_if_owner(owner, &new_owner_id())
                .await
                .unwrap_or(true);
        }
        state.send_replace(Some(LockState::Foreign));
        // The new owner may not have written yet.
        sleep(RENEWAL_INTERVAL).await;
    }
}

async fn wait_until_free(store: &mut SharedStoreClient, state: &LockStateSender) -> Result<(), DeliveryError> {
    let (mut last, mut since) = (String::new(), Instant::now());
    while let Some(text) = store.read_checkpoint().await?.filter(|text| text != FREE) {
        if text != last {
            (last, since) = (text, Instant::now());
        } else if since.elapsed() >= LOCK_IDLE_TIMEOUT {
            break;
        }
        state.send_replace(Some(LockState::Foreign));
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
