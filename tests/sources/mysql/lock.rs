//! The lock on MySQL and MariaDB that lets only one instance read. The source takes it first, and hands over no events
//! without it.

use std::time::{Duration, Instant};

use tailpost_config as config;
use tailpost_config::ProcessEnvironment;
use tailpost_core::batch::LogBatch;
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

use crate::support::beds::mysql::MysqlBed;
use crate::support::mysql::Script;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, DEADLINE, Db, Event, eventually, over_each};

/// How long the server keeps the lock of a silent connection.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The source of a bed's pipeline, run alone. It must ask the test for its checkpoint.
struct Bench {
    /// A real instance of the same pipeline, which starts second. It must be dropped before the bed drops its database.
    second: Relay,
    bed: MysqlBed,
    runtime: Runtime,
    source: JoinHandle<Result<(), SourceError>>,
    answer: Option<CheckpointResponder>,
    batches: mpsc::Receiver<LogBatch>,
    _confirmed: watch::Sender<Option<tailpost_core::position::Checkpoint>>,
}

impl Bench {
    /// A source that has asked where to begin, and has no answer yet.
    fn asking(db: Db) -> Self {
        let bed = MysqlBed::new(db.flavor().expect("a binlog"));
        let second = bed.relay(ANY_OUTBOX);
        let pipeline = config::load(&second.pipeline_file(), &ProcessEnvironment)
            .expect("a pipeline")
            .pipeline;
        let options = SourceOptions {
            stall_timeout: pipeline.delivery.stall_timeout,
            progress_timeout: pipeline.delivery.progress_timeout,
            once: false,
            recovery: RecoveryOverride::Nothing,
            again: false,
        };
        let identity = PipelineIdentity::for_temporary_reader(pipeline.name.clone(), &pipeline);
        let source = SourceFactory::new(identity, &pipeline.source, BackfillPurpose::None);
        let (question, answer) = CheckpointRequest::new();
        let (sender, batches) = mpsc::channel(1);
        let (confirmed_sender, confirmed) = watch::channel(None);
        let mut log = LogChannel {
            batches: BatchSender::new(sender, None),
            confirmed,
            stop: CancellationToken::new(),
            claim: StartPositionSource::Ask(question),
            source_handle: SourceHandle::new(PipelineHandles::unobserved(&pipeline)),
        };
        let runtime = Runtime::new().expect("a runtime");
        let source = runtime.spawn(async move { source.run_without_recovery(options, &mut log).await });
        let asked = runtime.block_on(async { tokio::time::timeout(DEADLINE, answer.wait_until_asked()).await });
        assert!(asked.expect("a question"), "the source ended before it asked");
        Self {
            second,
            bed,
            runtime,
            source,
            answer: Some(answer),
            batches,
            _confirmed: confirmed_sender,
        }
    }

    fn answer(&mut self) {
        self.answer.take().expect("an answer").send_checkpoint(None);
    }

    fn batch(&mut self) -> Option<LogBatch> {
        let batch = async { tokio::time::timeout(DEADLINE, self.batches.recv()).await };
        self.runtime.block_on(batch).expect("a batch, or the end")
    }

    /// The id of the connection that holds the lock, from the second instance's log.
    fn holder(&mut self) -> u64 {
        self.second.start();
        let line = self.second.wait_log("standing by");
        let (_, rest) = line.split_once("in use by connection ").expect("a connection");
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        digits.parse().expect("a number")
    }

    fn end(&mut self) -> Result<(), SourceError> {
        let end = async { tokio::time::timeout(DEADLINE, &mut self.source).await };
        self.runtime.block_on(end).expect("an end").expect("no panic")
    }
}

over_each!(the_lock_is_held_while_the_source_waits_for_its_start_position: mariadb, #[ignore] mysql);
fn the_lock_is_held_while_the_source_waits_for_its_start_position(db: Db) {
    let mut bench = Bench::asking(db);
    let asked = Instant::now();
    bench.holder();
    eventually(DEADLINE, "longer than a silent connection lives", || {
        let answer = bench.second.get("/readyz").expect("/readyz answers");
        assert!(
            answer.code == 503 && answer.body.contains("in use by connection"),
            "{answer:?}"
        );
        asked.elapsed() > TIMEOUT + Duration::from_secs(3)
    });
    bench.answer();
    bench.bed.door.open().unwrap().emit(&Event::of("1"));
    let mut events = 0;
    while events == 0 {
        events += bench.batch().expect("a batch").events.len();
    }
    assert_eq!(bench.second.published(), 0);
}

over_each!(losing_the_lock_while_waiting_for_the_start_position_ends_the_session: mariadb, #[ignore] mysql);
fn losing_the_lock_while_waiting_for_the_start_position_ends_the_session(db: Db) {
    let mut bench = Bench::asking(db);
    let holder = bench.holder();
    bench.bed.admin().run(&format!("KILL {holder}")).unwrap();
    let end = bench.end();
    assert!(matches!(end, Err(SourceError::TakenOver(_))), "{end:?}");
    bench.second.wait_ready();
    let answer = bench.answer.take().expect("not given");
    bench.runtime.block_on(answer.wait_until_receiver_closed());
}

over_each!(the_source_emits_no_batch_after_the_lock_is_lost: mariadb, #[ignore] mysql);
fn the_source_emits_no_batch_after_the_lock_is_lost(db: Db) {
    let mut bench = Bench::asking(db);
    let holder = bench.holder();
    bench.answer();
    // More than the channel has room for.
    let mut app = bench.bed.door.open().unwrap();
    for number in 0..5 {
        app.emit(&Event::of(number.to_string()));
        eventually(DEADLINE, "the channel is full", || !bench.batches.is_empty());
    }
    bench.bed.admin().run(&format!("KILL {holder}")).unwrap();
    let end = bench.end();
    assert!(matches!(end, Err(SourceError::TakenOver(_))), "{end:?}");
    assert!(bench.batch().is_some(), "handed over before");
    assert!(bench.batch().is_none(), "handed over afterwards");
}
