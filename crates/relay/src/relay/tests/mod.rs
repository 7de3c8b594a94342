//! Tests the relay with a sink whose answers the test controls.

use std::collections::{HashMap, VecDeque};
use std::path::Path;
use std::sync::Mutex;

use bytes::Bytes;
use tailpost_core::report::Failure;
use tailpost_facts::{PipelineHandles, SinkHandles};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::standings::{StandingTable, Standings};

mod audit;
mod dead_letters;
mod halts;
mod pauses;
mod refusals;
mod search;
mod transactions;

use tailpost_config as config;
use tailpost_config::{DeadLetterConfig, DeadLetterStorage, ErrorPolicy, OversizedDeadLetter, Pipeline};
use tailpost_core::acks::{Acks, Seq};
use tailpost_core::batch::LogBatch;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};
use tailpost_core::event::{Change, ChangeEvent, LogMessage, SelectedAs};
use tailpost_core::position::{
    Checkpoint, EventPosition, LogHistory, Lsn, Partial, Position, PostgresEventPosition, PostgresPosition,
};
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::skip::{SkipCounts, SkipReason};
use tailpost_sink::{ExactlyOnce, FenceFuture, KafkaSinkError, ReturnReason, ReturnedRecord, send_as_plain_record};
use tailpost_stores::audit::AuditHandle;

use super::policy::{KnownRefusedEvent, RecordRefusal};
use super::window::WindowLimits;
use super::*;

/// The records that the sink accepted, and its scripted answers.
#[derive(Debug, Default)]
struct Script {
    sent: Vec<(Seq, String)>,
    records: Vec<Record>,
    /// If set, the sink acknowledges each record while it takes it.
    acks_at_once: Option<Acks>,
    /// Number of sent records at each time that the sink was told to hurry.
    hurried: Vec<usize>,
    /// Records for which the sink is not ready at first.
    not_ready: Vec<String>,
    /// Records that the sink returns until the earlier records are committed.
    commit_first: Vec<String>,
    /// Records that the sink rejects permanently.
    rejected: Vec<(String, RecordFault)>,
    commits: bool,
    committing: Vec<(Seq, Checkpoint)>,
    /// Number of sent records when the sink was last told to stop holding them back.
    released: Option<usize>,
    can_stop: bool,
    stopped_before: Option<Seq>,
    ready: VecDeque<Result<(), SinkError>>,
}

#[derive(Debug, Clone, Default)]
struct ScriptedSink(Arc<Mutex<Script>>);

impl ExactlyOnce for ScriptedSink {
    fn fence_older_instances(&mut self) -> FenceFuture<'_> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn max_commit_delay(&self) -> Duration {
        Duration::from_secs(30)
    }

    fn stop_holding_records(&mut self) {
        let mut script = self.0.lock().unwrap();
        script.released = Some(script.sent.len());
    }

    fn commit(&mut self, seq: Seq, position: &Checkpoint) {
        self.0.lock().unwrap().committing.push((seq, position.clone()));
    }
}

impl ScriptedSink {
    fn take(&self, seq: Seq, record: &Record) -> Result<(), ReturnReason> {
        let mut script = self.0.lock().unwrap();
        let key = label(record);
        let fault = script.rejected.iter().find(|(rejected, _)| *rejected == key);
        if let Some((_, fault)) = fault {
            return Err(ReturnReason::Rejected(refused(DeliveryErrorKind::Record(*fault))));
        }
        if let Some(index) = script.not_ready.iter().position(|waiting| *waiting == key) {
            script.not_ready.remove(index);
            return Err(ReturnReason::NoRoom);
        }
        if let Some(index) = script.commit_first.iter().position(|waiting| *waiting == key) {
            script.commit_first.remove(index);
            return Err(ReturnReason::CommitFirst);
        }
        script.sent.push((seq, key));
        script.records.push(record.clone());
        script.acks_at_once.iter().for_each(|acks| acks.report_acked(seq));
        Ok(())
    }
}

