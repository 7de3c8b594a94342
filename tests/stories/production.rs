//! Runs the code blocks of the pages on going to production, and on renaming and removing a pipeline.

use std::fs;
use std::process::Command;

use crate::support::cli::program;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEAD_LETTERS, Db, EditText, Event, over_each};

const PRODUCTION: &str = "docs/production.md";
const PIPELINES: &str = "docs/operate/pipelines.md";

/// All blocks of this language in a page, with the bed's names. A further block in the page fails the test.
pub(super) fn code_blocks<const COUNT: usize>(page: &str, language: &str, bed: &Bed) -> [String; COUNT] {
    let text = fs::read_to_string(format!("{}/{page}", env!("CARGO_MANIFEST_DIR")))
        .expect("the page")
        .edit_if_present("name: orders", "name: <name>")
        .edit_if_present("topic: orders", "topic: <name>")
        .edit_if_present("orders_slot", "<slot>")
        .edit_if_present("orders_pub", "<publication>")
        .edit_if_present("${POSTGRES_DSN}", "'<dsn>'")
        .edit_if_present("${KAFKA_BROKERS}", "<brokers>");
    let blocks = text.split("```").filter_map(|block| block.strip_prefix(language));
    let blocks: Vec<String> = blocks.map(|block| bed.fill(block)).collect();
    blocks.try_into().expect("a test for each block")
}

/// Runs commands on the relay's file, state directory and port, and returns their output. Each must succeed.
pub(super) fn run_script(script: &str, relay: &Relay) -> String {
    let script = script
        .edit("orders.yaml", "pipeline.yaml")
        .edit(".yaml", &format!(".yaml --state-dir '{}'", relay.state_dir().display()))
        .edit_if_present(" status", &format!(" status --http {}", relay.http()))
        .edit_if_present(" alert check", &format!(" alert check --http {}", relay.http()))
        .edit("tailpost ", "\"$0\" ");
    let output = Command::new("sh")
        .args(["-exc", &script])
        .arg(program())
        .current_dir(relay.pipeline_file().parent().expect("a directory"))
        .output()
        .expect("run a shell");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{said}");
    said
}

#[test]
fn the_config_and_commands_of_the_production_guide_work_including_standby_takeover() {
    let bed = Bed::new(Db::Postgres);
    let [pipeline] = code_blocks(PRODUCTION, "yaml", &bed);
    let [grant, watch_slots] = code_blocks(PRODUCTION, "sql", &bed);
    let [before_start, after_start] = code_blocks(PRODUCTION, "sh", &bed);
    let mut app = bed.app();
    app.run("CREATE TABLE outbox (id serial PRIMARY KEY, aggregate_id text, payload text, created_at timestamptz DEFAULT now())");
    app.run(&grant.edit("TO tailpost", "TO repl"));
    for topic in ["events", "dead"] {
        bed.kafka.create_topic(&bed.topic(topic), 1, &[]);
    }
    let (mut relay, mut stand_by) = (bed.relay(&pipeline), bed.relay(&pipeline));
    run_script(&before_start, &relay);
    relay.start_ready();
    stand_by.start();
    app.run("INSERT INTO outbox (aggregate_id, payload) VALUES ('42', '1')");
    relay.wait_published(1);
    stand_by.wait_not_ready("standing by");
    relay.stop();
    app.run("INSERT INTO outbox (aggregate_id, payload) VALUES ('43', '2')");
    stand_by.wait_ready();
    assert_eq!(bed.values(2), ["1", "2"]);

    let said = run_script(&after_start, &stand_by);
    assert!(said.contains("would replay 1 event"), "{said}");
    app.run(&watch_slots);
}

#[test]
fn the_pipeline_of_the_production_guide_with_a_dead_letter_topic_survives_an_event_that_is_too_large() {
    const WARNING: &str = "too large for its own topic";
    const SETTING: &str = "max.message.bytes=8388608";
    assert!(include_str!("../../docs/operate/dead-letters.md").contains(SETTING));
    for creates_topics in [false, true] {
        let bed = Bed::new(Db::Postgres);
        let [mut pipeline] = code_blocks(PRODUCTION, "yaml", &bed);
        assert!(!pipeline.contains("dead_letter"));
        pipeline += "\n  dead_letter: {type: kafka, config: {topic: <name>.dead}}\n";
        let mut app = bed.app();
        app.run(
            "CREATE TABLE outbox (id serial PRIMARY KEY, aggregate_id text, payload text); GRANT ALL ON outbox TO repl",
        );
        if creates_topics {
            pipeline = pipeline.edit(
                "brokers:",
                "create_topics: {partitions: 1, replication_factor: 1}, brokers:",
            );
        } else {
            bed.kafka.create_topic(&bed.events(), 1, &[]);
            bed.kafka.create_topic(&bed.topic("dead"), 1, &[]);
            bed.relay(&pipeline).checked(0, &[WARNING, SETTING]);
            bed.kafka
                .alter_topic(&bed.topic("dead"), &[SETTING.split_once('=').unwrap()]);
        }
        let mut relay = bed.relay(&pipeline);
        assert!(!relay.checked(0, &[]).contains(WARNING));
        relay.start_ready();
        app.run("INSERT INTO outbox (aggregate_id, payload) VALUES ('42', repeat('1', 7000000)), ('42', '2')");
        assert_eq!(bed.values(1), ["2"]);
        relay.stop();
        assert_eq!(
            bed.kafka.topic_config(&bed.topic("dead"), "retention.ms") == "-1",
            creates_topics
        );

        bed.kafka
            .alter_topic(&bed.events(), &[("max.message.bytes", "8000000")]);
        run_script("tailpost dlq replay orders.yaml --all", &relay);
        assert_eq!(bed.values(2)[1].len(), 7_000_000);
    }
}

fn the_documented_steps_to_rename_a_pipeline_cause_no_loss_or_duplicates(db: Db) {
    let bed = Bed::new(db);
    let [rename, _] = code_blocks(PIPELINES, "sh", &bed);
    let mut relay = Relay::new(&bed.name, &bed.fill(ANY_OUTBOX));
    relay.start_ready();
    bed.app().emit(&Event::of("1").key("a"));
    relay.wait_published(1);
    relay.stop();
    bed.app().emit(&Event::of("2").key("a"));

    let renamed = bed.fill(&ANY_OUTBOX.edit("name: <name>", "name: <name>-new"));
    fs::write(relay.pipeline_file().with_file_name("renamed.yaml"), &renamed).expect("write the file");
    run_script(&rename, &relay);
    relay.rewrite(&renamed);
    relay.run_once();
    assert_eq!(bed.values(2), ["1", "2"]);
}
over_each!(the_documented_steps_to_rename_a_pipeline_cause_no_loss_or_duplicates:
    postgres, #[ignore] mysql, #[ignore] mariadb);

#[test]
fn the_documented_removal_sends_the_last_events_and_leaves_no_slot() {
    let bed = Bed::new(Db::Postgres);
    let [_, finish] = code_blocks(PIPELINES, "sh", &bed);
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}{DEAD_LETTERS}  replay: {{keep: 1h}}\n"));
    relay.run_once();
    bed.app().emit(&Event::of("1").key("a"));

    let count = "SELECT (count(*) + (SELECT count(*) FROM pg_publication))::text FROM pg_replication_slots \
                 WHERE database = current_database()";
    let mut admin = bed.admin();
    assert_eq!(admin.text(count), "3");
    run_script(&finish, &relay);
    assert_eq!(bed.values(1), ["1"]);
    assert_eq!(admin.text(count), "0");

    relay.start_ready();
}
