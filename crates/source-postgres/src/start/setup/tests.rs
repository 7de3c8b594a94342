//! Where to resume, for every conflict between checkpoint, slot and server.

use tailpost_core::report::Failure;

use super::*;

pub(crate) fn slot() -> SlotFacts {
    SlotFacts {
        plugin: Some("pgoutput".to_owned()),
        database: Some("shop".to_owned()),
        active_pid: None,
        confirmed: Some(Lsn(100)),
        restart: Some(Lsn(90)),
        wal_status: Some("reserved".to_owned()),
        invalidation_reason: None,
        left_bytes: None,
        limit_bytes: None,
        two_phase: false,
        temporary: false,
        failover: false,
        synced: false,
        catalog_xmin_age: Some(1),
        seen_us: 0,
    }
}

fn saved(base: u64) -> PostgresPosition {
    PostgresPosition {
        system_identifier: 7,
        timeline: 1,
        base: Lsn(base),
        partial: None,
        last_event_end: Lsn::ZERO,
        landmark: None,
    }
}

pub(crate) fn server() -> ClusterFacts {
    ClusterFacts {
        system_identifier: 7,
        timeline: 1,
        log_end: Lsn(1000),
        history: Ok(TimelineHistory::default()),
    }
}

/// A server that left timeline 1 at this LSN.
fn promoted(switch_point: u64) -> ClusterFacts {
    ClusterFacts {
        timeline: 2,
        history: TimelineHistory::parse(&format!("1\t{}\t", Lsn(switch_point)), 2),
        ..server()
    }
}

fn wanted() -> StartSettings<'static> {
    StartSettings {
        slot: "s",
        database: "shop",
        create: true,
        start: PostgresStart::Earliest,
        position: WantedPosition::Next,
        is_recovery: false,
        is_refused: false,
        how_to_keep_slots: "make it with failover",
    }
}

/// The settings of a start that sets its checkpoint aside.
fn afresh() -> StartSettings<'static> {
    StartSettings {
        position: WantedPosition::Afresh,
        is_recovery: true,
        ..wanted()
    }
}

/// The answer about a start: the gaps, and the plan behind them.
struct Answer {
    gaps: Vec<SourceError>,
    plan: Result<PostgresStartPlan, PostgresError>,
}

fn ask(
    saved: Option<&PostgresPosition>,
    server: &ClusterFacts,
    slot: Option<&SlotFacts>,
    wanted: StartSettings<'_>,
) -> Answer {
    let mut gaps = Vec::new();
    let plan = plan_start(saved, server, slot, wanted, &mut gaps);
    Answer { gaps, plan }
}

impl Answer {
    /// The plan of a start without a gap, or else the error at which a start without a flag halts.
    fn unless_gap(self) -> Result<PostgresStartPlan, PostgresError> {
        match self.gaps.into_iter().next() {
            Some(gap) => Err(gap.into_own().unwrap()),
            None => self.plan,
        }
    }
}

/// The LSN at which the stream begins, and whether a gap lies before it.
fn base_of(answer: Answer) -> (u64, bool) {
    match answer.plan.expect("a plan") {
        PostgresStartPlan::Resume(position) => (position.base.0, !answer.gaps.is_empty()),
        PostgresStartPlan::CreateSlot { .. } => panic!("the slot is there"),
    }
}

#[test]
fn reading_starts_at_the_checkpoint_if_the_slot_is_behind_it() {
    assert_eq!(
        base_of(ask(Some(&saved(150)), &server(), Some(&slot()), wanted())),
        (150, false)
    );
}

#[test]
fn without_a_checkpoint_reading_starts_at_the_slot_position() {
    assert_eq!(base_of(ask(None, &server(), Some(&slot()), wanted())), (100, false));
}

