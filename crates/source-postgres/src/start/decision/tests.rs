//! The decision about a start without a checkpoint.

use tailpost_core::position::RecoveryFlag;
use tailpost_source::ownership::testing::{Edit, NAME, OTHER_EVENTS, SLOT, Starter, TOPIC, halt_name, trace_of};
use tailpost_source::start::LoadedPast;

use super::*;
use crate::start::setup::tests::{server, slot};

type Flag = Option<RecoveryFlag>;

const NO_FLAG: Flag = None;
const ACCEPT_GAP: Flag = Some(RecoveryFlag::AcceptGap);

fn slot_at(confirmed: u64) -> SlotFacts {
    SlotFacts {
        confirmed: Some(Lsn(confirmed)),
        ..slot()
    }
}

/// The starting pipeline's slot is at `own`. The traces' slot is idle at their position.
fn slots(own: Option<u64>) -> SlotEvidence {
    SlotEvidence {
        own: own.map(slot_at),
        idle: [("one".to_owned(), Some(Lsn(100)))].into(),
        seen_in_use: None,
    }
}

fn past(starter: &Starter, traces: Vec<EarlierRunTrace>, readers: &[SlotReader], slots: SlotEvidence) -> LoadedPast {
    let (name, own) = (&starter.identity.profile().name, starter.slot.as_ref().unwrap());
    let on_server = traces_on_server(readers, name, &server());
    let runs = starter.identity.classify_earlier_runs(traces, on_server, Some(own));
    LoadedPast {
        obstacle: slots.find_obstacle(&runs, name, &own.name, &server()),
        runs,
        has_slots: true,
        ..LoadedPast::default()
    }
}

fn outcome(starter: &Starter, traces: Vec<EarlierRunTrace>, readers: Vec<SlotReader>, slots: SlotEvidence) -> String {
    match starter
        .choose(past(starter, traces, &readers, slots))
        .map(|terms| terms.wanted)
    {
        Err(error) => halt_name(error),
        Ok(wanted) if !wanted.is_first_start => "accepts a gap".to_owned(),
        Ok(wanted) if wanted.has_no_past() => "first start".to_owned(),
        Ok(_) => "continues".to_owned(),
    }
}

#[test]
fn a_trace_decides_whether_a_start_is_the_first_continues_or_halts() {
    let cases: &[(&[Edit], Option<u64>, Flag, &str)] = &[
        (&[], Some(100), NO_FLAG, "continues"),
        (&[], Some(101), NO_FLAG, "SlotAhead"),
        (&[], Some(101), ACCEPT_GAP, "accepts a gap"),
        (&[], None, NO_FLAG, "SlotAndCheckpointLost"),
        (&[], None, ACCEPT_GAP, "accepts a gap"),
        (&[SLOT], None, NO_FLAG, "OtherSlot"),
        (&[OTHER_EVENTS], Some(100), NO_FLAG, "OtherScope"),
        (&[NAME], Some(100), NO_FLAG, "SlotOfOther"),
        (&[NAME], Some(100), ACCEPT_GAP, "SlotOfOther"),
        (&[NAME, OTHER_EVENTS, TOPIC], Some(100), NO_FLAG, "SlotOfOther"),
        (&[NAME], None, NO_FLAG, "SlotAndCheckpointLost"),
        (&[NAME, SLOT], None, NO_FLAG, "Renamed"),
        (&[NAME, SLOT], Some(101), NO_FLAG, "Renamed"),
        (&[NAME, SLOT], None, ACCEPT_GAP, "accepts a gap"),
        (&[NAME, SLOT], Some(100), NO_FLAG, "first start"),
        (&[NAME, SLOT, TOPIC], None, NO_FLAG, "first start"),
        (&[NAME, SLOT, OTHER_EVENTS], None, NO_FLAG, "first start"),
    ];
    for case @ &(edits, own, flag, expected) in cases {
        let found = outcome(
            &Starter::with_flag(edits, flag),
            vec![trace_of(&[])],
            vec![],
            slots(own),
        );
        assert_eq!(found, expected, "{case:?}");
    }
}

#[test]
fn a_slot_may_be_ahead_of_the_trace_of_a_killed_run() {
    let mut trace = trace_of(&[]);
    trace.checkpoint.as_mut().unwrap().is_final = false;
    let starter = Starter::with_flag(&[], NO_FLAG);
    assert_eq!(outcome(&starter, vec![trace], vec![], slots(Some(101))), "continues");
}

#[test]
fn a_running_pipeline_or_a_sibling_was_not_renamed() {
    let starter = Starter::with_flag(&[NAME, SLOT], NO_FLAG);
    let sibling = trace_of(&[("name: orders", "name: sibling")]);
    for (trace, slots) in [(trace_of(&[]), SlotEvidence::default()), (sibling, slots(None))] {
        assert_eq!(outcome(&starter, vec![trace], vec![], slots), "first start");
    }
}

#[test]
fn a_slot_without_a_trace_is_taken_unless_another_pipeline_was_seen_reading_it() {
    let starter = Starter::with_flag(&[], ACCEPT_GAP);
    assert_eq!(outcome(&starter, vec![], vec![], slots(Some(100))), "first start");
    let mut seen = slots(Some(100));
    seen.seen_in_use = Some(Box::new(OwnershipError::SlotSeenInUse {
        slot: "one".to_owned(),
        place: "a note".to_owned(),
    }));
    assert_eq!(outcome(&starter, vec![], vec![], seen), "SlotSeenInUse");
}

