//! Runs the snippets of the README, and of the pages about MongoDB, records, `verify`, dead letters and gaps.

use std::fs;

use mongodb::bson::{DateTime, doc};

use super::guide::{YOUR_OUTBOX, read_single_record};
use super::newcomer::Newcomer;
use super::page::{assert_shows, run_in_shell, snippets, with_own_names};
use crate::support::{Bed, Db, EditText};

const README: &str = include_str!("../../../README.md");

/// A user who has followed your-outbox.md up to the first start, with the file `orders.yaml`.
struct Operator {
    user: Newcomer,
    /// The guide's INSERT.
    event: String,
}

impl Operator {
    fn new() -> Self {
        let user = Newcomer::without_role(Db::Postgres);
        let [table, role, init, .., event, _, _, _, _, _, _] = snippets::<15>(&user.with_own_names(YOUR_OUTBOX));
        user.bed.app().run(&table);
        user.admin.run(&role);
        user.bed.kafka.create_topic(&user.bed.events(), 3, &[]);
        let init = init.edit("pipeline.yaml", "orders.yaml");
        user.run_in_shell(&init);
        user.run_printed_sql();
        user.run_in_shell(&init);
        let operator = Self { user, event };
        operator.run("tailpost run orders.yaml");
        operator
    }

    fn run(&self, script: &str) -> String {
        self.user
            .run_in_shell(&format!("export POSTGRES_DSN='{}'\n{script}", self.user.dsn))
    }

    fn snippets<const N: usize>(&self, page: &str) -> [String; N] {
        snippets(&self.user.with_own_names(page))
    }
}

#[test]
fn the_readmes_file_makes_its_record_of_its_row() {
    let user = Newcomer::without_role(Db::Postgres);
    let [table, ..] = snippets::<15>(YOUR_OUTBOX);
    let [_, row, file, record] = snippets(&user.with_own_names(README));
    user.bed.app().run(&table);
    user.bed.kafka.create_topic(&user.bed.events(), 3, &[]);
    fs::write(user.path("pipeline.yaml"), file).unwrap();
    let run = user.bed.fill("POSTGRES_DSN='<dsn>' tailpost run pipeline.yaml");
    user.run_in_shell(&run);
    user.bed.app().run(&row);
    user.run_in_shell(&run);
    let sent = read_single_record(&user.bed);
    let (key, value) = sent.split_once(' ').unwrap();
    assert_eq!(
        format!("topic   {}\nkey     {key}\nvalue   {value}", user.bed.events()),
        record
    );
}

#[test]
#[ignore = "make test-all"]
fn tail_and_verify_print_what_their_page_shows() {
    let operator = Operator::new();
    let [verify, found, tail, pending] = operator.snippets(include_str!("../../../docs/operate/verify.md"));
    operator.user.bed.app().run(&operator.event);
    assert_shows(&operator.run(tail.lines().last().unwrap()), &pending);
    operator.run("tailpost run orders.yaml");
    for command in verify.lines() {
        assert_shows(&operator.run(command), &found);
    }
}

#[test]
#[ignore = "make test-all"]
fn the_page_about_dead_letters_repairs_an_event_that_was_too_large() {
    let operator = Operator::new();
    let [_, find, found, replay, replayed, ..] =
        operator.snippets::<7>(include_str!("../../../docs/operate/dead-letters.md"));
    let bed = &operator.user.bed;
    let large = operator.event.edit("99", &format!("\"{}\"", "x".repeat(1_100_000)));
    bed.app().run(&large.edit("'42'", "'43'"));
    // The file of `init` halts, until the user chooses the section in its comment.
    assert!(
        operator
            .run("! tailpost run orders.yaml")
            .contains("tailpost give-up --stopped")
    );
    let file = operator.user.read("orders.yaml").edit("# dead_letter:", "dead_letter:");
    let parsed: serde_yaml::Value = serde_yaml::from_str(&file).unwrap();
    let topic = parsed["spec"]["dead_letter"]["config"]["topic"].as_str().unwrap();
    bed.kafka
        .create_topic(topic, 1, &[("retention.ms", "-1"), ("max.message.bytes", "8388608")]);
    fs::write(operator.user.path("orders.yaml"), file).unwrap();
    assert!(
        operator
            .run("! tailpost run orders.yaml")
            .contains("has stored 1 dead letter")
    );
    assert_shows(&operator.run(&find), &found);
    bed.kafka
        .alter_topic(&bed.events(), &[("max.message.bytes", "2000000")]);
    assert_shows(&operator.run(&replay), &replayed);
    assert_eq!(bed.reader(&["events"]).exactly(1)[0].key_text(), Some("43"));
}

#[test]
#[ignore = "make test-all"]
fn the_page_about_gaps_refills_a_lost_slot() {
    let operator = Operator::new();
    let [commands, shown, ..] = operator.snippets::<7>(include_str!("../../../docs/operate/gaps.md"));
    let bed = &operator.user.bed;
    bed.app().run(&operator.event.repeat(120));
    bed.drop_log();
    // `check` must fail.
    assert_shows(&operator.run(&format!("! {commands}")), &shown);
    bed.reader(&["events"]).exactly(120);
}

#[test]
#[ignore = "make test-all"]
fn the_processor_of_the_page_about_records_gives_the_shown_record() {
    let user = Newcomer::with_tables(
        Db::Postgres,
        "CREATE TABLE outbox (id int PRIMARY KEY, tenant text, order_id int, aggregate_type text, body json, metadata json)",
    );
    let [processors, row, record, ..] =
        snippets::<6>(&user.with_own_names(include_str!("../../../docs/operate/records.md")));
    user.bed.app().run(&row);
    let target = format!("kafka://{}", user.bed.kafka.brokers);
    let relay = user.set_up(&["--to", &target, "--column", "payload=body"]);
    let mut file: serde_yaml::Value = serde_yaml::from_slice(&fs::read(relay.pipeline_file()).unwrap()).unwrap();
    file["spec"]["processors"] = serde_yaml::from_str::<serde_yaml::Value>(&processors).unwrap()["processors"].clone();
    fs::write(user.path("orders.yaml"), serde_yaml::to_string(&file).unwrap()).unwrap();
    user.bed.kafka.create_topic(&user.bed.fill("<name>.Order"), 1, &[]);
    let check = format!(
        "export DATABASE_URL='{}'\ntailpost check orders.yaml --show-values",
        user.dsn
    );
    assert_shows(&user.run_in_shell(&check), &record);
}

/// The test writes the page's document itself, because the test machine has no `mongosh`.
#[test]
#[ignore = "make test-all"]
fn the_page_about_mongodb_leads_to_the_first_record() {
    let (bed, folder) = (Bed::new(Db::Mongodb), tempfile::tempdir().unwrap());
    let Bed::Mongodb(mongodb) = &bed else { unreachable!() };
    let page = with_own_names(include_str!("../../../docs/connect/mongodb.md"), &bed, &mongodb.url);
    let [_, commands, shown, _, _, record, _] = snippets(&page);
    bed.kafka.create_topic(&bed.events(), 3, &[]);
    assert_shows(&run_in_shell(folder.path(), &commands), &shown);
    let event = doc! {
        "aggregate_type": "Order", "aggregate_id": 1001, "event_type": "OrderPlaced", "payload": {"total": 42},
        "created_at": DateTime::now(),
    };
    mongodb.app().insert("outbox", [event]);
    let export = commands.lines().next().unwrap();
    run_in_shell(folder.path(), &format!("{export}\ntailpost run pipeline.yaml"));
    assert_eq!(read_single_record(&bed), record);
}
