//! Tracing spans for batches, and for events that carry a trace context.

use std::collections::VecDeque;
use std::mem;
use std::time::SystemTime;

use tailpost_core::acks::Seq;
use tailpost_core::batch::LogBatch;
use tailpost_core::record::outgoing::RecordOutcome;
use tailpost_facts::trace::span::{Span, SpanContext};
use tailpost_facts::trace::tracer::Tracer;

use super::RelayListener;
use crate::relay::update::{RelayUpdate, SentRecord};
use crate::relay::window::InFlightWindow;

/// The error label for spans that are still open when the relay ends. The next session sends their events again.
const ABANDONED: &str = "not_acknowledged";

/// The open tracing spans of one relay.
#[derive(Debug)]
pub(super) struct SpanListener {
    tracer: Tracer,
    /// Whether later events can be acknowledged long before earlier ones.
    in_any_order: bool,
    /// Span context of the current batch; `None` if the batch is not sampled.
    current: Option<SpanContext>,
    /// Open batch spans, in log order.
    batches: VecDeque<OpenBatchSpan>,
    /// Open spans of sent records, ordered by sequence number.
    sends: VecDeque<OpenSendSpan>,
}

#[derive(Debug)]
struct OpenBatchSpan {
    span: Span,
    /// The batch's span ends when every sequence number below this one is settled.
    upto: Option<Seq>,
}

#[derive(Debug)]
struct OpenSendSpan {
    seq: Seq,
    outcome: RecordOutcome,
    span: Span,
}

impl RelayListener for SpanListener {
    fn on_relay_update(&mut self, update: &RelayUpdate<'_>) {
        match update {
            RelayUpdate::Taken(batch) => self.start_batch_span(batch),
            RelayUpdate::BatchHandled { next } => self.mark_batch_processed(*next),
            RelayUpdate::Sent(sent) => self.start_send_span(sent),
            RelayUpdate::GivenBack(seq) => self.drop_send_span(*seq),
            RelayUpdate::Refused(refused) => self.set_outcome(refused.seq, refused.outcome),
            RelayUpdate::Reached(reached) => self.end_spans_of_finished_records(reached.window),
            RelayUpdate::Ended => self.fail_open_spans(),
            RelayUpdate::Skipped(_) | RelayUpdate::Filtered { .. } | RelayUpdate::Rejected | RelayUpdate::Failed(_) => {
            }
        }
    }
}

impl SpanListener {
    pub(super) fn new(tracer: Tracer, in_any_order: bool) -> Self {
        Self {
            tracer,
            in_any_order,
            current: None,
            batches: VecDeque::new(),
            sends: VecDeque::new(),
        }
    }

    /// Starts the span for a new batch, unless the batch is empty or not sampled.
    fn start_batch_span(&mut self, batch: &LogBatch) {
        if batch.events.is_empty() {
            return;
        }
        let span = self
            .tracer
            .start_batch_span(batch.events.len(), || batch.end.to_string());
        self.current = span.as_ref().map(|span| span.context);
        self.batches.extend(span.map(|span| OpenBatchSpan { span, upto: None }));
    }

    fn mark_batch_processed(&mut self, next: Seq) {
        if self.current.take().is_some()
            && let Some(batch) = self.batches.back_mut()
        {
            batch.upto = Some(next);
        }
    }

    /// Starts the span for a record, if its event carries a sampled trace context.
    fn start_send_span(&mut self, sent: &SentRecord<'_>) {
        let seq = sent.seq;
        let record = sent.outgoing.record();
        let outcome = sent.outgoing.outcome_when_acked();
        let span = Span::start_send_span(self.tracer.origin(), record, sent.commit_time_us, self.current);
        self.sends.extend(span.map(|span| OpenSendSpan { seq, outcome, span }));
    }

    /// Drops the span of a record that the sink did not take. The next attempt starts a new span.
    fn drop_send_span(&mut self, seq: Seq) {
        if self.sends.back().is_some_and(|send| send.seq == seq) {
            self.sends.pop_back();
        }
    }

    /// Changes the outcome that a record's span will report, after the target refused the record.
    fn set_outcome(&mut self, seq: Seq, outcome: RecordOutcome) {
        if let Ok(at) = self.sends.binary_search_by_key(&seq, |send| send.seq)
            && let Some(send) = self.sends.get_mut(at)
        {
            send.outcome = outcome;
        }
    }

    /// Ends the spans of settled records and batches.
    fn end_spans_of_finished_records(&mut self, window: &InFlightWindow) {
        while self
            .sends
            .front()
            .is_some_and(|send| window.is_record_finished(send.seq))
        {
            let Some(send) = self.sends.pop_front() else { break };
            end_send_span(&self.tracer, send);
        }
        if self.in_any_order && !self.sends.is_empty() {
            let (settled, rest): (Vec<_>, Vec<_>) = mem::take(&mut self.sends)
                .into_iter()
                .partition(|send| window.is_record_finished(send.seq));
            self.sends = VecDeque::from(rest);
            settled.into_iter().for_each(|send| end_send_span(&self.tracer, send));
        }
        let is_done = |batch: &OpenBatchSpan| batch.upto.is_some_and(|upto| upto <= window.first_unfinished_seq());
        while self.batches.front().is_some_and(is_done) {
            let Some(OpenBatchSpan { mut span, .. }) = self.batches.pop_front() else {
                break;
            };
            span.end = SystemTime::now();
            self.tracer.enqueue_span(span);
        }
    }

