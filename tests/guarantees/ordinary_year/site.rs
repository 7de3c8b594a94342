//! The database of a scenario, set up by `tailpost init`, and what its server shows of tailpost's queries.
//!
//! An SQL scenario has a server of its own. On a shared one, its open transactions would delay every new slot, and every
//! pipeline would read its logged statements.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;

use mongodb::bson::doc;

use super::Outbox;
use super::application::Application;
use crate::stories::first_use::newcomer::{Newcomer, PASSWORD};
use crate::support::beds::app::{App, Door};
use crate::support::cli::tailpost_in;
use crate::support::mysql::Flavor;
use crate::support::relay::Relay;
use crate::support::server::{OwnServer, with_database};
use crate::support::{Bed, Db, EditText};

pub const POSTGRES_OPTIONS: &str = "-c log_statement=all";
const MYSQL_OPTIONS: &str = "--general-log --general-log-file=statements";

pub enum Site {
    Sql {
        user: Box<Newcomer>,
        server: OwnServer,
        standby: Option<OwnServer>,
        is_switched_over: bool,
    },
    Mongodb(Box<Bed>),
}

impl Site {
    pub fn new(db: Db) -> Self {
        // The binlogs have no column names, which is the default of both servers.
        let server = match db {
            Db::Postgres => OwnServer::start("pg18", &[("OPTS", POSTGRES_OPTIONS)]),
            Db::Mysql => OwnServer::mysql(Flavor::Mysql, &format!("{MYSQL_OPTIONS} --binlog-row-metadata=MINIMAL")),
            Db::Mariadb => OwnServer::mysql(
                Flavor::Mariadb,
                &format!("{MYSQL_OPTIONS} --binlog-row-metadata=NO_LOG"),
            ),
            Db::Mongodb => return Self::Mongodb(Box::new(Bed::new(db))),
        };
        let user = Box::new(Newcomer::in_bed(Bed::on(db, &server)));
        user.create_role();
        Self::Sql {
            user,
            server,
            standby: None,
            is_switched_over: false,
        }
    }

    pub fn bed(&self) -> &Bed {
        match self {
            Self::Sql { user, .. } => &user.bed,
            Self::Mongodb(bed) => bed,
        }
    }

    pub fn user(&self) -> &Newcomer {
        match self {
            Self::Sql { user, .. } => user,
            Self::Mongodb(_) => panic!("MongoDB has no SQL"),
        }
    }

    /// Creates the outbox and the topic, and runs `init` and its SQL. Returns a relay with the file, not started yet.
    pub fn set_up(&self, outbox: Outbox, application: &mut Application) -> Relay {
        let bed = self.bed();
        application.run(&mut self.app(), outbox.create);
        bed.kafka.create_topic(&bed.events(), 3, &[]);
        let (target, topic) = (format!("kafka://{}", bed.kafka.brokers), bed.events());
        let options = ["--to", &target, "--topic", &topic, "--name", &bed.name];
        let relay = match self {
            Self::Sql { user, .. } => user.set_up(&options),
            Self::Mongodb(_) => self.set_up_mongodb(&options),
        };
        if bed.db() == Db::Postgres {
            let publication = self.admin().text("SELECT pubname::text FROM pg_publication");
            application.names.push(("<publication>", publication));
            // Migrations change the publication, which now belongs to tailpost's role.
            application.run(&mut self.admin(), "GRANT <name> TO app");
        }
        application.run(&mut self.admin(), outbox.after_init);
        relay
    }

    /// The user has the roles that the manual names.
    fn set_up_mongodb(&self, options: &[&str]) -> Relay {
        let Bed::Mongodb(bed) = self.bed() else { unreachable!() };
        let name = &bed.name;
        let roles = [
            doc! {"role": "read", "db": name},
            doc! {"role": "clusterMonitor", "db": "admin"},
        ];
        bed.admin()
            .administer(doc! {"createUser": name, "pwd": PASSWORD, "roles": &roles[..]});
        let dsn = bed.url.edit("tailpost:tailpost-pw", &format!("{name}:{PASSWORD}"));
        let environment = [("MONGODB_DSN".to_owned(), dsn.clone())];
        let made = tailpost_in(&environment, ["init", &dsn].iter().chain(options));
        assert_eq!(made.code, 0, "{made:?}");
        Relay::new(name, &made.stdout).env("MONGODB_DSN", &dsn)
    }

