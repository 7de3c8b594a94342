//! Remembers which event each record in flight came from: for a refused record, for the status, and for an operator who
//! gives up an event.

use std::collections::VecDeque;
use std::sync::Arc;

use reqwest::Url;
use tailpost_core::acks::Seq;
use tailpost_core::dead_letter::DeadLetter;
use tailpost_core::position::{Checkpoint, EventPosition};
use tailpost_facts::WaitingEvent;
use tailpost_facts::progress::IntakeCount;

use super::holds::EventMark;

/// Event ids are truncated to this many bytes.
const MAX_ID: usize = 256;

/// The events in flight, ordered by sequence number.
#[derive(Debug, Default)]
pub(super) struct SentEvents {
    events: VecDeque<SentEvent>,
    /// The event ids, concatenated. They are copied, because a slice of a record would keep its whole payload in
    /// memory.
    ids: VecDeque<u8>,
    /// The newest settled event. A boundary directly after it may still be reached.
    last_settled: Option<SentEvent>,
    /// The first sequence number and the end of each batch that these events came from.
    batches: VecDeque<(Seq, Checkpoint)>,
}

#[derive(Debug)]
pub(super) struct SentEvent {
    pub(super) seq: Seq,
    pub(super) at: EventPosition,
    pub(super) mark: EventMark,
    target: Arc<str>,
    /// Length of the event's id in bytes; 0 if the id is derived from the position.
    id_len: usize,
}

impl SentEvents {
    pub(super) fn begin_batch(&mut self, next: Seq, end: &Checkpoint) {
        // A batch without records is not needed.
        if self.batches.back().is_some_and(|(first, _)| *first == next) {
            self.batches.pop_back();
        }
        self.batches.push_back((next, end.clone()));
    }

    pub(super) fn push(&mut self, seq: Seq, (at, mark): (EventPosition, EventMark), target: &Arc<str>, id: &[u8]) {
        let id = id.get(..MAX_ID).unwrap_or(id);
        self.ids.extend(id);
        self.events.push_back(SentEvent {
            seq,
            at,
            mark,
            target: Arc::clone(target),
            id_len: id.len(),
        });
    }

    /// Forgets the last event if it was sent as `seq`. Called when the sink gives the record back.
    pub(super) fn forget_if_last(&mut self, seq: Seq) {
        if self.events.back().is_some_and(|event| event.seq == seq)
            && let Some(event) = self.events.pop_back()
        {
            self.ids.truncate(self.ids.len() - event.id_len);
        }
    }

    pub(super) fn forget_before(&mut self, seq: Seq) {
        let count = self.events.partition_point(|event| event.seq < seq);
        let id_bytes: usize = self.events.range(..count).map(|event| event.id_len).sum();
        if let Some(last) = self.events.drain(..count).next_back() {
            self.last_settled = Some(last);
        }
        self.ids.drain(..id_bytes);
        while self.batches.get(1).is_some_and(|(first, _)| *first < seq) {
            self.batches.pop_front();
        }
    }

    /// The position from which the source resumes after the event of [`Self::position`], and the intake up to it. `None` for
    /// the retry of a held event.
    pub(super) fn position_after(&self, seq: Seq) -> Option<(Checkpoint, IntakeCount)> {
        let (_, end) = self.batches.iter().rfind(|(first, _)| *first <= seq)?;
        let event = self.event(seq).filter(|event| !event.mark.is_retry)?;
        Some((end.after_event(&event.at), event.mark.intake))
    }

    /// The position of the event that was sent as `seq`, if it is in flight or is the newest settled event.
    pub(super) fn position(&self, seq: Seq) -> Option<&EventPosition> {
        self.event(seq).map(|event| &event.at)
    }

    pub(super) fn event(&self, seq: Seq) -> Option<&SentEvent> {
        match self.events.binary_search_by_key(&seq, |event| event.seq) {
            Ok(index) => self.events.get(index),
            Err(_) => self.last_settled.as_ref().filter(|event| event.seq == seq),
        }
    }

    /// Iterates over the events in flight and their descriptions, oldest first.
    pub(super) fn iter_with_descriptions(&self) -> impl Iterator<Item = (&SentEvent, WaitingEvent)> {
        let mut ids = self.ids.iter().copied();
        self.events.iter().map(move |event| {
            let id: Vec<u8> = ids.by_ref().take(event.id_len).collect();
            (
                event,
                describe_waiting_event(Some(event.seq), &event.at, &event.target, &id),
            )
        })
    }
}

/// Describes an event that already has a record. If `id` is empty, the event's position serves as its id.
pub(super) fn describe_waiting_event(seq: Option<Seq>, at: &EventPosition, target: &str, id: &[u8]) -> WaitingEvent {
    WaitingEvent {
        seq,
        id: Some(if id.is_empty() {
            at.to_string()
        } else {
            String::from_utf8_lossy(id).into_owned()
        }),
        position: at.to_string(),
        target: (!target.is_empty()).then(|| describe_target(target)),
    }
}

/// A topic, or only the server of a URL: the path and the query can contain a secret or event data.
pub(super) fn describe_target(target: &str) -> String {
    if target.contains("://") {
        Url::parse(target.trim_start_matches(DeadLetter::URL_TEMPLATE))
            .map(|url| url.origin().ascii_serialization())
            .unwrap_or_default()
    } else {
        target.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::{Lsn, PostgresEventPosition};

    use super::*;

    fn at(lsn: u64) -> EventPosition {
        EventPosition::Postgres(PostgresEventPosition {
            base: Lsn(lsn),
            partial: None,
            last_event_end: Lsn(lsn),
            xid: None,
            stamp: 0,
        })
    }

    #[test]
    fn sent_events_keep_their_ids_when_other_events_are_removed() {
        let mut sent = SentEvents::default();
        let topic = Arc::from("orders");
        for (seq, id) in [(0, "first"), (1, "b"), (2, ""), (3, "given back")] {
            sent.push(Seq(seq), (at(seq), EventMark::default()), &topic, id.as_bytes());
        }
        sent.forget_if_last(Seq(3));
        sent.forget_if_last(Seq(3));
        sent.push(Seq(3), (at(3), EventMark::default()), &topic, &[b'x'; 1000]);
        sent.forget_before(Seq(1));
        let ids: Vec<String> = sent
            .iter_with_descriptions()
            .filter_map(|(_, event)| event.id)
            .collect();
        assert_eq!(ids, ["b".to_owned(), at(2).to_string(), "x".repeat(MAX_ID)]);
        sent.forget_before(Seq(4));
        assert!(sent.events.is_empty() && sent.ids.is_empty());
    }

    #[test]
    fn forgetting_finished_events_keeps_the_position_of_the_last_one() {
        let mut sent = SentEvents::default();
        (0..4).for_each(|seq| sent.push(Seq(seq), (at(seq), EventMark::default()), &Arc::from("orders"), b""));
        sent.forget_before(Seq(2));
        sent.forget_before(Seq(2));
        let known = [0, 1, 2, 3, 4].map(|seq| sent.position(Seq(seq)).cloned());
        assert_eq!(known, [None, Some(at(1)), Some(at(2)), Some(at(3)), None]);
    }

    #[test]
    fn a_waiting_event_shows_its_target_url_without_path_or_query() {
        let target = |text| describe_waiting_event(None, &at(1), text, b"").target;
        assert_eq!(target("https://h:8/hook/s3cret?k=1").as_deref(), Some("https://h:8"));
        assert_eq!(target("orders.events").as_deref(), Some("orders.events"));
        assert_eq!(target(""), None);
    }
}
