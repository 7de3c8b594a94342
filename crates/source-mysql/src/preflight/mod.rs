//! The checks that `tailpost check` runs on a MySQL or MariaDB server.

mod retention;
mod tables;

use std::sync::Arc;

use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config as config;
use tailpost_config::{MysqlHost, MysqlStart};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{ACCOUNT, Failure, diagnosis};
use tailpost_core::row::NameCase;
use tailpost_source::contract::SetupRequest;
use tailpost_source::start::ReaderProfile;

use super::connection::endpoint::MysqlEndpoint;
use super::connection::managed;
use super::connection::server::{Flavor, LogGtids, MysqlServerInfo, ServerVariables};
use super::error::MysqlError;
use super::monitor::coverage::build_grant_select_sql;
use super::monitor::lock::PipelineLock;
use super::start::session::{BinlogServer, is_full_row_image, register_as_replica};
use super::stream::semi_sync::SemiSyncWaitPoint;

/// The server's error codes.
const DATABASE_DENIED: u16 = 1044;
const PRIVILEGE_MISSING: u16 = 1227;

/// Runs all checks without changing anything on the server.
pub(crate) async fn check_mysql_setup(
    config: &Arc<config::MysqlSourceConfig>,
    request: SetupRequest<'_, BinlogServer>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(error) = Box::pin(connect_and_run_setup_checks(config, request, &mut findings)).await {
        let subject = match (&error, config.dsn.hosts.as_slice()) {
            (MysqlError::Client(MysqlClientError::TlsSetup(_)), _) => "TLS".to_owned(),
            (_, [host]) => host.to_string(),
            _ => "servers".to_owned(),
        };
        let mut finding = Finding::bad(subject, error.diagnosis());
        if let MysqlError::Client(MysqlClientError::Server { source, .. }) = &error
            && matches!(source.code, DATABASE_DENIED | PRIVILEGE_MISSING)
        {
            finding.diagnosis = finding
                .diagnosis
                .without_remedies()
                .with_remedy(remedy_listing_all_grants(config, source.code));
        }
        findings.push(finding);
    }
    findings
}

/// A missing privilege has ended the checks, so this remedy also has the privileges that later checks would ask for.
fn remedy_listing_all_grants(config: &config::MysqlSourceConfig, code: u16) -> String {
    let patterns = || config.outbox.iter().chain(&config.tables);
    if code == DATABASE_DENIED
        && let Some(database) = config.dsn.database.as_deref()
        && !patterns().any(|pattern| pattern.matches_schema(NameCase::Insensitive, database))
    {
        return format!(
            "correct the database's name in `tables` or in the DSN: the pipeline selects no table of `{database}`"
        );
    }
    let mut grants = vec![format!(
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {ACCOUNT}"
    )];
    grants.extend(patterns().map(|pattern| build_grant_select_sql(pattern, &config.dsn)));
    grants.dedup();
    let first = match code {
        DATABASE_DENIED => "check the database's name in the DSN",
        _ => "if a role of the user has the privileges, activate it with SET DEFAULT ROLE",
    };
    format!("{first}. Otherwise run {}", grants.join("; "))
}

