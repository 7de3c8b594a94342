//! Starts and queries the demo's private MySQL or MariaDB server.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder, Row};
use tailpost_config::{MysqlDsn, MysqlHost, SslMode, TlsSettings};
use tailpost_core::position::{BinlogCoordinates, LogCoordinates};

use super::programs::{
    RequiredServerPrograms, ServerInstallation, capture_stdout, find_versioned_bin_folders, folders_in_path_variable,
};
use super::{DemoDatabase, START_TIMEOUT, USER, server_command};
use crate::cli::demo::error::DemoError;
use crate::cli::demo::folder::DemoFolder;
use crate::cli::demo::process::{ChildProcess, StopMethod};

/// How the demo finds MySQL's executables.
pub(super) static WANTED: RequiredServerPrograms = RequiredServerPrograms {
    name: "MySQL",
    programs: "mysqld",
    variable: "TAILPOST_MYSQL_BIN",
    install: "install the package (Ubuntu: apt-get install mysql-server-core-8.0; Fedora: dnf install mysql-server; \
              macOS: brew install mysql); on Debian, run `tools/servers.sh bin mysql` instead",
    oldest: (8, 0),
    candidates: server_search_folders,
    at: |folder| find_server_in_folder_or_siblings(folder, "mysqld", |said| !said.contains("MariaDB")),
};

/// How the demo finds MariaDB's executables.
pub(super) static WANTED_MARIADB: RequiredServerPrograms = RequiredServerPrograms {
    name: "MariaDB",
    programs: "mariadbd and mariadb-install-db",
    variable: "TAILPOST_MARIADB_BIN",
    install: "install the package (Debian, Ubuntu: apt-get install mariadb-server; Fedora: dnf install mariadb-server; \
              macOS: brew install mariadb)",
    oldest: (10, 6),
    candidates: server_search_folders,
    at: |folder| {
        find_server_in_folder_or_siblings(folder, "mariadbd", |said| said.contains("MariaDB"))
            .filter(|programs| find_install_db_script(&programs.base_dir()).is_some())
    },
};

/// The text that the demo prints in place of a confirmed position, because MySQL and MariaDB need no confirmation.
pub(super) const CONFIRMED: &str =
    "The server needs no confirmation: its own settings decide how long it keeps the binlog.";

fn server_search_folders() -> Vec<PathBuf> {
    // Also search the usual server directories, because most of them are not in an ordinary user's `PATH`.
    let usual = [
        "/usr/sbin",
        "/usr/local/sbin",
        "/usr/libexec",
        "/usr/local/mysql/bin",
        "/opt/homebrew/opt/mysql/bin",
        "/opt/homebrew/opt/mariadb/bin",
        "/usr/local/opt/mysql/bin",
        "/usr/local/opt/mariadb/bin",
    ];
    let by_version = [
        ("/opt/homebrew/opt", "mysql@"),
        ("/opt/homebrew/opt", "mariadb@"),
        ("/usr/local/opt", "mysql@"),
        ("/usr/local/opt", "mariadb@"),
    ];
    let usual = usual.iter().map(PathBuf::from);
    folders_in_path_variable()
        .into_iter()
        .chain(usual)
        .chain(find_versioned_bin_folders(&by_version))
        .collect()
}

/// Looks for the server's executable in `folder`, and in the `sbin` and `libexec` directories next to it.
fn find_server_in_folder_or_siblings(
    folder: &Path,
    name: &str,
    is_it: impl Fn(&str) -> bool,
) -> Option<ServerInstallation> {
    let folder = folder.canonicalize().ok()?;
    let home = folder.parent()?;
    let folders = [folder.clone(), home.join("sbin"), home.join("libexec")];
    folders.into_iter().find_map(|folder| {
        // Resolve symbolic links, because the server's other files are located relative to the real executable.
        let program = folder.join(name).canonicalize().ok()?;
        let said = capture_stdout(Command::new(&program).arg("--no-defaults").arg("--version"))?;
        let version = parse_version_output(&said).filter(|_| is_it(&said))?.to_owned();
        let folder = program.parent()?.to_owned();
        Some(ServerInstallation { folder, version })
    })
}

