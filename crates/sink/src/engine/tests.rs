//! The engine with a target that answers for each record.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use tailpost_core::acks::SharedAckState;
use tailpost_core::delivery::{DeliveryErrorKind, RecordFault};
use tailpost_core::record::{EventMetadata, OrderingKey};
use tailpost_facts::SinkHandles;

use super::*;

/// A target whose verdict depends on the record's topic. It notes the topics of the records that it accepted.
pub(super) struct Scripted {
    verdict: Box<dyn Fn(&str) -> DeliveryVerdict + Send + Sync>,
    accepted: Arc<Mutex<Vec<String>>>,
}

impl Scripted {
    pub(super) fn new(verdict: impl Fn(&str) -> DeliveryVerdict + Send + Sync + 'static) -> Self {
        Self {
            verdict: Box::new(verdict),
            accepted: Arc::default(),
        }
    }
}

impl TargetClient for Scripted {
    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        let judge = |record: &Record| {
            let verdict = (self.verdict)(&record.topic);
            if verdict == DeliveryVerdict::Accepted {
                self.accepted.lock().unwrap().push(record.topic.to_string());
            }
            verdict
        };
        AttemptVerdicts::Each(job.records().map(judge).collect())
    }

    fn target_name(&self, _: &DeliveryJob) -> String {
        "the target".to_owned()
    }
}

pub(super) fn settings() -> EngineSettings {
    EngineSettings {
        limits: BatchLimits {
            events: 10,
            bytes: u64::MAX,
            topics: BatchTopics::Any,
            per_key: RecordsPerKey::AtMost(1),
        },
        concurrency: ConcurrencyLimit::fixed(2),
        retry: RetryConfig::default(),
        on_rejected: ErrorPolicy::Halt,
    }
}

pub(super) fn acks_and_handles() -> (Acks, Arc<SinkHandles>) {
    let acks = Acks(Arc::new(SharedAckState::new(10_000, false)));
    (acks, SinkHandles::for_test())
}

/// In place of a name, this lets two minutes pass.
const PAUSE: &str = "pause";
/// In place of a name, this makes later answers count only once they have lasted, as in `tailpost run`.
const WAIT: &str = "wait";

fn with_max_attempts(max: u32) -> EngineSettings {
    let mut settings = settings();
    settings.retry.max_attempts = Some(max);
    settings
}

/// Gives the engine one record for each name, lets an hour pass, and returns the accepted names and the refusals. A
/// name's first letter is its ordering key, and the part after a `>` is its topic.
async fn outcome(client: Scripted, names: &[&str]) -> (Vec<String>, Vec<(u64, DeliveryErrorKind, u32)>) {
    outcome_with_settings(client, settings(), names).await
}

async fn outcome_with_settings(
    client: Scripted,
    settings: EngineSettings,
    names: &[&str],
) -> (Vec<String>, Vec<(u64, DeliveryErrorKind, u32)>) {
    let (acks, handles) = acks_and_handles();
    let accepted = Arc::clone(&client.accepted);
    let mut sink = EngineSink::start(client, settings, acks.clone(), Arc::clone(&handles));
    for (seq, name) in (0..).zip(names) {
        if *name == WAIT {
            handles.access.answers.begin_waiting();
            continue;
        }
        if *name == PAUSE {
            tokio::time::sleep(Duration::from_secs(120)).await;
            continue;
        }
        let metadata = EventMetadata {
            event_id: (*name).to_owned(),
            id_scope: None,
            event_type: None,
            aggregate_type: None,
            aggregate_id: None,
            ordering: OrderingKey::Key(Bytes::copy_from_slice(&name.as_bytes()[..1])),
            audited: Vec::new(),
            retry: Default::default(),
        };
        let record = Record {
            topic: Arc::from(name.rsplit('>').next().unwrap()),
            partition: None,
            key: None,
            value: None,
            headers: [].into(),
            timestamp_ms: 0,
            metadata: Some(Box::new(metadata)),
            encoded_from: None,
        };
        sink.send(Seq(seq), OutgoingRecord::Record(record)).unwrap();
    }
    // The clock is paused, so this only lets every retry run.
    tokio::time::sleep(Duration::from_secs(3600)).await;
    let refused = acks.0.take_refused_records().into_iter();
    let refused = refused.map(|refused| (refused.seq.0, refused.error.kind, refused.attempts));
    let accepted = accepted.lock().unwrap().clone();
    (accepted, refused.collect())
}