impl Sink for ScriptedSink {
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord> {
        send_as_plain_record(outgoing, |record| self.take(seq, record))
    }

    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        let commits = self.0.lock().unwrap().commits;
        commits.then_some(self)
    }

    fn try_stop_before(&mut self, seq: Seq) -> bool {
        let mut script = self.0.lock().unwrap();
        script.stopped_before = Some(seq);
        script.can_stop
    }

    fn flush(&mut self) {
        let mut script = self.0.lock().unwrap();
        let sent = script.sent.len();
        script.hurried.push(sent);
    }

    async fn ready(&mut self) -> Result<(), SinkError> {
        let answer = self.0.lock().unwrap().ready.pop_front();
        match answer {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }

    async fn close(self, _deadline: Instant) -> Result<(), SinkError> {
        Ok(())
    }
}

/// The event's number from the record's key, with a prefix if the record is a dead letter or a stub.
fn label(record: &Record) -> String {
    let number = std::str::from_utf8(record.key.as_ref().unwrap()).unwrap();
    let is_stub = record.headers.iter().any(|header| &*header.name == "tailpost-dlq-stub");
    match &*record.topic {
        "dead" if is_stub => format!("stub {number}"),
        "dead" => format!("letter {number}"),
        _ => number.to_owned(),
    }
}

struct Bench {
    sink: ScriptedSink,
    acks: Acks,
    batches: Option<mpsc::Sender<LogBatch>>,
    acked: watch::Receiver<Option<Checkpoint>>,
    stop: CancellationToken,
    handles: Arc<SinkHandles>,
    interval: Duration,
    relay: JoinHandle<RelayOutcome>,
}

fn pipeline(errors: &str) -> Pipeline {
    pipeline_with(errors, "")
}

/// `more` has further keys of `spec`, each after a comma.
fn pipeline_with(errors: &str, more: &str) -> Pipeline {
    let sink = "{type: kafka, config: {id: k, brokers: 'h:1'}}";
    Pipeline {
        holds: config::HoldPolicies::default(),
        ..pipeline_of(sink, errors, more)
    }
}

/// A pipeline with the sinks `s0`, `s1` and so on. `required` has each one's setting.
pub(crate) fn pipeline_with_sinks(required: &[bool], more: &str) -> Pipeline {
    let sinks = required.iter().enumerate().map(|(number, is_required)| {
        let optional = if *is_required { "" } else { ", required: false" };
        format!("{{type: kafka, config: {{id: s{number}, brokers: 'h{number}:1'{optional}}}}}")
    });
    pipeline_of(&Vec::from_iter(sinks).join(", "), "", more)
}

fn pipeline_of(sinks: &str, errors: &str, more: &str) -> Pipeline {
    let text = format!(
        "{{apiVersion: tailpost/v1, kind: Pipeline, metadata: {{name: p}}, spec: {{\
         source: {{type: postgres, config: {{id: s, dsn: 'postgres://u@h/d', slot: s, publication: p, outbox: {{prefixes: [o]}}}}}}, \
         processors: [{{type: outbox, default_topic: t, raw_payload: true}}], \
         sinks: [{sinks}], \
         errors: {{{errors}}}, delivery: {{drain_timeout: 5s}}{more}}}}}"
    );
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("p.yaml");
    std::fs::write(&path, text).unwrap();
    load(&path)
}

fn load(path: &Path) -> Pipeline {
    config::load(path, &HashMap::new()).unwrap().pipeline
}

fn start(errors: &str, suspects: u64, script: Script) -> Bench {
    start_behind(errors, among(suspects), script)
}

/// Starts a session with the search state that the previous session left.
fn start_behind(errors: &str, search_state: RefusalSearchState, script: Script) -> Bench {
    start_pipeline(&pipeline(errors), search_state, script)
}

