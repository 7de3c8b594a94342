//! Remembers which stream has a subject, and how long its runs may be. Does no I/O.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tailpost_clients::nats::subject_matches;
use tailpost_core::record::Record;
use tokio::time::Instant;

use super::method::OrderedBatchMethod;
use crate::nats::answers::parse_acknowledging_stream;

const MAX_SUBJECTS: usize = 10_000;
/// A stream's settings are read again after this time while a key is busy. They are trusted for twice as long.
pub(super) const SETTINGS_AGE: Duration = Duration::from_secs(5);
/// A lowered limit doubles after each such time without a run, so that runs are tried again.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(in crate::nats) struct KnownStreams {
    stream_of_subject: HashMap<Arc<str>, Arc<str>>,
    streams: HashMap<Arc<str>, KnownStream>,
    /// A stream that has a busy key, and whose settings are due.
    to_look_up: Option<Arc<str>>,
}

#[derive(Debug)]
struct KnownStream {
    /// `None` before the first look-up.
    support: Option<OrderedBatchSupport>,
    next_lookup: Instant,
    longest_run: usize,
    last_run: Instant,
}

#[derive(Debug)]
pub(super) struct OrderedBatchSupport {
    pub(super) method: Result<OrderedBatchMethod, &'static str>,
    /// The stream's subjects, with wildcards.
    pub(super) subjects: Vec<String>,
    pub(super) read_at: Instant,
}

#[derive(Debug)]
pub(in crate::nats) struct OrderedBatchPlan {
    pub(super) stream: Arc<str>,
    pub(super) method: OrderedBatchMethod,
    pub(in crate::nats) length: usize,
}

impl KnownStream {
    fn ordered_batch_limit(&self, now: Instant) -> usize {
        let doublings = (now - self.last_run).as_millis() / RECOVERY_INTERVAL.as_millis();
        self.longest_run.saturating_mul(1 << doublings.min(10))
    }
}

impl KnownStreams {
    /// Learns a subject's stream from the answer to a message.
    pub(in crate::nats) fn learn_stream_from_answer(&mut self, subject: &Arc<str>, answer: &[u8]) {
        if !self.stream_of_subject.contains_key(subject)
            && let Some(stream) = parse_acknowledging_stream(answer)
        {
            if self.stream_of_subject.len() >= MAX_SUBJECTS {
                self.stream_of_subject.clear();
            }
            if self.streams.len() >= MAX_SUBJECTS {
                self.streams.clear();
            }
            self.stream_of_subject.insert(Arc::clone(subject), stream.into());
        }
    }

    /// Plans a run of the first records that go to one stream; `None` if that stream gets no runs now.
    pub(in crate::nats) fn plan_ordered_batch(
        &mut self,
        records: &mut dyn Iterator<Item = &Record>,
    ) -> Option<OrderedBatchPlan> {
        let mut records = records.peekable();
        let now = Instant::now();
        let name = self.stream_of_subject.get(&records.peek()?.topic)?;
        let stream = self.streams.entry(Arc::clone(name)).or_insert(KnownStream {
            support: None,
            next_lookup: now,
            longest_run: usize::MAX,
            last_run: now,
        });
        if stream.next_lookup <= now {
            self.to_look_up = Some(Arc::clone(name));
        }
        let support = stream
            .support
            .as_ref()
            .filter(|support| now < support.read_at + 2 * SETTINGS_AGE)?;
        let method = support.method.ok()?;
        // A subject that the stream does not list is mapped or imported, and may lead elsewhere the next time.
        let is_in_stream = |record: &&Record| {
            self.stream_of_subject.get(&record.topic) == Some(name)
                && support
                    .subjects
                    .iter()
                    .any(|pattern| subject_matches(pattern, &record.topic))
        };
        let length = records
            .take(stream.ordered_batch_limit(now))
            .take_while(is_in_stream)
            .count();
        (length > 1).then(|| OrderedBatchPlan {
            stream: Arc::clone(name),
            method,
            length,
        })
    }

    pub(super) fn take_stream_to_look_up(&mut self) -> Option<Arc<str>> {
        let name = self.to_look_up.take()?;
        self.streams.get_mut(&name)?.next_lookup = Instant::now() + SETTINGS_AGE;
        Some(name)
    }

    /// Returns whether the stream's method has changed.
    pub(super) fn store_ordered_batch_support(
        &mut self,
        name: &str,
        support: OrderedBatchSupport,
        next_after: Duration,
    ) -> bool {
        let Some(stream) = self.streams.get_mut(name) else {
            return false;
        };
        stream.next_lookup = support.read_at + next_after;
        // A subject may have moved to another stream.
        self.stream_of_subject.retain(|subject, owner| {
            &**owner != name || support.subjects.iter().any(|pattern| subject_matches(pattern, subject))
        });
        let method = support.method;
        stream
            .support
            .replace(support)
            .is_none_or(|before| before.method != method)
    }

    /// Shortens the runs while they are disturbed, for example by another writer, so that few messages are sent twice.
    pub(super) fn adapt_ordered_batch_limit(&mut self, plan: &OrderedBatchPlan, was_disturbed: bool) {
        let Some(stream) = self.streams.get_mut(&plan.stream) else {
            return;
        };
        let now = Instant::now();
        stream.longest_run = if was_disturbed {
            plan.length / 2
        } else {
            stream.ordered_batch_limit(now).max(plan.length + plan.length / 4 + 1)
        };
        stream.last_run = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_wildcards_match_one_token_or_all_remaining_tokens() {
        let matches = |pattern| subject_matches(pattern, "a.b");
        assert_eq!(["a.b", "*.b", "a.>", ">"].map(matches), [true; 4]);
        assert_eq!(["a", "*", "a.c", "a.b.>"].map(matches), [false; 4]);
    }
}
