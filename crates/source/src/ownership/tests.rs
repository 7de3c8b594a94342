//! The decision about a start with a checkpoint, or with the traces of one.

use RecoveryOverride::{AcceptGap, FromSlot, Nothing};
use tailpost_core::position::{Lsn, Position, PostgresPosition};
use tailpost_state::earlier_runs::EarlierRunTrace;

use super::testing::*;
use super::*;

const MYSQL: Edit = (
    "postgres, config: {id: s, dsn: 'postgres://u@h/shop', slot: one, outbox: {prefixes",
    "mysql, config: {id: s, dsn: 'mysql://u@h/shop', start: latest, outbox: {tables",
);
const NARROWER: Edit = ("[a, b]", "[a]");

fn outcome(starter: &Starter, checkpoint: &Checkpoint) -> String {
    match starter.start(Some(checkpoint), &EarlierRuns::default()) {
        Err(error) => halt_name(error),
        Ok(start) if start.has_removed_patterns() => format!("leaves out {}", start.left_out),
        Ok(start) if !start.destination_warnings.is_empty() => "warns".to_owned(),
        Ok(_) => "goes on".to_owned(),
    }
}

#[test]
fn an_edited_file_goes_on_warns_or_halts_at_its_checkpoint() {
    const STAGING: Edit = ("h/shop", "h/staging");
    const QUALIFIED: Edit = ("[a, b]", "[shop.a]");
    let cases: &[(&[Edit], &[Edit], RecoveryOverride, &str)] = &[
        (&[], &[], Nothing, "goes on"),
        (&[], &[("u@h", "u@moved")], Nothing, "goes on"),
        (&[], &[SLOT], Nothing, "OtherSlot"),
        (&[], &[SLOT], AcceptGap, "OtherSlot"),
        (&[], &[SLOT], FromSlot, "goes on"),
        (&[], &[TOPIC], Nothing, "warns"),
        (&[], &[("h:1", "moved:1")], Nothing, "warns"),
        (&[], &[("h:1", "h:1,added:1")], Nothing, "goes on"),
        (&[], &[OTHER_EVENTS], Nothing, "OtherScope"),
        (&[], &[OTHER_EVENTS], AcceptGap, "OtherScope"),
        (&[], &[OTHER_EVENTS, SLOT], Nothing, "OtherScope"),
        (&[], &[OTHER_EVENTS], FromSlot, "goes on"),
        (&[NARROWER], &[], Nothing, "goes on"),
        (&[], &[NARROWER], Nothing, "leaves out prefix `b`"),
        (&[], &[NARROWER], FromSlot, "leaves out prefix `b`"),
        (&[], &[MYSQL], Nothing, "OtherKind"),
        (&[MYSQL], &[], AcceptGap, "OtherKind"),
        (&[MYSQL], &[MYSQL, STAGING], Nothing, "OtherDsnDatabase"),
        (&[MYSQL, QUALIFIED], &[MYSQL, QUALIFIED, STAGING], Nothing, "goes on"),
    ];
    for case @ &(before, now, flag, expected) in cases {
        let checkpoint = Starter::new(before, Nothing).checkpoint();
        assert_eq!(outcome(&Starter::new(now, flag), &checkpoint), expected, "{case:?}");
    }
}

#[test]
fn a_postgres_database_is_the_same_if_it_keeps_its_name_or_its_id() {
    let mut starter = Starter::new(&[], Nothing);
    let checkpoint = starter.checkpoint();
    for (name, id, expected) in [
        ("renamed", 1, "goes on"),
        ("shop", 2, "goes on"),
        ("staging", 2, "OtherDatabase"),
    ] {
        let slot = starter.slot.as_mut().unwrap();
        slot.database = name.to_owned();
        slot.database_id = id;
        assert_eq!(outcome(&starter, &checkpoint), expected, "{name}");
    }
}

