//! Runs the snippets of the two guides for an outbox without rows.

use std::collections::BTreeSet;

use super::guide::read_single_record;
use super::newcomer::Newcomer;
use super::next_database::psql;
use super::page::{assert_shows, snippets};
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually, over_each};

const MESSAGES: &str = include_str!("../../../docs/outbox-messages.md");
const BLACKHOLE: &str = include_str!("../../../docs/outbox-blackhole.md");

/// Follows a guide's section "Send an event". Returns the commands that run the pipeline.
fn send_the_first_event(user: &Newcomer, setup: &str, [run, running, event, _, record]: [String; 5]) -> String {
    let export = setup.lines().find(|line| line.starts_with("export")).unwrap();
    let run = format!("{export}\n{run}");
    user.bed.kafka.create_topic(&user.bed.events(), 3, &[]);
    assert_shows(&user.run_in_shell(&run), &running);
    user.bed.app().run(&format!("BEGIN; {event} ROLLBACK"));
    user.bed.app().run(&event);
    user.run_in_shell(&run);
    assert_eq!(read_single_record(&user.bed), record);
    run
}

#[test]
fn the_guide_for_messages_delivers_a_record_without_a_superuser() {
    let user = Newcomer::without_role(Db::Postgres);
    user.admin.join("app");
    let page = user.with_own_names(&MESSAGES.edit("psql -d shop", &psql(&user)));
    let [setup, steps @ .., own_call] = snippets::<7>(&page);
    user.run_in_shell(&setup);
    user.admin.give_attributes_as_the_service(&user.read("setup.sql"));
    let run = send_the_first_event(&user, &setup, steps);
    user.bed.app().run(&own_call);
    user.run_in_shell(&format!("{run}\ntailpost remove pipeline.yaml --yes"));
    let mut reader = user.bed.reader(&["events"]);
    let records = reader.exactly(2);
    assert_eq!(records[0].key_text(), records[1].key_text());
    assert_eq!(records[0].value_text(), records[1].value_text());
}

over_each!(the_guide_for_blackhole_delivers_records_with_their_own_ids_and_stores_no_row: mysql, mariadb);
fn the_guide_for_blackhole_delivers_records_with_their_own_ids_and_stores_no_row(db: Db) {
    let user = Newcomer::without_role(db);
    let [setup, steps @ ..] = snippets::<6>(&user.with_own_names(BLACKHOLE));
    // The tests have no `mysql` client.
    user.admin.run(setup.split('"').nth(1).unwrap());
    // The relays of other tests look like replicas.
    let init = setup.edit("mysql -u", ":") + "\nsed -i 's/blackhole = FALSE/blackhole = TRUE/' setup.sql";
    let said = user.run_in_shell(&init);
    user.run_printed_sql();
    if said.contains("only a draft") {
        user.run_in_shell(&init);
    }
    let event = steps[2].clone();
    let run = send_the_first_event(&user, &setup, steps);
    user.bed.app().run(&event.repeat(2));
    user.run_in_shell(&run);
    let mut reader = user.bed.reader(&["events"]);
    let records = reader.exactly(3);
    let ids = BTreeSet::from_iter(records.iter().map(|record| record.header("df-event-id").unwrap()));
    assert_eq!(ids.len(), 3);
    assert_eq!(user.bed.app().text("SELECT COUNT(*) FROM outbox"), "0");
    assert!(
        user.bed
            .app()
            .try_run(&event.edit("'Order'", "'Billing::Invoice'"))
            .is_err()
    );

    // A later `init` finds the table, and its script creates the same one on the next server.
    assert!(!user.init(&["--table", "outbox"]).stdout.contains(": unused_key"));
    assert!(user.read("setup.sql").contains("ENGINE = BLACKHOLE"));
}

#[test]
fn the_script_installs_the_blackhole_engine_on_mariadb_and_stops_no_replica() {
    let (server, replica) = (
        OwnServer::of(Db::Mariadb, ""),
        OwnServer::of(Db::Mariadb, "--server-id=2"),
    );
    let port = server.client(&["-Ne", "SELECT @@port"]);
    replica.client(&[
        "-e",
        &format!(
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, \
             MASTER_USER = 'admin', MASTER_PASSWORD = 'admin-pw'; START SLAVE"
        ),
    ]);
    let user = Newcomer::in_bed(Bed::on(Db::Mariadb, &server));
    user.create_role();
    let mut root = user.bed.admin();
    root.run("UNINSTALL SONAME 'ha_blackhole'");
    assert!(
        user.init(&["--new-outbox", "--blackhole", "--json"])
            .stdout
            .contains("INSTALL SONAME")
    );
    let end = root.text("SELECT @@gtid_binlog_pos");
    replica.client(&[
        "-e",
        &format!("DO MASTER_GTID_WAIT('{end}', 60); UNINSTALL SONAME 'ha_blackhole'"),
    ]);
    let script = user.read("setup.sql");
    let refusal = user.bed.admin().try_run(script.trim()).unwrap_err();
    assert!(format!("{refusal:?}").contains("a replica is connected"), "{refusal:?}");

    replica.client(&["-e", "INSTALL SONAME 'ha_blackhole'"]);
    root.run((script.edit("blackhole = FALSE", "blackhole = TRUE") + &script).trim());
    let engine = "SELECT ENGINE FROM information_schema.TABLES WHERE TABLE_SCHEMA = '<name>' AND TABLE_NAME = 'outbox'";
    let engine = user.bed.fill(engine);
    assert_eq!(root.text(&engine), "BLACKHOLE");
    eventually(DEADLINE, "the replica's table", || {
        replica.client(&["-Ne", &engine]).trim() == "BLACKHOLE"
    });
}

#[test]
fn the_script_creates_a_blackhole_table_on_a_server_that_requires_primary_keys() {
    let user = Newcomer::without_role(Db::Mysql);
    user.create_role();
    user.init(&["--new-outbox", "--blackhole"]);
    let mut root = user.bed.admin();
    root.run("SET SESSION sql_require_primary_key = ON");
    root.run(user.read("setup.sql").trim());
    let engine = "SELECT ENGINE FROM information_schema.TABLES WHERE TABLE_SCHEMA = '<name>' AND TABLE_NAME = 'outbox'";
    assert_eq!(root.text(&user.bed.fill(engine)), "BLACKHOLE");
}

#[test]
fn init_refuses_blackhole_on_postgres() {
    let ended = Newcomer::with_tables(Db::Postgres, "SELECT 1").init(&["--new-outbox", "--blackhole"]);
    assert!(
        ended.code == 2 && ended.stderr.contains("leave out --blackhole"),
        "{ended:?}"
    );
}