    /// Ends all open spans with an error, because the relay is ending.
    fn fail_open_spans(&mut self) {
        let batches = self.batches.drain(..).map(|batch| batch.span);
        for mut span in self.sends.drain(..).map(|send| send.span).chain(batches) {
            span.end = SystemTime::now();
            span.error = Some(ABANDONED);
            self.tracer.enqueue_span(span);
        }
    }
}

fn end_send_span(tracer: &Tracer, OpenSendSpan { outcome, mut span, .. }: OpenSendSpan) {
    span.end = SystemTime::now();
    span.error = match outcome {
        RecordOutcome::Published | RecordOutcome::Position => None,
        RecordOutcome::Held => Some("held"),
        RecordOutcome::DeadLettered(reason) => Some(reason.label()),
        RecordOutcome::Skipped(reason) => Some(reason.label()),
    };
    tracer.enqueue_span(span);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tailpost_core::dead_letter::DeadLetterReason;
    use tailpost_core::record::outgoing::OutgoingRecord;
    use tailpost_core::record::{Header, Record};
    use tailpost_facts::progress::WatermarkProgress;
    use tailpost_facts::trace::span::SpanKind;
    use tokio::sync::mpsc::Receiver;

    use super::*;
    use crate::relay::window::WindowLimits;

    /// A record whose event was written in the span with this number.
    fn record(parent: u8) -> Record {
        let value = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00000000000000{parent:02x}-01");
        Record {
            topic: Arc::from("orders"),
            partition: None,
            key: None,
            value: None,
            headers: thin_vec::thin_vec![Header {
                name: Arc::from("traceparent"),
                value: Some(Bytes::from(value)),
            }],
            timestamp_ms: 0,
            metadata: None,
            encoded_from: None,
        }
    }

    struct Fixture {
        window: InFlightWindow,
        spans: SpanListener,
        ended: Receiver<Span>,
    }

    impl Fixture {
        /// Sends three records, with the parent spans 1 to 3.
        fn new(in_any_order: bool, uncommitted: Option<usize>) -> Self {
            let (tracer, ended) = Tracer::with_queue(100);
            let limits = WindowLimits {
                events: 10,
                bytes: u64::MAX,
                uncommitted,
            };
            let mut fixture = Self {
                window: InFlightWindow::new(limits),
                spans: SpanListener::new(tracer, in_any_order),
                ended,
            };
            for parent in 1..=3 {
                let (seq, outcome) = (fixture.window.next_seq(), RecordOutcome::Published);
                fixture.spans.start_send_span(&SentRecord {
                    event_id: b"",
                    event_type: b"",
                    seq,
                    outgoing: &OutgoingRecord::Record(record(parent)),
                    at: None,
                    commit_time_us: 0,
                });
                fixture.window.add_sent_record(0, 0, std::time::Instant::now(), outcome);
            }
            fixture
        }

        /// The parent and the error of each span that has ended since the last call.
        fn settle(&mut self) -> Vec<(u8, Option<&'static str>)> {
            self.window.advance_watermark(&mut WatermarkProgress::default());
            self.spans.end_spans_of_finished_records(&self.window);
            self.ended()
        }

        fn ended(&mut self) -> Vec<(u8, Option<&'static str>)> {
            let ended = std::iter::from_fn(|| self.ended.try_recv().ok());
            let of = |span: Span| match span.kind {
                SpanKind::Send { parent, .. } => (parent.context.span_id[7], span.error),
                SpanKind::Batch { .. } => panic!("no batch was taken"),
            };
            ended.map(of).collect()
        }
    }

    #[test]
    fn the_span_of_an_event_ends_when_its_record_is_acknowledged() {
        let mut fixture = Fixture::new(false, None);
        let acks = fixture.window.acks();
        acks.report_acked(Seq(0));
        assert_eq!(fixture.settle(), [(1, None)]);
        acks.report_acked(Seq(2));
        acks.report_acked(Seq(1));
        assert_eq!(fixture.settle(), [(2, None), (3, None)]);
    }

    #[test]
    fn spans_end_out_of_order_if_the_sink_refuses_records_individually() {
        let mut fixture = Fixture::new(true, None);
        let acks = fixture.window.acks();
        acks.report_acked(Seq(2));
        assert_eq!(fixture.settle(), [(3, None)]);
        let reason = DeadLetterReason::PoisonMessage;
        fixture.spans.set_outcome(Seq(1), RecordOutcome::DeadLettered(reason));
        acks.report_acked(Seq(1));
        assert_eq!(fixture.settle(), [(2, Some(reason.label()))]);
        fixture.spans.fail_open_spans();
        assert_eq!(fixture.ended(), [(1, Some(ABANDONED))]);
    }

    #[test]
    fn spans_of_a_transactional_sink_end_only_at_the_commit() {
        let mut fixture = Fixture::new(false, Some(10));
        let acks = fixture.window.acks();
        (0..3).for_each(|seq| acks.report_acked(Seq(seq)));
        assert_eq!(fixture.settle(), []);
        acks.report_committed_through(Seq(1));
        assert_eq!(fixture.settle(), [(1, None), (2, None)]);
    }
}
