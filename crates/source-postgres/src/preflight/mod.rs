//! The checks that `tailpost check` runs on a PostgreSQL server.

pub(crate) mod capacity;
mod failover;
mod slot;

use std::sync::Arc;

use rustls::ClientConfig;
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::tls;
use tailpost_config as config;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, RecoveryAction, diagnosis};
use tailpost_source::contract::SetupRequest;
use tailpost_source::table_coverage::StoppedReplica;

use super::connection::client::ReplicationClient;
use super::connection::control::{ControlConnection, check_target_session_attrs};
use super::connection::server_choice::{ConnectedServer, identify_system};
use super::connection::{managed, pooler};
use super::error::PostgresError;
use super::monitor::{replay_slot, standby};
use super::start::session::WalServer;
use super::start::wal_level;
use super::stream::synchronous;
use super::{OLDEST_VERSION, publication};

/// Checks the servers, the publication and the slot, without changing them.
pub(crate) async fn check_postgres_setup(
    config: &Arc<config::PostgresSourceConfig>,
    request: SetupRequest<'_, WalServer>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let tls = match tls::client_config(&config.dsn.ssl, tls::LIBPQ) {
        Ok(tls) => tls,
        Err(error) => return vec![Finding::bad("TLS", error.diagnosis())],
    };
    let endpoints = PostgresEndpoint::list_from_dsn(&config.dsn);
    let several = endpoints.len() > 1;
    for endpoint in endpoints {
        match Box::pin(check_server(config, &endpoint, several, &request, &tls, &mut findings)).await {
            Ok(()) => {}
            // With several servers in the DSN, one that is down or is not the primary is only a warning.
            Err(error) if several && error.recovery_action() == RecoveryAction::Retry => {
                findings.push(Finding::warning(
                    format!("PostgreSQL {}", endpoint.address()),
                    error.diagnosis(),
                ));
            }
            Err(error) => findings.push(Finding::bad(
                format!("PostgreSQL {}", endpoint.address()),
                error.diagnosis(),
            )),
        }
    }
    findings
}

async fn check_server(
    config: &Arc<config::PostgresSourceConfig>,
    endpoint: &PostgresEndpoint,
    several: bool,
    request: &SetupRequest<'_, WalServer>,
    tls: &Arc<ClientConfig>,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    let control = ControlConnection::connect(&config.dsn, endpoint, tls).await?;
    let in_recovery = control.is_in_recovery().await?;
    // With several servers, a standby is checked for a future promotion even if `target_session_attrs` excludes it.
    if !(several && in_recovery) {
        check_target_session_attrs(config.dsn.config.get_target_session_attrs(), in_recovery)?;
    }
    let version = control.query_setting("server_version").await?;
    let subject = format!("PostgreSQL {}", endpoint.address());
    if control.version() < OLDEST_VERSION {
        return Err(PostgresError::Version { found: version });
    }
    if several && in_recovery {
        findings.push(Finding::good(subject, format!("version {version}, a standby")));
        return failover::check_standby_slot_copy(&control, config, findings).await;
    }
    findings.push(Finding::good(subject, format!("version {version}")));
    let stopped = standby::query_stopped_standby(&control, &endpoint.address()).await?;
    findings.extend(stopped.map(StoppedReplica::into_finding));
    let slot = control.query_slot(&config.slot).await?;
    check_server_settings(&control, in_recovery, findings).await?;
    let replication = match ReplicationClient::connect(&config.dsn, endpoint, tls).await {
        Ok(client) => {
            let way = if client.is_tls() { "over TLS" } else { "not encrypted" };
            findings.push(Finding::good("replication", format!("allowed, {way}")));
            Some(client)
        }
        Err(error) => {
            let error = managed::add_hosting_remedy(&control, error).await;
            findings.push(Finding::bad("replication", error.diagnosis()));
            None
        }
    };
    if control.is_behind_pooler() {
        findings.push(
            match pooler::check_session_not_shared(&control, &config.dsn, endpoint, tls).await {
                Ok(()) => Finding::good(
                    "pooler",
                    "each connection through the pooler keeps its own server session",
                ),
                Err(error) => Finding::warning("pooler", error.diagnosis()),
            },
        );
    }
    let warning = synchronous::synchronous_standby_warning(&control, &config.dsn).await?;
    findings.extend(warning.map(|text| Finding::warning("synchronous standbys", text)));
    let is_first_start = request.first_start.is_some() && (request.check_start.is_some() || slot.is_none());
    findings.extend(publication::check_publication(&control, config, is_first_start).await?);
    findings.extend(replay_slot::check_replay_slot(&control, config).await?);
    if !in_recovery {
        failover::check_primary_failover_settings(&control, config, slot.as_ref(), findings).await?;
    }
    let Some(mut client) = replication else {
        return Ok(());
    };
    let cluster = identify_system(&mut client).await?;
    let reached = ConnectedServer::query(config, endpoint, tls, control, cluster, in_recovery).await?;
    let server = WalServer::new(reached, client, request.reader, None).await?;
    if let Err(error) = Box::pin(server.check_slot(request, findings)).await {
        findings.push(Finding::bad("slot", error.diagnosis()));
    }
    Ok(())
}

async fn check_server_settings(
    control: &ControlConnection,
    in_recovery: bool,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    findings.extend(managed::detect_hosting(control).await.managed_service_finding());
    findings.push(match wal_level::require_logical_decoding(control, in_recovery).await {
        Ok(text) => Finding::good("wal_level", text),
        Err(error @ PostgresError::WalLevel { .. }) => Finding::bad("wal_level", error.diagnosis()),
        Err(error) => return Err(error),
    });
    if control.query_setting("fsync").await? == "off" {
        findings.push(Finding::warning(
            "fsync",
            diagnosis!("off: a crash of the server's machine can lose commits whose events were already published")
                .with_remedy("set fsync = on"),
        ));
    }
    match control.query_setting("max_slot_wal_keep_size").await?.as_str() {
        "-1" => findings.push(Finding::warning(
            "max_slot_wal_keep_size",
            diagnosis!("no limit: while tailpost is stopped, the server keeps its log until the disk is full")
                .with_remedy("set a size that fits the disk"),
        )),
        size => findings.push(Finding::good(
            "max_slot_wal_keep_size",
            format!("{size}: the slot is lost if tailpost falls further behind"),
        )),
    }
    if control.version() >= 180_000 {
        const IDLE: &str = "idle_replication_slot_timeout";
        let limit = control.query_setting(IDLE).await?;
        if limit != "0" {
            findings.push(Finding::warning(
                IDLE,
                diagnosis!("{limit}: the slot is lost if tailpost is stopped for longer than this")
                    .with_remedy("set it to 0, or to more than the longest outage"),
            ));
        }
    }
    Ok(())
}