async fn connect_and_run_setup_checks(
    config: &Arc<config::MysqlSourceConfig>,
    request: SetupRequest<'_, BinlogServer>,
    findings: &mut Vec<Finding>,
) -> Result<(), MysqlError> {
    let (endpoint, mut client) =
        MysqlEndpoint::connect_to_first_usable(&config.dsn, config.galera_node.as_deref()).await?;
    let encrypted = match (client.is_tls(), endpoint.host()) {
        (true, _) => "over TLS",
        (false, MysqlHost::Socket(_)) => "over a socket file",
        (false, MysqlHost::Tcp { .. }) => "not encrypted",
    };
    let facts = MysqlServerInfo::query(&mut client).await?;
    findings.push(Finding::good(
        format!("{} {}", facts.flavor.name(), endpoint.host()),
        format!("version {}, {encrypted}", client.version()),
    ));
    findings.extend(facts.variables.hosting().managed_service_finding());
    check_failover_servers(config, &endpoint, findings).await?;
    check_replication_privilege(config, &endpoint, findings).await;
    if let Err(error) = PipelineLock::check_named_locks_allowed(&mut client).await {
        findings.push(Finding::bad("lock", error.diagnosis()));
    }
    findings.extend(check_server_id_conflict(&mut client, config, request.reader, facts.flavor).await);
    check_binlog_format(config, &facts, findings);
    findings.extend(check_rows_event_fragment_size(&facts.variables));
    check_gtids_and_server_id(config, &facts, findings);
    findings.extend(retention::check_binlog_retention(&mut client, &facts.variables).await?);
    check_crash_durability_settings(&facts, findings);
    if let Some(check_start) = request.check_start {
        let server = BinlogServer::new(config, request.reader, endpoint.clone(), endpoint.connect().await?);
        findings.extend(check_start(server).await);
        findings.extend(request.loss_risk.filter(|_| config.start == MysqlStart::Latest));
    }
    let first_start = request.first_start;
    tables::check_table_selection(&mut client, config, &facts, first_start.is_some(), findings).await?;
    if let Some(first_start) = first_start.filter(|_| !facts.variables.logs_column_names()) {
        findings.extend(
            Box::pin(tables::check_rows_with_unknown_columns(
                &endpoint,
                config,
                &facts,
                first_start,
            ))
            .await?,
        );
    }
    Ok(())
}

/// Checks the DSN's other servers, to which the pipeline may have to fail over.
async fn check_failover_servers(
    config: &config::MysqlSourceConfig,
    endpoint: &MysqlEndpoint,
    findings: &mut Vec<Finding>,
) -> Result<(), MysqlError> {
    for other in MysqlEndpoint::all_from_dsn(&config.dsn)? {
        if other.host() == endpoint.host() || config.galera_node.is_some() {
            continue;
        }
        let asked = async {
            let mut client = other.connect().await?;
            let writes = ServerVariables::query(&mut client).await?.accepts_writes();
            Ok::<_, MysqlError>((writes, MysqlServerInfo::query(&mut client).await?))
        };
        let subject = format!("failover server {}", other.host());
        findings.push(match asked.await {
            Err(error) => Finding::warning(subject, error.diagnosis()),
            Ok((true, facts)) => Finding::warning(
                subject,
                format!(
                    "this server also accepts writes, so the order of the servers in the DSN decides which server \
                     tailpost reads; on the server that is the replica, {}",
                    managed::remedy_for_global_variable(facts.variables.hosting(), "read_only", "ON")
                ),
            ),
            Ok((false, facts)) if facts.gtids == LogGtids::Off => Finding::warning(
                subject,
                diagnosis!("the pipeline cannot fail over to this server without gtid_mode = ON")
                    .with_remedy("set gtid_mode = ON on all servers"),
            ),
            Ok((false, facts)) if !facts.variables.logs_replicated_changes() => Finding::warning(
                subject,
                diagnosis!(
                    "log_replica_updates (log_slave_updates) is off, so this server's binlog lacks the changes that \
                     it replicates"
                )
                .with_remedy(managed::remedy_for_change_needing_restart(
                    facts.variables.hosting(),
                    "turn that setting on",
                )),
            ),
            Ok((false, _)) => Finding::good(
                subject,
                "the pipeline can fail over to this replica once it accepts writes",
            ),
        });
    }
    Ok(())
}

/// Tests the user's replication privilege by registering as a replica.
async fn check_replication_privilege(
    config: &config::MysqlSourceConfig,
    endpoint: &MysqlEndpoint,
    findings: &mut Vec<Finding>,
) {
    let tried = async {
        let mut client = endpoint.connect().await?;
        // Register with a different `server_id`, so that a running pipeline stays in the server's list of replicas.
        register_as_replica(&mut client, config.server_id ^ 0x2000_0000).await
    };
    findings.push(match tried.await {
        Ok(()) => Finding::good("replication", format!("allowed, as server_id {}", config.server_id)),
        Err(error) => Finding::bad("replication", error.diagnosis()),
    });
}

