//! Rolling deploys and kills under load.

use super::{EVENTS, container, shortest};
use crate::support::beds::kept_rows::{self, Writer};
use crate::support::load::{Load, Plan};
use crate::support::relay::Relay;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, heavy, over_each};

const MESSAGES_PER_TURN: u64 = 300;
const NO_NEW_TOPICS: &str = "id: k1, client_conf: {allow.auto.create.topics: 'false'},";

/// Replaces the active container this many times by a standby instance. `write` adds load just before each change.
fn replace_containers(bed: &Bed, pipeline: &str, active: &mut Relay, (turns, kills): (u64, bool), write: impl Fn()) {
    for _ in 0..turns {
        let mut next = container(bed, pipeline);
        next.start();
        next.wait_not_ready("standing by");
        let before = active.published();
        write();
        eventually(DEADLINE, "further events", || active.published() > before);
        if kills {
            active.sigkill();
        } else {
            active.stop();
        }
        next.wait_ready();
        assert!(!next.checkpoint_file().exists());
        *active = next;
    }
}

fn assert_deploys_and_kills_lose_nothing(bed: &Bed, turns: u64) {
    let _heavy = heavy();
    bed.kafka.create_topic(&bed.events(), 3, &[]);
    let pipeline = shortest(bed, "<outbox>");
    let mut active = container(bed, &pipeline);
    active.start_ready();
    let plan = Plan {
        connections: 3,
        keys: 60,
        messages: 2 * turns * MESSAGES_PER_TURN,
        batch: 3,
    };
    let (load, mut reader) = (Load::start_held(bed, plan), bed.reader(&["events"]));
    let write = || load.allow(MESSAGES_PER_TURN);
    replace_containers(bed, &pipeline, &mut active, (turns, false), write);
    let after_deploys = reader.all().to_vec();
    replace_containers(bed, &pipeline, &mut active, (turns, true), write);
    let committed = load.finish();
    active.stop();
    container(bed, &pipeline).run_once();
    assert_eq!(committed.account(&after_deploys).doubled.len(), 0);
    committed.account(reader.all()).assert_sound();
}

over_each!(deploys_and_kills_without_a_disk_lose_nothing: postgres, mysql, #[ignore] mariadb, #[ignore] mongodb);
fn deploys_and_kills_without_a_disk_lose_nothing(db: Db) {
    assert_deploys_and_kills_lose_nothing(&Bed::new(db), 2);
}

over_each!(a_standby_instance_does_not_repeat_the_backfill_of_a_first_start: postgres, mariadb, #[ignore] mysql);
fn a_standby_instance_does_not_repeat_the_backfill_of_a_first_start(db: Db) {
    let bed = kept_rows::bed(db);
    kept_rows::insert(&mut bed.app(), 0..10);
    // The backfill waits for this topic until the standby instance is there.
    let topic = format!("{}.later", bed.events());
    let pipeline = shortest(&bed, EVENTS)
        .edit(&format!("'{}'", bed.events()), &topic)
        .edit("id: k1,", NO_NEW_TOPICS);
    let pipeline = pipeline.edit("outbox: {", "start: {backfill: true}, outbox: {");
    let [mut first, mut second] = [(); 2].map(|()| container(&bed, &pipeline));
    first.start();
    first.wait_log("backfill started");
    second.start();
    second.wait_not_ready("standing by");
    bed.kafka.create_topic(&topic, 1, &[]);
    first.wait_log("backfill complete");
    kept_rows::insert(&mut bed.app(), 10..11);
    eventually(DEADLINE, "the row of the log", || {
        first.published() + second.published() == 11
    });
    assert_eq!(second.count_log("backfill started") + first.count_log("fenced"), 0);
}

over_each!(ten_deploys_and_ten_kills_lose_nothing: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn ten_deploys_and_ten_kills_lose_nothing(db: Db) {
    let bed = Bed::new(db);
    if let Bed::Mysql(mysql) = &bed {
        // The first engine in the list is BLACKHOLE, if the server has that engine.
        mysql.remake_outbox(mysql.engines()[0]);
    }
    assert_deploys_and_kills_lose_nothing(&bed, 10);
}

over_each!(ten_deploys_and_ten_kills_lose_no_row: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn ten_deploys_and_ten_kills_lose_no_row(db: Db) {
    let _heavy = heavy();
    let bed = kept_rows::bed(db);
    let pipeline = shortest(&bed, EVENTS);
    let mut active = container(&bed, &pipeline);
    active.start_ready();
    let (writer, mut reader) = (Writer::start(&bed, 0, false), bed.reader(&["events"]));
    replace_containers(&bed, &pipeline, &mut active, (10, false), || {});
    let after_deploys = reader.all().to_vec();
    replace_containers(&bed, &pipeline, &mut active, (10, true), || {});
    let rows = writer.stop();
    active.stop();
    container(&bed, &pipeline).run_once();
    assert_eq!(kept_rows::account(rows, &after_deploys).doubled.len(), 0);
    kept_rows::account(rows, reader.all()).assert_sound();
}

over_each!(each_command_finds_the_checkpoint_from_another_machine: postgres, mysql, #[ignore] mongodb);
fn each_command_finds_the_checkpoint_from_another_machine(db: Db) {
    let bed = Bed::new(db);
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let pipeline = shortest(&bed, "<outbox>");
    let elsewhere = || container(&bed, &pipeline);
    elsewhere().checked(
        0,
        &["goes to Kafka topic `tailpost-checkpoints`", "needs no lasting disk"],
    );
    elsewhere().run_once();
    elsewhere().checked(0, &["is in Kafka topic `tailpost-checkpoints`"]);
    let export = || elsewhere().command(&["position", "export"], &[]);
    assert_eq!((export().code, &*export().stderr), (0, ""));
    let removed = elsewhere().command(&["remove"], &["--yes"]);
    assert_eq!(removed.code, 0, "{removed:?}");
    assert_eq!(export().code, 1);
}
