//! Lets the starting pipelines of a process take turns with their short-lived librdkafka clients. Each client has several threads,
//! and the allocator keeps much of the memory that hundreds of them have used at the same time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

const TURNS_AT_ONCE: usize = 3;
/// Slower work goes on without its turn, so that it keeps no other pipeline waiting.
const MAX_TURN: Duration = Duration::from_secs(1);

/// The turns of each cluster, by its brokers.
static TURNS: Mutex<BTreeMap<String, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

/// Waits for a turn at this cluster, and then does the work.
pub async fn in_turn<T>(brokers: &str, mut work: impl Future<Output = T> + Unpin) -> T {
    let turns = {
        let mut all = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Semaphore::new(TURNS_AT_ONCE));
        Arc::clone(all.entry(brokers.to_owned()).or_insert_with(new))
    };
    let turn = turns.acquire().await;
    let done = timeout(MAX_TURN, &mut work).await;
    drop(turn);
    match done {
        Ok(value) => value,
        Err(_) => work.await,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_few_pipelines_work_at_once() {
        let (working, most) = (Cell::new(0), Cell::new(0));
        let work = || async {
            working.update(|count| count + 1);
            most.update(|most| working.get().max(most));
            sleep(MAX_TURN / 2).await;
            working.update(|count| count - 1);
        };
        join_all((0..100).map(|_| in_turn("busy:9092", Box::pin(work())))).await;
        assert_eq!(most.get(), TURNS_AT_ONCE);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_work_loses_its_turn_and_never_delays_another_cluster() {
        let mut stuck = join_all((0..10).map(|_| in_turn("stuck:9092", pending::<()>())));
        assert!((&mut stuck).now_or_never().is_none());
        assert_eq!(in_turn("other:9092", ready(1)).now_or_never(), Some(1));
        tokio::select! {
            _ = stuck => unreachable!(),
            done = in_turn("stuck:9092", ready(2)) => assert_eq!(done, 2),
        }
    }
}