/// Extracts the version from output such as `mysqld  Ver 9.7.4-2 for Linux` or `mariadbd  Ver
/// 10.11.18-MariaDB-0+deb12u1 for debian-linux-gnu`.
fn parse_version_output(said: &str) -> Option<&str> {
    let version = said.split_whitespace().skip_while(|word| *word != "Ver").nth(1)?;
    version.split("-MariaDB").next()
}

impl ServerInstallation {
    /// The server's installation directory, which is passed as `--basedir`.
    fn base_dir(&self) -> PathBuf {
        self.folder.parent().unwrap_or(&self.folder).to_owned()
    }
}

/// Finds `mariadb-install-db`, the script that creates MariaDB's system tables.
fn find_install_db_script(home: &Path) -> Option<PathBuf> {
    let places = ["bin", "scripts"].map(|folder| home.join(folder).join("mariadb-install-db"));
    places.into_iter().find(|program| program.is_file())
}

/// Initializes an empty data directory and starts the server. Returns its process and the path of its socket.
pub(super) async fn start_server(
    database: DemoDatabase,
    programs: &ServerInstallation,
    folder: &DemoFolder,
) -> Result<(ChildProcess, PathBuf), DemoError> {
    let name = database.name();
    let log = folder.path().join("mysql.log");
    let data = folder.path().join("data");
    let home = programs.base_dir();
    let prepared = |program: &Path| {
        let mut command = server_command(program, folder, &["MYSQL", "MARIADB"]);
        command.arg("--no-defaults");
        for (option, path) in [("--basedir=", &home), ("--datadir=", &data)] {
            let mut argument = std::ffi::OsString::from(option);
            argument.push(path);
            command.arg(argument);
        }
        command
    };
    let daemon = |program| prepared(&programs.folder.join(program));
    let (mut install, mut server) = match database {
        DemoDatabase::Mariadb => {
            let installer = find_install_db_script(&home).ok_or(DemoError::NoPrograms {
                wanted: &WANTED_MARIADB,
            })?;
            let mut install = prepared(&installer);
            install.args(["--auth-root-authentication-method=normal", "--skip-test-db"]);
            let mut server = daemon("mariadbd");
            server.arg("--binlog-format=ROW");
            (install, server)
        }
        _ => {
            let mut install = daemon("mysqld");
            install.args(["--initialize-insecure", "--skip-log-bin"]);
            let mut server = daemon("mysqld");
            // Turn off the X plugin, which would listen on a TCP port. Disable `secure-file-priv`, whose default
            // directory may not exist.
            server.args([
                "--gtid-mode=ON",
                "--enforce-gtid-consistency=ON",
                "--mysqlx=OFF",
                "--secure-file-priv=NULL",
            ]);
            (install, server)
        }
    };
    let mut install = ChildProcess::start(
        "the program that creates the system tables",
        &mut install,
        log.clone(),
        StopMethod::Wait,
    )?;
    install
        .wait_for_success("the system tables to be created", START_TIMEOUT)
        .await?;

    let socket = folder.path().join("mysql.sock");
    server.arg(format!("--socket={}", socket.display()));
    server.args([
        "--skip-networking",
        "--server-id=1",
        "--log-bin=binlog",
        "--binlog-row-image=FULL",
        "--binlog-row-metadata=FULL",
        // Skip disk syncs, because the demo's data is temporary. Only a power loss could lose data this way; a killed
        // process cannot.
        "--sync-binlog=0",
        "--innodb-flush-log-at-trx-commit=2",
        "--innodb-buffer-pool-size=16M",
        "--performance-schema=OFF",
    ]);
    // SIGKILL is safe: the server has no child processes, and its data is deleted with the demo's directory.
    let process = ChildProcess::start(name, &mut server, log, StopMethod::Kill)?;
    Ok((process, socket))
}

