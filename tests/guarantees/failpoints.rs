//! Kills the relay between each two steps of send, ack, save and confirm, or of send, commit and ack. Nothing is lost,
//! order is kept, and no event before the checkpoint is repeated. In exactly-once mode, no event at all is repeated.

use crate::support::load::{Committed, Load, Plan};
use crate::support::relay::Relay;
use crate::support::relay::event_position::with_derived_ids;
use crate::support::relay::runs::{Start, assert_ids_stay, assert_saved_is_not_repeated};
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, eventually, over_each};

/// Failpoints, each with the number of the hit that kills. The first hits occur during the start, later ones under
/// load.
const POINTS: &[&str] = &[
    "send:1",
    "send:37",
    "send:250",
    "ack:1",
    "ack:4",
    "before_save:1",
    "before_save:3",
    "after_save:1",
    "after_save:3",
];
/// Only for PostgreSQL: the other databases take no confirmations.
const CONFIRMING: &[&str] = &[
    "before_confirm:1",
    "before_confirm:2",
    "after_confirm:1",
    "after_confirm:2",
];
const COMMITTING: &[&str] = &[
    "send:1",
    "send:37",
    "before_commit:1",
    "before_commit:5",
    "after_commit:1",
    "after_commit:5",
    "ack:1",
    "ack:4",
];
/// Large enough to outlast all kills. The rest is written afterwards.
const PLAN: Plan = Plan {
    connections: 3,
    keys: 60,
    messages: 12_000,
    batch: 20,
};

over_each!(a_kill_between_send_ack_save_and_confirm_repeats_only_unsaved_events:
    postgres, #[ignore] mysql, #[ignore] mongodb);
fn a_kill_between_send_ack_save_and_confirm_repeats_only_unsaved_events(db: Db) {
    let points = match db {
        Db::Postgres => [POINTS, CONFIRMING].concat(),
        _ => POINTS.to_vec(),
    };
    let bed = Bed::new(db);
    let mut starts = Vec::new();
    let mut before = None;
    let committed = killed_at_each(&bed, &with_derived_ids(ANY_OUTBOX), &points, |run, relay| match run {
        ProcessRun::Begins => {
            before = confirmed(&bed);
            starts.push(Start::of_next(&bed, relay));
        }
        ProcessRun::Killed(point) => assert_killed_at(point, &bed, relay, starts.last().expect("this run's"), before),
    });
    let mut reader = bed.reader(&["events"]);
    let records = reader.all();
    committed.account(records).assert_sound();
    assert_ids_stay(records);
    assert_saved_is_not_repeated(records, &starts);
}

over_each!(with_exactly_once_a_kill_between_send_commit_and_ack_repeats_nothing:
    postgres, #[ignore] mysql, #[ignore] mongodb);
fn with_exactly_once_a_kill_between_send_commit_and_ack_repeats_nothing(db: Db) {
    let bed = Bed::new(db);
    let exactly_once = ANY_OUTBOX.edit("brokers: '<brokers>'", "brokers: '<brokers>', exactly_once: true");
    let pipeline = format!("{exactly_once}  checkpoint: {{type: kafka, config: {{topic: '<name>.positions'}}}}\n");
    let committed = killed_at_each(&bed, &pipeline, COMMITTING, |_, _| {});
    let mut reader = bed.committed_reader(&["events"]);
    let records = reader.all();
    committed.account(records).assert_exact();
    assert_ids_stay(records);
}

/// The stage that a run of the relay has reached.
enum ProcessRun<'a> {
    /// The run is about to start.
    Begins,
    /// The run was killed at this failpoint.
    Killed(&'a str),
}

/// Kills one run after another at these failpoints under load, and lets the last run drain. Calls `look` between runs.
fn killed_at_each(
    bed: &Bed,
    pipeline: &str,
    points: &[&str],
    mut look: impl FnMut(ProcessRun<'_>, &Relay),
) -> Committed {
    bed.kafka.create_topic(&bed.events(), 4, &[]);
    let mut relay = bed.relay(pipeline);
    // PostgreSQL keeps no log for a slot that does not exist yet.
    relay.start();
    relay.wait_ready();
    relay.sigkill();
    let load = Load::start_held(bed, PLAN);
    for point in points {
        look(ProcessRun::Begins, &relay);
        relay.arm(Some(point));
        relay.start();
        eventually(DEADLINE, &format!("killed at {point}"), || {
            load.allow(2);
            !relay.runs()
        });
        relay.wait_killed();
        look(ProcessRun::Killed(point), &relay);
    }
    load.allow(PLAN.messages);
    let committed = load.finish();
    look(ProcessRun::Begins, &relay);
    relay.arm(None);
    relay.start_with(&["--once"]);
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    committed
}

/// The slot's confirmed position; `None` if there is no slot.
fn confirmed(bed: &Bed) -> Option<u64> {
    match bed {
        Bed::Postgres(bed) => bed.confirmed().map(|confirmed| confirmed.0),
        _ => None,
    }
}

/// Checks the saved and the confirmed position after a kill at this failpoint.
fn assert_killed_at(point: &str, bed: &Bed, relay: &Relay, start: &Start, confirmed_before: Option<u64>) {
    let (saved, confirmed) = (relay.position(), confirmed(bed));
    let place = saved.as_ref().map(|saved| saved.log_coordinates().offset);
    match point {
        "before_save:1" => assert_eq!(saved, start.saved, "{point}: saved"),
        "after_save:1" | "before_confirm:1" => {
            assert_eq!(confirmed, confirmed_before, "{point}: confirmed");
        }
        _ => {}
    }
    if let (Bed::Postgres(_), Some(confirmed), Some(place)) = (bed, confirmed, place) {
        assert!(
            confirmed <= place,
            "{point}: {confirmed:X} is confirmed and {place:X} saved"
        );
    }
}
