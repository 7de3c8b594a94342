//! With a shared checkpoint, the source holds the slot before it asks where to begin. These tests run the source alone
//! against a real server, and give the answers themselves.

use std::time::Duration;

use tailpost_config as config;
use tailpost_config::{Pipeline, ProcessEnvironment};
use tailpost_core::batch::LogBatch;
use tailpost_core::event::Change;
use tailpost_core::position::Checkpoint;
use tailpost_core::report::{Failure, RecoveryAction};
use tailpost_factories::sources::SourceFactory;
use tailpost_facts::{PipelineHandles, SourceHandle};
use tailpost_source::backfill_plan::BackfillPurpose;
use tailpost_source::{
    BatchSender, CheckpointRequest, CheckpointResponder, LogChannel, PipelineIdentity, RecoveryOverride, SourceError,
    SourceOptions, StartPositionSource,
};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::support::{DEADLINE, EditText, Emit, OUTBOX, TestBed, eventually};

/// A source during the first connection of a session.
struct ProcessRun {
    running: JoinHandle<(Result<(), SourceError>, LogChannel)>,
    answer: Option<CheckpointResponder>,
    batches: mpsc::Receiver<LogBatch>,
    stop: CancellationToken,
    /// Never sent: nothing is saved, so nothing may be confirmed.
    confirmed: Option<watch::Sender<Option<Checkpoint>>>,
}

fn pipeline(bed: &TestBed, text: &str) -> Pipeline {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("pipeline.yaml");
    std::fs::write(&file, bed.fill(text)).unwrap();
    config::load(&file, &ProcessEnvironment).unwrap().pipeline
}

fn begin(runtime: &Runtime, pipeline: &Pipeline) -> ProcessRun {
    let (question, answer) = CheckpointRequest::new();
    let (sender, batches) = mpsc::channel(100);
    let (confirmed_sender, confirmed) = watch::channel(None);
    let stop = CancellationToken::new();
    let log = LogChannel {
        batches: BatchSender::new(sender, None),
        confirmed,
        stop: stop.clone(),
        claim: StartPositionSource::Ask(question),
        source_handle: SourceHandle::new(PipelineHandles::unobserved(pipeline)),
    };
    ProcessRun {
        running: connect(runtime, pipeline, log),
        answer: Some(answer),
        batches,
        stop,
        confirmed: Some(confirmed_sender),
    }
}

/// Runs one connection of the source over this channel.
fn connect(
    runtime: &Runtime,
    pipeline: &Pipeline,
    mut log: LogChannel,
) -> JoinHandle<(Result<(), SourceError>, LogChannel)> {
    let options = SourceOptions {
        stall_timeout: DEADLINE,
        progress_timeout: DEADLINE,
        once: false,
        recovery: RecoveryOverride::Nothing,
        again: false,
    };
    let identity = PipelineIdentity::for_temporary_reader(pipeline.name.clone(), pipeline);
    let source = SourceFactory::new(identity, &pipeline.source, BackfillPurpose::None);
    runtime.spawn(async move {
        let result = source.run_without_recovery(options, &mut log).await;
        (result, log)
    })
}

impl ProcessRun {
    fn wait_asked(&self, runtime: &Runtime) {
        let answer = self.answer.as_ref().expect("not answered yet");
        let asked = runtime.block_on(async { tokio::time::timeout(DEADLINE, answer.wait_until_asked()).await });
        assert!(asked.expect("it asks"), "it ended before it asked");
    }

    fn answer(&mut self, from: Option<Checkpoint>) {
        self.answer.take().expect("not answered yet").send_checkpoint(from);
    }

    /// Reads batches until there are `count` events. Returns each event's content and the position after it.
    fn events(&mut self, runtime: &Runtime, count: usize) -> Vec<(String, Checkpoint)> {
        let mut found = Vec::new();
        while found.len() < count {
            let batch = runtime.block_on(async { tokio::time::timeout(DEADLINE, self.batches.recv()).await });
            let batch = batch.expect("a batch in time").expect("a batch");
            for event in &batch.events {
                let Change::Message(message) = &event.change else {
                    panic!("a message")
                };
                let content = String::from_utf8(message.content.to_vec()).unwrap();
                found.push((content, batch.end.after_event(&event.position)));
            }
        }
        found
    }

    fn ended(&mut self, runtime: &Runtime) -> (Result<(), SourceError>, LogChannel) {
        let ended = runtime.block_on(async { tokio::time::timeout(DEADLINE, &mut self.running).await });
        ended.expect("it ends").expect("no panic")
    }

    /// Aborts the source. None of the events that it handed over was saved.
    fn abandon(mut self, runtime: &Runtime) {
        self.running.abort();
        let ended = runtime.block_on(async { tokio::time::timeout(DEADLINE, &mut self.running).await });
        assert!(ended.expect("it ends").is_err_and(|error| error.is_cancelled()));
    }
}

fn make_slot(bed: &TestBed) {
    let statement = "SELECT pg_create_logical_replication_slot($1, 'pgoutput')";
    bed.admin().execute(statement, &[&bed.slot]).unwrap();
}

/// How long the slot's walsender has been connected; `None` if the slot is not in use.
fn held_for(bed: &TestBed) -> Option<Duration> {
    let statement = "SELECT extract(epoch FROM clock_timestamp() - backend_start)::float8 FROM pg_stat_activity \
         JOIN pg_replication_slots ON active_pid = pid WHERE slot_name = $1";
    let row = bed.admin().query_opt(statement, &[&bed.slot]).unwrap()?;
    Some(Duration::from_secs_f64(row.get(0)))
}

