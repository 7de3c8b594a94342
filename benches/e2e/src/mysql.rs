//! MySQL and MariaDB: backlogs in the binlog, their start positions, and the binlog reader that is shown for
//! comparison.

use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use mysql_async::Opts;
use serde_json::json;

use crate::bench::Bench;
use crate::debezium::Input;
use crate::error::{BenchError, Tried};
use crate::event::Spacing;
use crate::mysql_conn::Conn;
use crate::process::{Usage, now_ms, run};
use crate::servers::{Address, programs, variable};

/// Two kinds of server with one protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    Mysql,
    Mariadb,
}

impl Flavor {
    /// The name in `tools/servers.sh` and in the result rows.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Mariadb => "mariadb",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Mysql => "MySQL",
            Self::Mariadb => "MariaDB",
        }
    }

    /// MariaDB stores JSON as text, so it keeps the spacing.
    pub fn spacing(self) -> Spacing {
        match self {
            Self::Mysql => Spacing::Mysql,
            Self::Mariadb => Spacing::Written,
        }
    }
}

/// A server.
pub struct Mysql {
    pub flavor: Flavor,
    connector: Address,
    admin: Address,
    programs: PathBuf,
}

impl Mysql {
    pub fn from_environment(flavor: Flavor) -> Result<Self, BenchError> {
        let variable = |what| variable(&format!("TAILPOST_TEST_{}_{what}", flavor.name().to_uppercase()));
        Ok(Self {
            flavor,
            connector: Address::parse(&variable("URL")?)?,
            admin: Address::parse(&variable("ADMIN_URL")?)?,
            programs: programs(flavor.name())?,
        })
    }

    pub fn version(&self) -> Result<String, BenchError> {
        let version: Option<String> = self
            .conn("")?
            .query_first("SELECT VERSION()")
            .tried("ask for the version")?;
        Ok(version.unwrap_or_default())
    }

    fn conn(&self, database: &str) -> Result<Conn, BenchError> {
        let url = self.admin.url(database);
        let options = Opts::from_url(&url).map_err(|_| BenchError::Address { url })?;
        Conn::new(options).tried(format!("connect to {}", self.flavor.title()))
    }

    /// The connector's DSN, without TLS.
    pub fn dsn(&self) -> String {
        format!("{}?ssl-mode=disabled", self.connector.url(""))
    }

    /// Creates a database with a BLACKHOLE outbox, and starts a new binlog file.
    pub fn backlog(&self, name: &str) -> Result<Backlog<'_>, BenchError> {
        let mut server = self.conn("")?;
        server
            .query_drop(format!("CREATE DATABASE {name}"))
            .tried("make a database")?;
        let mut backlog = Backlog {
            mysql: self,
            conn: self.conn(name)?,
            name: name.to_owned(),
            gtids: String::new(),
            file: String::new(),
        };
        for statement in [OUTBOX, HUNDRED, FILL_HUNDRED, FILL, "FLUSH BINARY LOGS"] {
            backlog.execute(statement)?;
        }
        backlog.gtids = backlog.gtids()?;
        let files: Vec<mysql_async::Row> = backlog.conn.query("SHOW BINARY LOGS").tried("list binlog files")?;
        backlog.file = files.last().and_then(|file| file.get(0)).unwrap_or_default();
        Ok(backlog)
    }
}

const OUTBOX: &str = "CREATE TABLE outbox (id VARCHAR(64), aggregate_type VARCHAR(64), aggregate_id VARCHAR(64), \
                      event_type VARCHAR(64), payload JSON) ENGINE = BLACKHOLE";
const HUNDRED: &str = "CREATE TABLE hundred (n BIGINT PRIMARY KEY) ENGINE = InnoDB";
const FILL_HUNDRED: &str = "INSERT INTO hundred WITH RECURSIVE s (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM s WHERE n < 99) \
                            SELECT n FROM s";
/// Inserts at most 100 rows per statement. Each statement is a transaction.
const FILL: &str = r#"
CREATE PROCEDURE fill(first BIGINT, past BIGINT, batch BIGINT, pad INT)
BEGIN
  DECLARE behind LONGTEXT DEFAULT CONCAT(',"pad":"', REPEAT('x', pad), '"}');
  WHILE first < past DO
    IF batch = 1 THEN
      INSERT INTO outbox VALUES (first, 'Order', first * 37 % 1000, 'Placed', CONCAT('{"n":', first, behind));
    ELSE
      INSERT INTO outbox SELECT first + n, 'Order', (first + n) * 37 % 1000, 'Placed', CONCAT('{"n":', first + n, behind)
        FROM hundred WHERE n < LEAST(batch, past - first) ORDER BY n;
    END IF;
    SET first = first + batch;
  END WHILE;
END"#;

/// Events that wait in a server's binlog. Dropping this drops the database.
pub struct Backlog<'a> {
    mysql: &'a Mysql,
    conn: Conn,
    name: String,
    /// The binlog's GTIDs when the backlog was created.
    pub gtids: String,
    /// The binlog file that begins with the backlog.
    file: String,
}

