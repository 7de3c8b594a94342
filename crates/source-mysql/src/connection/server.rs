//! Queries the server's version, settings and binlog state.

use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;

use tailpost_clients::hosting::DatabaseHosting;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_clients::mysql::{MysqlClientError, accepts_writes, strip_mariadb_prefix};
use tailpost_config::NamePattern;
use tailpost_core::position::{BinlogCoordinates, ServerIdentity};
use tailpost_core::row::NameCase;
use tailpost_gtid::{GtidSet, MariadbGtid, MariadbGtids};

use super::managed;
use crate::error::MysqlError;

/// Whether the server is MySQL or MariaDB. They differ in GTIDs and in some binlog events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flavor {
    Mysql,
    Mariadb,
}

impl Flavor {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mysql => "MySQL",
            Self::Mariadb => "MariaDB",
        }
    }
}

/// The identity, settings and binlog state of a supported server.
#[derive(Debug, Clone)]
pub(crate) struct MysqlServerInfo {
    pub(crate) flavor: Flavor,
    pub(crate) identity: ServerIdentity,
    pub(crate) variables: ServerVariables,
    pub(crate) gtids: LogGtids,
    /// The binlog's files with the positions of their ends, oldest first; never empty.
    pub(crate) files: Vec<BinlogCoordinates>,
}

/// The range of GTIDs that the server's binlog covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LogGtids {
    Mysql {
        executed: GtidSet,
        purged: GtidSet,
    },
    Mariadb {
        /// The GTID position at the start of the oldest binlog file.
        oldest: MariadbGtids,
        /// The GTID position at the end of the binlog.
        newest: MariadbGtids,
        /// The last GTID for each pair of domain and server (`gtid_binlog_state`). Several servers can write to one
        /// domain.
        state: Vec<MariadbGtid>,
        /// The last replicated GTID of each domain (`gtid_slave_pos`). The binlog may not contain these: the server may
        /// have started as a copy of its primary, or may not log replicated changes.
        replicated: MariadbGtids,
    },
    /// MySQL without `gtid_mode = ON`, so a reader cannot start from a GTID set.
    Off,
}

impl MysqlServerInfo {
    /// Queries all facts that are needed to decide where to start reading.
    ///
    /// # Errors
    /// Fails if a query fails, or if the server is too old or writes no binlog.
    pub(crate) async fn query(client: &mut MysqlClient) -> Result<Self, MysqlError> {
        let flavor = flavor_from_version(client.version())?;
        let variables = ServerVariables::query(client).await?;
        // An Aurora reader instance has no binlog. The cluster's address briefly points to a reader after a failover.
        if variables.is_on("innodb_read_only") {
            return Err(MysqlError::ReadOnly);
        }
        variables.require_file_based_binlog()?;
        let files = query_binlog_files(client).await?;
        let Some(oldest) = files.first() else {
            return Err(MysqlError::BinlogOff {
                hosting: variables.hosting(),
            });
        };
        let identity = ServerIdentity {
            uuid: variables.get("server_uuid").map(Arc::from),
            id: variables.parse_variable("server_id", "a number")?,
        };
        let gtids = match flavor {
            Flavor::Mysql if variables.get("gtid_mode") == Some("ON") => {
                let rows = client
                    .query(
                        "read the server's GTIDs",
                        "SELECT @@GLOBAL.gtid_executed, @@GLOBAL.gtid_purged",
                    )
                    .await?;
                LogGtids::Mysql {
                    executed: parse_first_row_cell(&rows, 0, "gtid_executed", "a GTID set")?,
                    purged: parse_first_row_cell(&rows, 1, "gtid_purged", "a GTID set")?,
                }
            }
            Flavor::Mysql => LogGtids::Off,
            Flavor::Mariadb => {
                let statement = format!(
                    "SELECT BINLOG_GTID_POS({}, {}), @@GLOBAL.gtid_binlog_pos, @@GLOBAL.gtid_binlog_state, \
                     @@GLOBAL.gtid_slave_pos",
                    quote_literal(&oldest.file),
                    BinlogCoordinates::FILE_START
                );
                let rows = client.query("read the server's GTIDs", &statement).await?;
                LogGtids::Mariadb {
                    oldest: parse_first_row_cell(&rows, 0, "BINLOG_GTID_POS", "GTIDs")?,
                    newest: parse_first_row_cell(&rows, 1, "gtid_binlog_pos", "GTIDs")?,
                    state: parse_first_row_cell::<GtidState>(&rows, 2, "gtid_binlog_state", "GTIDs")?.0,
                    replicated: parse_first_row_cell(&rows, 3, "gtid_slave_pos", "GTIDs")?,
                }
            }
        };
        Ok(Self {
            flavor,
            identity,
            variables,
            gtids,
            files,
        })
    }