#[test]
fn the_last_reader_on_this_server_outranks_the_state_folder() {
    let starter = Starter::with_flag(&[], NO_FLAG);
    for case @ (name, server, expected) in [
        ("orders", 7, "continues"),
        ("second", 7, "SlotOfOther"),
        ("second", 8, "continues"),
    ] {
        let trace = trace_of(&[]);
        let line =
            serde_json::json!({"pipeline": name, "system_identifier": server, "since_us": 0, "read_by": trace.read_by});
        let readers = vec![serde_json::from_value(line).unwrap()];
        let found = outcome(&starter, vec![trace], readers, slots(Some(100)));
        assert_eq!(found, expected, "{case:?}");
    }
}

#[test]
fn start_latest_skips_a_readable_slot_only_if_accept_gap_has_no_other_use() {
    use PostgresStart::{Earliest, Latest};
    for case @ (flag, has_run, has_gap, expected) in [
        (NO_FLAG, false, false, None),
        (NO_FLAG, true, false, Some(Earliest)),
        (ACCEPT_GAP, false, false, Some(Latest)),
        (ACCEPT_GAP, true, false, Some(Latest)),
        (ACCEPT_GAP, true, true, Some(Earliest)),
    ] {
        let starter = Starter::with_flag(&[], flag);
        let traces = Vec::from_iter(has_run.then(|| trace_of(&[])));
        let slots = slots(Some(if has_gap { 101 } else { 100 }));
        let wanted = starter.choose(past(&starter, traces, &[], slots)).unwrap().wanted;
        assert_eq!(start_in_slot(Latest, Some(Lsn(100)), &wanted), expected, "{case:?}");
    }
}

#[test]
fn a_copy_of_the_main_slot_follows_the_pipeline_even_if_the_name_ends_in_replay() {
    let main = SlotKind::CopyOfMain("orders_replay".to_owned());
    let replay = SlotKind::CopyOfReplay("orders_replay".to_owned());
    for case @ (kind, confirmed, reads_rows, expected) in [
        (&main, 200, false, 200),
        (&main, 50, false, 100),
        (&replay, 200, false, 100),
        (&replay, 200, true, 200),
        (&SlotKind::Lasting, 200, true, 100),
    ] {
        let mut from = PostgresPosition::at_lsn(7, 1, Lsn(100));
        catch_up_with_copied_slot(&mut from, kind, Lsn(confirmed), reads_rows);
        assert_eq!(from.base, Lsn(expected), "{case:?}");
    }
}

#[test]
fn a_common_fallback_topic_is_no_sign_of_a_rename_if_both_pipelines_have_their_own_topics() {
    const FALLBACK: Edit = (
        "topic: events}",
        "topic: events, tables: [a]}, {type: outbox, default_topic: unrouted}",
    );
    const ONLY_FALLBACK: Edit = ("topic: events", "default_topic: unrouted");
    const OWN_PUBLICATION: Edit = ("slot: one", "slot: two, publication: own");
    const OVERLAPPING: Edit = ("[a, b]", "[b, c]");
    const FALLBACK_AS_TOPIC: Edit = ("topic: events", "topic: unrouted");
    let cases: &[(Edit, &[Edit], &str)] = &[
        (FALLBACK, &[NAME, SLOT, FALLBACK, TOPIC], "first start"),
        (FALLBACK, &[NAME, SLOT, FALLBACK], "Renamed"),
        (FALLBACK, &[NAME, SLOT, ONLY_FALLBACK], "Renamed"),
        (ONLY_FALLBACK, &[NAME, SLOT, FALLBACK], "Renamed"),
        (ONLY_FALLBACK, &[NAME, SLOT, ONLY_FALLBACK], "Renamed"),
        (
            ONLY_FALLBACK,
            &[NAME, OWN_PUBLICATION, OVERLAPPING, ONLY_FALLBACK],
            "first start",
        ),
        (ONLY_FALLBACK, &[NAME, OWN_PUBLICATION, ONLY_FALLBACK], "Renamed"),
        (TOPIC, &[NAME, OWN_PUBLICATION, OVERLAPPING, TOPIC], "Renamed"),
        (FALLBACK_AS_TOPIC, &[NAME, SLOT, FALLBACK], "Renamed"),
    ];
    for case @ &(before, now, expected) in cases {
        let traces = vec![trace_of(&[before])];
        let found = outcome(&Starter::with_flag(now, NO_FLAG), traces, vec![], slots(None));
        assert_eq!(found, expected, "{case:?}");
    }
}

#[test]
fn a_pipeline_stands_by_for_itself_waits_for_an_unknown_reader_and_halts_for_another_pipeline() {
    let identity = Starter::with_flag(&[], NO_FLAG).identity;
    for case @ (holder, is_older_self, expected) in [
        (LockHolder::SamePipeline, false, "SlotActive"),
        (LockHolder::Unknown, true, "SlotActive"),
        (LockHolder::Unknown, false, "SlotBusy"),
        (LockHolder::Similar, false, "SlotBusy"),
        (LockHolder::OtherName, true, "SlotReadByOther"),
        (LockHolder::OtherScope, false, "SlotReadByOther"),
    ] {
        let busy = BusySlot {
            slot: "one".to_owned(),
            pid: 1,
            holder,
            application: Some("reader".to_owned()),
            last_reader: None,
            is_older_self,
        };
        assert_eq!(
            halt_name(busy.into_error(identity.profile(), ReaderPast::default())),
            expected,
            "{case:?}"
        );
    }
}