    /// The SQL server that takes the writes.
    pub fn primary(&self) -> &OwnServer {
        match self {
            Self::Sql {
                standby: Some(standby),
                is_switched_over: true,
                ..
            } => standby,
            Self::Sql { server, .. } => server,
            Self::Mongodb(_) => panic!("MongoDB's server is shared"),
        }
    }

    pub fn app(&self) -> App {
        match self.bed().db() {
            Db::Postgres => self.connect_to_postgres(&self.primary().addresses().app_url),
            _ => self.bed().app(),
        }
    }

    pub fn admin(&self) -> App {
        match self.bed().db() {
            Db::Postgres => self.connect_to_postgres(&self.primary().addresses().admin_url),
            _ => self.bed().admin(),
        }
    }

    fn connect_to_postgres(&self, url: &str) -> App {
        let url = with_database(url, &self.bed().name);
        Door::new(Db::Postgres, &url).open().unwrap()
    }

    /// The queries that the server must get, in this order, until tailpost has seen its present state. On PostgreSQL, the first
    /// is the monitor's poll. The others each begin a periodic comparison.
    pub fn periodic_queries(&self) -> &'static [&'static str] {
        match self.bed().db() {
            Db::Postgres => &["pg_replication_slots", "row_security_active", "row_security_active"],
            Db::Mysql | Db::Mariadb => &["lower(EXTRA)", "lower(EXTRA)"],
            Db::Mongodb => &[],
        }
    }

    /// The file in which an SQL server logs all statements, opened at its end.
    pub fn open_statement_log(&self) -> File {
        let variable = |name: &str| PathBuf::from(self.primary().variable(name));
        let path = match self.bed().db().flavor() {
            None => variable("TAILPOST_TEST_PG_SOCKET_DIR").join("log"),
            Some(flavor) => variable(&format!("TAILPOST_TEST_{}_SOCKET", flavor.name().to_uppercase()))
                .with_file_name("data/statements"),
        };
        let mut file = File::open(path).expect("the server's log of statements");
        file.seek(SeekFrom::End(0)).unwrap();
        file
    }

    /// The ids of tailpost's connections to an SQL server.
    pub fn connections(&self) -> Vec<String> {
        self.connections_where("TRUE", "TRUE")
    }

    pub fn idle_connections(&self) -> Vec<String> {
        self.connections_where("state = 'idle'", "command = 'Sleep'")
    }

    pub fn connections_that_wait_for_a_lock(&self) -> Vec<String> {
        self.connections_where("wait_event_type = 'Lock'", "state LIKE 'Waiting for % lock'")
    }

    fn connections_where(&self, on_postgres: &str, on_mysql: &str) -> Vec<String> {
        let name = &self.bed().name;
        let ids = self.admin().text(&match self.bed().db() {
            Db::Postgres => format!(
                "SELECT concat(string_agg(pid::text, ' ')) FROM pg_stat_activity WHERE usename = '{name}' AND {on_postgres}"
            ),
            _ => format!(
                "SELECT coalesce(group_concat(id SEPARATOR ' '), '') FROM information_schema.processlist \
                 WHERE user = '{name}' AND {on_mysql}"
            ),
        });
        Vec::from_iter(ids.split_whitespace().map(str::to_owned))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        match self {
            // The user and the bed are removed from the first server.
            Self::Sql {
                server,
                is_switched_over: true,
                ..
            } => server.up(),
            Self::Sql { .. } => {}
            Self::Mongodb(bed) => {
                if let Bed::Mongodb(bed) = &**bed {
                    let _ = bed.admin().try_administer(doc! {"dropUser": &bed.name});
                }
            }
        }
    }
}