/// An event that was refused with this fault when it was sent alone.
fn culprit(number: u64, fault: RecordFault) -> KnownRefusedEvent {
    KnownRefusedEvent {
        at: event(number, true).position,
        refusals: vec![RecordRefusal {
            error: refused(DeliveryErrorKind::Record(fault)),
            attempts: 2,
        }],
    }
}

/// A search state in which one of the next `suspects` events is refused.
fn among(suspects: u64) -> RefusalSearchState {
    RefusalSearchState {
        suspects,
        ..RefusalSearchState::default()
    }
}

/// Starts a relay that has a dead-letter topic.
fn start_with_dead_letters(
    errors: ErrorPolicies,
    oversized: OversizedDeadLetter,
    search_state: RefusalSearchState,
    script: Script,
) -> Bench {
    start_pipeline(&with_dead_letters(errors, oversized), search_state, script)
}

fn with_dead_letters(errors: ErrorPolicies, oversized: OversizedDeadLetter) -> Pipeline {
    let dead_letter = DeadLetterConfig {
        place: DeadLetterStorage::Topic("dead".to_owned()),
        oversized,
        unmasked: tailpost_config::pipeline::UnmaskedDeadLetter::Halt,
        notify: None,
    };
    Pipeline {
        errors,
        dead_letter: Some(dead_letter),
        ..pipeline("")
    }
}

fn start_pipeline(pipeline: &Pipeline, search_state: RefusalSearchState, script: Script) -> Bench {
    let handles = PipelineHandles::unobserved(pipeline);
    start_with(pipeline, &AuditHandle::default(), handles, search_state, script, true)
}

fn start_with(
    pipeline: &Pipeline,
    audit: &AuditHandle,
    handles: Arc<PipelineHandles>,
    search_state: RefusalSearchState,
    script: Script,
    is_only_sink: bool,
) -> Bench {
    let handles = Arc::clone(handles.leading());
    let window = InFlightWindow::new(WindowLimits {
        events: 100,
        bytes: u64::MAX,
        uncommitted: script.commits.then_some(250),
    });
    let acks = window.acks();
    let sink = ScriptedSink(Arc::new(Mutex::new(script)));
    let mut all_sinks = pipeline.clone();
    if !is_only_sink {
        all_sinks.further_sinks = pipeline_with_sinks(&[true, false], "").further_sinks;
    }
    let reporter = Standings::new(StandingTable::new(&all_sinks, None, is_only_sink)).reporter_for(0);
    let relay = Relay::new(RelayParts {
        sequences: None,
        chain: ProcessorChain::new(pipeline),
        dead_letters: DeadLetterBuilder::new(pipeline),
        sink: sink.clone(),
        window,
        policies: pipeline.errors,
        holds: Holds::new(pipeline, reporter.clone()),
        delivery: pipeline.delivery,
        handles: Arc::clone(&handles),
        notes: None,
        only_prints_dead_letters: false,
        audit_sender: audit.open_sender(pipeline.sink.id(), acks.clone()),
        search_state,
        counted: 0,
        may_miss_takeover: false,
        acks_in_any_order: false,
        reporter,
    });
    let (sender, receiver) = mpsc::channel(4);
    let (acked_sender, acked) = watch::channel(None);
    let stop = CancellationToken::new();
    let relay = tokio::spawn(relay.run(receiver, acked_sender, stop.clone(), CancellationToken::new()));
    Bench {
        sink,
        acks,
        batches: Some(sender),
        acked,
        stop,
        handles,
        interval: pipeline.delivery.transaction_interval,
        relay,
    }
}

