//! The ordering queues, without any I/O. Events with the same ordering key are sent in order, and
//! events with different keys do not wait for each other.
//!
//! Each key has one queue. A queue releases no events while a request with some of its events is running or waiting for
//! a retry. A batch takes ready events from as many queues as fit. A run takes them from one long queue.

use std::collections::{HashMap, VecDeque};
use std::mem;

use tailpost_core::acks::Seq;
use tailpost_core::record::{OrderingKey, Record, RetryOverrides};
use tokio::time::Instant;

use super::failure_counts::FailureCounts;
use super::outage::AttemptHistory;
use super::retried::RetriedJob;

/// Fewer events of one key are not worth a request of their own.
const MIN_RUN: usize = 4;
/// If a refused batch has more events of one key, they are sent again in halves instead of one by one.
const MAX_SENT_SINGLY: usize = 4;

/// An event that is waiting to be sent.
#[derive(Debug)]
pub struct QueuedRecord {
    pub seq: Seq,
    pub record: Record,
    /// The record's size in a request, in bytes.
    pub(super) bytes: u64,
    /// The most events of a request with this event. Set after the target did not accept a batch that contained it.
    pub(super) batch_limit: Option<usize>,
    /// Whether the target may have the event from an attempt that `attempts` does not count.
    pub(super) may_have_arrived: bool,
    /// Number of earlier attempts to send the event as part of a batch.
    pub(super) attempts: u32,
    /// When the sink received the event.
    pub(super) received: Instant,
}

impl QueuedRecord {
    pub fn new(seq: Seq, record: Record) -> Self {
        Self {
            seq,
            bytes: 0,
            record,
            batch_limit: None,
            may_have_arrived: false,
            attempts: 0,
            received: Instant::now(),
        }
    }

    pub(super) fn retry_overrides(&self) -> RetryOverrides {
        self.record
            .metadata
            .as_deref()
            .map(|metadata| metadata.retry)
            .unwrap_or_default()
    }

    pub(super) fn ordering_key(&self) -> OrderingKey {
        let metadata = self.record.metadata.as_deref();
        metadata.map_or(OrderingKey::Unordered, |metadata| metadata.ordering.clone())
    }
}

/// The events of one request, with its retry state. Contains at least one event.
#[derive(Debug, Default)]
pub struct DeliveryJob {
    pub items: Vec<QueuedRecord>,
    pub(super) queues: Vec<OrderingKey>,
    /// Number of attempts so far.
    pub(super) attempts: u32,
    pub(super) failures: FailureCounts,
    pub(super) history: AttemptHistory,
    /// The last failure; set while the job waits for a retry or is being retried.
    pub(super) trouble: Option<RetriedJob>,
}

impl DeliveryJob {
    pub fn records(&self) -> impl ExactSizeIterator<Item = &Record> + Clone {
        self.items.iter().map(|item| &item.record)
    }

    /// Whether an earlier attempt of this job has failed.
    pub fn is_retry(&self) -> bool {
        self.trouble.is_some()
    }

    /// The number of the last attempts that got no complete answer.
    pub fn unanswered_in_a_row(&self) -> u32 {
        self.failures.unanswered_in_a_row
    }

    /// Whether some ordering key has more than one event in this job.
    pub fn has_duplicate_keys(&self) -> bool {
        self.items.len() > self.queues.len() && self.items.len() > self.key_count()
    }

    /// Number of ordering keys that this job blocks. Each event without a key counts as one.
    pub(super) fn key_count(&self) -> usize {
        let unordered = |item: &&QueuedRecord| item.ordering_key() == OrderingKey::Unordered;
        self.queues.len() + self.items.iter().filter(unordered).count()
    }
}

/// Which records may share one request.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    pub events: usize,
    pub bytes: u64,
    pub topics: BatchTopics,
    pub per_key: RecordsPerKey,
}

