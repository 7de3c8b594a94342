//! A replica that has stopped replicating has an idle log, while events wait on its primary.

use crate::support::beds::app::App;
use crate::support::mysql::{Script, connect, replicate};
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually, over_each, postgres};

const STOPPED: &str = "replication has stopped";
const QUICK: &str = "  delivery: {progress_timeout: 5s}\n";

fn assert_objects_until(relay: &mut Relay, resume: impl FnOnce()) {
    relay.wait_not_captured(&[STOPPED]);
    relay.wait_alert("not_captured");
    relay.checked(1, &["FAIL  replica", STOPPED]);
    resume();
    relay.wait_ready();
    assert!(!relay.checked(0, &[]).contains(STOPPED));
}

over_each!(a_stopped_mysql_replica_is_not_idle: #[ignore] mysql, mariadb);
fn a_stopped_mysql_replica_is_not_idle(db: Db) {
    let flavor = db.flavor().unwrap();
    let primary = OwnServer::mysql(flavor, "");
    let server = OwnServer::mysql(flavor, "--server-id=2 --read-only --log-slave-updates");
    let (bed, replica) = (Bed::on(db, &primary), server.mysql_addresses(flavor));
    let mut admin = connect(&replica.admin_url);
    replicate(&primary.mysql_addresses(flavor), &mut admin);
    let has_outbox = bed.fill("SELECT 1 FROM <name>.outbox");
    eventually(DEADLINE, "the replica has the outbox", || {
        admin.run(&has_outbox).is_ok()
    });
    let source = format!("dsn: '{}', start: latest", replica.url);
    let mut relay = bed.relay(&(ANY_OUTBOX.edit("<source>", &source) + QUICK));
    relay.start_ready();
    for (number, thread) in ["SQL_THREAD", "IO_THREAD"].into_iter().enumerate() {
        admin.run(&format!("STOP REPLICA {thread}")).unwrap();
        bed.app().emit(&Event::of(number.to_string()).key("a"));
        assert_objects_until(&mut relay, || admin.run("START REPLICA").unwrap());
    }
    assert_eq!(bed.values(2), ["0", "1"]);

    // A promoted replica keeps its stopped channel.
    admin.run("STOP REPLICA").unwrap();
    assert_objects_until(&mut relay, || admin.run("SET GLOBAL read_only = OFF").unwrap());
}

#[test]
fn a_postgres_standby_is_not_idle_while_its_replay_is_paused_or_its_receiver_is_gone() {
    let primary = OwnServer::start("pg17", &[]);
    let bed = Bed::on(Db::Postgres, &primary);
    bed.app().run(&bed.fill("CREATE PUBLICATION <publication>"));
    let server = OwnServer::standby_of(&primary, "-c hot_standby_feedback=on");
    let standby = server.addresses().in_database(&bed.name);
    let mut admin = App::Postgres(Box::new(postgres::connect(&standby.admin_url)));
    let source = format!("dsn: '{}', slot: <slot>, publication: <publication>", standby.url);
    let mut relay = bed.relay(&(ANY_OUTBOX.edit("<source>", &source) + QUICK));
    relay.start();
    eventually(DEADLINE, "the standby has created the slot", || {
        bed.admin().run("SELECT pg_log_standby_snapshot()");
        relay.get("/readyz").is_some_and(|answer| answer.code == 200)
    });

    admin.run("SELECT pg_wal_replay_pause()");
    assert_objects_until(&mut relay, || admin.run("SELECT pg_wal_replay_resume()"));

    let conninfo = admin.text("SELECT quote_literal(current_setting('primary_conninfo'))");
    let mut follow = |conninfo: &str| {
        admin.run(&format!("ALTER SYSTEM SET primary_conninfo = {conninfo}"));
        admin.run("SELECT pg_reload_conf()");
    };
    follow("''");
    relay.wait_not_captured(&["WAL receiver is gone"]);
    bed.app().emit(&Event::of("1"));
    assert_objects_until(&mut relay, || follow(&conninfo));
    assert_eq!(bed.values(1), ["1"]);

    // The stream goes on through a promotion, and the next start continues on the new timeline.
    admin.run("SELECT pg_promote()");
    admin.emit(&Event::of("2"));
    relay.wait_published(2);
    eventually(DEADLINE, "the checkpoint has the new timeline", || {
        relay.saved().is_some_and(|saved| saved.timeline == 2)
    });
    relay.stop();
    admin.emit(&Event::of("3"));
    relay.run_once();
    assert_eq!(bed.values(3).len(), 3);
}
