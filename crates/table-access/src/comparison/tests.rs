use super::*;

/// The comparison of a PostgreSQL stream. The test gives it the answers to its questions.
fn comparison() -> Comparison {
    Comparison {
        read_rows: ReadRows::default(),
        loads: BTreeMap::new(),
        last_new_row: None,
        horizon_xid: None,
        name_case: NameCase::Sensitive,
        is_postgres: true,
        has_cleanup: false,
        report: TableCoverageReport::default(),
        outboxes: Outboxes::default(),
        held: HeldBatches::default(),
        clock: 1,
        doubt_at: 0,
        has_warned_of_doubt: false,
        catalog_checked: None,
        unjudged: BTreeMap::new(),
        is_halting: false,
        barrier: None,
        has_comeback: false,
        start: None,
        read_to: None,
        backlog_seen: None,
        handed_over: None,
        is_alert_outdated: false,
        used_flags: RecoveryFlagUsage::default(),
        sweeps_left: None,
        ending: None,
        schedule: rounds::Schedule::new(Duration::from_hours(1), Duration::from_hours(1)),
        questions: mpsc::channel(1).0,
        answers: mpsc::channel(1).1,
        answer: None,
        _task: AbortOnDropHandle::new(tokio::spawn(async {})),
    }
}

fn answer_that_no_table_is_logged(comparison: &mut Comparison) {
    assert!(comparison.schedule.is_asking());
    comparison.answer = Some(Ok(Answer::Listing(BTreeMap::new())));
    comparison.release_or_ask();
}

#[tokio::test]
async fn a_listing_that_lacks_a_table_answers_no_later_doubt() {
    let (mut comparison, name) = (comparison(), Arc::from("public.events"));
    comparison.outboxes.change(&name, 1);
    comparison.schedule.due.insert(name);
    comparison.note(Moment::Catalog(1), None);
    comparison.release_or_ask();
    // The table may come back while the listing is on its way.
    comparison.note(Moment::Catalog(2), None);
    answer_that_no_table_is_logged(&mut comparison);
    assert!(comparison.outboxes.common().doubt.is_some());
    answer_that_no_table_is_logged(&mut comparison);
    assert!(comparison.outboxes.common().doubt.is_none());
}
