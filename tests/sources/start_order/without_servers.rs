//! Runs the driver with checkpoints, traces, flags and gaps.

use std::collections::HashMap;
use std::time::Duration;

use tailpost_config::Pipeline;
use tailpost_core::position::RecoveryFlag::{self, AcceptGap, FromSlot};
use tailpost_core::report::finding::FindingLevel;
use tailpost_factories::sources::{SourceConnection, StoreLock, predict_start};
use tailpost_facts::{PipelineHandles, SourceHandle};
use tailpost_source::backfill_plan::BackfillPurpose;
use tailpost_source::ownership::waiting_rows::{FirstStartJudge, RowsToSend, StartPoint};
use tailpost_source::{
    BatchSender, CheckpointRequest, GivenFlag, PipelineIdentity, RecoveryOverride, StartPositionSource,
};
use tailpost_state::earlier_runs::{TraceOrigin, TracedCheckpoint};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::*;

/// Nothing connects to these addresses.
const FILE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: orders}
spec:
  source: {type: mysql, config: {id: s, dsn: 'mysql://u@h/shop', outbox: {tables: [outbox]}}}
  processors: [{type: outbox, topic: events}]
  sinks: [{type: kafka, config: {id: k, brokers: 'h:1'}}]
";

/// The first run has saved its checkpoint at this position.
const SAVED: u64 = 100;

#[derive(Debug, Clone, Copy)]
enum Given {
    Saved,
    /// The state directory has a copy of the checkpoint.
    CopyOfCheckpoint,
    /// The state directory shows only that this instance has stood by for another.
    StoodBy,
    /// The server has dropped its log up to 500.
    Purged,
    /// The server has dropped nothing, but the last stream has refused the checkpoint.
    Refused,
    OtherServer,
    MissingSlot,
    WaitingRows,
    ForeignRows,
    MovedKeys,
    Flag(RecoveryFlag),
    /// The checkpoint was saved by a start with this flag.
    UsedFlag(RecoveryFlag),
    RefillToLogEnd,
}

type Verdict = Result<RowsToSend, SourceError>;

fn judged(point: &StartPoint, of_keys: Verdict, of_rows: Verdict) -> BoxFuture<'static, Verdict> {
    let (step, verdict) = match point {
        StartPoint::Anywhere => ("judge-keys", of_keys),
        _ => ("judge", of_rows),
    };
    record(step);
    Box::pin(std::future::ready(verdict))
}

struct Start {
    server: FakeServer,
    store: FakeStore,
    judge: FirstStartJudge,
    flag: Option<GivenFlag>,
    is_refill: bool,
    is_refused: bool,
    state_dir: tempfile::TempDir,
}

impl Start {
    fn first(flag: Option<RecoveryFlag>) -> Self {
        Self {
            server: FakeServer {
                id: 7,
                oldest: SAVED,
                slot: None,
            },
            store: FakeStore::default(),
            judge: |_, point| judged(point, Ok(None), Ok(None)),
            flag: flag.map(|flag| GivenFlag { flag, number: None }),
            is_refill: false,
            is_refused: false,
            state_dir: tempfile::tempdir().unwrap(),
        }
    }

    async fn checkpoint_of_first_run(flag: Option<RecoveryFlag>) -> Checkpoint {
        Self::first(flag).run().await;
        OPENED_AT.take().unwrap()
    }

    async fn with(facts: &[Given]) -> Self {
        let saved = Self::checkpoint_of_first_run(None).await;
        let trace = |checkpoint: Option<&Checkpoint>| EarlierRunTrace {
            pipeline: "orders".to_owned(),
            place: TraceOrigin::File("trace".into()),
            read_by: checkpoint.and_then(Checkpoint::reader_identity).cloned(),
            checkpoint: checkpoint.map(|position| TracedCheckpoint {
                source: "s".to_owned(),
                position: position.clone(),
                can_resume: true,
                is_final: true,
            }),
        };
        let mut start = Self::first(None);
        start.server.oldest = 0;
        for &fact in facts {
            match fact {
                Given::Saved => start.store.checkpoint = Some(saved.clone()),
                Given::CopyOfCheckpoint => start.store.traces.push(trace(Some(&saved))),
                Given::StoodBy => start.store.traces.push(trace(None)),
                Given::Purged => start.server.oldest = 500,
                Given::Refused => start.is_refused = true,
                Given::OtherServer => start.server.id += 1,
                Given::MissingSlot => {
                    start.server.slot = Some(SlotIdentity {
                        name: "slot".to_owned(),
                        database: "shop".to_owned(),
                        database_id: 1,
                        publication: "slot".to_owned(),
                        revision: None,
                    });
                }
                Given::WaitingRows => start.judge = |_, point| judged(point, Ok(None), Ok(Some("1 row".to_owned()))),
                Given::ForeignRows => start.judge = |_, point| judged(point, Ok(None), Err(refusal("foreign rows"))),
                Given::MovedKeys => start.judge = |_, point| judged(point, Err(refusal("moved keys")), Ok(None)),
                Given::Flag(flag) => start.flag = Some(GivenFlag { flag, number: None }),
                Given::UsedFlag(flag) => start.store.checkpoint = Some(Self::checkpoint_of_first_run(Some(flag)).await),
                Given::RefillToLogEnd => start.is_refill = true,
            }
        }
        start
    }

