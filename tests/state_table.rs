//! A shared store in a table: its rights, its encoding, and the choice among several hosts.

use crate::support::mysql::Flavor;
use crate::support::server::OwnServer;
use crate::support::target::{Answer, Target};
use crate::support::{ANY_OUTBOX, Bed, Db, Event, TestBed};

#[test]
fn check_misses_the_right_to_create_the_table() {
    let bed = Bed::new(Db::Postgres);
    bed.admin()
        .run("CREATE SCHEMA closed; GRANT USAGE ON SCHEMA closed TO repl");
    let store = "  checkpoint: {type: postgres, config: {dsn: '<dsn>', table: closed.state}}\n";
    let relay = bed.relay(&format!("{ANY_OUTBOX}{store}"));
    relay.checked(1, &["FAIL  checkpoint"]);
    bed.admin().run("GRANT CREATE ON SCHEMA closed TO repl");
    relay.checked(0, &[]);
}

#[test]
fn a_database_in_latin1_keeps_any_dead_letter() {
    let (bed, latin) = (Bed::new(Db::Postgres), Bed::Postgres(TestBed::in_encoding("LATIN1")));
    let target = Target::new(|_, _| Answer::Status(400));
    let mut relay = bed.relay(&format!(
        "{}  dead_letter: {}\n",
        target.pipeline(""),
        latin.state_table()
    ));
    relay.start_ready();
    bed.app().emit(&Event::of("\"€\"").id("€😀"));
    relay.wait_settled(1);
    assert!(relay.command(&["dlq", "list"], &["--json"]).stdout.contains("€😀"));
}

#[test]
#[ignore = "make test-all"]
fn a_host_whose_storage_is_read_only_is_passed_over() {
    let (bed, mut reader) = (Bed::new(Db::Mariadb), OwnServer::mysql(Flavor::Mariadb, ""));
    reader.client(&["-e", &format!("CREATE DATABASE {}", bed.name)]);
    reader.restart_with("--innodb-read-only");
    let port = mysql_async::Opts::from_url(&reader.mysql_addresses(Flavor::Mariadb).url)
        .unwrap()
        .tcp_port();
    let store = bed.state_table().replace('@', &format!("@127.0.0.1:{port},"));
    bed.app().emit(&Event::of("1"));
    bed.relay(&format!("{ANY_OUTBOX}  checkpoint: {store}\n")).run_once();
    assert_eq!(bed.admin().text("SELECT kind FROM tailpost_state"), "checkpoint");
}