    /// The position at the start of the oldest binlog file.
    pub(crate) fn binlog_start(&self) -> BinlogCoordinates {
        BinlogCoordinates {
            file: self
                .files
                .first()
                .map_or_else(|| Arc::from(""), |file| Arc::clone(&file.file)),
            pos: BinlogCoordinates::FILE_START,
        }
    }

    /// The position at the end of the newest binlog file.
    pub(crate) fn binlog_end(&self) -> BinlogCoordinates {
        self.files.last().cloned().unwrap_or_else(|| self.binlog_start())
    }
}

/// The header of a file under MySQL's `binlog_encryption`. The file's size includes it, and positions do not.
const ENCRYPTION_HEADER_BYTES: u64 = 512;

/// The binlog's files, oldest first, each with the position of its end.
pub(crate) async fn query_binlog_files(client: &mut MysqlClient) -> Result<Vec<BinlogCoordinates>, MysqlError> {
    let rows = client.query("list the binlog files", "SHOW BINARY LOGS").await?;
    let file = |row: &[Option<String>]| {
        let [Some(file), Some(size), encrypted @ ..] = row else {
            return None;
        };
        let header = match encrypted {
            [Some(encrypted), ..] if encrypted == "Yes" => ENCRYPTION_HEADER_BYTES,
            _ => 0,
        };
        Some(BinlogCoordinates {
            file: Arc::from(file.as_str()),
            pos: size.parse::<u64>().ok()?.saturating_sub(header),
        })
    };
    rows.iter()
        .map(|row| {
            file(row).ok_or_else(|| MysqlError::Answer {
                what: "SHOW BINARY LOGS",
                found: format!("{row:?}"),
                expected: "a file name and a size",
            })
        })
        .collect()
}

/// Whether the server has prepared or committed an XA transaction since it was started.
pub(crate) async fn has_run_xa_transactions(client: &mut MysqlClient) -> Result<bool, MysqlError> {
    let counters = ServerVariables::from_show_statement(client, "SHOW GLOBAL STATUS LIKE 'Com_xa_%'").await?;
    Ok(["com_xa_prepare", "com_xa_commit"]
        .iter()
        .any(|name| counters.get(name) != Some("0")))
}

/// Returns MariaDB's GTID position at a file offset, or `None` if the binlog has no such offset.
pub(crate) async fn query_gtids_at(
    client: &mut MysqlClient,
    place: &BinlogCoordinates,
) -> Result<Option<MariadbGtids>, MysqlError> {
    let statement = format!("SELECT BINLOG_GTID_POS({}, {})", quote_literal(&place.file), place.pos);
    let rows = client.query("read the GTIDs at a binlog position", &statement).await?;
    match rows.first().and_then(|row| row.first()) {
        Some(Some(_)) => parse_first_row_cell(&rows, 0, "BINLOG_GTID_POS", "GTIDs").map(Some),
        _ => Ok(None),
    }
}

/// The error code ER_ERROR_WHEN_EXECUTING_COMMAND, which SHOW BINLOG EVENTS returns for a bad offset.
const WRONG_OFFSET: u16 = 1220;

/// Fails if no event starts at this offset in MySQL's binlog. The server would otherwise report that only after the
/// stream has started.
pub(crate) async fn require_event_start_at_offset(
    client: &mut MysqlClient,
    place: BinlogCoordinates,
) -> Result<(), MysqlError> {
    let statement = format!(
        "SHOW BINLOG EVENTS IN {} FROM {} LIMIT 1",
        quote_literal(&place.file),
        place.pos
    );
    match client
        .query("check whether an event starts at a binlog position", &statement)
        .await
    {
        Err(MysqlClientError::Server { source, .. }) if source.code == WRONG_OFFSET => Err(MysqlError::StartInside {
            place,
            code: source.code,
            message: source.message,
        }),
        other => Ok(other.map(drop)?),
    }
}

/// The server's settings as text. A setting that the server does not know is absent.
#[derive(Debug, Clone)]
pub(crate) struct ServerVariables(HashMap<String, String>);

impl From<HashMap<String, String>> for ServerVariables {
    fn from(variables: HashMap<String, String>) -> Self {
        Self(variables)
    }
}

