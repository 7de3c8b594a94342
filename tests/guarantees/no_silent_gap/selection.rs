//! A pipeline file that selects more than its checkpoint goes on. One that selects less says so until it is confirmed.

use super::{IN_KAFKA, assert_arrived, assert_halts, bed_with_more_outboxes, deliver, run_once_with, selecting, write};
use crate::support::cli::tailpost;
use crate::support::faults::remedy;
use crate::support::relay::Relay;
use crate::support::{Bed, DEADLINE, Db, Event, eventually, over_each, reaches};

const LESS: &str = "was removed from the pipeline file";

fn has_alert(relay: &Relay) -> bool {
    tailpost(["alert", "check", "--http", &relay.http()])
        .stdout
        .contains("left_out")
}

over_each!(removing_an_outbox_from_the_config_counts_its_skipped_events_and_alerts_until_confirmed:
    postgres, mysql, #[ignore] mariadb, #[ignore] mongodb);
fn removing_an_outbox_from_the_config_counts_its_skipped_events_and_alerts_until_confirmed(db: Db) {
    let bed = bed_with_more_outboxes(db);
    let mut relay = bed.relay(&selecting(&bed, &["outbox"]));
    deliver(&bed, &mut relay, 1..=1);
    relay.rewrite(&bed.fill(&selecting(&bed, &["outbox", "payments"])));
    write(&bed, "payments", 2..=2);
    relay.run_once();
    relay.assert_no_own_warning();

    relay.rewrite(&bed.fill(&selecting(&bed, &["outbox"])));
    relay.checked(0, &[LESS, "payments`"]);
    for has_skipped in [false, true] {
        relay.start_ready();
        assert!(relay.wait_log(LESS).contains("payments`"));
        assert_eq!(has_alert(&relay), has_skipped);
        write(&bed, "invoices", 90..=90);
        match &bed {
            Bed::Postgres(_) | Bed::Mongodb(_) => write(&bed, "payments", 91..=93),
            Bed::Mysql(bed) => bed.run("INSERT INTO payments (payload) VALUES ('91'), ('92'), ('93')"),
        }
        reaches(3, "events left out", || relay.skipped("left_out"));
        assert_eq!(relay.metric("tailpost_left_out_events", &[]), 3.0);
        assert!(has_alert(&relay));
        relay.stop();
    }

    run_once_with(&mut relay, "--accept-gap");
    relay.start_ready();
    write(&bed, "payments", 94..=94);
    write(&bed, "outbox", 3..=3);
    relay.wait_published(1);
    assert_eq!((relay.count_log(LESS), relay.skipped("left_out")), (0, 0));
    assert_arrived(&bed, 1..=3);
}

#[test]
fn a_standby_that_takes_over_with_fewer_outboxes_configured_alerts_until_a_user_confirms() {
    let bed = Bed::new(Db::Postgres);
    let mut newer = bed.relay(&(selecting(&bed, &["outbox", "payments"]) + IN_KAFKA));
    let mut older = bed.relay(&(selecting(&bed, &["outbox"]) + IN_KAFKA));
    newer.start_ready();
    older.start();
    older.wait_log("standing by");
    newer.stop();
    let line = older.wait_log(LESS);
    bed.app().emit_to("payments", &Event::of("90"));
    eventually(DEADLINE, "the alert", || has_alert(&older));

    remedy::run_command(&line, "tailpost position set");
    // The instance notices at its next save that the command has taken the checkpoint.
    write(&bed, "outbox", 1..=1);
    eventually(DEADLINE, "the end of the alert", || !has_alert(&older));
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
