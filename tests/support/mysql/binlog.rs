//! The kinds of binlog, which differ in how they name a position, and a test's own server for each kind.

use std::path::PathBuf;

use tailpost_core::position::BinlogCoordinates;

use super::{Flavor, Script};
use crate::support::beds::mysql::MysqlBed;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{DEADLINE, eventually};

/// How a position identifies transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Binlog {
    /// MySQL with GTIDs.
    Gtids,
    /// MySQL with gtid_mode=OFF: by file and offset.
    Files,
    Mariadb,
}

impl Binlog {
    pub fn flavor(self) -> Flavor {
        match self {
            Self::Gtids | Self::Files => Flavor::Mysql,
            Self::Mariadb => Flavor::Mariadb,
        }
    }

    pub fn options(self) -> &'static str {
        match self {
            Self::Gtids | Self::Mariadb => "",
            Self::Files => "--gtid-mode=OFF --enforce-gtid-consistency=OFF",
        }
    }

    /// Starts a server that no other test writes to, and creates a bed on it whose payloads are numbers.
    pub fn own(self) -> (MysqlBed, OwnServer) {
        self.own_with("")
    }

    /// Like `own`, with more server options.
    pub fn own_with(self, options: &str) -> (MysqlBed, OwnServer) {
        self.with_bed(OwnServer::mysql(
            self.flavor(),
            &format!("{} {options}", self.options()),
        ))
    }

    /// Like `own`, with an encrypted binlog. The server has the default version, because older ones lack a keyring.
    pub fn own_encrypted(self) -> (MysqlBed, OwnServer) {
        let settings = [("OPTS", self.options()), ("ENCRYPTED", "1")];
        self.with_bed(OwnServer::start(self.flavor().name(), &settings))
    }

    fn with_bed(self, server: OwnServer) -> (MysqlBed, OwnServer) {
        let bed = MysqlBed::on(self.flavor(), &server);
        bed.app().run("ALTER TABLE outbox MODIFY payload INT").unwrap();
        (bed, server)
    }

    /// The directory that holds the server's binlog.
    pub fn folder(self, server: &OwnServer) -> PathBuf {
        let variable = format!("TAILPOST_TEST_{}_SOCKET", self.flavor().name().to_uppercase());
        let socket = PathBuf::from(server.variable(&variable));
        socket.parent().expect("a directory").join("data")
    }
}

/// Like [`over_each`](crate::support::over_each), for a function that takes a kind of [`Binlog`].
macro_rules! over_each_binlog {
    ($sentence:ident: $($(#[$tier:meta])? $kind:ident),+) => {
        mod $sentence {
            $(
                #[test]
                $(#[$tier])?
                fn $kind() {
                    super::$sentence($crate::support::mysql::binlog::over_each_binlog!(@ $kind));
                }
            )+
        }
    };
    (@ gtids) => { $crate::support::mysql::binlog::Binlog::Gtids };
    (@ files) => { $crate::support::mysql::binlog::Binlog::Files };
    (@ mariadb) => { $crate::support::mysql::binlog::Binlog::Mariadb };
}
pub(crate) use over_each_binlog;

/// Writes one event.
pub fn insert(bed: &MysqlBed, payload: u32) {
    bed.app()
        .run(&format!("INSERT INTO outbox (payload) VALUES ({payload})"))
        .unwrap();
}

/// Deletes the whole binlog, and keeps the GTIDs.
pub fn purge_all(bed: &MysqlBed) {
    bed.run("FLUSH LOCAL BINARY LOGS; /*M!110400 SET GLOBAL slave_connections_needed_for_purge = 0 */");
    // The server keeps a file while a reader or the storage engine needs it.
    eventually(DEADLINE, "one binlog file is left", || {
        bed.run(&format!("PURGE BINARY LOGS TO '{}'", log_end(bed).file));
        let files: Vec<mysql_async::Row> = bed.admin().query("SHOW BINARY LOGS").unwrap();
        files.len() == 1
    });
}

/// Where the server's binlog ends.
pub fn log_end(bed: &MysqlBed) -> BinlogCoordinates {
    let status = |statement| bed.admin().query_first(statement);
    let last: Option<mysql_async::Row> = status("SHOW BINARY LOG STATUS")
        .or_else(|_| status("SHOW MASTER STATUS"))
        .unwrap();
    let last = last.expect("a file");
    BinlogCoordinates {
        file: last.get::<String, _>(0).unwrap().into(),
        pos: last.get(1).unwrap(),
    }
}

/// Waits until the saved position has reached the current end of the binlog.
pub fn wait_saved_to_the_end(bed: &MysqlBed, relay: &Relay) {
    let end = log_end(bed);
    eventually(DEADLINE, &format!("saved up to {end}"), || {
        relay
            .saved_mysql()
            .is_some_and(|saved| saved.place.log_coordinates() >= end.log_coordinates())
    });
}

/// The values in the bed's topic, which must have exactly `count` records.
pub fn values(bed: &MysqlBed, count: usize) -> Vec<String> {
    let mut reader = bed.reader(&["events"]);
    let records = reader.exactly(count).iter();
    records
        .map(|record| record.value_text().expect("a value").to_owned())
        .collect()
}

/// Waits until the server's clock reaches the next second.
pub fn wait_for_the_next_second(bed: &MysqlBed) {
    let mut admin = bed.admin();
    let now: String = admin.query_first("SELECT UNIX_TIMESTAMP()").unwrap().unwrap();
    // File times can lag a little behind the clock.
    eventually(DEADLINE, "the server's next second", || {
        admin
            .query_first(format!("SELECT UNIX_TIMESTAMP(NOW(3)) > {now} + 1.05"))
            .unwrap()
            == Some(true)
    });
}
