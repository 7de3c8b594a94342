//! The primary dies and a replica takes over. If the replica has all transactions that were relayed, the pipeline
//! continues without loss. If not, it halts until the operator accepts the gap.

use std::time::Duration;

use crate::support::beds::app::{App, Door};
use crate::support::beds::kept_rows;
use crate::support::beds::mysql::{Gtids, MysqlBed, gtids};
use crate::support::faults::proxy::Proxy;
use crate::support::load::{Load, Plan};
use crate::support::mysql::conn::Conn;
use crate::support::mysql::{Flavor, Mysql, Script, connect, replicate};
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, DEADLINE, Db, EditText, Event, eventually, over_each};

/// A primary and its replica.
pub(crate) struct Pair {
    db: Db,
    /// On the primary.
    pub(crate) bed: MysqlBed,
    /// The replica's URLs, with the bed's database.
    replica: Mysql,
    replica_server: OwnServer,
    pub(crate) primary_server: OwnServer,
}

impl Pair {
    pub(crate) fn new(db: Db) -> Self {
        let flavor = db.flavor().expect("a binlog");
        let log_replicated = match flavor {
            Flavor::Mysql => "",
            Flavor::Mariadb => "--log-slave-updates",
        };
        let primary_server = OwnServer::mysql(flavor, "");
        let replica_server = OwnServer::mysql(flavor, &format!("--server-id=2 --read-only {log_replicated}"));
        let bed = MysqlBed::on(flavor, &primary_server);
        let pair = Self {
            db,
            replica: replica_server.mysql_addresses(flavor).in_database(&bed.name),
            replica_server,
            bed,
            primary_server,
        };
        pair.replicate();
        pair
    }

    fn primary_port(&self) -> u16 {
        port(&self.bed.database.mysql.url)
    }

    fn replica_admin(&self) -> Conn {
        connect(&self.replica_server.mysql_addresses(self.bed.flavor()).admin_url)
    }

    /// Starts replication from the beginning of the primary's binlog.
    fn replicate(&self) {
        replicate(&self.bed.database.mysql, &mut self.replica_admin());
    }

    /// Waits until the replica has caught up with the primary.
    pub(crate) fn wait_replicated(&self) {
        let end = self.bed.gtids();
        let mut admin = self.replica_admin();
        eventually(DEADLINE, &format!("replicated up to {end}"), || {
            end.are_among(&gtids(self.bed.flavor(), &mut admin))
        });
    }

    /// Stops replication, so the replica lacks the primary's later writes.
    pub(crate) fn part(&self) {
        let statement = match self.bed.flavor() {
            Flavor::Mysql => "STOP REPLICA",
            Flavor::Mariadb => "STOP SLAVE",
        };
        self.replica_admin().run(statement).unwrap();
    }

    /// Promotes the replica after the primary has died.
    pub(crate) fn promote(&self) {
        let statements = match self.bed.flavor() {
            Flavor::Mysql => "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = OFF",
            Flavor::Mariadb => "STOP SLAVE; RESET SLAVE ALL; SET GLOBAL read_only = OFF",
        };
        self.replica_admin().run(statements).unwrap();
    }

    /// A connection of the application to the replica.
    pub(crate) fn app_of_replica(&self) -> App {
        self.replica_door().open().expect("the replica lets the application in")
    }

    fn replica_door(&self) -> Door {
        Door::new(self.db, &self.replica.app_url)
    }

    /// A relay that knows both servers.
    pub(crate) fn relay(&self) -> Relay {
        self.relay_by(&format!("127.0.0.1:{}", self.primary_port()))
    }

    /// A relay that reaches the primary at this address.
    fn relay_by(&self, primary: &str) -> Relay {
        let dsn = format!(
            "mysql://tailpost:tailpost-pw@{primary},127.0.0.1:{}/",
            port(&self.replica.url)
        );
        let source = format!("id: src1, dsn: '{dsn}', start: <start>");
        self.bed.relay(&ANY_OUTBOX.edit("<source>", &source))
    }

    fn values(&self, count: usize) -> Vec<String> {
        let mut reader = self.bed.reader(&["events"]);
        let records = reader.exactly(count).iter();
        records
            .map(|record| record.value_text().expect("a value").to_owned())
            .collect()
    }

