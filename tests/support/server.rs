//! The shared servers, whose addresses come from the environment, and servers that belong to one test.

use std::collections::HashMap;
use std::fs;
use std::process::{Command, Output};

use rustix::process::{Pid, Signal, kill_process};

use super::mysql::{Flavor, Mysql};
use super::postgres::connect;
use super::{Db, unique_name, variable};

/// A setting for a broker that a test freezes: the broker is not considered dead meanwhile, so no election follows.
/// During an election, librdkafka sometimes repeats records (librdkafka issue 4953), which these tests are not about.
pub const NO_ELECTION: &str = "broker.session.timeout.ms=600000";

/// The URLs of one PostgreSQL database for the relay, the application and the administrator.
#[derive(Debug, Clone)]
pub struct Postgres {
    pub url: String,
    pub app_url: String,
    pub admin_url: String,
}

impl Postgres {
    /// The server that all tests share.
    pub fn shared() -> Self {
        Self::from(&variable)
    }

    fn from(variable: &dyn Fn(&str) -> String) -> Self {
        Self {
            url: variable("TAILPOST_TEST_PG_URL"),
            app_url: variable("TAILPOST_TEST_PG_APP_URL"),
            admin_url: variable("TAILPOST_TEST_PG_ADMIN_URL"),
        }
    }

    /// The same server's URLs with another database.
    pub fn in_database(&self, database: &str) -> Self {
        Self {
            url: with_database(&self.url, database),
            app_url: with_database(&self.app_url, database),
            admin_url: with_database(&self.admin_url, database),
        }
    }
}

/// The same URL with another database.
pub fn with_database(url: &str, database: &str) -> String {
    let (start, rest) = url.rsplit_once('/').expect("a URL with a database");
    let options = rest
        .split_once('?')
        .map_or(String::new(), |(_, rest)| format!("?{rest}"));
    format!("{start}/{database}{options}")
}

/// A server that belongs to one test, which may restart, kill, freeze or damage it. It is stopped and wiped at the end.
pub struct OwnServer {
    name: String,
    /// The environment variables that pass this server's options to `tools/servers.sh`.
    settings: Vec<(String, String)>,
    addresses: HashMap<String, String>,
}

impl OwnServer {
    /// Starts PostgreSQL with options such as `-c wal_sender_timeout=5s`. TAILPOST_TEST_PG_KIND names the kind of
    /// server; the default is `pg`.
    pub fn postgres(options: &str) -> Self {
        Self::postgres_with(&[("OPTS", options)])
    }

    /// Like `postgres`, with any settings of `tools/servers.sh`.
    pub fn postgres_with(settings: &[(&str, &str)]) -> Self {
        let kind = std::env::var("TAILPOST_TEST_PG_KIND").unwrap_or_else(|_| "pg".to_owned());
        Self::start(&kind, settings)
    }

    /// Starts a standby of this PostgreSQL server, with its own options. The primary has a slot for it:
    /// [`OwnServer::standby_slot`].
    pub fn standby_of(primary: &Self, options: &str) -> Self {
        let (kind, _) = primary.name.split_once('@').expect("an instance");
        Self::start(kind, &[("OPTS", options), ("STANDBY_OF", &primary.name)])
    }

    /// The name of the slot that this standby uses on its primary.
    pub fn standby_slot(&self) -> String {
        let instance = self.name.split_once('@').expect("an instance").1;
        let mut primary = connect(&self.addresses().admin_url);
        let name: String = primary
            .query_one("SELECT current_setting('primary_slot_name')", &[])
            .expect("a standby")
            .get(0);
        assert!(name.ends_with(instance), "{name}");
        name
    }

    /// Starts MySQL or MariaDB with options such as `--binlog-row-image=MINIMAL`. TAILPOST_TEST_MYSQL_KIND or
    /// TAILPOST_TEST_MARIADB_KIND names the kind of server; the defaults are `mysql` and `mariadb`.
    pub fn mysql(flavor: Flavor, options: &str) -> Self {
        Self::mysql_with(flavor, &[("OPTS", options)])
    }

    /// A Galera node of MariaDB, in the cluster of `peer` or in a new one.
    pub fn galera(peer: Option<&Self>, options: &str) -> Self {
        Self::mysql_with(
            Flavor::Mariadb,
            &[("OPTS", options), ("GALERA", peer.map_or("new", |peer| &peer.name))],
        )
    }

    pub fn mysql_with(flavor: Flavor, settings: &[(&str, &str)]) -> Self {
        let kind = format!("TAILPOST_TEST_{}_KIND", flavor.name().to_uppercase());
        let kind = std::env::var(kind).unwrap_or_else(|_| flavor.name().to_owned());
        Self::start(&kind, settings)
    }

    /// TAILPOST_TEST_MONGODB_KIND names the kind of server; the default is `mongodb`.
    pub fn mongodb(settings: &[(&str, &str)]) -> Self {
        let kind = std::env::var("TAILPOST_TEST_MONGODB_KIND").unwrap_or_else(|_| "mongodb".to_owned());
        Self::start(&kind, settings)
    }

    /// Starts a server of this database with these options.
    pub fn of(db: Db, options: &str) -> Self {
        match db.flavor() {
            None if db == Db::Mongodb => Self::mongodb(&[("OPTS", options)]),
            None => Self::postgres(options),
            Some(flavor) => Self::mysql(flavor, options),
        }
    }

    /// Kafka with broker settings, such as `message.max.bytes=2000000`.
    pub fn kafka(options: &str) -> Self {
        Self::start("kafka", &[("OPTS", options)])
    }

