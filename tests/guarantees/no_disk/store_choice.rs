//! The store that a pipeline gets if its file names none, and the cases in which Kafka cannot be that store.

use std::fs;

use super::{EVENTS, container, shortest};
use crate::support::beds::kept_rows;
use crate::support::kafka::acl;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually, over_each};

const TOPIC: &str = "tailpost-checkpoints";
const FALLS_BACK: &str = "goes to a file instead of Kafka";

fn emit(bed: &Bed, payload: &str) {
    bed.app().emit(&Event::of(payload).key("k"));
}

/// A bed with a broker of its own, and its pipeline file.
fn bed_with(db: Db, broker: &OwnServer) -> (Bed, String) {
    let bed = Bed::with(db, None, Some(broker));
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let pipeline = shortest(&bed, "<outbox>");
    (bed, pipeline)
}

fn assert_runs_with_a_file(bed: &Bed, pipeline: &str, reason: &str) {
    let mut relay = container(bed, pipeline);
    relay.checked(
        0,
        &[FALLS_BACK, reason, "a lasting disk is needed for the checkpoint file"],
    );
    relay.run_once();
    assert_eq!(relay.count_log(FALLS_BACK), 1);
    emit(bed, "1");
    relay.run_once();
    assert_eq!(
        (relay.count_log(FALLS_BACK), relay.checkpoint_file().exists()),
        (0, true)
    );
}

#[test]
fn a_refused_topic_gives_a_new_pipeline_a_file_and_lets_an_earlier_one_wait() {
    let broker = OwnServer::kafka(acl::AUTHORIZER);
    let (earlier, earlier_pipeline) = bed_with(Db::Postgres, &broker);
    container(&earlier, &earlier_pipeline).run_once();
    let (bed, pipeline) = bed_with(Db::Mysql, &broker);
    acl::allow_write(&broker.brokers(), &bed.events());
    acl::allow(&broker.brokers(), TOPIC, "User:other");
    eventually(DEADLINE, "the refusal", || {
        container(&bed, &pipeline)
            .command(&["check"], &[])
            .stdout
            .contains(FALLS_BACK)
    });
    assert_runs_with_a_file(&bed, &pipeline, TOPIC);
    acl::allow(&broker.brokers(), &bed.events(), "User:ANONYMOUS");
    assert_eq!(bed.values(1), ["1"]);

    let mut relay = container(&earlier, &earlier_pipeline);
    relay.start();
    relay.wait_not_ready("the last run had its checkpoint in Kafka");
    emit(&earlier, "2");
    acl::allow(&broker.brokers(), TOPIC, "User:ANONYMOUS");
    assert_eq!(earlier.values(1), ["2"]);
    assert!(!relay.checkpoint_file().exists());
}

#[test]
fn a_file_without_a_volume_moves_to_kafka_in_the_first_deploy_after_the_acls_are_granted() {
    let broker = OwnServer::kafka(acl::AUTHORIZER);
    let (bed, pipeline) = bed_with(Db::Mysql, &broker);
    acl::allow(&broker.brokers(), TOPIC, "User:other");
    eventually(DEADLINE, "the refusal", || {
        container(&bed, &pipeline)
            .command(&["check"], &[])
            .stdout
            .contains(FALLS_BACK)
    });
    let (in_memory, mut old) = (tempfile::tempdir_in("/dev/shm").unwrap(), container(&bed, &pipeline));
    std::os::unix::fs::symlink(in_memory.path(), old.state_dir()).unwrap();
    old.start_ready();
    assert!(old.wait_alert("temporary_checkpoint").contains("DESCRIBE_CONFIGS"));
    emit(&bed, "1");
    old.wait_published(1);

    acl::allow(&broker.brokers(), TOPIC, "User:ANONYMOUS");
    let mut new = container(&bed, &pipeline);
    eventually(DEADLINE, "the ACL", || {
        !new.command(&["check"], &[]).stdout.contains(FALLS_BACK)
    });
    new.start();
    new.wait_not_ready("standing by");
    old.stop();
    new.wait_ready();
    emit(&bed, "2");
    new.wait_published(1);
    assert_eq!(bed.values(2), ["1", "2"]);
    assert!(!old.checkpoint_file().exists() && !new.checkpoint_file().exists());
}

#[test]
fn a_lone_broker_without_transactions_gives_a_file_and_an_alert_if_that_file_does_not_last() {
    let broker = OwnServer::kafka("transaction.state.log.replication.factor=3 transaction.state.log.min.isr=2");
    let (bed, pipeline) = bed_with(Db::Postgres, &broker);
    assert_runs_with_a_file(&bed, &pipeline, "has no transactions");
    assert_eq!(bed.values(1), ["1"]);

    let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let (bed, pipeline) = bed_with(Db::Postgres, &broker);
    let mut relay = container(&bed, &pipeline);
    std::os::unix::fs::symlink(in_memory.path(), relay.state_dir()).unwrap();
    for texts in [
        ["is in memory", "has no transactions"],
        ["is in memory", "mount a volume"],
    ] {
        relay.start_ready();
        let alert = relay.wait_alert("temporary_checkpoint");
        assert!(texts.iter().all(|text| alert.contains(text)), "{alert}");
        relay.stop();
    }
}