#[test]
fn a_slot_ahead_of_the_checkpoint_halts_until_the_gap_is_accepted() {
    let error = ask(Some(&saved(99)), &server(), Some(&slot()), wanted())
        .unless_gap()
        .expect_err("a gap");
    let text = error.diagnosis().line();
    assert!(
        text.contains("0/64") && text.contains("0/63") && text.contains("--accept-gap"),
        "{text}"
    );
    assert_eq!(
        base_of(ask(Some(&saved(99)), &server(), Some(&slot()), wanted())),
        (100, true)
    );
}

#[test]
fn a_missing_slot_halts_with_a_checkpoint_and_is_created_without_one() {
    assert!(matches!(
        ask(Some(&saved(99)), &server(), None, wanted()).unless_gap(),
        Err(PostgresError::SlotLost { .. })
    ));
    assert_eq!(
        ask(None, &server(), None, wanted()).unless_gap().expect("a plan"),
        PostgresStartPlan::CreateSlot {
            drop_first: false,
            from: Lsn::ZERO
        }
    );
}

#[test]
fn a_checkpoint_of_another_server_is_refused_even_with_the_accept_gap_flag() {
    let other = ClusterFacts {
        system_identifier: 8,
        ..server()
    };
    let error = ask(Some(&saved(150)), &other, Some(&slot()), wanted())
        .plan
        .expect_err("another server");
    assert!(error.diagnosis().line().contains("--from-slot"), "{error}");
    assert_eq!(base_of(ask(None, &other, Some(&slot()), afresh())), (100, false));
}

#[test]
fn a_physical_temporary_two_phase_wrong_plugin_or_wrong_database_slot_is_refused() {
    let of = |change: fn(&mut SlotFacts)| {
        let mut slot = slot();
        change(&mut slot);
        ask(None, &server(), Some(&slot), wanted())
            .plan
            .expect_err("another kind")
            .diagnosis()
            .line()
    };
    assert!(of(|slot| slot.plugin = Some("wal2json".to_owned())).contains("wal2json"));
    assert!(of(|slot| slot.plugin = None).contains("physical"));
    assert!(of(|slot| slot.database = Some("other".to_owned())).contains("`other`"));
    assert!(of(|slot| slot.two_phase = true).contains("two_phase"));
    assert!(of(|slot| slot.temporary = true).contains("temporary"));
}

#[test]
fn an_invalidated_slot_gives_an_error_with_the_reason() {
    let lost = SlotFacts {
        wal_status: Some("lost".to_owned()),
        ..slot()
    };
    let error = ask(Some(&saved(150)), &server(), Some(&lost), wanted())
        .unless_gap()
        .expect_err("lost");
    assert!(error.diagnosis().line().contains("wal_status is lost"), "{error}");
    let reason = SlotFacts {
        invalidation_reason: Some("idle_timeout".to_owned()),
        ..slot()
    };
    let error = ask(None, &server(), Some(&reason), wanted())
        .unless_gap()
        .expect_err("lost");
    assert!(error.diagnosis().line().contains("idle_timeout"), "{error}");
}

#[test]
fn a_checkpoint_beyond_the_end_of_the_wal_fails_the_start() {
    assert!(matches!(
        ask(Some(&saved(2000)), &server(), Some(&slot()), wanted()).unless_gap(),
        Err(PostgresError::BeyondLog { .. })
    ));
}

#[test]
fn the_start_setting_applies_only_without_a_checkpoint() {
    let at = |start| StartSettings { start, ..wanted() };
    assert_eq!(
        base_of(ask(None, &server(), Some(&slot()), at(PostgresStart::Latest))),
        (1000, false)
    );
    assert_eq!(
        base_of(ask(None, &server(), Some(&slot()), at(PostgresStart::Lsn(Lsn(500))))),
        (500, false)
    );
    assert_eq!(
        base_of(ask(
            Some(&saved(150)),
            &server(),
            Some(&slot()),
            at(PostgresStart::Latest)
        )),
        (150, false)
    );
    assert!(matches!(
        ask(None, &server(), Some(&slot()), at(PostgresStart::Lsn(Lsn(50)))).unless_gap(),
        Err(PostgresError::StartTooEarly { .. })
    ));
}