#[tokio::test(start_paused = true)]
async fn a_failed_record_of_a_batch_holds_back_its_own_key_and_the_others_are_sent_once() {
    for how in [AttemptFailure::Busy, AttemptFailure::Cut, AttemptFailure::TimedOut] {
        let client = Scripted::new(move |name| match name {
            "a1" => DeliveryVerdict::retry_later(how, "not now".into()),
            _ => DeliveryVerdict::Accepted,
        });
        let (accepted, refused) = outcome(client, &["a1", "b1", "a2", "b2"]).await;
        assert_eq!(accepted, ["b1", "b2"], "{how:?}");
        assert_eq!(refused, [], "a broker's {how:?} is never the event's fault");
    }
}

#[tokio::test(start_paused = true)]
async fn each_failed_record_of_a_batch_reports_its_own_error_and_attempt_count() {
    let client = Scripted::new(|name| match name {
        "a1" => DeliveryVerdict::refused(RecordFault::TooLarge, "too large".into()),
        "b1" | "c1" => DeliveryVerdict::retry_later(AttemptFailure::Missing, "no queue".into()),
        _ => DeliveryVerdict::Accepted,
    });
    let (accepted, mut refused) =
        outcome_with_settings(client, with_max_attempts(4), &["a1", "b1", "c1", "d1", "a2"]).await;
    refused.sort_by_key(|(seq, ..)| *seq);
    let [large, missing] = [RecordFault::TooLarge, RecordFault::UnknownTopic].map(DeliveryErrorKind::Record);
    assert_eq!(refused, [(0, large, 1), (1, missing, 4), (2, missing, 4)]);
    assert_eq!(accepted, ["d1"], "a2 waits until the refusal of a1 is settled");
}

#[tokio::test(start_paused = true)]
async fn only_the_first_failed_record_of_a_key_uses_up_attempts() {
    let client = Scripted::new(|name| match name {
        "a2" | "a3" => DeliveryVerdict::retry_later(AttemptFailure::Missing, "no queue".into()),
        _ => DeliveryVerdict::Accepted,
    });
    let mut settings = with_max_attempts(4);
    settings.limits.per_key = RecordsPerKey::AtMost(4);
    let (accepted, refused) = outcome_with_settings(client, settings, &["a1", "a2", "a3", "a4", "a5"]).await;
    assert_eq!(accepted, ["a1", "a4"], "only a record of the same request overtakes");
    assert_eq!(refused, [(1, DeliveryErrorKind::Record(RecordFault::UnknownTopic), 4)]);
}

#[tokio::test(start_paused = true)]
async fn a_topic_known_to_be_missing_gets_one_attempt_unless_max_attempts_is_configured() {
    for (max_attempts, expected) in [(5, 1), (3, 3)] {
        let client = Scripted::new(|_| DeliveryVerdict::retry_later(AttemptFailure::Missing, "no queue".into()));
        let names = [WAIT, "a>gone", PAUSE, "b>gone"];
        let (_, refused) = outcome_with_settings(client, with_max_attempts(max_attempts), &names).await;
        assert!(
            matches!(refused[..], [(_, _, 6..), (_, _, second)] if second == expected),
            "{refused:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_topic_or_a_refusal_counts_only_once_it_has_lasted() {
    let missing = DeliveryVerdict::retry_later(AttemptFailure::Missing, "no queue".into());
    let (forbidden, unauthenticated) = (DeliveryVerdict::forbidden, DeliveryVerdict::unauthenticated);
    for (verdict, seconds, arrives) in [
        (missing.clone(), 59, true),
        (missing, 70, false),
        (forbidden("403".into()), 59, true),
        (forbidden("403".into()), 200, false),
        (unauthenticated("401".into()), 9, true),
        (unauthenticated("401".into()), 30, false),
    ] {
        let case = format!("{verdict:?} for {seconds} s");
        let ends = tokio::time::Instant::now() + Duration::from_secs(seconds);
        let client = Scripted::new(move |_| {
            if tokio::time::Instant::now() < ends {
                verdict.clone()
            } else {
                DeliveryVerdict::Accepted
            }
        });
        let (accepted, _) = outcome(client, &[WAIT, "a1"]).await;
        assert_eq!(accepted == ["a1"], arrives, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_fatal_answer_only_earlier_records_are_sent() {
    let client = Scripted::new(|name| match name {
        "c1" => DeliveryVerdict::Fatal { why: "gone".into() },
        _ => DeliveryVerdict::Accepted,
    });
    let (accepted, _) = outcome(client, &["a1", "a2", "a3", "b1", "c1", "b2", "c2", "a4"]).await;
    assert_eq!(accepted, ["a1", "b1", "a2", "a3"]);
}
