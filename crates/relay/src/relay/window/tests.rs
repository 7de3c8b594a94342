use std::collections::BTreeSet;

use proptest::prelude::*;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::position::{Lsn, Position, PostgresPosition};
use tailpost_core::skip::SkipReason;

use super::*;

fn position(base: u64) -> Checkpoint {
    Checkpoint::without_history(Position::Postgres(PostgresPosition {
        system_identifier: 1,
        timeline: 1,
        base: Lsn(base),
        partial: None,
        last_event_end: Lsn::ZERO,
        landmark: None,
    }))
}

fn window(events: usize, bytes: u64) -> InFlightWindow {
    InFlightWindow::new(WindowLimits {
        events,
        bytes,
        uncommitted: None,
    })
}

fn committing(events: usize, bytes: u64, uncommitted: usize) -> InFlightWindow {
    InFlightWindow::new(WindowLimits {
        events,
        bytes,
        uncommitted: Some(uncommitted),
    })
}

fn advanced(window: &mut InFlightWindow) -> WatermarkProgress {
    let mut progress = WatermarkProgress::default();
    window.advance_watermark(&mut progress);
    progress
}

#[test]
fn the_position_advances_to_a_batch_end_once_all_earlier_records_are_acknowledged() {
    let mut window = window(10, 100);
    for _ in 0..3 {
        window.add_sent_record(1, 0, Instant::now(), RecordOutcome::Published);
    }
    window.add_resume_point(position(30), SkipCounts::default(), Default::default());
    let acks = window.acks();
    acks.report_acked(Seq(2));
    acks.report_acked(Seq(0));
    assert_eq!(advanced(&mut window).position, None);
    acks.report_acked(Seq(1));
    let progress = advanced(&mut window);
    assert_eq!(progress.position, Some(position(30)));
    assert_eq!(progress.settled.published, 3);
    assert!(window.is_empty());
}

#[test]
fn a_batch_of_only_skipped_events_advances_the_position_at_once_and_counts_the_skips() {
    let mut window = window(10, 100);
    window.add_resume_point(
        position(1),
        SkipCounts::from([(SkipReason::ForeignPrefix, 2)]),
        Default::default(),
    );
    window.add_resume_point(
        position(2),
        SkipCounts::from([(SkipReason::ForeignPrefix, 3)]),
        Default::default(),
    );
    let progress = advanced(&mut window);
    assert_eq!(progress.position, Some(position(2)));
    assert_eq!(
        progress.settled.skipped,
        SkipCounts::from([(SkipReason::ForeignPrefix, 5)])
    );
}

#[test]
fn the_position_does_not_advance_past_a_failed_record() {
    let mut window = window(10, 100);
    for base in 0..2 {
        window.add_sent_record(1, 0, Instant::now(), RecordOutcome::Published);
        window.add_resume_point(position(base), SkipCounts::default(), Default::default());
    }
    let error = DeliveryError::new(DeliveryErrorKind::Unavailable, "gone".to_owned());
    window.acks().report_failed(Seq(0), error.clone());
    window.acks().report_acked(Seq(1));
    assert_eq!(advanced(&mut window).position, None);
    assert_eq!(
        window.take_failures(),
        [DeliveryFailure {
            seq: Some(Seq(0)),
            error
        }]
    );
    assert_eq!(window.event_count(), 2);
}

#[test]
fn the_checkpoint_record_can_still_be_sent_when_the_in_flight_limit_is_reached() {
    let mut window = committing(64, u64::MAX, 64);
    while window.has_room(1) {
        window.add_sent_record(1, 0, Instant::now(), RecordOutcome::Published);
    }
    let mark = window.next_seq();
    window.add_sent_record(0, i64::MAX, Instant::now(), RecordOutcome::Position);
    window.add_resume_point(position(1), SkipCounts::default(), Default::default());
    let acks = window.acks();
    acks.report_acked(mark);
    acks.report_committed_through(mark);
    assert_eq!(advanced(&mut window).settled.published, 0, "only the position is acked");
    (0..64).for_each(|seq| acks.report_acked(Seq(seq)));
    let progress = advanced(&mut window);
    assert_eq!(progress.settled.published, 64);
    assert_eq!(progress.position, Some(position(1)));
    assert_eq!(advanced(&mut window).settled.published, 0, "no bit is left behind");
}