/// How many records of one ordering key a request may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordsPerKey {
    /// The target never takes a record after it has failed on an earlier one of the request.
    Unlimited,
    /// The target judges each record by itself. With more than 1, a later record can overtake a failed one.
    AtMost(usize),
    /// One record, unless the request is a run: it has only one key, and the client keeps its order.
    OneOrRun { longest: usize },
    /// Any number, but no record with another key. The target takes all records of a request, or none.
    OnlyThatKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchTopics {
    Any,
    /// All records of a request have one topic or URL. To fill the request, up to `look_ahead` records for other topics
    /// are passed over.
    One {
        look_ahead: usize,
    },
}

/// Asks the target's client how many of these records it can send as a run.
type OrderedBatchLenFn<'a> = dyn Fn(&mut dyn Iterator<Item = &Record>) -> usize + 'a;

/// The ordering queues of all keys, and the order in which they became ready to send.
#[derive(Debug)]
pub(super) struct OrderingQueues {
    limits: BatchLimits,
    queues: HashMap<OrderingKey, OrderingQueue>,
    ready: VecDeque<ReadyWork>,
}

#[derive(Debug, Default)]
struct OrderingQueue {
    items: VecDeque<QueuedRecord>,
    /// Number of jobs that have events of this queue. Only a job that was divided makes it more than one.
    jobs: usize,
}

#[derive(Debug)]
enum ReadyWork {
    Unordered(QueuedRecord),
    /// An ordering queue that has events and no request in progress.
    Queue(OrderingKey),
}

impl OrderingQueues {
    pub(super) fn new(limits: BatchLimits) -> Self {
        Self {
            limits,
            queues: HashMap::new(),
            ready: VecDeque::new(),
        }
    }