    /// Waits until the saved position covers everything that the replica has logged.
    fn wait_saved_to_the_end_of_the_replica(&self, relay: &Relay) {
        let end = gtids(self.bed.flavor(), &mut self.replica_admin());
        eventually(DEADLINE, &format!("saved up to {end}"), || {
            relay.saved_mysql().is_some_and(|saved| end.are_in(&saved.base))
        });
    }

    /// Checks that a start with `--accept-gap` relays the new primary's events, and that a later start needs no flag.
    fn goes_on_at_the_operators_word(&self, relay: &mut Relay, values: &[&str]) {
        relay.start_with(&["--accept-gap"]);
        relay.wait_ready();
        relay.wait_log("a gap was accepted by the operator");
        assert_eq!(relay.metric("tailpost_accepted_gaps_total", &[]), 1.0);
        self.app_of_replica().emit(&Event::of("9"));
        assert_eq!(self.values(values.len()), values);
        self.wait_saved_to_the_end_of_the_replica(relay);
        relay.sigterm();
        assert_eq!(relay.wait_exit(DEADLINE), 0);
        relay.start_with(&["--once"]);
        assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
        assert!(!relay.log().contains("gap"), "{}", relay.log());
    }
}

fn port(url: &str) -> u16 {
    mysql_async::Opts::from_url(url).expect("a MySQL URL").tcp_port()
}

fn emit(bed: &MysqlBed, payload: &str) {
    bed.door.open().unwrap().emit(&Event::of(payload));
}

