//! Starts and queries the demo's private PostgreSQL server.

use std::path::{Path, PathBuf};
use std::process::Command;

use tailpost_core::position::{LogCoordinates, Lsn};
use tokio_postgres::{Client, Config, NoTls, Row};

use super::programs::{
    RequiredServerPrograms, ServerInstallation, capture_stdout, find_versioned_bin_folders, folders_in_path_variable,
};
use super::{DATABASE, START_TIMEOUT, USER, server_command};
use crate::cli::demo::error::DemoError;
use crate::cli::demo::folder::DemoFolder;
use crate::cli::demo::process::{ChildProcess, StopMethod};

/// The port number is only part of the Unix socket's file name. The server opens no TCP port.
const PORT: u16 = 5432;
/// The name of the replication slot in the demo's pipeline file.
const SLOT: &str = "demo_slot";

/// How the demo finds PostgreSQL's executables.
pub(super) static WANTED: RequiredServerPrograms = RequiredServerPrograms {
    name: "PostgreSQL",
    programs: "initdb and postgres",
    variable: "TAILPOST_PG_BIN",
    install: "install the package (Debian, Ubuntu: apt-get install postgresql; macOS: brew install postgresql@17)",
    // PostgreSQL 14 added logical messages to `pgoutput`.
    oldest: (14, 0),
    candidates: server_search_folders,
    at: find_programs_in,
};

fn server_search_folders() -> Vec<PathBuf> {
    let told = capture_stdout(Command::new("pg_config").arg("--bindir")).map(PathBuf::from);
    let by_packages = [
        ("/usr/lib/postgresql", ""),
        ("/usr", "pgsql-"),
        ("/opt/homebrew/opt", "postgresql@"),
        ("/usr/local/opt", "postgresql@"),
    ];
    told.into_iter()
        .chain(folders_in_path_variable())
        .chain(find_versioned_bin_folders(&by_packages))
        .collect()
}

fn find_programs_in(folder: &Path) -> Option<ServerInstallation> {
    // Make the path absolute, because the executables run in another working directory.
    let folder = folder.canonicalize().ok()?;
    if !["initdb", "postgres"].iter().all(|name| folder.join(name).is_file()) {
        return None;
    }
    let said = capture_stdout(Command::new(folder.join("postgres")).arg("--version"))?;
    let version = parse_version_output(&said)?.to_owned();
    Some(ServerInstallation { folder, version })
}

/// Extracts the version, here `17.5`, from output such as `postgres (PostgreSQL) 17.5 (Debian 17.5-1)`.
fn parse_version_output(said: &str) -> Option<&str> {
    said.split_once("(PostgreSQL)")?.1.split_whitespace().next()
}

/// Creates a database cluster and starts its server. Returns the process and the directory of its Unix socket.
pub(super) async fn start_server(
    programs: &ServerInstallation,
    folder: &DemoFolder,
) -> Result<(ChildProcess, PathBuf), DemoError> {
    let data = folder.path().join("data");
    let log = folder.path().join("postgres.log");
    let mut initdb = server_command(&programs.folder.join("initdb"), folder, &["PG"]);
    initdb.args([
        "--username=postgres",
        "--auth=trust",
        "--encoding=UTF8",
        "--locale=C",
        "--no-sync",
        "-D",
    ]);
    initdb.arg(&data);
    let mut initdb = ChildProcess::start("initdb", &mut initdb, log.clone(), StopMethod::Wait)?;
    initdb
        .wait_for_success("initdb to create a database cluster", START_TIMEOUT)
        .await?;

    let mut postgres = server_command(&programs.folder.join("postgres"), folder, &["PG"]);
    postgres.arg("-D").arg(&data);
    let sockets = format!("unix_socket_directories=\"{}\"", folder.path().display());
    for setting in [
        sockets.as_str(),
        // Do not listen on TCP. `trust` authentication is then safe, because only the directory's owner can reach the
        // Unix socket.
        "listen_addresses=",
        &format!("port={PORT}"),
        "wal_level=logical",
        "max_wal_senders=4",
        "max_replication_slots=4",
        "shared_buffers=16MB",
        // Skip disk syncs, because the demo's data is temporary. Only a power loss could lose data this way; a killed
        // process cannot.
        "fsync=off",
    ] {
        postgres.args(["-c", setting]);
    }
    // SIGQUIT is PostgreSQL's immediate shutdown. SIGKILL would leave child processes and a shared memory segment
    // behind.
    let process = ChildProcess::start(WANTED.name, &mut postgres, log, StopMethod::Signal("QUIT"))?;
    Ok((process, folder.path().to_owned()))
}