#[test]
fn a_first_start_while_kafka_is_down_creates_its_slot_and_loses_no_message() {
    let broker = OwnServer::kafka("");
    let (bed, pipeline) = bed_with(Db::Postgres, &broker);
    broker.down();
    let mut relay = container(&bed, &pipeline);
    relay.start();
    relay.wait_log("replication slot created");
    emit(&bed, "1");
    relay.sigkill();
    let mut relay = container(&bed, &pipeline);
    relay.start();
    relay.wait_log("waiting for the store");
    broker.up();
    relay.wait_ready();
    assert_eq!(bed.values(1), ["1"]);
    assert!(!relay.checkpoint_file().exists());
}

over_each!(staging_and_production_with_one_name_keep_their_own_checkpoints: postgres, mysql, #[ignore] mongodb);
fn staging_and_production_with_one_name_keep_their_own_checkpoints(db: Db) {
    let (production, staging) = (Bed::new(db), Bed::new(db));
    let name = |bed: &Bed| format!("name: {}}}", bed.name);
    let of_staging = shortest(&staging, "<outbox>").edit(&name(&staging), &name(&production));
    for bed in [&production, &staging] {
        bed.kafka.create_topic(&bed.events(), 1, &[]);
    }
    let mut running = container(&production, &shortest(&production, "<outbox>"));
    running.start_ready();
    emit(&production, "1");
    running.wait_published(1);
    // Two pipelines with one name cannot read one MySQL server at the same time.
    if db == Db::Mysql {
        running.stop();
    }
    let run_staging = |pipeline: &str| Relay::new(&production.name, pipeline).run_once();
    run_staging(&of_staging);
    emit(&staging, "3");
    run_staging(&of_staging);
    // The same database shows that the checkpoint is still its own.
    staging.kafka.create_topic(&staging.topic("renamed"), 1, &[]);
    emit(&staging, "4");
    run_staging(&of_staging.edit(&staging.events(), &staging.topic("renamed")));
    if db == Db::Mysql {
        running.start_ready();
    }
    emit(&production, "2");
    assert_eq!(production.values(2), ["1", "2"]);
    assert_eq!(staging.values(1), ["3"]);
    assert_eq!(staging.reader(&["renamed"]).exactly(1)[0].value_text(), Some("4"));
    running.stop();
    assert_eq!(running.count_log("fenced"), 0);
}

#[test]
fn a_recreated_database_with_the_same_topic_halts_and_names_the_ways_for_tests() {
    let (first, second) = (Bed::new(Db::Postgres), Bed::new(Db::Postgres));
    first.kafka.create_topic(&first.events(), 1, &[]);
    let pipeline = shortest(&first, "<outbox>");
    container(&first, &pipeline).run_once();
    let mut relay = container(&first, &pipeline.edit(&first.fill("<dsn>"), &second.fill("<dsn>")));
    relay.start();
    relay.wait_halted(&["run --dev", "checkpoint: {type: file}"]);
}

over_each!(a_checkpoint_file_stays_in_use_unless_the_topic_has_a_later_checkpoint: postgres, mysql);
fn a_checkpoint_file_stays_in_use_unless_the_topic_has_a_later_checkpoint(db: Db) {
    let bed = Bed::new(db);
    bed.kafka.create_topic(&bed.events(), 1, &[]);
    let pipeline = shortest(&bed, "<outbox>");
    let mut relay = container(&bed, &format!("{pipeline}  checkpoint: {{type: file}}\n"));
    relay.run_once();
    relay.rewrite(&pipeline);
    emit(&bed, "1");
    relay.run_once();
    assert_eq!(relay.count_log("stays in its file"), 1);
    // A start without the volume finds only the pipeline's own records, which must not refuse it.
    emit(&bed, "2");
    container(&bed, &pipeline).run_once();
    let sent = bed.reader(&["events"]).all().len();
    let stale = fs::read(relay.checkpoint_file()).unwrap();
    emit(&bed, "3");
    relay.run_once();
    assert!(!relay.checkpoint_file().exists());
    assert_eq!(
        fs::read(relay.checkpoint_file().with_extension("json.moved")).unwrap(),
        stale
    );
    assert_eq!(bed.values(sent + 1).last().unwrap(), "3");
}

#[test]
fn only_a_mask_on_the_primary_key_keeps_the_checkpoint_off_kafka() {
    let bed = kept_rows::bed(Db::Postgres);
    bed.app()
        .run("ALTER TABLE events DROP CONSTRAINT events_pkey, ADD PRIMARY KEY (id)");
    let masking = |field: &str| {
        let mask =
            format!("processors:\n    - {{type: mask, rules: [{{path: {field}, action: replace, value: x}}]}}\n");
        let ended = container(&bed, &shortest(&bed, EVENTS).edit("processors:\n", &mask)).command(&["check"], &[]);
        assert!(ended.stdout.contains("the checkpoint goes to"), "{ended:?}");
        ended.stdout.contains("a mask hides `id`")
    };
    assert_eq!((masking("id"), masking("payload.name")), (true, false));
}
