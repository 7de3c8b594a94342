//! A test bed on any of the databases, for behaviour that is the same on all of them.

use std::ops::Deref;

use tailpost_core::position::{ClusterTime, LogCoordinates, Lsn};

use super::app::App;
use super::mongodb::MongodbBed;
use super::mysql;
use super::mysql::MysqlBed;
use super::topics::Plot;
use crate::support::relay::Relay;
use crate::support::server::{OwnServer, Postgres};
use crate::support::{DEADLINE, Db, TestBed, eventually, variable};

/// A pipeline that sends the bed's outbox events ([`App::emit`]) unchanged to the bed's topic. `<source>` and
/// `<outbox>` stand for the options that differ between databases; more options can follow both.
pub const ANY_OUTBOX: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}}}
  processors:
    - {type: outbox, topic: '<topic>', raw_payload: true}
  sinks:
    - {type: kafka, config: {id: k1, brokers: '<brokers>'}}
";

/// Added to a pipeline: dead letters go to the file `dead.sqlite`.
pub const DEAD_LETTERS: &str = "  dead_letter: {type: sqlite, config: {path: dead.sqlite}}\n";

/// A pipeline that sends the changes of these tables to the bed's topic.
pub fn ordinary_tables(tables: &str) -> String {
    format!(
        "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {{name: <name>}}
spec:
  source: {{type: <type>, config: {{<source>, tables: [{tables}]}}}}
  sinks: [{{type: kafka, config: {{id: k1, brokers: '<brokers>', topic: '<topic>'}}}}]
"
    )
}

/// A test's own database and topics, on any of the databases.
pub enum Bed {
    Postgres(TestBed),
    Mysql(MysqlBed),
    Mongodb(MongodbBed),
}

impl Deref for Bed {
    type Target = Plot;

    fn deref(&self) -> &Plot {
        match self {
            Self::Postgres(bed) => bed,
            Self::Mysql(bed) => bed,
            Self::Mongodb(bed) => bed,
        }
    }
}

/// The end of a server's log at some moment.
#[derive(Debug, Clone)]
pub enum LogEnd {
    Lsn(Lsn),
    Mysql(mysql::Gtids),
    Mongodb(ClusterTime),
}

impl Bed {
    /// On the shared servers.
    pub fn new(db: Db) -> Self {
        Self::with(db, None, None)
    }

    /// Uses the test's own database server, which must be of kind `db`, and the shared broker.
    pub fn on(db: Db, server: &OwnServer) -> Self {
        Self::with(db, Some(server), None)
    }

    /// Uses the test's own servers where they are given, and otherwise the shared ones.
    pub fn with(db: Db, server: Option<&OwnServer>, broker: Option<&OwnServer>) -> Self {
        let brokers = broker.map_or_else(|| variable("TAILPOST_TEST_KAFKA"), OwnServer::brokers);
        match db.flavor() {
            None if db == Db::Mongodb => Self::Mongodb(MongodbBed::with(server, &brokers)),
            None => {
                let server = server.map_or_else(Postgres::shared, OwnServer::addresses);
                Self::Postgres(TestBed::on(server, &brokers))
            }
            Some(flavor) => Self::Mysql(MysqlBed::with(flavor, server, &brokers)),
        }
    }

    pub fn db(&self) -> Db {
        self.door.db
    }

    /// Replaces the placeholders in a text with the bed's names.
    pub fn fill(&self, template: &str) -> String {
        match self {
            Self::Postgres(bed) => bed.fill(template),
            Self::Mysql(bed) => bed.fill(template),
            Self::Mongodb(bed) => bed.fill(template),
        }
    }

    /// A relay with this pipeline file (after `fill`), not started yet. Each relay has its own state directory.
    pub fn relay(&self, pipeline: &str) -> Relay {
        match self {
            Self::Postgres(bed) => bed.relay(pipeline),
            Self::Mysql(bed) => bed.relay(pipeline),
            Self::Mongodb(bed) => bed.relay(pipeline),
        }
    }

    /// A connection of the application.
    pub fn app(&self) -> App {
        self.door.open().expect("the server lets the application in")
    }

    /// A connection of the superuser, in the bed's database. Run a setup or a remedy as a `ManagedAdmin` instead.
    pub fn admin(&self) -> App {
        match self {
            Self::Postgres(bed) => App::Postgres(Box::new(bed.admin())),
            Self::Mysql(bed) => App::Mysql(bed.admin()),
            Self::Mongodb(bed) => App::Mongodb(Box::new(bed.admin())),
        }
    }