/// Warns if another replica uses the pipeline's `server_id`. The server disconnects one of two replicas with the same
/// id.
async fn check_server_id_conflict(
    client: &mut MysqlClient,
    config: &config::MysqlSourceConfig,
    reader: &ReaderProfile,
    flavor: Flavor,
) -> Option<Finding> {
    // MySQL before 8.0.22 knows only SHOW SLAVE HOSTS. MariaDB requires REPLICATION MASTER ADMIN for it, which tailpost
    // does not otherwise need. Without that privilege, this check is silently skipped.
    let statements: &[&str] = match flavor {
        Flavor::Mysql => &["SHOW REPLICAS", "SHOW SLAVE HOSTS"],
        Flavor::Mariadb => &["SHOW SLAVE HOSTS"],
    };
    let mut replicas = None;
    for statement in statements {
        replicas = client.query("list the replicas", statement).await.ok();
        if replicas.is_some() {
            break;
        }
    }
    let wanted = config.server_id.to_string();
    let cell = |row: &[Option<String>], column: usize| row.get(column).cloned().flatten().unwrap_or_default();
    let found = replicas?.into_iter().find(|row| cell(row, 0) == wanted)?;
    if !matches!(PipelineLock::for_pipeline(reader).query_holder(client).await, Ok(None)) {
        // The pipeline is running, so the replica with this id is the pipeline itself.
        return None;
    }
    Some(Finding::warning(
        "server_id",
        diagnosis!(
            "{wanted} is also the server_id of a connected replica (which reports the host `{}`), and the server \
             disconnects one of two replicas with the same id; expected a unique id",
            cell(&found, 1)
        )
        .with_remedy(
            "set another `server_id` in spec.source.config. If this pipeline has just stopped, it is its own \
             connection: check again in a minute",
        ),
    ))
}

fn check_binlog_format(config: &config::MysqlSourceConfig, facts: &MysqlServerInfo, findings: &mut Vec<Finding>) {
    let hosting = facts.variables.hosting();
    let set = |name, value| managed::remedy_for_global_variable(hosting, name, value);
    let setting = |name: &str| facts.variables.get(name).unwrap_or_default();
    findings.push(match setting("binlog_format") {
        "ROW" | "" => Finding::good("binlog_format", "ROW"),
        found => Finding::bad(
            "binlog_format",
            MysqlError::BinlogFormat {
                found: found.to_owned(),
                hosting,
            }
            .diagnosis(),
        ),
    });
    findings.push(match setting("binlog_row_image") {
        "" => Finding::good("binlog_row_image", "FULL"),
        found if is_full_row_image(found) => Finding::good("binlog_row_image", found),
        found if config.outbox.is_empty() => Finding::warning(
            "binlog_row_image",
            diagnosis!(
                "{found}: the records lack the columns that an INSERT leaves at their default, and the columns that \
                 an UPDATE does not change"
            )
            .with_remedy(set("binlog_row_image", "'FULL'")),
        ),
        found => Finding::bad(
            "binlog_row_image",
            MysqlError::RowImage {
                found: found.to_owned(),
                hosting,
            }
            .diagnosis(),
        ),
    });
    findings.push(match setting("binlog_row_metadata") {
        "FULL" => Finding::good("binlog_row_metadata", "FULL"),
        found => Finding::warning(
            "binlog_row_metadata",
            format!(
                "{found}: the binlog does not name columns, so tailpost derives the names from the DDL statements in \
                 the binlog; if an ALTER TABLE is missing from the binlog, rows before or after it can become \
                 invalid events; {}",
                set("binlog_row_metadata", "'FULL'")
            ),
        ),
    });
    if setting("binlog_row_value_options").contains("PARTIAL_JSON") {
        let text = diagnosis!(
            "PARTIAL_JSON: an UPDATE that changes a part of a JSON document in a captured table (JSON_SET, \
             JSON_REPLACE, JSON_REMOVE) halts the pipeline"
        )
        .with_remedy(set("binlog_row_value_options", "''"));
        findings.push(if config.tables.is_empty() {
            Finding::warning("binlog_row_value_options", text)
        } else {
            Finding::bad("binlog_row_value_options", text)
        });
    }
    if facts.variables.is_on("log_bin_compress") {
        findings.push(Finding::good("log_bin_compress", "ON: tailpost decompresses the rows"));
    }
    if facts.variables.is_on("binlog_transaction_compression") {
        findings.push(Finding::good(
            "binlog_transaction_compression",
            "ON: tailpost holds each compressed transaction in memory",
        ));
    }
}

