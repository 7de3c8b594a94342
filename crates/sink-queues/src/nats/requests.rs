//! Starts the requests of one job in their order, with no request of another job between them.

use std::collections::HashMap;
use std::future::{Future, ready};
use std::hash::{BuildHasher, RandomState};
use std::mem;

use futures_util::FutureExt;
use futures_util::stream::FuturesUnordered;
use tailpost_core::acks::Seq;
use tailpost_sink::engine::DeliveryJob;
use tokio::task::unconstrained;

use crate::message::event_id;

/// The size of each of the two generations of remembered ids.
const REMEMBERED_IDS: usize = 3500;

/// The jobs take turns by locking this value.
#[derive(Debug, Default)]
pub(super) struct RequestSequencer {
    hasher: RandomState,
    /// For the hash of an id, the first record that had it.
    newer_ids: HashMap<u64, Seq>,
    older_ids: HashMap<u64, Seq>,
}

impl RequestSequencer {
    /// Remembers the job's ids, and returns the index of the first record whose id another record has had.
    pub(super) fn remember_ids_and_find_duplicate(&mut self, job: &DeliveryJob) -> Option<usize> {
        if self.newer_ids.len() + job.items.len() > REMEMBERED_IDS {
            mem::swap(&mut self.newer_ids, &mut self.older_ids);
            self.newer_ids.clear();
        }
        let mut reused = None;
        for (at, item) in job.items.iter().enumerate() {
            let scope = item
                .record
                .metadata
                .as_ref()
                .and_then(|metadata| metadata.id_scope.as_deref());
            let id = self.hasher.hash_one((scope, event_id(&item.record)));
            let owner = self.older_ids.get(&id).copied().unwrap_or(item.seq);
            if *self.newer_ids.entry(id).or_insert(owner) != item.seq {
                reused.get_or_insert(at);
            }
        }
        reused
    }

    /// Returns the answers as they come, each with the index of its request.
    ///
    /// The library queues a request when it is first polled. Only speed rests on that, because the server checks a run.
    pub(super) fn start_in_order<F: Future>(
        &mut self,
        requests: Vec<F>,
    ) -> FuturesUnordered<impl Future<Output = (usize, F::Output)> + use<F>> {
        let started = FuturesUnordered::new();
        for (at, request) in requests.into_iter().enumerate() {
            let mut request = Box::pin(request.map(move |answer| (at, answer)));
            started.push(match unconstrained(&mut request).now_or_never() {
                Some(answer) => ready(answer).left_future(),
                None => request.right_future(),
            });
        }
        started
    }
}