/// Builds the connection settings for the demo's pipeline file. The relay's user has no password.
pub(super) fn dsn(socket: &Path) -> MysqlDsn {
    MysqlDsn {
        user: USER.to_owned(),
        password: None,
        auth: None,
        hosts: vec![MysqlHost::Socket(socket.to_owned())],
        database: None,
        connect_timeout: None,
        ssl: TlsSettings {
            mode: SslMode::Disable,
            root_cert: None,
            client_cert: None,
            client_key: None,
        },
    }
}

/// Connects to the demo's server as `root`.
pub(super) async fn connect(socket: &Path) -> Result<Conn, DemoError> {
    let options = OptsBuilder::default()
        .socket(Some(socket.to_string_lossy()))
        .user(Some("root"));
    Conn::new(options).await.map_err(sql_error_mapper("connect"))
}

pub(super) async fn execute(client: &mut Conn, action: &'static str, sql: &str) -> Result<(), DemoError> {
    client.query_drop(sql).await.map_err(sql_error_mapper(action))
}

/// Whether the relay has a connection that reads the binlog. A killed relay stays in the process list until the next
/// commit, which the server then fails to send to it.
pub(super) async fn is_relay_streaming(client: &mut Conn) -> Result<bool, DemoError> {
    let statement =
        format!("SELECT 1 FROM information_schema.PROCESSLIST WHERE USER = '{USER}' AND COMMAND LIKE 'Binlog Dump%'");
    let row = client.query_first::<Row, _>(statement).await;
    Ok(row
        .map_err(sql_error_mapper("look for the relay's connection"))?
        .is_some())
}

/// Returns the current end of the binlog: the name and size of its last file.
pub(super) async fn fetch_log_end(client: &mut Conn) -> Result<LogCoordinates, DemoError> {
    let files = client.query::<Row, _>("SHOW BINARY LOGS").await;
    let last = files.map_err(sql_error_mapper("list the binlog files"))?.pop();
    let place = last.as_ref().and_then(|row| {
        let file: String = row.get_opt(0)?.ok()?;
        Some(BinlogCoordinates {
            file: Arc::from(file),
            pos: row.get_opt(1)?.ok()?,
        })
    });
    let place = place.ok_or_else(|| DemoError::Answer {
        expected: "a binlog file and its size",
        found: last.map_or_else(String::new, |row| format!("{row:?}")),
    })?;
    Ok(place.log_coordinates())
}

fn sql_error_mapper(action: &'static str) -> impl Fn(mysql_async::Error) -> DemoError {
    move |error| DemoError::Mysql {
        action,
        source: match error {
            // The outer error only quotes the server's error, which would then be printed twice.
            mysql_async::Error::Server(error) => error.into(),
            other => other.into(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_parsed_from_the_output_of_mysqld_and_mariadbd() {
        for (said, version) in [
            (
                "/usr/sbin/mysqld  Ver 9.7.4-2 for Linux on x86_64 ((Debian))",
                Some("9.7.4-2"),
            ),
            (
                "mysqld  Ver 8.0.36-0ubuntu0.22.04.1 for Linux on x86_64 ((Ubuntu))",
                Some("8.0.36-0ubuntu0.22.04.1"),
            ),
            (
                "mariadbd  Ver 10.11.18-MariaDB-0+deb12u1 for debian-linux-gnu on x86_64 (Debian 12)",
                Some("10.11.18"),
            ),
            ("some other mysqld 1", None),
        ] {
            assert_eq!(parse_version_output(said), version, "{said}");
        }
    }

    #[test]
    fn a_socket_path_with_special_characters_round_trips_through_the_dsn() {
        let socket = Path::new("/run/a b%/käse/mysql.sock");
        let read = MysqlDsn::parse(&dsn(socket).to_string()).expect("a DSN");
        let socket = MysqlHost::Socket(socket.to_owned());
        assert_eq!((read.hosts, read.user.as_str()), (vec![socket], USER));
    }
}