/// Builds the connection string for the demo's pipeline file.
pub(super) fn dsn(socket: &Path) -> String {
    let folder = socket.to_string_lossy().replace('\\', "\\\\").replace('\'', "\\'");
    format!("host='{folder}' port={PORT} user={USER} dbname={DATABASE} sslmode=disable")
}

/// Connects to the demo's server as the superuser `postgres`.
pub(super) async fn connect(socket: &Path, database: &str) -> Result<Client, DemoError> {
    let mut config = Config::new();
    config.host_path(socket).port(PORT).user("postgres").dbname(database);
    let (client, connection) = config.connect(NoTls).await.map_err(sql_error_mapper("connect"))?;
    // The connection task ends when the client is dropped. Its errors surface in the client's calls.
    tokio::spawn(connection);
    Ok(client)
}

pub(super) async fn execute(client: &Client, action: &'static str, sql: &str) -> Result<(), DemoError> {
    client.batch_execute(sql).await.map_err(sql_error_mapper(action))
}

/// Whether a connection is reading the demo's replication slot.
pub(super) async fn is_relay_streaming(client: &Client) -> Result<bool, DemoError> {
    let active = "SELECT 1 FROM pg_replication_slots WHERE slot_name = $1 AND active";
    let row = client.query_opt(active, &[&SLOT]).await;
    Ok(row.map_err(sql_error_mapper(LOOK))?.is_some())
}

pub(super) async fn fetch_log_end(client: &Client) -> Result<LogCoordinates, DemoError> {
    let row = client.query_one("SELECT pg_current_wal_insert_lsn()::text", &[]).await;
    let Lsn(offset) = parse_lsn(&row.map_err(sql_error_mapper("read the current WAL position"))?)?;
    Ok(LogCoordinates { file: 0, offset })
}

/// Returns a sentence about the slot's confirmed position once that has reached `place`, and `None` until then.
pub(super) async fn message_if_log_confirmed_up_to(
    client: &Client,
    place: LogCoordinates,
) -> Result<Option<String>, DemoError> {
    let confirmed = "SELECT confirmed_flush_lsn::text FROM pg_replication_slots WHERE slot_name = $1";
    let row = client.query_one(confirmed, &[&SLOT]).await;
    let lsn = parse_lsn(&row.map_err(sql_error_mapper(LOOK))?)?;
    Ok((lsn.0 >= place.offset).then(|| format!("Then tailpost confirmed position {lsn} to the replication slot.")))
}

const LOOK: &str = "read the state of the replication slot";

fn parse_lsn(row: &Row) -> Result<Lsn, DemoError> {
    let text: String = row.try_get(0).map_err(sql_error_mapper(LOOK))?;
    text.parse().map_err(|_| DemoError::Answer {
        expected: "an LSN",
        found: text,
    })
}

fn sql_error_mapper(action: &'static str) -> impl Fn(tokio_postgres::Error) -> DemoError {
    move |source| DemoError::Postgres { action, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_parsed_from_the_output_of_postgres() {
        for (said, version) in [
            ("postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", Some("15.18")),
            ("postgres (PostgreSQL) 17.5", Some("17.5")),
            ("postgres (PostgreSQL) 18beta1", Some("18beta1")),
            ("some other postgres 1", None),
        ] {
            assert_eq!(parse_version_output(said), version, "{said}");
        }
    }
}