    pub(super) fn push(&mut self, item: QueuedRecord) {
        let key = item.ordering_key();
        if key == OrderingKey::Unordered {
            return self.ready.push_back(ReadyWork::Unordered(item));
        }
        let queue = self.queues.entry(key.clone()).or_default();
        queue.items.push_back(item);
        if queue.jobs == 0 && queue.items.len() == 1 {
            self.ready.push_back(ReadyWork::Queue(key));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The first unsent event of the key with the most unsent events, and their number.
    pub(super) fn longest_queue(&self) -> Option<(&QueuedRecord, usize)> {
        let queue = self.queues.values().max_by_key(|queue| queue.items.len())?;
        Some((queue.items.front()?, queue.items.len()))
    }

    /// The length of the run that this queue should send now; `None` if its first event should join a batch.
    fn single_key_batch_len(
        &self,
        queue: &OrderingQueue,
        concurrency: usize,
        allowed: &OrderedBatchLenFn<'_>,
    ) -> Option<usize> {
        let RecordsPerKey::OneOrRun { longest } = self.limits.per_key else {
            return None;
        };
        // A run takes the place of a batch, so it must not be much shorter than the batches that the keys can fill.
        let keys_per_batch = self.queues.len().max(self.ready.len()) / concurrency;
        let shortest = keys_per_batch
            .min(self.limits.events / 2)
            .max(MIN_RUN.min(longest))
            .max(2);
        let longest = longest.min(self.limits.events).min(queue.items.len());
        if longest < shortest {
            return None;
        }
        let retry = queue.items.front()?.retry_overrides();
        let mut bytes = 0_u64;
        let fitting = queue.items.iter().take(longest).take_while(|item| {
            bytes = bytes.saturating_add(item.bytes);
            bytes <= self.limits.bytes && item.batch_limit.is_none() && item.retry_overrides() == retry
        });
        Some(allowed(&mut fitting.map(|item| &item.record))).filter(|length| *length >= shortest)
    }

    /// Like [`Self::take_mixed_or_single_key_batch`], but forms no run.
    pub(super) fn take_mixed_batch(&mut self) -> Option<DeliveryJob> {
        self.take_mixed_or_single_key_batch(1, &|_| 0)
    }

    /// Takes the events for the next request; `None` if no event is ready to be sent.
    pub(super) fn take_mixed_or_single_key_batch(
        &mut self,
        concurrency: usize,
        allowed: &OrderedBatchLenFn<'_>,
    ) -> Option<DeliveryJob> {
        let per_key = match self.limits.per_key {
            RecordsPerKey::Unlimited | RecordsPerKey::OnlyThatKey => usize::MAX,
            RecordsPerKey::AtMost(max) => max,
            RecordsPerKey::OneOrRun { .. } => 1,
        };
        let mut job = DeliveryJob::default();
        let mut bytes = 0;
        let mut passed_over = Vec::new();
        while let Some(ready) = self.ready.front() {
            let (head, queue) = match ready {
                ReadyWork::Unordered(item) => (Some(item), None),
                ReadyWork::Queue(key) => {
                    let queue = self.queues.get(key);
                    (queue.and_then(|queue| queue.items.front()), queue)
                }
            };
            if head.is_some_and(|head| !fits_in_batch(self.limits, &job.items, bytes, head)) {
                let has_room =
                    job.items.len() < self.limits.events && job.items.iter().all(|item| item.batch_limit.is_none());
                match self.limits.topics {
                    BatchTopics::One { look_ahead } if has_room && passed_over.len() < look_ahead => {
                        passed_over.extend(self.ready.pop_front());
                        continue;
                    }
                    _ => break,
                }
            }
            let run = queue.and_then(|queue| self.single_key_batch_len(queue, concurrency, allowed));
            if run.is_some() && !job.items.is_empty() {
                passed_over.extend(self.ready.pop_front());
                continue;
            }
            match self.ready.pop_front() {
                Some(ReadyWork::Unordered(item)) => {
                    bytes += item.bytes;
                    job.items.push(item);
                }
                Some(ReadyWork::Queue(key)) => {
                    let Some(queue) = self.queues.get_mut(&key) else {
                        continue;
                    };
                    queue.jobs = 1;
                    job.queues.push(key);
                    if let Some(length) = run {
                        job.items.extend(queue.items.drain(..length));
                        break;
                    }
                    let end = job.items.len().saturating_add(per_key);
                    while job.items.len() < end
                        && let Some(item) = queue.items.front()
                        && fits_in_batch(self.limits, &job.items, bytes, item)
                    {
                        bytes += item.bytes;
                        job.items.extend(queue.items.pop_front());
                    }
                    if self.limits.per_key == RecordsPerKey::OnlyThatKey {
                        break;
                    }
                }
                None => {}
            }
        }
        for ready in passed_over.into_iter().rev() {
            self.ready.push_front(ready);
        }
        job.attempts = job.items.first()?.attempts;
        Some(job)
    }

    /// Empties the ordering queues that the job blocks.
    pub(super) fn take_records_behind(&mut self, job: &DeliveryJob) -> Vec<QueuedRecord> {
        let mut records = Vec::new();
        for key in &job.queues {
            records.extend(
                self.queues
                    .get_mut(key)
                    .into_iter()
                    .flat_map(|queue| queue.items.drain(..)),
            );
        }
        records
    }

    /// Unblocks the job's ordering queues after its events are settled.
    pub(super) fn finish_job(&mut self, job: DeliveryJob) {
        for key in job.queues {
            let Some(queue) = self.queues.get_mut(&key) else {
                continue;
            };
            queue.jobs -= 1;
            if queue.jobs > 0 {
                continue;
            }
            if queue.items.is_empty() {
                self.queues.remove(&key);
            } else {
                self.ready.push_back(ReadyWork::Queue(key));
            }
        }
    }

    /// Divides a job by the label of each event. Events with equal labels stay together if `may_share` allows it. Each
    /// part blocks the ordering queues of its own events.
    pub(super) fn split_job_by_record_label<L: PartialEq>(
        &mut self,
        mut job: DeliveryJob,
        labels: Vec<L>,
        may_share: impl Fn(&L) -> bool,
    ) -> Vec<(L, DeliveryJob)> {
        let mut shared = Vec::<(L, DeliveryJob)>::new();
        let mut single = Vec::new();
        for (item, label) in mem::take(&mut job.items).into_iter().zip(labels) {
            if let Some((_, part)) = shared.iter_mut().find(|(known, _)| *known == label) {
                self.add_record_to_job(part, item);
                continue;
            }
            let mut part = DeliveryJob {
                attempts: job.attempts,
                failures: job.failures,
                history: job.history,
                ..DeliveryJob::default()
            };
            self.add_record_to_job(&mut part, item);
            if may_share(&label) {
                shared.push((label, part));
            } else {
                single.push((label, part));
            }
        }
        self.finish_job(job);
        shared.append(&mut single);
        shared
    }

    fn add_record_to_job(&mut self, part: &mut DeliveryJob, item: QueuedRecord) {
        let key = item.ordering_key();
        // The events of one key follow each other in a job.
        if part.queues.last() != Some(&key)
            && let Some(queue) = self.queues.get_mut(&key)
        {
            queue.jobs += 1;
            part.queues.push(key);
        }
        part.items.push(item);
    }

    /// Puts the job's events back at the front of their queues, to be sent one by one.
    pub(super) fn requeue_records_individually(&mut self, mut job: DeliveryJob) {
        for mut item in mem::take(&mut job.items).into_iter().rev() {
            item.batch_limit = Some(1);
            item.attempts = job.attempts;
            self.put_back(item);
        }
        self.finish_job(job);
    }

    /// Puts the events of a refused batch back, to find the one at fault. Different keys are tried singly at the same
    /// time. One key's events must wait for each other, so they are halved.
    pub(super) fn requeue_in_smaller_batches(&mut self, mut job: DeliveryJob) {
        for same_key in job
            .items
            .chunk_by_mut(|one, next| one.ordering_key() == next.ordering_key())
        {
            let count = same_key.len();
            for item in same_key {
                if count > MAX_SENT_SINGLY && item.ordering_key() != OrderingKey::Unordered {
                    (item.batch_limit, item.may_have_arrived) = (Some(count.div_ceil(2)), true);
                } else {
                    (item.batch_limit, item.attempts) = (Some(1), job.attempts);
                }
            }
        }
        mem::take(&mut job.items)
            .into_iter()
            .rev()
            .for_each(|item| self.put_back(item));
        self.finish_job(job);
    }

    /// Puts an event of an unfinished job back at the front of its queue.
    pub(super) fn put_back(&mut self, item: QueuedRecord) {
        match item.ordering_key() {
            OrderingKey::Unordered => self.ready.push_front(ReadyWork::Unordered(item)),
            key => self.queues.entry(key).or_default().items.push_front(item),
        }
    }
}

fn fits_in_batch(limits: BatchLimits, items: &[QueuedRecord], bytes: u64, next: &QueuedRecord) -> bool {
    let Some(first) = items.first() else { return true };
    items.len() < first.batch_limit.unwrap_or(limits.events)
        && bytes.saturating_add(next.bytes) <= limits.bytes
        && (limits.topics == BatchTopics::Any || first.record.topic == next.record.topic)
        && first.retry_overrides() == next.retry_overrides()
        && first.batch_limit == next.batch_limit
        && (limits.per_key != RecordsPerKey::OnlyThatKey || first.ordering_key() == next.ordering_key())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tailpost_core::record::EventMetadata;

    use super::*;

    fn item(seq: u64, key: Option<u8>, url: u8) -> QueuedRecord {
        let ordering = key.map_or(OrderingKey::Unordered, |key| {
            OrderingKey::Key(Bytes::copy_from_slice(&[key]))
        });
        QueuedRecord {
            seq: Seq(seq),
            record: Record {
                topic: Arc::from(format!("http://h/{url}")),
                partition: None,
                key: None,
                value: Some(Bytes::from_static(b"12345")),
                headers: [].into(),
                timestamp_ms: 0,
                metadata: Some(Box::new(EventMetadata {
                    event_id: seq.to_string(),
                    id_scope: None,
                    event_type: None,
                    aggregate_type: None,
                    aggregate_id: None,
                    ordering,
                    audited: Vec::new(),
                    retry: Default::default(),
                })),
                encoded_from: None,
            },
            bytes: 5,
            batch_limit: None,
            may_have_arrived: false,
            attempts: 0,
            received: Instant::now(),
        }
    }

    fn queues(events: usize, bytes: u64) -> OrderingQueues {
        OrderingQueues::new(BatchLimits {
            events,
            bytes,
            topics: BatchTopics::One { look_ahead: 0 },
            per_key: RecordsPerKey::Unlimited,
        })
    }

    fn seqs(job: &DeliveryJob) -> Vec<u64> {
        job.items.iter().map(|item| item.seq.0).collect()
    }

    #[test]
    fn a_record_waits_only_for_earlier_records_of_the_same_key() {
        let mut queues = queues(1, 100);
        for (seq, key) in [(0, Some(1)), (1, Some(1)), (2, Some(2)), (3, None), (4, None)] {
            queues.push(item(seq, key, 0));
        }
        let first = queues.take_mixed_batch().unwrap();
        assert_eq!(seqs(&first), [0]);
        for seq in [2, 3, 4] {
            assert_eq!(seqs(&queues.take_mixed_batch().unwrap()), [seq]);
        }
        assert!(queues.take_mixed_batch().is_none());
        queues.finish_job(first);
        assert_eq!(seqs(&queues.take_mixed_batch().unwrap()), [1]);
    }

    #[test]
    fn a_batch_holds_the_ready_records_of_one_url_within_its_limits() {
        let mut batches = queues(10, 20);
        for (seq, key, url) in [
            (0, Some(1), 0),
            (1, Some(1), 0),
            (2, Some(2), 0),
            (3, Some(3), 9),
            (4, None, 0),
        ] {
            batches.push(item(seq, key, url));
        }
        let batch = batches.take_mixed_batch().unwrap();
        assert_eq!((seqs(&batch), batch.key_count()), (vec![0, 1, 2], 2));
        assert_eq!(seqs(&batches.take_mixed_batch().unwrap()), [3]);
        let unordered = batches.take_mixed_batch().unwrap();
        assert_eq!((seqs(&unordered), unordered.key_count()), (vec![4], 1));
        let mut small = queues(10, 9);
        (0..3).for_each(|seq| small.push(item(seq, None, 0)));
        assert_eq!(seqs(&small.take_mixed_batch().unwrap()), [0]);
        // A record that is larger than a batch is sent alone.
        let mut smaller = queues(10, 1);
        smaller.push(item(0, None, 0));
        assert_eq!(seqs(&smaller.take_mixed_batch().unwrap()), [0]);
    }

    #[test]
    fn records_of_a_split_batch_are_resent_one_by_one_before_later_records_with_the_same_key() {
        let mut queues = queues(10, 100);
        for (seq, key) in [(0, Some(1)), (1, Some(2)), (2, Some(1))] {
            queues.push(item(seq, key, 0));
        }
        let job = queues.take_mixed_batch().unwrap();
        assert_eq!(seqs(&job), [0, 2, 1]);
        queues.push(item(3, Some(1), 0));
        queues.requeue_records_individually(job);
        let (one, two) = (queues.take_mixed_batch().unwrap(), queues.take_mixed_batch().unwrap());
        assert_eq!((seqs(&one), seqs(&two)), (vec![0], vec![1]));
        assert!(queues.take_mixed_batch().is_none());
        queues.finish_job(one);
        let one = queues.take_mixed_batch().unwrap();
        assert_eq!(seqs(&one), [2]);
        queues.finish_job(one);
        assert_eq!(seqs(&queues.take_mixed_batch().unwrap()), [3]);
    }

    #[test]
    fn a_batch_takes_one_record_per_key_and_leaves_records_of_other_topics_for_the_next_batch() {
        let mut queues = OrderingQueues::new(BatchLimits {
            events: 10,
            bytes: 100,
            topics: BatchTopics::One { look_ahead: 2 },
            per_key: RecordsPerKey::AtMost(1),
        });
        for (seq, key, url) in [(0, 1, 0), (1, 1, 0), (2, 2, 9), (3, 3, 0), (4, 4, 9)] {
            queues.push(item(seq, Some(key), url));
        }
        let first = queues.take_mixed_batch().unwrap();
        assert_eq!(
            (seqs(&first), seqs(&queues.take_mixed_batch().unwrap())),
            (vec![0, 3], vec![2, 4])
        );
        assert!(queues.take_mixed_batch().is_none());
        queues.finish_job(first);
        assert_eq!(seqs(&queues.take_mixed_batch().unwrap()), [1]);
    }

    #[test]
    fn the_next_record_of_a_key_waits_until_all_parts_of_a_split_batch_with_that_key_finish() {
        let mut queues = queues(3, 100);
        for (seq, key) in [(0, 1), (1, 1), (2, 2)] {
            queues.push(item(seq, Some(key), 0));
        }
        let job = queues.take_mixed_batch().unwrap();
        queues.push(item(3, Some(1), 0));
        queues.push(item(4, Some(2), 0));
        let mut parts = queues
            .split_job_by_record_label(job, vec!['a', 'b', 'a'], |_| true)
            .into_iter();
        let (first, second) = (parts.next().unwrap().1, parts.next().unwrap().1);
        assert_eq!((seqs(&first), seqs(&second)), (vec![0, 2], vec![1]));
        assert!(queues.take_mixed_batch().is_none());
        queues.finish_job(first);
        assert_eq!(seqs(&queues.take_mixed_batch().unwrap()), [4]);
        queues.finish_job(second);
        assert_eq!(seqs(&queues.take_mixed_batch().unwrap()), [3]);
    }

    #[test]
    fn only_a_key_with_a_long_backlog_gets_a_batch_of_its_own_capped_by_the_client_limit() {
        let mut queues = queues(10, 100);
        queues.limits.per_key = RecordsPerKey::OneOrRun { longest: 10 };
        for (seq, key) in (0..).zip([1, 2, 2, 2, 2, 2, 2, 3, 3]) {
            queues.push(item(seq, Some(key), 0));
        }
        let mut next = || {
            seqs(
                &queues
                    .take_mixed_or_single_key_batch(2, &|records| records.count().min(5))
                    .unwrap(),
            )
        };
        assert_eq!([next(), next()], [vec![0, 7], vec![1, 2, 3, 4, 5]]);
    }

    proptest! {
        #[test]
        fn all_records_finish_in_order_per_key_for_any_sequence_of_target_responses(
            keys in prop::collection::vec((prop::option::of(0u8..3), 0u8..2), 1..40),
            events in 1usize..12,
            steps in prop::collection::vec((0u8..4, any::<usize>()), 0..200),
        ) {
            let mut queues = queues(events, 50);
            let mut items = keys.iter().zip(0..).map(|(&(key, url), seq)| item(seq, key, url));
            let mut under_way: Vec<DeliveryJob> = Vec::new();
            let mut settled: Vec<u64> = Vec::new();
            let ending = std::iter::repeat((9, 0));
            for (step, index) in steps.into_iter().chain(ending) {
                match step {
                    0 => items.by_ref().take(1).for_each(|item| queues.push(item)),
                    1 | 9 => {
                        if step == 9 {
                            items.by_ref().for_each(|item| queues.push(item));
                        }
                        under_way.extend(queues.take_mixed_batch());
                        if step == 9 && under_way.is_empty() {
                            break;
                        }
                    }
                    _ => {}
                }
                if step >= 2 && !under_way.is_empty() {
                    let job = under_way.swap_remove(index % under_way.len());
                    if step == 2 && job.items.len() > 1 {
                        queues.requeue_in_smaller_batches(job);
                    } else {
                        settled.extend(seqs(&job));
                        queues.finish_job(job);
                    }
                }
            }
            for queue in 0..3 {
                let of_queue: Vec<u64> = settled.iter().copied().filter(|&seq| keys[seq as usize].0 == Some(queue)).collect();
                prop_assert!(of_queue.is_sorted(), "{of_queue:?}");
            }
            settled.sort_unstable();
            prop_assert_eq!(settled, (0..keys.len() as u64).collect::<Vec<_>>());
            prop_assert!(queues.queues.is_empty() && queues.ready.is_empty());
        }
    }
}