const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'server_id', 'server_uuid', \
     'gtid_mode', 'binlog_format', 'binlog_row_image', 'binlog_row_metadata', 'binlog_row_value_options', \
     'binlog_expire_logs_seconds', 'expire_logs_days', 'sync_binlog', 'log_bin_compress', \
     'binlog_transaction_compression', 'lower_case_table_names', 'log_replica_updates', 'log_slave_updates', \
     'read_only', 'innodb_read_only', 'wsrep_on', 'wsrep_provider', 'wsrep_node_name', 'group_replication_group_name', \
     'binlog_expire_logs_auto_purge', 'max_binlog_total_size', 'binlog_space_limit', 'slave_connections_needed_for_purge', \
     'gtid_slave_pos', 'secure_timestamp', 'innodb_native_foreign_keys', 'version', 'basedir', 'aurora_version', \
     'cloudsql_iam_authentication', 'aad_auth_only', 'binlog_storage_engine', \
     'binlog_row_event_fragment_threshold') OR Variable_name LIKE 'replicate%' \
     OR Variable_name LIKE 'rpl_semi_sync%'";

impl ServerVariables {
    pub(crate) async fn query(client: &mut MysqlClient) -> Result<Self, MysqlError> {
        Self::from_show_statement(client, VARIABLES).await
    }

    /// Runs a SHOW VARIABLES or SHOW STATUS statement and collects its names and values.
    pub(crate) async fn from_show_statement(client: &mut MysqlClient, statement: &str) -> Result<Self, MysqlError> {
        let rows = client.query("read the server's settings", statement).await?;
        let pairs = rows.into_iter().filter_map(|row| {
            let mut cells = row.into_iter();
            Some((cells.next()??.to_ascii_lowercase(), cells.next()??))
        });
        Ok(Self(pairs.collect()))
    }

    #[cfg(test)]
    pub(crate) fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        Self(
            pairs
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
        )
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.get(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("ON") || value == "1")
    }

    /// Checks that the server writes a binlog of the kind that this source reads.
    pub(crate) fn require_file_based_binlog(&self) -> Result<(), MysqlError> {
        let hosting = self.hosting();
        if !self.is_on("log_bin") {
            return Err(MysqlError::BinlogOff { hosting });
        }
        // A binlog kept by a storage engine (MariaDB 12.3) has no file positions, and the server refuses
        // BINLOG_GTID_POS().
        match self.get("binlog_storage_engine") {
            None | Some("") => Ok(()),
            Some(engine) => Err(MysqlError::BinlogInEngine {
                found: engine.to_owned(),
                hosting,
            }),
        }
    }

    pub(crate) fn hosting(&self) -> DatabaseHosting {
        managed::detect_hosting(self)
    }

    pub(crate) fn name_case(&self) -> NameCase {
        match self.get("lower_case_table_names") {
            None | Some("0") => NameCase::Sensitive,
            Some(_) => NameCase::Insensitive,
        }
    }

    /// Whether the binlog has the changes that the server gets from other servers.
    pub(crate) fn logs_replicated_changes(&self) -> bool {
        self.is_on("log_replica_updates") || self.is_on("log_slave_updates")
    }

    pub(crate) fn logs_column_names(&self) -> bool {
        self.get("binlog_row_metadata") == Some("FULL")
    }

    /// Whether the server accepts writes. MariaDB 12 has several read-only values for `read_only`, and an Aurora reader
    /// sets only `innodb_read_only`.
    pub(crate) fn accepts_writes(&self) -> bool {
        accepts_writes(|name| self.get(name))
    }

    /// The node's name, if the server is part of a Galera cluster. Percona XtraDB Cluster has no global `wsrep_on`.
    pub(crate) fn galera_node(&self) -> Option<&str> {
        let has_provider = self
            .get("wsrep_provider")
            .is_some_and(|provider| !matches!(provider, "" | "none"));
        (has_provider && self.get("wsrep_on") != Some("OFF")).then(|| self.get("wsrep_node_name").unwrap_or_default())
    }

    pub(crate) fn is_in_replication_group(&self) -> bool {
        self.get("group_replication_group_name")
            .is_some_and(|name| !name.is_empty())
    }

    pub(crate) fn parse_variable<T: FromStr>(
        &self,
        name: &'static str,
        expected: &'static str,
    ) -> Result<T, MysqlError> {
        let found = self.get(name).unwrap_or_default();
        found.parse().map_err(|_| MysqlError::Answer {
            what: name,
            found: found.to_owned(),
            expected,
        })
    }
}