impl Backlog<'_> {
    pub fn execute(&mut self, statement: &str) -> Result<(), BenchError> {
        self.conn
            .query_drop(statement)
            .tried(format!("run {:.60}", statement.trim()))
    }

    /// The result of a `SELECT count(*)`.
    pub fn count(&mut self, statement: &str) -> Result<u64, BenchError> {
        Ok(self.conn.query_first(statement).tried(statement)?.unwrap_or_default())
    }

    /// Lets the connector's user delete rows in this database.
    pub fn allow_changes(&mut self) -> Result<(), BenchError> {
        let (user, name) = (&self.mysql.connector.user, self.name.clone());
        let hosts = self
            .conn
            .query(format!("SELECT host FROM mysql.user WHERE user = '{user}'"));
        let hosts: Vec<String> = hosts.tried("ask for the connector's hosts")?;
        (hosts.iter())
            .try_for_each(|host| self.execute(&format!("GRANT UPDATE, DELETE ON {name}.* TO {user}@'{host}'")))
    }

    /// Appends these events, `batch` rows per statement.
    pub fn fill(&mut self, numbers: Range<u64>, batch: u64, pad: usize) -> Result<(), BenchError> {
        self.execute(&format!(
            "CALL fill({}, {}, {batch}, {pad})",
            numbers.start, numbers.end
        ))
    }

    /// Returns a function that commits a range of events as rows, for the latency rows.
    pub fn committer(&mut self, pad: usize) -> Result<impl FnMut(u64, u64) -> Result<(), BenchError>, BenchError> {
        let mut conn = self.mysql.conn(&self.name)?;
        let statement = format!(
            r#"INSERT INTO outbox SELECT ? + n, 'Order', (? + n) * 37 % 1000, 'Placed',
               CONCAT('{{"n":', ? + n, ',"pad":"{}"}}') FROM hundred WHERE n < ? ORDER BY n"#,
            "x".repeat(pad)
        );
        let statement = conn.prep(statement).tried("prepare an insert")?;
        Ok(move |first: u64, past: u64| {
            conn.exec_drop(&statement, (first, first, first, past - first))
                .tried("insert rows")
        })
    }

    /// The binlog's current GTIDs, in the format of the source's `start` key.
    pub fn gtids(&mut self) -> Result<String, BenchError> {
        let statement = match self.mysql.flavor {
            Flavor::Mysql => "SELECT REPLACE(@@GLOBAL.gtid_executed, '\n', '')",
            Flavor::Mariadb => "SELECT @@GLOBAL.gtid_binlog_pos",
        };
        let gtids: Option<String> = self.conn.query_first(statement).tried("ask for GTIDs")?;
        Ok(gtids.unwrap_or_default())
    }

    /// The pipeline's `source` section, which starts at the beginning of the backlog.
    pub fn source(&self) -> String {
        self.source_from(&format!("gtid: '{}'", self.gtids))
    }

    /// The pipeline's `source` section, with this content of `start`.
    pub fn source_from(&self, start: &str) -> String {
        format!(
            "{{type: mysql, config: {{id: my, dsn: '{}', start: {{{start}}}, outbox: {{tables: [{}.outbox]}}}}}}",
            self.mysql.dsn(),
            self.name
        )
    }

    /// Debezium's input, which starts at the beginning of the backlog.
    pub fn input(&self) -> Input {
        let options = json!({
            "connector.class": "io.debezium.connector.mysql.MySqlConnector",
            "database.server.id": "700700",
            "database.ssl.mode": "disabled",
            "driver.allowPublicKeyRetrieval": "true",
            "database.include.list": self.name,
            "table.include.list": format!("{}.outbox", self.name),
            "include.schema.changes": "false",
            // Reads the tables' definitions, and keeps the offset.
            "snapshot.mode": "recovery",
            "schema.history.internal": "io.debezium.storage.file.history.FileSchemaHistory",
            "schema.history.internal.file.filename": format!("history-{}", now_ms()),
            "schema.history.internal.store.only.captured.tables.ddl": "true",
        });
        Input {
            offset: Some(json!({"file": self.file, "pos": 4, "gtids": self.gtids})),
            ..Input::of_table(&self.mysql.admin, options)
        }
    }

    /// Downloads the backlog's binlog file without decoding it, and deletes the copy.
    pub fn binlog(&self, bench: &Bench, name: &str) -> Result<Usage, BenchError> {
        let Mysql {
            flavor,
            connector,
            programs,
            ..
        } = self.mysql;
        let folder = bench.folder.path().join(name);
        std::fs::create_dir(&folder).tried("make a directory for a binlog file")?;
        let (program, options): (_, &[_]) = match flavor {
            Flavor::Mysql => ("mysqlbinlog", &["--ssl-mode=DISABLED", "--get-server-public-key"]),
            Flavor::Mariadb => ("mariadb-binlog", &["--skip-ssl"]),
        };
        let mut command = Command::new(programs.join(program));
        command
            .arg("--no-defaults")
            .args(["--read-from-remote-server", "--raw"])
            .args(options);
        command.args([
            "--host",
            &connector.host,
            "--port",
            &connector.port,
            "--user",
            &connector.user,
        ]);
        command
            .arg(format!("--result-file={}/", folder.display()))
            .arg(&self.file);
        command.env("MYSQL_PWD", &connector.password);
        let usage = run(&mut command, &bench.log(name))?;
        std::fs::remove_dir_all(&folder).tried("remove a binlog file")?;
        Ok(usage)
    }
}

impl Drop for Backlog<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.execute(&format!("DROP DATABASE {}", self.name)) {
            eprintln!("database {} stays behind: {error}", self.name);
        }
    }
}