    fn pipeline() -> Pipeline {
        tailpost_config::load_text(Path::new("orders.yaml"), FILE, &HashMap::new())
            .unwrap()
            .pipeline
    }

    fn search(&self) -> EarlierRunSearch {
        EarlierRunSearch {
            pipeline: Self::pipeline(),
            state_dir: self.state_dir.path().to_owned(),
            neighbours: [].into(),
            reader: Box::leak(Box::new(self.store.clone())),
        }
    }

    /// Returns the steps of `run`, and its position or the cause of its halt.
    async fn run(&self) -> (String, String) {
        STEPS.take();
        let pipeline = Self::pipeline();
        let identity = PipelineIdentity::for_run(self.search(), "orders.yaml".into(), self.flag)
            .with_first_start_judge(self.judge);
        let handles = PipelineHandles::unobserved(&pipeline);
        let (question, responder) = CheckpointRequest::new();
        let ((sender, _batches), (_confirming, confirmed)) = (mpsc::channel(1), watch::channel(None));
        let mut log = LogChannel {
            batches: BatchSender::new(sender, None),
            confirmed,
            stop: CancellationToken::new(),
            claim: StartPositionSource::Ask(question),
            source_handle: SourceHandle::new(Arc::clone(&handles)),
        };
        let connection = SourceConnection {
            identity: &identity,
            request: StreamRequest {
                stall_timeout: Duration::MAX,
                progress_timeout: Duration::MAX,
                once: false,
                again: false,
                source_handle: log.source_handle.clone(),
                report: Default::default(),
                backfill: Arc::new(BackfillPlan {
                    source: pipeline.source.clone(),
                    purpose: BackfillPurpose::Pipeline(Box::new(pipeline)),
                }),
                accepted: Default::default(),
                looked_ahead: Default::default(),
            },
            flag: if self.is_refill {
                RecoveryOverride::Refill {
                    reads_rest_of_log: false,
                }
            } else {
                self.flag.into()
            },
            refusal: self.is_refused.then(|| "refused".into()),
            refill: None,
            rows: &FakeRows,
            store_lock: &mut StoreLock::default(),
            log: &mut log,
        };
        let claiming = async {
            responder.wait_until_asked().await;
            record("fence-and-load");
            responder.send_checkpoint(self.store.checkpoint.clone());
            std::future::pending().await
        };
        let ended = tokio::select! {
            biased; // only the connection ends
            ended = Box::pin(connection.run(&self.server)) => ended,
            never = claiming => never,
        };
        let outcome = match ended {
            Ok(_) | Err(SourceError::Ended) => {
                let start = OPENED_AT.with_borrow(|start| start.as_ref().unwrap().log_coordinates().offset);
                match handles.leading().counts.totals().accepted_gaps {
                    0 => start.to_string(),
                    gaps => format!("{start} after {gaps} accepted gap"),
                }
            }
            Err(halt) => halt.to_string(),
        };
        (STEPS.take().join(" "), outcome)
    }