/// An event of one transaction, with its number as the key. An invalid event has no payload.
fn event(number: u64, valid: bool) -> ChangeEvent {
    let payload = if valid { r#", "payload": 1"# } else { "" };
    let content = format!(r#"{{"aggregate_id": {number}{payload}}}"#);
    ChangeEvent {
        position: EventPosition::Postgres(PostgresEventPosition {
            base: Lsn(1),
            partial: Some(Partial {
                commit: Lsn(1000),
                change: Lsn(number),
                index: 0,
            }),
            last_event_end: Lsn::ZERO,
            xid: Some(1),
            stamp: 0,
        }),
        commit_time_us: 0,
        selection: SelectedAs::Outbox,
        change: Change::Message(LogMessage {
            prefix: Arc::from("o"),
            content: Bytes::from(content),
        }),
        receipt: None,
        replicated_from: None,
    }
}

/// A batch of these events that ends the transaction.
pub(crate) fn batch(numbers: std::ops::RangeInclusive<u64>, invalid: Option<u64>) -> LogBatch {
    LogBatch {
        events: numbers.map(|number| event(number, Some(number) != invalid)).collect(),
        skipped: SkipCounts::default(),
        end: Checkpoint::without_history(Position::Postgres(PostgresPosition {
            system_identifier: 7,
            timeline: 1,
            base: Lsn(1008),
            partial: None,
            last_event_end: Lsn(1008),
            landmark: None,
        })),
        more_follows: false,
    }
}

/// Waits for the relay to end with a sink failure, and returns its search state.
async fn search_state_of(relay: JoinHandle<RelayOutcome>) -> RefusalSearchState {
    let RelayOutcome { end, search_state, .. } = relay.await.unwrap();
    assert!(matches!(end, RelayEnd::SinkFailed(_)), "{end:?}");
    search_state
}

impl Bench {
    async fn give(&self, batch: LogBatch) {
        self.batches.as_ref().unwrap().send(batch).await.unwrap();
    }

    async fn sent(&self, count: usize) -> Vec<String> {
        loop {
            let sent = self.sink.0.lock().unwrap().sent.clone();
            if sent.len() >= count {
                return sent.into_iter().map(|(_, key)| key).collect();
            }
            tokio::task::yield_now().await;
        }
    }

    /// The last change before the acknowledged position; `None` if the position is the transaction's end.
    async fn acked_change(&mut self) -> Option<u64> {
        self.acked.changed().await.unwrap();
        self.last_acked()
    }

    fn last_acked(&self) -> Option<u64> {
        change(&self.acked.borrow().clone().expect("a position"))
    }
}

/// The last change before the position; `None` if the position is the transaction's end.
fn change(position: &Checkpoint) -> Option<u64> {
    let Checkpoint {
        position: Position::Postgres(position),
        ..
    } = position
    else {
        panic!("{position} is of another database")
    };
    position.partial.map(|partial| partial.change.0)
}

fn refused(kind: DeliveryErrorKind) -> DeliveryError {
    DeliveryError::new(kind, "refused".to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_fully_acked_batch_advances_the_position_and_leaves_nothing_in_flight() {
    let mut bench = start("", 0, Script::default());
    bench.give(batch(1..=3, None)).await;
    assert_eq!(bench.sent(3).await, ["1", "2", "3"]);
    for seq in [2, 0, 1] {
        bench.acks.report_acked(Seq(seq));
    }
    assert_eq!(bench.acked_change().await, None);
    bench.batches.take();
    assert!(matches!(bench.relay.await.unwrap().end, RelayEnd::Drained));
    let totals = bench.handles.counts.totals();
    assert_eq!((totals.received, totals.published, totals.in_flight_count()), (3, 3, 0));
}

/// Lets the relay run until it waits. Returns whether the sink was told to hurry after exactly `sent` records.
async fn hurried_with(bench: &Bench, sent: usize) -> bool {
    bench.sent(sent).await;
    // The relay is waiting after this sleep, because a paused clock advances only when all tasks are idle.
    tokio::time::sleep(Duration::from_millis(1)).await;
    bench.sink.0.lock().unwrap().hurried.contains(&sent)
}

#[tokio::test(start_paused = true)]
async fn the_sink_may_delay_records_for_batching_only_if_more_follow_at_once() {
    let follows = |numbers| LogBatch {
        more_follows: true,
        ..batch(numbers, None)
    };
    let bench = start("", 0, Script::default());
    bench.give(follows(1..=3)).await;
    assert!(!hurried_with(&bench, 3).await);
    bench.give(batch(4..=4, None)).await;
    assert!(hurried_with(&bench, 4).await, "the last one");
    // The window is full, so the next records can follow only after acknowledgements.
    bench.give(follows(5..=105)).await;
    assert!(hurried_with(&bench, 100).await, "100 may be in flight");
    // During a search, records are sent one by one and the relay waits for each.
    let bench = start("", 2, Script::default());
    bench.give(follows(1..=3)).await;
    assert!(hurried_with(&bench, 1).await);
}

#[tokio::test(start_paused = true)]
async fn the_halt_policy_publishes_earlier_events_and_stops_before_the_invalid_event() {
    let bench = start("", 0, Script::default());
    bench.give(batch(1..=5, Some(3))).await;
    assert_eq!(bench.sent(2).await, ["1", "2"]);
    bench.acks.report_acked(Seq(0));
    bench.acks.report_acked(Seq(1));
    let Bench { relay, acked, sink, .. } = bench;
    let RelayEnd::Halted(error) = relay.await.unwrap().end else {
        panic!("it halts")
    };
    assert!(error.diagnosis().line().contains("errors.invalid: halt"), "{error}");
    let Some(Checkpoint {
        position: Position::Postgres(position),
        ..
    }) = acked.borrow().clone()
    else {
        panic!("a position")
    };
    assert_eq!(position.partial.map(|partial| partial.change), Some(Lsn(2)));
    assert_eq!(sink.0.lock().unwrap().sent.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_skip_policy_counts_an_invalid_event_and_publishes_the_others() {
    let mut bench = start("invalid: skip", 0, Script::default());
    bench.give(batch(1..=5, Some(3))).await;
    assert_eq!(bench.sent(4).await, ["1", "2", "4", "5"]);
    (0..4).for_each(|seq| bench.acks.report_acked(Seq(seq)));
    assert_eq!(bench.acked_change().await, None);
    let totals = bench.handles.counts.totals();
    assert_eq!((totals.received, totals.published, totals.skipped.total()), (5, 4, 1));
}

#[tokio::test(start_paused = true)]
async fn a_change_skipped_by_the_source_counts_as_received_and_skipped_but_not_as_in_flight() {
    let mut bench = start("", 0, Script::default());
    let skipped = SkipCounts::from([(tailpost_core::skip::SkipReason::OutboxDelete, 3)]);
    bench
        .give(LogBatch {
            skipped,
            ..batch(1..=2, None)
        })
        .await;
    bench.sent(2).await;
    assert_eq!(bench.handles.counts.totals().in_flight_count(), 2);
    (0..2).for_each(|seq| bench.acks.report_acked(Seq(seq)));
    assert_eq!(bench.acked_change().await, None);
    let totals = bench.handles.counts.totals();
    assert_eq!(
        (totals.received, totals.skipped.total(), totals.in_flight_count()),
        (5, 3, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_in_flight_records_only_until_the_drain_timeout() {
    let mut bench = start("", 0, Script::default());
    bench.give(batch(1..=2, None)).await;
    bench.sent(2).await;
    bench.acks.report_acked(Seq(0));
    bench.stop.cancel();
    bench.batches.take();
    assert!(matches!(bench.relay.await.unwrap().end, RelayEnd::Drained));
    assert!(bench.acked.borrow().is_none(), "one of the batch was not acked");
}

const DEAD_LETTERS: ErrorPolicies = ErrorPolicies {
    invalid: ErrorPolicy::DeadLetter,
    unroutable: ErrorPolicy::DeadLetter,
    rejected: ErrorPolicy::DeadLetter,
};
