//! A pipeline file that selects more than its checkpoint goes on. One that selects less halts at the first such event.

use super::{IN_KAFKA, assert_arrived, assert_halts, bed_with_more_outboxes, deliver, run_once_with, selecting, write};
use crate::support::faults::remedy;
use crate::support::{Bed, Db, Event, over_each};

const LESS: &str = "was removed from the pipeline file";
const NO_LONGER: &str = "which the pipeline file no longer selects";

over_each!(removing_an_outbox_from_the_config_halts_at_its_first_event_until_it_is_selected_again_or_given_up:
    postgres, mysql, #[ignore] mariadb, #[ignore] mongodb);
fn removing_an_outbox_from_the_config_halts_at_its_first_event_until_it_is_selected_again_or_given_up(db: Db) {
    let bed = bed_with_more_outboxes(db);
    let [narrow, wide] =
        [&["outbox"][..], &["outbox", "payments"]].map(|outboxes| bed.fill(&selecting(&bed, outboxes)));
    let mut relay = bed.relay(&narrow);
    deliver(&bed, &mut relay, 1..=1);
    relay.rewrite(&wide);
    write(&bed, "payments", 2..=2);
    relay.run_once();
    relay.assert_no_own_warning();

    relay.rewrite(&narrow);
    relay.checked(0, &[LESS, "payments`"]);
    write(&bed, "invoices", 90..=90);
    deliver(&bed, &mut relay, 3..=3);
    write(&bed, "payments", 4..=4);
    write(&bed, "outbox", 5..=5);
    for arguments in [&[][..], &["--once"]] {
        relay.start_with(arguments);
        relay.wait_halted(&[NO_LONGER, "payments`", "--accept-gap"]);
    }
    relay.rewrite(&wide);
    relay.run_once();

    relay.rewrite(&narrow);
    write(&bed, "payments", 91..=91);
    run_once_with(&mut relay, "--accept-gap");
    write(&bed, "payments", 92..=92);
    deliver(&bed, &mut relay, 6..=6);
    assert_eq!(relay.count_log(LESS), 0);
    assert_arrived(&bed, 1..=6);
}

#[test]
fn a_standby_that_takes_over_with_fewer_outboxes_configured_halts_until_a_user_confirms() {
    let bed = Bed::new(Db::Postgres);
    let mut newer = bed.relay(&(selecting(&bed, &["outbox", "payments"]) + IN_KAFKA));
    let mut older = bed.relay(&(selecting(&bed, &["outbox"]) + IN_KAFKA));
    newer.start_ready();
    older.start();
    older.wait_log("standing by");
    newer.stop();
    let line = older.wait_log(LESS);
    bed.app().emit_to("payments", &Event::of("90"));
    older.wait_halted(&[NO_LONGER]);

    remedy::run_command(&line, "tailpost position set");
    deliver(&bed, &mut older, 1..=1);
    assert_arrived(&bed, [1]);
}

over_each!(switching_to_another_outbox_halts_the_pipeline_and_the_suggested_command_loses_no_event:
    postgres, mysql, #[ignore] mariadb, #[ignore] mongodb);
fn switching_to_another_outbox_halts_the_pipeline_and_the_suggested_command_loses_no_event(db: Db) {
    let bed = bed_with_more_outboxes(db);
    let mut relay = bed.relay(&selecting(&bed, &["outbox"]));
    deliver(&bed, &mut relay, 1..=1);
    write(&bed, "payments", 2..=3);
    relay.rewrite(&bed.fill(&selecting(&bed, &["payments"])));
    let line = assert_halts(&mut relay, &["outbox`, but the pipeline file selects", "payments`"]);
    remedy::run_command(&line, "tailpost position set");
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);
}

over_each!(an_old_format_checkpoint_is_resumed_and_then_saved_with_the_list_of_selected_outboxes:
    postgres, mysql, #[ignore] mariadb);
fn an_old_format_checkpoint_is_resumed_and_then_saved_with_the_list_of_selected_outboxes(db: Db) {
    let bed = bed_with_more_outboxes(db);
    let mut relay = bed.relay(&selecting(&bed, &["outbox"]));
    deliver(&bed, &mut relay, 1..=1);
    let mut checkpoint = relay.checkpoint().unwrap();
    let (_, position) = checkpoint["position"]
        .as_object_mut()
        .unwrap()
        .iter_mut()
        .next()
        .unwrap();
    let position = position.as_object_mut().unwrap();
    position.remove("landmark");
    position.remove("read_by").unwrap();
    std::fs::write(relay.checkpoint_file(), checkpoint.to_string()).unwrap();
    write(&bed, "outbox", 2..=2);
    relay.run_once();
    relay.assert_no_own_warning();
    let selected = &relay
        .position()
        .unwrap()
        .reader_identity()
        .unwrap()
        .file
        .selected
        .to_string();
    assert!(selected.ends_with("outbox`"), "{selected}");
    assert_eq!(bed.values(2), ["1", "2"]);
}