    /// A server of any kind with any of its settings: OPTS, INITDB_OPTS, PORT.
    pub fn start(kind: &str, settings: &[(&str, &str)]) -> Self {
        let instance = unique_name();
        // Only the script knows which version `pg` stands for, and each version has its own variables.
        let kinds = match kind {
            "pg" => (14..=20).map(|version| format!("pg{version}")).collect(),
            kind => vec![kind.to_owned()],
        };
        let settings = kinds.iter().flat_map(|kind| {
            settings.iter().map({
                let instance = &instance;
                move |(name, value)| (format!("{kind}_{instance}_{name}").to_uppercase(), (*value).to_owned())
            })
        });
        let mut server = Self {
            settings: settings.collect(),
            name: format!("{kind}@{instance}"),
            addresses: HashMap::new(),
        };
        server.up();
        let lines = server.tool(&["env", &server.name]);
        let lines = String::from_utf8_lossy(&lines.stdout).into_owned();
        server.addresses = lines
            .lines()
            .filter_map(|line| line.strip_prefix("export ")?.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.trim_matches('\'').to_owned()))
            .collect();
        server
    }

    /// The directory of this server's programs.
    pub fn programs(&self) -> String {
        String::from_utf8_lossy(&self.tool(&["bin", &self.name]).stdout)
            .trim()
            .to_owned()
    }

    /// The value of one of the variables that describe this server.
    pub fn variable(&self, name: &str) -> String {
        let value = self.addresses.get(name);
        value.unwrap_or_else(|| panic!("{} has no {name}", self.name)).clone()
    }

    pub fn addresses(&self) -> Postgres {
        Postgres::from(&|name| self.variable(name))
    }

    pub fn mysql_addresses(&self, flavor: Flavor) -> Mysql {
        Mysql::from(flavor, &|name| self.variable(name))
    }

    /// The address of a broker's plain listener.
    pub fn brokers(&self) -> String {
        self.variable("TAILPOST_TEST_KAFKA")
    }

    /// Runs the server's own client, such as `redis-cli` or `rabbitmqctl`, and returns its output.
    pub fn client(&self, arguments: &[&str]) -> String {
        let output = self.tool(&[&["sql", &self.name], arguments].concat());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Starts the server again, with the same ports and data.
    pub fn up(&self) {
        self.tool(&["up", &self.name]);
    }

    /// Replaces a database server by an empty one on this port, as a new container does.
    pub fn replace_by_new(&mut self, port: u16) {
        self.tool(&["wipe", &self.name]);
        let prefixes = self.settings.iter().filter_map(|(name, _)| name.strip_suffix("_OPTS"));
        let ports = Vec::from_iter(prefixes.map(|prefix| (format!("{prefix}_PORT"), port.to_string())));
        self.settings.extend(ports);
        self.up();
    }

    /// Restarts the server with other options.
    pub fn restart_with(&mut self, options: &str) {
        self.down();
        for (name, value) in &mut self.settings {
            if name.ends_with("_OPTS") && !name.ends_with("_INITDB_OPTS") {
                options.clone_into(value);
            }
        }
        self.up();
    }

    /// Stops the server cleanly; PostgreSQL does a fast shutdown.
    ///
    /// # Panics
    /// When it does not stop within half a minute.
    pub fn down(&self) {
        let output = self.tool(&["down", &self.name]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!said.contains("does not stop"), "{said}");
    }

    /// Kills the server with SIGKILL, as in a crash.
    pub fn kill(&self) {
        self.tool(&["kill", &self.name]);
    }

    /// Suspends all processes of the server until the guard is dropped. Their connections stay open.
    pub fn freeze(&self) -> Frozen<'_> {
        let pids = self.pids().unwrap_or_else(|| panic!("{} is not up", self.name));
        signal(&pids, Signal::STOP);
        Frozen(self)
    }

    /// The server's name for `tools/servers.sh`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The server's pids, the parent first; `None` if the server is not running.
    pub fn pids(&self) -> Option<Vec<i32>> {
        let status = self.tool(&["status", &self.name]);
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        let pid = status.split_whitespace().skip_while(|word| *word != "pid").nth(1)?;
        let pid: i32 = pid.parse().ok()?;
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        let children = children.split_whitespace().filter_map(|pid| pid.parse().ok());
        Some(std::iter::once(pid).chain(children).collect())
    }

    fn tool(&self, arguments: &[&str]) -> Output {
        let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/servers.sh");
        let output = Command::new(tool)
            .args(arguments)
            .envs(self.settings.iter().map(|(name, value)| (name, value)))
            .output()
            .expect("tools/servers.sh can be run");
        assert!(
            output.status.success(),
            "tools/servers.sh {arguments:?} failed:\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
        output
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/servers.sh");
        // A failure here must not hide the test's own failure.
        match Command::new(tool).args(["wipe", &self.name]).output() {
            Ok(output) if output.status.success() => {}
            other => eprintln!("{} could not be wiped: {other:?}", self.name),
        }
    }
}

/// A guard that resumes a suspended server when it is dropped. A failing test must resume the server too, or nothing
/// could be cleaned up.
#[must_use]
pub struct Frozen<'a>(&'a OwnServer);

impl Frozen<'_> {
    pub fn thaw(self) {}
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        // The server may have been killed in the meantime.
        signal(&self.0.pids().unwrap_or_default(), Signal::CONT);
    }
}

fn signal(pids: &[i32], signal: Signal) {
    for pid in pids {
        // A child may have ended since we looked.
        let _ = kill_process(Pid::from_raw(*pid).expect("a pid"), signal);
    }
}