    /// The settings of a shared store in the bed's own database.
    pub fn state_table(&self) -> String {
        match self {
            Self::Postgres(bed) => format!("{{type: postgres, config: {{dsn: '{}'}}}}", bed.postgres.admin_url),
            Self::Mysql(bed) => {
                let dsn = &bed.database.mysql.admin_url;
                format!("{{type: mysql, config: {{dsn: '{dsn}', table: <name>.tailpost_state}}}}")
            }
            Self::Mongodb(_) => panic!("MongoDB is no store"),
        }
    }

    /// Makes the server forget its log. On MySQL and MariaDB, the server must be the test's own.
    pub fn drop_log(&self) {
        match self {
            Self::Postgres(bed) => eventually(DEADLINE, "the slots are dropped", || {
                let all = "SELECT pg_terminate_backend(active_pid, 5000), pg_drop_replication_slot(slot_name) \
                           FROM pg_replication_slots WHERE database = $1";
                bed.admin().execute(all, &[&bed.name]).is_ok()
            }),
            Self::Mysql(bed) => crate::support::mysql::binlog::purge_all(bed),
            Self::Mongodb(_) => panic!("an oplog can only roll over"),
        }
    }

    /// Runs statements on a table so that their changes do not reach the pipeline.
    pub fn run_outside_the_log(&self, table: &str, statements: &str) {
        self.admin().run(&self.fill(&match self {
            Self::Postgres(_) => format!(
                "ALTER PUBLICATION <publication> DROP TABLE {table}; {statements}; ALTER PUBLICATION <publication> ADD TABLE {table}"
            ),
            _ => format!("SET sql_log_bin = 0; {statements}"),
        }));
    }

    /// Creates an empty table that is like another one.
    pub fn create_like(&self, table: &str, model: &str) {
        self.app().run(&match self {
            Self::Postgres(_) => format!("CREATE TABLE {table} (LIKE {model} INCLUDING ALL)"),
            _ => format!("CREATE TABLE {table} LIKE {model}"),
        });
    }

    /// Replaces a table by its copy in one step, as gh-ost does.
    pub fn swap(&self, table: &str, copy: &str) {
        self.app().run(&match self {
            Self::Postgres(_) => format!("DROP TABLE {table} CASCADE; ALTER TABLE {copy} RENAME TO {table}"),
            _ => format!("RENAME TABLE {table} TO gone, {copy} TO {table}; DROP TABLE gone"),
        });
    }

    /// Where the log ends now.
    pub fn log_end(&self) -> LogEnd {
        match self {
            Self::Postgres(bed) => LogEnd::Lsn(bed.log_end()),
            Self::Mysql(bed) => LogEnd::Mysql(bed.gtids()),
            Self::Mongodb(bed) => LogEnd::Mongodb(bed.log_end()),
        }
    }

    /// Whether the relay is done with the log up to `end`: confirmed on PostgreSQL; saved on the other databases,
    /// which take no confirmations.
    pub fn is_done(&self, relay: &Relay, end: &LogEnd) -> bool {
        match (self, end) {
            (Self::Postgres(bed), LogEnd::Lsn(end)) => bed.confirmed() >= Some(*end),
            (Self::Mysql(_), LogEnd::Mysql(end)) => relay.saved_mysql().is_some_and(|saved| end.are_in(&saved.base)),
            (Self::Mongodb(_), LogEnd::Mongodb(end)) => self.done(relay) >= Some((*end).into()),
            (_, end) => panic!("{end:?} is of another database"),
        }
    }

    /// The confirmed position on PostgreSQL; the saved position on the other databases.
    pub fn done(&self, relay: &Relay) -> Option<LogCoordinates> {
        match self {
            Self::Postgres(bed) => bed.confirmed().map(|confirmed| LogCoordinates {
                file: 0,
                offset: confirmed.0,
            }),
            Self::Mysql(_) | Self::Mongodb(_) => relay.position_in_any_store().map(|saved| saved.log_coordinates()),
        }
    }

    /// Waits until the relay is done with everything that was written so far.
    pub fn wait_done_to_the_end(&self, relay: &Relay) {
        let end = self.log_end();
        eventually(DEADLINE, &format!("done up to {end:?}"), || self.is_done(relay, &end));
    }

    /// The server's pid or connection id for the connection that sends the log to this relay.
    pub fn reader_of(&self, relay: &Relay) -> Option<u64> {
        match self {
            Self::Postgres(bed) => bed.active_pid().map(|pid| u64::try_from(pid).expect("a pid")),
            Self::Mysql(bed) => bed.dump_of(relay),
            Self::Mongodb(bed) => bed.stream_cursor(),
        }
    }
}