over_each!(failover_to_a_replica_under_load_delivers_each_event_once: #[ignore] mysql, #[ignore] mariadb);
fn failover_to_a_replica_under_load_delivers_each_event_once(db: Db) {
    let pair = Pair::new(db);
    let bed = &pair.bed;
    let to_primary = format!("127.0.0.1:{}", pair.primary_port());
    let app = Proxy::start(&to_primary);
    let door = Door::new(db, &format!("mysql://app:app-pw@{}/{}", app.address(), bed.name));
    let plan = Plan {
        connections: 4,
        keys: 40,
        messages: 6000,
        batch: 10,
    };
    let load = Load::start_held_by(&[door], plan);
    load.allow(2000);
    eventually(DEADLINE, "2000 committed", || load.committed() >= 2000);
    // Write so much, and read it over so slow a link, that the primary dies while the relay is still reading.
    bed.door.open().unwrap().write_elsewhere(10);
    load.allow(2000);
    eventually(DEADLINE, "4000 committed", || load.committed() >= 4000);
    pair.wait_replicated();
    let way = Proxy::start(&to_primary);
    way.slow(Duration::from_millis(50));
    let mut relay = pair.relay_by(&way.address());
    relay.start();
    eventually(DEADLINE, "the first is published", || relay.published() > 0);
    pair.primary_server.kill();
    relay.wait_not_ready("none of the DSN's servers is a writable primary");
    let before = relay.published();
    assert!(before < 4000, "the primary died when all was read");
    relay.wait_not_ready("read_only");

    pair.promote();
    app.forward_to(&format!("127.0.0.1:{}", port(&pair.replica.url)));
    load.allow(2000);
    let committed = load.finish();
    relay.wait_log("the checkpoint was saved on another server");
    relay.wait_ready();
    pair.wait_saved_to_the_end_of_the_replica(&relay);
    let mut reader = bed.reader(&["events"]);
    committed.account(reader.all()).assert_exact();
    relay.metrics().expect("/metrics answers").assert_accounted();
}

over_each!(the_comparison_of_rows_goes_on_after_a_failover_and_reports_only_a_hidden_row: mysql, #[ignore] mariadb);
fn the_comparison_of_rows_goes_on_after_a_failover_and_reports_only_a_hidden_row(db: Db) {
    let pair = Pair::new(db);
    pair.bed.run(
        "CREATE TABLE events (seq bigint AUTO_INCREMENT PRIMARY KEY, id varchar(40), aggregate_id varchar(40), payload text)",
    );
    let mut relay = pair.relay().env(COMPARE_INTERVAL, "100");
    let pipeline = std::fs::read_to_string(relay.pipeline_file()).unwrap();
    relay.rewrite(&pipeline.edit(".outbox]", ".events]"));
    relay.start_ready();
    let mut app = pair.bed.door.open().unwrap();
    (0..200).for_each(|batch| kept_rows::insert(&mut app, batch * 10..batch * 10 + 10));
    pair.wait_replicated();
    pair.primary_server.kill();
    pair.promote();
    let mut app = pair.app_of_replica();
    (200..400).for_each(|batch| kept_rows::insert(&mut app, batch * 10..batch * 10 + 10));
    pair.wait_saved_to_the_end_of_the_replica(&relay);
    relay.wait_ready();
    let hide = format!(
        "SET sql_log_bin = 0; INSERT INTO {}.events (id) VALUES ('hidden')",
        pair.bed.name
    );
    pair.replica_admin().run(&hide).unwrap();
    relay.wait_not_captured(&["the log lacks 1 row that"]);
    kept_rows::account(4000, pair.bed.reader(&["events"]).all()).assert_exact();
}

over_each!(a_partly_published_transaction_resumes_on_the_promoted_replica: #[ignore] mariadb, #[ignore] mysql);
fn a_partly_published_transaction_resumes_on_the_promoted_replica(db: Db) {
    const ROWS: usize = 24;
    let pair = Pair::new(db);
    let mut app = pair.bed.app();
    app.run("BEGIN").unwrap();
    for row in 0..ROWS {
        // Together, the rows are too large to be buffered until the transaction ends.
        app.run(&format!(
            "INSERT INTO outbox (aggregate_id, payload) VALUES ('k', CONCAT('[{row}, \"', REPEAT('x', 900000), '\"]'))"
        ))
        .unwrap();
    }
    app.run("COMMIT").unwrap();
    pair.wait_replicated();
    let way = Proxy::start(&format!("127.0.0.1:{}", pair.primary_port()));
    way.slow(Duration::from_millis(20));
    let mut relay = pair.relay_by(&way.address());
    relay.start();
    eventually(DEADLINE, "the first is published", || relay.published() > 0);
    pair.primary_server.kill();
    relay.wait_not_ready("none of the DSN's servers");
    let before = relay.published();
    assert!((1..ROWS as u64).contains(&before), "{before} rows had been published");

    pair.promote();
    relay.wait_published(ROWS as u64);
    pair.app_of_replica().emit(&Event::of("[99]"));
    let values = pair.values(ROWS + 1);
    for (row, value) in values.iter().enumerate().take(ROWS) {
        assert!(value.starts_with(&format!("[{row}, ")), "{row}: {:.20}", value);
    }
    assert_eq!(values[ROWS], "[99]");
}

over_each!(failover_to_a_replica_that_lacks_published_events_halts_and_names_the_gtid:
    #[ignore] mysql, #[ignore] mariadb);
fn failover_to_a_replica_that_lacks_published_events_halts_and_names_the_gtid(db: Db) {
    let pair = Pair::new(db);
    let mut relay = pair.relay();
    relay.start();
    relay.wait_ready();
    emit(&pair.bed, "1");
    pair.wait_replicated();
    pair.part();
    emit(&pair.bed, "2");
    relay.wait_published(2);
    let missing = last_of(&pair.bed.gtids());
    pair.primary_server.kill();
    relay.wait_not_ready("none of the DSN's servers");
    pair.promote();
    relay.wait_halted(&["does not have", &missing, "--accept-gap"]);
    // New writes on the new primary do not close the gap.
    pair.app_of_replica().emit(&Event::of("3"));
    relay.start();
    relay.wait_halted(&["does not have", &missing, "--accept-gap"]);
    pair.goes_on_at_the_operators_word(&mut relay, &["1", "2", "3", "9"]);
}

over_each!(failover_to_a_replica_that_lacks_only_transactions_without_events_goes_on: #[ignore] mysql, mariadb);
fn failover_to_a_replica_that_lacks_only_transactions_without_events_goes_on(db: Db) {
    let pair = Pair::new(db);
    let mut relay = pair.relay();
    relay.start_ready();
    emit(&pair.bed, "1");
    pair.wait_replicated();
    pair.part();
    pair.bed.run("UPDATE outbox SET event_type = 'marked'");
    let end = pair.bed.gtids();
    eventually(DEADLINE, "the UPDATE is in the checkpoint", || {
        relay.saved_mysql().is_some_and(|saved| end.are_in(&saved.base))
    });
    pair.primary_server.kill();
    pair.promote();
    pair.app_of_replica().emit(&Event::of("2"));
    assert_eq!(pair.values(2), ["1", "2"]);
}

over_each!(failover_to_a_replica_that_purged_unread_events_halts_and_names_the_gtid:
    #[ignore] mariadb, #[ignore] mysql);
fn failover_to_a_replica_that_purged_unread_events_halts_and_names_the_gtid(db: Db) {
    let pair = Pair::new(db);
    let mut relay = pair.relay();
    relay.start();
    relay.wait_ready();
    emit(&pair.bed, "1");
    relay.wait_published(1);
    relay.sigterm();
    assert_eq!(relay.wait_exit(DEADLINE), 0);
    emit(&pair.bed, "2");
    let missing = last_of(&pair.bed.gtids());
    pair.wait_replicated();
    let mut admin = pair.replica_admin();
    admin.run("FLUSH BINARY LOGS").unwrap();
    emit(&pair.bed, "3");
    pair.wait_replicated();
    let files: Vec<mysql_async::Row> = admin.query("SHOW BINARY LOGS").unwrap();
    let newest: String = files.last().expect("a file").get(0).unwrap();
    pair.primary_server.kill();
    pair.promote();
    // Repeat, because a server silently keeps the files that it still uses.
    eventually(DEADLINE, "the older files are purged", || {
        admin.run(&format!("PURGE BINARY LOGS TO '{newest}'")).unwrap();
        let files: Vec<mysql_async::Row> = admin.query("SHOW BINARY LOGS").unwrap();
        files.first().and_then(|file| file.get::<String, _>(0)).as_deref() == Some(newest.as_str())
    });
    relay.start();
    relay.wait_halted(&["has purged", &missing, "--accept-gap"]);
    pair.goes_on_at_the_operators_word(&mut relay, &["1", "3", "9"]);
}

#[test]
#[ignore = "make test-all"]
fn the_pipeline_resumes_on_a_mariadb_replica_restored_from_a_backup() {
    let pair = Pair::new(Db::Mariadb);
    let mut relay = pair.relay();
    relay.start();
    relay.wait_ready();
    emit(&pair.bed, "1");
    relay.wait_published(1);
    pair.wait_replicated();
    // Like a server restored from a backup: the replica knows the primary's position, but its own binlog is empty.
    pair.part();
    let position = pair.bed.gtids();
    pair.replica_admin()
        .run(&format!("RESET MASTER; SET GLOBAL gtid_slave_pos = '{position}'"))
        .unwrap();
    eventually(DEADLINE, "the event is saved", || {
        relay.saved_mysql().is_some_and(|saved| position.are_in(&saved.base))
    });
    pair.primary_server.kill();
    pair.promote();
    pair.app_of_replica().emit(&Event::of("2"));
    assert_eq!(pair.values(2), ["1", "2"]);
    relay.wait_ready();
}

/// The last GTID: `uuid:7` for `uuid:1-7`, or `0-1-7` on MariaDB.
fn last_of(gtids: &Gtids) -> String {
    let text = gtids.to_string();
    match text.rsplit_once(':') {
        None => text,
        Some((uuid, numbers)) => format!("{uuid}:{}", numbers.rsplit('-').next().unwrap()),
    }
}

// The relay compares the last transaction's time on the replica, and this transaction's events have different times.
over_each!(delivery_resumes_on_a_promoted_semi_synchronous_replica_after_a_long_transaction:
    #[ignore] mariadb, #[ignore] mysql);
fn delivery_resumes_on_a_promoted_semi_synchronous_replica_after_a_long_transaction(db: Db) {
    let pair = Pair::new(db);
    let (replica, primary) = match db {
        Db::Mysql => (
            "INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'; SET GLOBAL rpl_semi_sync_replica_enabled = ON; START REPLICA",
            "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'; SET GLOBAL rpl_semi_sync_source_enabled = ON",
        ),
        _ => (
            "SET GLOBAL rpl_semi_sync_slave_enabled = ON; START SLAVE",
            "SET GLOBAL rpl_semi_sync_master_enabled = ON",
        ),
    };
    pair.part();
    pair.bed.run(primary);
    pair.replica_admin().run(replica).unwrap();
    let mut relay = pair.relay();
    relay.start_ready();
    let insert = "INSERT INTO outbox (payload) VALUES ('1');";
    let later = "SET timestamp = @@timestamp + 10;";
    pair.bed.run(&format!(
        "{} SET timestamp = @@timestamp - 60; BEGIN; {insert} {later} {insert} {later} COMMIT",
        insert.repeat(100)
    ));
    relay.wait_published(102);
    pair.wait_replicated();
    pair.primary_server.kill();
    pair.promote();
    pair.app_of_replica().emit(&Event::of("2"));
    relay.wait_published(103);
    assert_eq!(pair.values(103)[102], "2");
}
