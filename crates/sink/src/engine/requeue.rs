//! Takes the records out of a job that follow a failed record of their ordering key.
//!
//! Only a key's first failed record is retried or refused. The key's later records wait in their queue, and use up no attempt.

use std::mem;

use tailpost_core::record::OrderingKey;

use super::ordering_queues::{DeliveryJob, OrderingQueues};
use super::verdict::{AttemptFailure, DeliveryVerdict};

/// Puts the later records of a failed key back, and the postponed records. Returns the verdicts of the records that stay in the job.
pub(super) fn requeue_later_records_of_key(
    queues: &mut OrderingQueues,
    job: &mut DeliveryJob,
    verdicts: Vec<DeliveryVerdict>,
) -> Vec<DeliveryVerdict> {
    if verdicts.iter().all(DeliveryVerdict::is_delivered) {
        return verdicts;
    }
    let mut kept = Vec::new();
    let mut requeued = Vec::new();
    // The records of one key follow each other in a job.
    let mut failed_key = OrderingKey::Unordered;
    let mut is_suspect = false;
    for (mut item, mut verdict) in mem::take(&mut job.items).into_iter().zip(verdicts) {
        if !verdict.is_delivered() {
            let key = item.ordering_key();
            let is_behind_failure = key == failed_key && key != OrderingKey::Unordered;
            if !is_behind_failure {
                (failed_key, is_suspect) = (key, verdict == DeliveryVerdict::Suspect);
            }
            if is_suspect {
                // The search for the record at fault needs all of them.
                verdict = DeliveryVerdict::Suspect;
            } else if is_behind_failure || matches!(verdict, DeliveryVerdict::Postponed { .. }) {
                if !verdict.allows_retry_as_batch() {
                    item.batch_limit = Some(1);
                }
                item.may_have_arrived |= matches!(
                    verdict,
                    DeliveryVerdict::Later {
                        how: AttemptFailure::Cut | AttemptFailure::TimedOut,
                        ..
                    } | DeliveryVerdict::Forbidden { .. }
                );
                requeued.push(item);
                continue;
            }
        }
        job.items.push(item);
        kept.push(verdict);
    }
    requeued.into_iter().rev().for_each(|item| queues.put_back(item));
    kept
}
