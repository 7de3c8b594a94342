//! The MySQL and MariaDB side of a test: addresses, the test's own database, outbox tables and scripts.

pub mod binlog;
pub mod conn;

use conn::Conn;
use mysql_async::Opts;

use super::server::with_database;
use super::{unique_name, variable};

/// Two kinds of server with one protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    Mysql,
    Mariadb,
}

impl Flavor {
    pub const ALL: [Self; 2] = [Self::Mysql, Self::Mariadb];

    /// The name that `tools/servers.sh` uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Mariadb => "mariadb",
        }
    }
}

/// A server's URLs for the relay, the application and the administrator.
#[derive(Debug, Clone)]
pub struct Mysql {
    pub flavor: Flavor,
    pub url: String,
    pub app_url: String,
    pub admin_url: String,
}

impl Mysql {
    /// The server of this flavor that all tests share.
    pub fn shared(flavor: Flavor) -> Self {
        Self::from(flavor, &variable)
    }

    pub(super) fn from(flavor: Flavor, variable: &dyn Fn(&str) -> String) -> Self {
        let variable = |what| variable(&format!("TAILPOST_TEST_{}_{what}", flavor.name().to_uppercase()));
        Self {
            flavor,
            url: variable("URL"),
            app_url: variable("APP_URL"),
            admin_url: variable("ADMIN_URL"),
        }
    }

    /// The same server's URLs with this database.
    pub fn in_database(&self, database: &str) -> Self {
        Self {
            flavor: self.flavor,
            url: with_database(&self.url, database),
            app_url: with_database(&self.app_url, database),
            admin_url: with_database(&self.admin_url, database),
        }
    }
}

/// Connects, or panics with the URL.
pub fn connect(url: &str) -> Conn {
    let options = Opts::from_url(url).unwrap_or_else(|error| panic!("{url}: {error}"));
    Conn::new(options).unwrap_or_else(|error| panic!("connect to {url}: {error}"))
}

/// Makes the server behind the connection `replica` replicate everything from the primary.
pub fn replicate(primary: &Mysql, replica: &mut Conn) {
    let port = Opts::from_url(&primary.url).expect("a MySQL URL").tcp_port();
    let statements = match primary.flavor {
        Flavor::Mysql => format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, SOURCE_USER = 'admin', \
                 SOURCE_PASSWORD = 'admin-pw', SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1; START REPLICA"
        ),
        Flavor::Mariadb => format!(
            "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'admin', \
                 MASTER_PASSWORD = 'admin-pw', MASTER_USE_GTID = slave_pos; START SLAVE"
        ),
    };
    replica.run(&statements).unwrap();
}

/// A test's own database, in which the application has all privileges. It is dropped at the end.
pub struct Database {
    pub name: String,
    /// The server's URLs with this database.
    pub mysql: Mysql,
}

impl Database {
    pub fn new(server: &Mysql) -> Self {
        let name = unique_name();
        let app = Opts::from_url(&server.app_url).expect("a MySQL URL");
        let app = app.user().expect("a URL with a user");
        connect(&server.admin_url)
            .run(&format!("CREATE DATABASE {name}; GRANT ALL ON {name}.* TO {app}@'%'"))
            .unwrap();
        Self {
            mysql: server.in_database(&name),
            name,
        }
    }

    /// A connection of the relay's user.
    pub fn connector(&self) -> Conn {
        connect(&self.mysql.url)
    }

    /// A connection of the application.
    pub fn app(&self) -> Conn {
        connect(&self.mysql.app_url)
    }

    /// A connection of the administrator.
    pub fn admin(&self) -> Conn {
        connect(&self.mysql.admin_url)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // The test's own server may be gone by now, and is wiped anyway.
        let dropped = Opts::from_url(&self.mysql.admin_url)
            .map_err(mysql_async::Error::from)
            .and_then(Conn::new)
            .and_then(|mut admin| admin.query_drop(format!("DROP DATABASE {}", self.name)));
        if let Err(error) = dropped {
            eprintln!("{} stays behind in {}: {error}", self.name, self.mysql.flavor.name());
        }
    }
}

/// The storage engine of an outbox table. With BLACKHOLE, the rows exist only in the binlog.
#[derive(Debug, Clone, Copy)]
pub enum Engine {
    Blackhole,
    Innodb,
}

/// Runs several statements at once on a connection.
pub trait Script {
    /// Runs statements separated by `;`. Each is its own transaction, unless the script begins one.
    ///
    /// # Errors
    /// The error of the first statement that fails. Later statements are not run.
    fn run(&mut self, statements: &str) -> mysql_async::Result<()>;

    /// Creates an outbox table with the columns that a pipeline file expects by default.
    fn create_outbox(&mut self, table: &str, engine: Engine);
}

impl Script for Conn {
    fn run(&mut self, statements: &str) -> mysql_async::Result<()> {
        self.query_drop(statements)
    }

    fn create_outbox(&mut self, table: &str, engine: Engine) {
        self.run(&format!(
            "CREATE TABLE {table} (id BIGINT AUTO_INCREMENT PRIMARY KEY, aggregate_type VARCHAR(64), \
             aggregate_id VARCHAR(64), event_type VARCHAR(64), topic VARCHAR(249), payload JSON) ENGINE = {engine:?}"
        ))
        .unwrap();
    }
}
