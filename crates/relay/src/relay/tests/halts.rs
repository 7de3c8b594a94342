//! A halt first settles the earlier records.

use tailpost_core::acks::RefusalReport;

use super::*;

async fn with_five_in_flight(can_stop: bool) -> Bench {
    let bench = start(
        "",
        0,
        Script {
            can_stop,
            ..Script::default()
        },
    );
    bench.give(batch(1..=5, None)).await;
    bench.sent(5).await;
    bench
}

fn refuse(bench: &Bench, seq: u64) {
    bench.acks.report_refused(RefusalReport {
        seq: Seq(seq),
        record: bench.sink.0.lock().unwrap().records[0].clone(),
        error: DeliveryError::new(DeliveryErrorKind::Record(RecordFault::Refused), format!("record {seq}")),
        attempts: 1,
        said: String::new(),
    });
}

fn fail(bench: &Bench, seq: u64) {
    bench
        .acks
        .report_failed(Seq(seq), DeliveryError::fatal(format!("record {seq}")));
}

/// Acknowledges these records late, and expects the halt before the drain timeout. The clock is paused.
async fn halt_after_late_acks(bench: &mut Bench, seqs: &[u64]) -> String {
    tokio::time::sleep(Duration::from_secs(3)).await;
    seqs.iter().for_each(|seq| bench.acks.report_acked(Seq(*seq)));
    let ended = tokio::time::timeout(Duration::from_secs(1), &mut bench.relay).await;
    let end = ended.unwrap().unwrap().end;
    assert!(end.is_halt(), "{end:?}");
    format!("{end:?}")
}

#[tokio::test(start_paused = true)]
async fn a_halt_waits_only_for_the_records_before_the_earliest_bad_one() {
    for report in [refuse, fail] {
        let mut bench = with_five_in_flight(true).await;
        report(&bench, 3);
        report(&bench, 2);
        bench.give(batch(6..=6, None)).await;
        assert!(halt_after_late_acks(&mut bench, &[1, 0]).await.contains("record 2"));
        assert_eq!(bench.last_acked(), Some(2));
        let script = bench.sink.0.lock().unwrap();
        assert_eq!((script.sent.len(), script.stopped_before), (5, Some(Seq(2))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_halt_keeps_its_progress_when_the_drain_timeout_expires() {
    let mut bench = with_five_in_flight(true).await;
    refuse(&bench, 3);
    for seq in [0, 2, 4] {
        bench.acks.report_acked(Seq(seq));
    }
    assert!((&mut bench.relay).await.unwrap().end.is_halt());
    assert_eq!(bench.last_acked(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_failed_sink_that_cannot_hold_later_records_back_keeps_its_progress_without_a_drain() {
    let mut bench = with_five_in_flight(false).await;
    bench.acks.report_acked(Seq(0));
    fail(&bench, 2);
    halt_after_late_acks(&mut bench, &[1]).await;
    assert_eq!(bench.last_acked(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_denial_of_an_unsent_record_waits_for_the_records_in_flight() {
    let script = Script {
        not_ready: vec!["3".to_owned()],
        ready: [Err(refused(DeliveryErrorKind::Refused).into())].into(),
        ..Script::default()
    };
    let mut bench = start("", 0, script);
    bench.give(batch(1..=5, None)).await;
    halt_after_late_acks(&mut bench, &[0, 1]).await;
    assert_eq!(bench.last_acked(), Some(2));
}
