//! The demo's database: a private server, connections to it, and the SQL and texts that are specific to it.
//!
//! Each database has its own module, and the enums here dispatch to those modules.

mod mongodb;
mod mysql;
mod postgres;
mod programs;
mod script;

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
pub(super) use programs::RequiredServerPrograms;
pub(super) use script::DemoScript;
use tailpost_core::position::LogCoordinates;
use tokio_postgres::Client as PostgresClient;

use super::error::DemoError;
use super::folder::DemoFolder;
use super::process::ChildProcess;
use super::wait;

/// The name of the database that holds the demo application's tables.
const DATABASE: &str = "shop";
/// The database user that the relay connects as.
const USER: &str = "tailpost";
const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum DemoDatabase {
    Postgres,
    Mysql,
    Mariadb,
    Mongodb,
}

impl DemoDatabase {
    pub(super) fn name(self) -> &'static str {
        self.required_server_programs().name
    }

    pub(super) fn script(self) -> &'static DemoScript {
        match self {
            Self::Postgres => &script::POSTGRES,
            Self::Mysql => &script::MYSQL,
            Self::Mariadb => &script::MARIADB,
            Self::Mongodb => &script::MONGODB,
        }
    }

    fn required_server_programs(self) -> &'static RequiredServerPrograms {
        match self {
            Self::Postgres => &postgres::WANTED,
            Self::Mysql => &mysql::WANTED,
            Self::Mariadb => &mysql::WANTED_MARIADB,
            Self::Mongodb => &mongodb::WANTED,
        }
    }
}

/// A private database server in the demo's directory, reachable only through a Unix socket there. Only the server's
/// user and root can enter the directory, so no password is needed. Dropping this value stops the server.
#[derive(Debug)]
pub(super) struct DemoServer {
    database: DemoDatabase,
    version: String,
    process: ChildProcess,
    /// For PostgreSQL, the directory that holds the Unix socket. For the others, the socket itself.
    socket: PathBuf,
}

impl DemoServer {
    /// Finds the executables, starts an empty database server, and waits until it accepts connections.
    pub(super) async fn start(database: DemoDatabase, folder: &DemoFolder) -> Result<Self, DemoError> {
        let programs = database.required_server_programs().find()?;
        let (process, socket) = match database {
            DemoDatabase::Postgres => postgres::start_server(&programs, folder).await?,
            DemoDatabase::Mysql | DemoDatabase::Mariadb => mysql::start_server(database, &programs, folder).await?,
            DemoDatabase::Mongodb => mongodb::start_server(&programs, folder)?,
        };
        let mut server = Self {
            database,
            version: programs.version,
            process,
            socket,
        };
        let ready = wait::poll_until_some("the database server to accept connections", START_TIMEOUT, async || {
            server.process.require_still_running()?;
            Ok(server.connect_as_admin().await.ok())
        })
        .await;
        match ready {
            Ok(_) => Ok(server),
            Err(error) => Err(server.process.add_log_tail_to_timeout_error(error)),
        }
    }

    /// The database server's name and version, for display.
    pub(super) fn name_and_version(&self) -> String {
        format!("{} {}", self.database.name(), self.version)
    }

    /// The connection string for the `dsn` key of the demo's pipeline file.
    pub(super) fn dsn(&self) -> String {
        match self.database {
            DemoDatabase::Postgres => postgres::dsn(&self.socket),
            DemoDatabase::Mysql | DemoDatabase::Mariadb => mysql::dsn(&self.socket).to_string(),
            DemoDatabase::Mongodb => mongodb::dsn(&self.socket),
        }
    }

    /// Creates the demo application's database, and returns a connection to it with all privileges.
    pub(super) async fn create_application_database(&self) -> Result<DemoConnection, DemoError> {
        let mut administrator = self.connect_as_admin().await?;
        let action = "create the database `shop`";
        match &mut administrator {
            DemoConnection::Postgres(client) => {
                postgres::execute(client, action, "CREATE DATABASE shop").await?;
                *client = postgres::connect(&self.socket, DATABASE).await?;
            }
            DemoConnection::Mysql(client) => mysql::execute(client, action, "CREATE DATABASE shop; USE shop").await?,
            DemoConnection::Mongodb(session) => {
                mongodb::initiate(session, &self.socket).await?;
                // A connection from before the election has no transactions.
                *session = mongodb::connect(&self.socket).await?;
            }
        }
        Ok(administrator)
    }

    async fn connect_as_admin(&self) -> Result<DemoConnection, DemoError> {
        Ok(match self.database {
            DemoDatabase::Postgres => DemoConnection::Postgres(postgres::connect(&self.socket, "postgres").await?),
            DemoDatabase::Mysql | DemoDatabase::Mariadb => DemoConnection::Mysql(mysql::connect(&self.socket).await?),
            DemoDatabase::Mongodb => DemoConnection::Mongodb(mongodb::connect(&self.socket).await?),
        })
    }
}

/// A connection to the demo's database server.
#[derive(Debug)]
pub(super) enum DemoConnection {
    Postgres(PostgresClient),
    Mysql(mysql_async::Conn),
    Mongodb(Box<::mongodb::ClientSession>),
}

impl DemoConnection {
    /// Runs statements that are separated by `;`, and stops at the first error.
    pub(super) async fn execute(&mut self, action: &'static str, sql: &str) -> Result<(), DemoError> {
        match self {
            Self::Postgres(client) => postgres::execute(client, action, sql).await,
            Self::Mysql(client) => mysql::execute(client, action, sql).await,
            Self::Mongodb(session) => Box::pin(mongodb::execute(session, action, sql)).await,
        }
    }

    /// Whether the relay is connected and reading the database's log.
    pub(super) async fn is_relay_streaming(&mut self) -> Result<bool, DemoError> {
        match self {
            Self::Postgres(client) => postgres::is_relay_streaming(client).await,
            Self::Mysql(client) => mysql::is_relay_streaming(client).await,
            Self::Mongodb(session) => mongodb::is_relay_streaming(session).await,
        }
    }

    /// Returns the current end of the database's log.
    pub(super) async fn fetch_log_end(&mut self) -> Result<LogCoordinates, DemoError> {
        match self {
            Self::Postgres(client) => postgres::fetch_log_end(client).await,
            Self::Mysql(client) => mysql::fetch_log_end(client).await,
            Self::Mongodb(session) => mongodb::fetch_log_end(session).await,
        }
    }

    /// Returns a sentence for the demo's output once the log is confirmed up to `place`, and `None` until then.
    pub(super) async fn message_if_log_confirmed_up_to(
        &mut self,
        place: LogCoordinates,
    ) -> Result<Option<String>, DemoError> {
        match self {
            Self::Postgres(client) => postgres::message_if_log_confirmed_up_to(client, place).await,
            Self::Mysql(_) => Ok(Some(mysql::CONFIRMED.to_owned())),
            Self::Mongodb(_) => Ok(Some(mongodb::CONFIRMED.to_owned())),
        }
    }
}

/// Builds a command that runs a server executable as the server's user. It removes the environment variables that start
/// with a prefix in `settings`, so that the caller's configuration has no effect.
fn server_command(program: &Path, folder: &DemoFolder, settings: &[&str]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let name_begins = |with: &&str| name.as_encoded_bytes().starts_with(with.as_bytes());
        if settings.iter().any(name_begins) {
            command.env_remove(name);
        }
    }
    command.env("LC_ALL", "C").current_dir(folder.path());
    if let Some(user) = folder.server_user() {
        command.uid(user.uid).gid(user.gid);
    }
    command
}