#[test]
fn the_slot_is_held_exclusively_while_the_source_waits_for_its_start_position() {
    let runtime = Runtime::new().unwrap();
    let bed = TestBed::new();
    make_slot(&bed);
    // The server's timeout is 3 s, and more data waits to be read than the socket can buffer.
    let impatient = format!("{}?options=-c%20wal_sender_timeout%3D3s", bed.postgres.url);
    let pipeline = pipeline(&bed, &OUTBOX.edit("<dsn>", &impatient));
    let large = "x".repeat(100_000);
    let contents: Vec<String> = (0..200).map(|number| format!("{number} {large}")).collect();
    bed.app().emit_all("outbox", &contents).unwrap();
    let stands_at = bed.confirmed();
    let mut first = begin(&runtime, &pipeline);
    first.wait_asked(&runtime);
    let holder = bed.active_pid();
    assert!(holder.is_some());

    let (ended, log) = begin(&runtime, &pipeline).ended(&runtime);
    let error = ended.expect_err("the slot is in use");
    assert_eq!(error.recovery_action(), RecoveryAction::StandBy, "{error}");
    assert!(!log.is_start_position_known());

    eventually(DEADLINE, "the slot held for three times the server's patience", || {
        assert_eq!(bed.active_pid(), holder);
        held_for(&bed) > Some(Duration::from_secs(9))
    });
    assert_eq!(bed.confirmed(), stands_at, "nothing is confirmed");
    first.answer(None);
    let events = first.events(&runtime, contents.len());
    assert!(events.iter().map(|(content, _)| content).eq(&contents));
    assert_eq!(bed.active_pid(), holder);
    first.stop.cancel();
    // Nothing was saved, and nothing will be.
    drop(first.confirmed.take());
    assert!(first.ended(&runtime).0.is_ok());
    assert_eq!(bed.confirmed(), stands_at);
}

#[test]
fn only_events_after_the_checkpoint_arrive_though_the_slot_is_earlier() {
    let runtime = Runtime::new().unwrap();
    let bed = TestBed::new();
    make_slot(&bed);
    let mut app = bed.app();
    app.emit("outbox", "0");
    app.emit_all("outbox", &["1", "2", "3"].map(str::to_owned)).unwrap();
    let aside = "SELECT pg_logical_emit_message(false, 'outbox', '4')";
    app.execute(aside, &[]).unwrap();
    app.emit_all("outbox", &["5", "6"].map(str::to_owned)).unwrap();
    let pipeline = pipeline(&bed, OUTBOX);
    let mut whole = begin(&runtime, &pipeline);
    whole.wait_asked(&runtime);
    whole.answer(None);
    let events = whole.events(&runtime, 7);
    let contents =
        |events: &[(String, Checkpoint)]| events.iter().map(|(content, _)| content.clone()).collect::<Vec<_>>();
    assert_eq!(contents(&events), ["0", "1", "2", "3", "4", "5", "6"]);
    whole.abandon(&runtime);

    for (done, (_, behind)) in (1..).zip(&events).take(6) {
        eventually(DEADLINE, "the slot free", || bed.active_pid().is_none());
        let mut run = begin(&runtime, &pipeline);
        run.wait_asked(&runtime);
        run.answer(Some(behind.clone()));
        let rest = run.events(&runtime, 7 - done);
        assert_eq!(rest, events[done..], "behind {behind}");
        run.abandon(&runtime);
    }
}

#[test]
fn a_connection_lost_while_waiting_for_the_start_position_ends_the_session() {
    let runtime = Runtime::new().unwrap();
    let bed = TestBed::new();
    make_slot(&bed);
    let pipeline = pipeline(&bed, OUTBOX);
    let mut run = begin(&runtime, &pipeline);
    run.wait_asked(&runtime);
    bed.admin()
        .execute("SELECT pg_terminate_backend($1)", &[&bed.active_pid().unwrap()])
        .unwrap();
    let (ended, log) = run.ended(&runtime);
    let error = ended.expect_err("the lock was lost");
    assert!(matches!(error, SourceError::TakenOver(_)), "{error}");
    eventually(DEADLINE, "the slot free", || bed.active_pid().is_none());

    run.answer(None);
    run.running = connect(&runtime, &pipeline, log);
    let error = run.ended(&runtime).0.expect_err("another may have been there");
    assert!(matches!(error, SourceError::TakenOver(_)), "{error}");
    eventually(DEADLINE, "the slot free", || bed.active_pid().is_none());
}

#[test]
fn a_missing_slot_is_created_only_after_the_start_position_is_known() {
    let runtime = Runtime::new().unwrap();
    let bed = TestBed::new();
    let pipeline = pipeline(&bed, OUTBOX);
    let mut run = begin(&runtime, &pipeline);
    run.wait_asked(&runtime);
    assert_eq!(bed.confirmed(), None, "there is no slot yet");
    run.answer(None);
    // The slot is active from the start of its creation, but has a confirmed position only when it is complete.
    eventually(DEADLINE, "the slot made", || bed.confirmed().is_some());
    bed.app().emit("outbox", "0");
    assert_eq!(run.events(&runtime, 1)[0].0, "0");
    run.abandon(&runtime);
}

#[test]
fn a_slot_created_concurrently_by_another_instance_fails_the_start_and_is_used_on_retry() {
    let runtime = Runtime::new().unwrap();
    let bed = TestBed::new();
    let pipeline = pipeline(&bed, OUTBOX);
    let mut run = begin(&runtime, &pipeline);
    run.wait_asked(&runtime);
    make_slot(&bed);
    run.answer(None);
    let error = run.ended(&runtime).0.expect_err("the slot is another's");
    assert!(matches!(error, SourceError::TakenOver(_)), "{error}");
    // The next session finds the slot.
    let next = begin(&runtime, &pipeline);
    next.wait_asked(&runtime);
    assert!(bed.active_pid().is_some());
    next.abandon(&runtime);
}