    /// Returns the steps of `check`, and the position or the halt that it predicts.
    async fn check(&self) -> (String, String) {
        STEPS.take();
        let identity =
            PipelineIdentity::for_check(self.search(), "orders.yaml".into()).with_first_start_judge(self.judge);
        let loaded = identity
            .position_or_earlier_run_traces(self.store.checkpoint.clone())
            .await;
        let mut findings = Vec::new();
        let outcome = match Box::pin(predict_start(
            &mut self.server.clone(),
            &identity,
            &loaded,
            &mut findings,
        ))
        .await
        {
            Err(halt) => halt.to_string(),
            Ok(_) => {
                let failure = findings.iter().find(|finding| finding.verdict == FindingLevel::Bad);
                failure.or(findings.last()).unwrap().diagnosis.cause().to_owned()
            }
        };
        (STEPS.take().join(" "), outcome)
    }
}

#[tokio::test]
async fn a_start_takes_its_steps_in_order_and_check_decides_as_run_does() {
    use Given::*;
    const GONE: &str = "the pipeline has no checkpoint, but `trace` shows that it has run before";
    const RESUMES: &str = "prepare inspect open announce read";
    const FOLLOWS_TRACES: &str = "traces prepare inspect open announce read";
    // Each case has the facts, the steps after the load, and the outcome.
    let cases: &[(&[Given], &str, &str)] = &[
        (&[], "traces judge-keys prepare inspect open judge announce read", "0"),
        (
            &[WaitingRows],
            "traces judge-keys prepare inspect open judge announce read-for-rows rows",
            "0",
        ),
        (
            &[ForeignRows],
            "traces judge-keys prepare inspect open judge",
            "foreign rows",
        ),
        (
            &[MissingSlot],
            "traces judge-keys judge prepare inspect open judge announce read",
            "0",
        ),
        (&[MissingSlot, ForeignRows], "traces judge-keys judge", "foreign rows"),
        (&[MissingSlot, MovedKeys], "traces judge-keys", "moved keys"),
        (&[Saved], RESUMES, "100"),
        (&[Saved, WaitingRows], RESUMES, "100"),
        (&[Saved, Flag(AcceptGap)], RESUMES, "100"),
        (&[Saved, Flag(FromSlot)], RESUMES, "0 after 1 accepted gap"),
        (&[Saved, Purged], "prepare inspect", "purged"),
        (&[Saved, Purged, Flag(AcceptGap)], RESUMES, "500 after 1 accepted gap"),
        (
            &[Saved, Purged, Flag(RecoveryFlag::Refill)],
            "prepare inspect",
            "purged",
        ),
        (&[Saved, Purged, RefillToLogEnd], RESUMES, "1000"),
        (
            &[UsedFlag(AcceptGap), Purged, Flag(AcceptGap)],
            "prepare inspect",
            "purged",
        ),
        (&[Saved, Refused], RESUMES, "100"),
        (&[Saved, Refused, Flag(AcceptGap)], RESUMES, "0 after 1 accepted gap"),
        (&[Saved, OtherServer, Flag(FromSlot)], RESUMES, "0 after 1 accepted gap"),
        (&[CopyOfCheckpoint], FOLLOWS_TRACES, "100"),
        (&[CopyOfCheckpoint, Purged], "traces prepare inspect", "purged"),
        (
            &[CopyOfCheckpoint, Flag(FromSlot)],
            FOLLOWS_TRACES,
            "0 after 1 accepted gap",
        ),
        (&[StoodBy], "traces", GONE),
        (&[StoodBy, Flag(AcceptGap)], FOLLOWS_TRACES, "0 after 1 accepted gap"),
    ];
    for &(facts, steps, outcome) in cases {
        let start = Start::with(facts).await;
        let expected = (format!("peek lock fence-and-load {steps}"), outcome.to_owned());
        assert_eq!(start.run().await, expected, "{facts:?}");
        // `check` takes no flag.
        if start.flag.is_none() && !start.is_refill {
            let (steps, predicted) = start.check().await;
            assert_eq!(predicted, outcome, "{facts:?}");
            let only_reads = |step| ["traces", "judge-keys", "judge", "inspect"].contains(&step);
            assert!(steps.split(' ').all(only_reads), "{facts:?}: {steps}");
        }
    }
}

#[tokio::test]
async fn a_foreign_checkpoint_is_refused_before_the_lock_even_with_accept_gap() {
    use Given::*;
    for facts in [&[Saved, OtherServer][..], &[Saved, OtherServer, Flag(AcceptGap)]] {
        let start = Start::with(facts).await;
        assert_eq!(start.run().await, ("peek".to_owned(), "another server".to_owned()));
        assert_eq!(start.check().await.1, "another server");
    }
}