#[test]
fn an_acknowledged_record_frees_capacity_but_counts_as_published_only_after_its_commit() {
    let mut window = committing(2, 20, 3);
    let acks = window.acks();
    let send = |window: &mut InFlightWindow| window.add_sent_record(10, 0, Instant::now(), RecordOutcome::Published);
    (0..2).for_each(|_| send(&mut window));
    assert!(!window.has_room(10) && !window.needs_commit(), "an ack will make room");
    acks.report_acked(Seq(0));
    assert_eq!(advanced(&mut window).settled, SettledCounts::default());
    assert_eq!(
        (window.byte_count(), window.unacked_count(), window.event_count()),
        (10, 1, 2)
    );
    assert!(window.has_room(10) && !window.has_room(11));
    send(&mut window);
    acks.report_acked(Seq(1));
    advanced(&mut window);
    assert!(!window.has_room(1) && window.needs_commit(), "three are uncommitted");
    window.add_resume_point(position(1), SkipCounts::default(), Default::default());
    acks.report_committed_through(Seq(2));
    assert_eq!(
        advanced(&mut window).settled,
        SettledCounts::default(),
        "the third is not acked yet"
    );
    acks.report_acked(Seq(2));
    let progress = advanced(&mut window);
    assert_eq!((progress.settled.published, progress.position), (3, Some(position(1))));
    assert!(window.is_empty() && window.has_room(1000));
}

#[tokio::test]
async fn an_ack_wakes_the_relay_at_once_unless_many_records_are_in_flight() {
    async fn is_heard(window: &InFlightWindow) -> bool {
        tokio::select! {
            biased; // a change that is already pending counts as immediate
            () = window.wait_for_delivery_report() => true,
            () = std::future::ready(()) => false,
        }
    }
    let mut window = window(2 * GATHERING, u64::MAX);
    let acks = window.acks();
    window.add_sent_record(1, 0, Instant::now(), RecordOutcome::Published);
    acks.report_acked(Seq(0));
    assert!(is_heard(&window).await);
    advanced(&mut window);
    for _ in 0..GATHERING {
        window.add_sent_record(1, 0, Instant::now(), RecordOutcome::Published);
    }
    acks.report_acked(Seq(1));
    assert!(!is_heard(&window).await);
    window.wait_for_delivery_report().await;
    advanced(&mut window);
    assert_eq!(window.event_count(), GATHERING - 1);
}

#[test]
fn an_event_over_the_in_flight_byte_limit_is_admitted_only_if_nothing_else_is_in_flight() {
    let mut window = window(10, 100);
    assert!(window.has_room(1000));
    window.add_sent_record(1000, 0, Instant::now(), RecordOutcome::Published);
    assert!(!window.has_room(0));
    window.acks().report_acked(Seq(0));
    advanced(&mut window);
    assert!(window.has_room(1000));
}

proptest! {
    /// Compares with a simple model. For any order of sends, boundaries, acks and commits, the position is the last
    /// boundary before the first gap. For a transactional sink, the position is always committed.
    #[test]
    fn the_position_never_advances_past_an_unacknowledged_record(
        commits in any::<bool>(),
        steps in prop::collection::vec((0_u8..4, any::<prop::sample::Index>()), 0..400),
    ) {
        let mut window = if commits { committing(48, u64::MAX, 64) } else { window(64, u64::MAX) };
        let acks = window.acks();
        let (mut acked, mut waiting, mut committed) = (BTreeSet::new(), Vec::new(), 0);
        let mut boundaries: Vec<(u64, u64)> = Vec::new();
        let mut reached = None;
        for (number, (step, pick)) in steps.into_iter().enumerate() {
            match step {
                0 if window.has_room(1) => {
                    waiting.push(window.next_seq());
                    window.add_sent_record(1, 0, Instant::now(), RecordOutcome::Published);
                }
                1 => {
                    boundaries.push((window.next, number as u64));
                    window.add_resume_point(position(number as u64), SkipCounts::default(), Default::default());
                }
                2 if !waiting.is_empty() => {
                    let seq = waiting.swap_remove(pick.index(waiting.len()));
                    acked.insert(seq.0);
                    acks.report_acked(seq);
                }
                3 if commits && window.next > 0 => {
                    let last = Seq(pick.index(window.next as usize) as u64);
                    committed = committed.max(last.0 + 1);
                    acks.report_committed_through(last);
                }
                _ => {}
            }
            if let Some(position) = advanced(&mut window).position {
                reached = Some(position);
            }
            let first_gap = (0..).find(|seq| !acked.contains(seq)).unwrap_or(0);
            let settled = if commits { first_gap.min(committed) } else { first_gap };
            let expected = boundaries.iter().rev().find(|(upto, _)| *upto <= settled).map(|(_, base)| position(*base));
            prop_assert_eq!(&reached, &expected);
            prop_assert_eq!(window.byte_count(), window.next - first_gap);
            prop_assert_eq!(window.event_count() as u64, window.next - settled);
        }
    }
}