#[test]
fn a_checkpoint_from_an_operator_or_an_earlier_version_is_trusted() {
    let starter = Starter::new(&[OTHER_EVENTS], Nothing);
    let edits: [fn(&mut ReaderIdentity, Scope); 2] = [
        |saved, _| saved.gaps.is_set_by_hand = true,
        ReaderIdentity::set_operator_confirmed_patterns,
    ];
    for edit in edits {
        let mut checkpoint = Starter::new(&[], Nothing).checkpoint();
        let saved = Arc::make_mut(checkpoint.history.reader.as_mut().unwrap());
        edit(saved, starter.identity.selected_patterns().clone());
        assert_eq!(outcome(&starter, &checkpoint), "goes on");
    }
    let without_reader = Position::Postgres(PostgresPosition::at_lsn(7, 1, Lsn(100)));
    assert_eq!(
        outcome(&starter, &Checkpoint::without_history(without_reader)),
        "goes on"
    );
}

#[test]
fn a_flag_that_stays_on_the_command_line_is_ignored() {
    for case @ (before, now, expected) in [
        (Nothing, AcceptGap, AcceptGap),
        (AcceptGap, AcceptGap, Nothing),
        (FromSlot, FromSlot, Nothing),
        (AcceptGap, FromSlot, FromSlot),
    ] {
        let checkpoint = Starter::new(&[], before).checkpoint();
        let start = Starter::new(&[], now).start(Some(&checkpoint), &EarlierRuns::default());
        assert_eq!(start.unwrap().recovery, expected, "{case:?}");
    }
}

#[test]
fn a_halt_mentions_an_ignored_flag_only_if_that_flag_is_a_remedy() {
    for (flag, is_mentioned) in [(FromSlot, true), (AcceptGap, false)] {
        let checkpoint = Starter::new(&[], flag).checkpoint();
        let starter = Starter::new(&[SLOT], flag);
        let halt = starter.start(Some(&checkpoint), &EarlierRuns::default()).unwrap_err();
        let halt = starter.identity.explain_remedies(halt.into());
        assert_eq!(matches!(halt, SourceError::FlagUsed { number: 2, .. }), is_mentioned);
    }
}

#[test]
fn a_trace_decides_whether_a_start_is_the_first_continues_or_halts() {
    let copy = trace_of(&[MYSQL]);
    let mut exactly_once = copy.clone();
    exactly_once.checkpoint.as_mut().unwrap().can_resume = false;
    let stood_by = EarlierRunTrace {
        read_by: None,
        checkpoint: None,
        ..copy.clone()
    };
    let cases: &[(&EarlierRunTrace, &[Edit], RecoveryOverride, &str)] = &[
        (&copy, &[MYSQL], Nothing, "continues"),
        (&copy, &[MYSQL], AcceptGap, "continues"),
        (&copy, &[MYSQL], FromSlot, "accepts a gap"),
        (&exactly_once, &[MYSQL], Nothing, "CheckpointGone"),
        (&stood_by, &[MYSQL], Nothing, "CheckpointGone"),
        (&stood_by, &[MYSQL], AcceptGap, "accepts a gap"),
        (&copy, &[MYSQL, NAME], Nothing, "Renamed"),
        (&copy, &[MYSQL, NAME], AcceptGap, "accepts a gap"),
        (&copy, &[MYSQL, NAME, TOPIC], Nothing, "first start"),
        (&copy, &[MYSQL, NAME, OTHER_EVENTS], Nothing, "first start"),
    ];
    for case @ &(trace, edits, flag, expected) in cases {
        let identity = Starter::new(edits, flag).identity;
        let runs = identity.classify_earlier_runs(vec![trace.clone()], Vec::new(), None);
        let found = match judge_earlier_runs(&identity, &runs, flag) {
            Err(error) => halt_name(error),
            Ok(EarlierRun::None) => "first start".to_owned(),
            Ok(EarlierRun::Continued { .. }) => "continues".to_owned(),
            Ok(EarlierRun::Skipped { .. }) => "accepts a gap".to_owned(),
        };
        assert_eq!(found, expected, "{case:?}");
    }
}