/// Tells MySQL from MariaDB by the version string. Fails for versions older than MySQL 8.0 or MariaDB 10.6.
pub(crate) fn flavor_from_version(version: &str) -> Result<Flavor, MysqlError> {
    let mariadb = version.contains("MariaDB");
    let text = strip_mariadb_prefix(version);
    let mut numbers = text
        .split(|character: char| !character.is_ascii_digit())
        .map(|number| number.parse::<u32>().unwrap_or(0));
    let found = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let (flavor, oldest) = if mariadb {
        (Flavor::Mariadb, (10, 6))
    } else {
        (Flavor::Mysql, (8, 0))
    };
    if found < oldest {
        return Err(MysqlError::Version {
            found: format!("{} {version}", flavor.name()),
        });
    }
    Ok(flavor)
}

/// A list of MariaDB GTIDs with one entry for each pair of domain and server.
struct GtidState(Vec<MariadbGtid>);

impl FromStr for GtidState {
    type Err = <MariadbGtid as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let gtids = text.split(',').map(str::trim).filter(|gtid| !gtid.is_empty());
        gtids.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

pub(crate) fn parse_first_row_cell<T>(
    rows: &[Vec<Option<String>>],
    column: usize,
    what: &'static str,
    expected: &'static str,
) -> Result<T, MysqlError>
where
    T: FromStr,
{
    let text = rows.first().and_then(|row| row.get(column)).and_then(Option::as_deref);
    let value = text.and_then(|text| text.parse().ok());
    value.ok_or_else(|| MysqlError::Answer {
        what,
        found: text.unwrap_or("NULL").to_owned(),
        expected,
    })
}

/// Builds the SQL condition that selects the rows of `information_schema.TABLES` whose names may match one of the
/// patterns, ignoring case.
pub(crate) fn table_patterns_to_sql_condition<'a>(patterns: impl IntoIterator<Item = &'a NamePattern>) -> String {
    let conditions = patterns
        .into_iter()
        .map(NamePattern::to_sql_like_patterns)
        .map(|(schema, name)| {
            let schema = quote_literal(&schema.to_lowercase());
            let name = quote_literal(&name.to_lowercase());
            format!("LOWER(TABLE_SCHEMA) LIKE {schema} AND LOWER(TABLE_NAME) LIKE {name}")
        });
    conditions.collect::<Vec<_>>().join(" OR ")
}

/// Quotes text as an SQL string literal that works however `sql_mode` treats backslashes.
pub(crate) fn quote_literal(text: &str) -> String {
    if text.contains('\\') {
        let digits = hex::encode_upper(text);
        return format!("CONVERT(X'{digits}' USING utf8mb4)");
    }
    format!("'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {

    use tailpost_core::report::Failure;

    use super::*;

    #[test]
    fn the_version_gives_the_flavor_and_unsupported_versions_are_refused() {
        for (version, expected) in [
            ("8.0.36", Flavor::Mysql),
            ("9.7.4-2", Flavor::Mysql),
            ("8.4.3-log", Flavor::Mysql),
            ("10.11.18-MariaDB-0+deb12u1-log", Flavor::Mariadb),
            ("5.5.5-10.6.12-MariaDB", Flavor::Mariadb),
            ("11.8.9-MariaDB", Flavor::Mariadb),
        ] {
            assert_eq!(flavor_from_version(version).unwrap(), expected, "{version}");
        }
        for version in ["5.7.44-log", "5.5.5-10.5.2-MariaDB", "", "MariaDB"] {
            let error = flavor_from_version(version).unwrap_err().diagnosis().line();
            assert!(error.contains(version) && error.contains("expected"), "{error}");
        }
    }

    #[test]
    fn a_binlog_stored_in_innodb_is_refused_with_an_error_that_names_the_setting() {
        let with = |engine| {
            ServerVariables::from_pairs(&[("log_bin", "ON"), ("binlog_storage_engine", engine)])
                .require_file_based_binlog()
        };
        let error = with("innodb").unwrap_err().diagnosis().line();
        assert!(
            error.contains("`innodb`") && error.contains("unset binlog_storage_engine"),
            "{error}"
        );
        assert!(with("").is_ok() && VARIABLES.contains("'binlog_storage_engine'"));
    }

    #[test]
    fn quote_doubles_apostrophes_and_hex_encodes_text_with_a_backslash() {
        assert_eq!(quote_literal("it's"), "'it''s'");
        assert_eq!(quote_literal("a\\'"), "CONVERT(X'615C27' USING utf8mb4)");
    }
}