fn synced(change: fn(&mut SlotFacts)) -> SlotFacts {
    let mut slot = SlotFacts {
        failover: true,
        synced: true,
        ..slot()
    };
    change(&mut slot);
    slot
}

#[test]
fn after_a_promotion_a_synchronised_slot_resumes_on_the_new_timeline() {
    let plan = ask(Some(&saved(150)), &promoted(200), Some(&synced(|_| {})), wanted()).unless_gap();
    let on_new_timeline = PostgresPosition {
        timeline: 2,
        landmark: Some(Landmark::ChosenStart(Lsn(150))),
        ..saved(150)
    };
    assert_eq!(plan.expect("a plan"), PostgresStartPlan::Resume(on_new_timeline));
}

#[test]
fn a_slot_lost_in_a_promotion_halts_and_recommends_a_failover_slot() {
    let missing = None;
    let temporary = Some(synced(|slot| slot.temporary = true));
    let invalid = Some(synced(|slot| {
        slot.invalidation_reason = Some("rows_removed".to_owned());
    }));
    for (slot, found) in [
        (missing, "does not exist"),
        (temporary, "is only temporary"),
        (invalid, "is invalid (rows_removed)"),
    ] {
        let drop_first = slot.is_some();
        let decide = || ask(Some(&saved(150)), &promoted(200), slot.as_ref(), wanted());
        let text = decide().unless_gap().expect_err("no slot").diagnosis().line();
        for part in [found, "timeline 2", "make it with failover", "--accept-gap"] {
            assert!(text.contains(part), "`{part}`: {text}");
        }
        assert!(matches!(
            decide().plan.expect("a plan"),
            PostgresStartPlan::CreateSlot { drop_first: first, .. } if first == drop_first
        ));
    }
}

#[test]
fn delivered_events_lost_in_a_failover_fail_the_start_and_accept_gap_resumes_at_the_switch() {
    let ahead = PostgresPosition {
        last_event_end: Lsn(150),
        ..saved(150)
    };
    let decide = || ask(Some(&ahead), &promoted(120), Some(&synced(|_| {})), wanted());
    assert!(matches!(
        decide().unless_gap(),
        Err(PostgresError::PastSwitchPoint { .. })
    ));
    // Resume after the slot's position, 100: the log that both timelines share was already relayed.
    assert_eq!(base_of(decide()), (120, true));
}

#[test]
fn a_replaced_primary_is_refused_even_with_the_accept_gap_flag() {
    let ahead = PostgresPosition {
        timeline: 2,
        ..saved(150)
    };
    let error = ask(Some(&ahead), &server(), Some(&slot()), wanted())
        .plan
        .expect_err("an old primary");
    assert!(matches!(error, PostgresError::OlderTimeline { .. }), "{error}");
    assert!(error.may_succeed_on_another_server());
    assert_eq!(base_of(ask(None, &server(), Some(&slot()), afresh())), (100, false));
}

#[test]
fn a_slot_recreated_ahead_of_the_checkpoint_after_a_promotion_halts() {
    let by_hand = SlotFacts {
        confirmed: Some(Lsn(300)),
        ..slot()
    };
    let error = ask(Some(&saved(150)), &promoted(200), Some(&by_hand), wanted()).unless_gap();
    assert!(matches!(error, Err(PostgresError::SlotAhead { .. })));
}

#[test]
fn the_history_continues_only_in_the_log_of_the_same_cluster() {
    let history = History {
        compared: Some(Default::default()),
        ..History::default()
    };
    let other_cluster = ClusterFacts {
        system_identifier: 8,
        ..server()
    };
    for (server, continues) in [(server(), true), (promoted(400), true), (other_cluster, false)] {
        let refill = StartSettings {
            position: WantedPosition::RestOfLog,
            ..wanted()
        };
        let plan = ask(Some(&saved(500)), &server, Some(&slot()), refill).plan.unwrap();
        let continued = plan.continue_history(&saved(500), history.clone());
        assert_eq!(continued.compared.is_some(), continues, "{server:?}");
    }
}