/// Warns if `binlog_row_event_fragment_threshold` is below its default, which equals the largest packet size. MariaDB
/// 12.3 splits larger rows events into fragments.
fn check_rows_event_fragment_size(variables: &ServerVariables) -> Option<Finding> {
    const SETTING: &str = "binlog_row_event_fragment_threshold";
    const DEFAULT: u64 = 1 << 30;
    let bytes = variables
        .get(SETTING)?
        .parse::<u64>()
        .ok()
        .filter(|bytes| *bytes < DEFAULT)?;
    let remedy = managed::remedy_for_global_variable(variables.hosting(), SETTING, &DEFAULT.to_string());
    let text = diagnosis!(
        "{bytes}: the server splits rows above this size into fragments, and a fragment from any table halts the \
         pipeline"
    )
    .with_remedy(remedy);
    Some(Finding::warning(SETTING, text))
}

fn check_gtids_and_server_id(config: &config::MysqlSourceConfig, facts: &MysqlServerInfo, findings: &mut Vec<Finding>) {
    findings.push(match (&facts.gtids, facts.variables.get("gtid_mode")) {
        (LogGtids::Mysql { .. }, _) => Finding::good("gtid_mode", "ON"),
        (LogGtids::Mariadb { newest, .. }, _) => Finding::good("GTIDs", format!("the newest is {newest}")),
        (LogGtids::Off, mode) => Finding::warning(
            "gtid_mode",
            diagnosis!(
                "{}: positions are offsets in this server's binlog files, so the pipeline cannot fail over to another \
                 server, and cannot start beyond 4 GiB in a file",
                mode.unwrap_or("OFF")
            )
            .with_remedy("set gtid_mode = ON"),
        ),
    });
    if facts.identity.id == config.server_id {
        findings.push(Finding::bad(
            "server_id",
            diagnosis!("{} is the database server's own id", config.server_id)
                .with_remedy("set another `server_id` in spec.source.config"),
        ));
    }
}

/// Checks the settings that decide whether a crash of the server's machine can lose transactions that were already
/// published.
fn check_crash_durability_settings(facts: &MysqlServerInfo, findings: &mut Vec<Finding>) {
    const SEMI_SYNC: &str = "semi-synchronous replication";
    findings.extend(SemiSyncWaitPoint::from_variables(&facts.variables).map(|wait_point| {
        if wait_point == SemiSyncWaitPoint::AfterSync && facts.gtids != LogGtids::Off {
            Finding::good(
                SEMI_SYNC,
                "tailpost publishes an event only after its transaction is committed",
            )
        } else {
            Finding::warning(
                SEMI_SYNC,
                diagnosis!(
                    "the server does not show which transactions wait for a replica, so an event can be published \
                     just before a replica has its transaction"
                )
                .with_remedy("use the wait point AFTER_SYNC, and on MySQL set gtid_mode = ON"),
            )
        }
    }));
    findings.push(match facts.variables.get("sync_binlog") {
        Some("1") => Finding::good("sync_binlog", "1"),
        found => Finding::warning(
            "sync_binlog",
            diagnosis!(
                "{}: if the server's machine crashes, the binlog can lose transactions whose events were published, \
                 and new transactions can reuse their GTIDs",
                found.unwrap_or("unknown")
            )
            .with_remedy("set sync_binlog = 1"),
        ),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lowered_row_event_fragment_threshold_gives_a_warning() {
        let at = |bytes| {
            check_rows_event_fragment_size(&ServerVariables::from_pairs(&[(
                "binlog_row_event_fragment_threshold",
                bytes,
            )]))
        };
        assert!(
            at("1024")
                .unwrap()
                .to_string()
                .contains("binlog_row_event_fragment_threshold = 1073741824")
        );
        assert_eq!(
            (
                at("1073741824"),
                check_rows_event_fragment_size(&ServerVariables::from_pairs(&[]))
            ),
            (None, None)
        );
    }
}
