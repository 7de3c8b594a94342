//! The checks that `tailpost check` runs on a PostgreSQL server.

mod failover;

use std::sync::Arc;

use rustls::ClientConfig;

use crate::clients::tls;
use crate::config::{self, Start};
use crate::model::error_text::error_chain;
use crate::model::finding::Finding;
use crate::model::position::{LogPosition, Position, PostgresPosition};
use crate::sources::{OperatorWord, Recovery};

use super::choice::identify;
use super::client::ReplicationClient;
use super::control::{Control, session_attributes};
use super::endpoint::PostgresEndpoint;
use super::error::PostgresError;
use super::setup::{StartSettings, check_kind, how_to_keep_slots, plan};
use super::{OLDEST_VERSION, managed, pooler, publication, replay_slot, synchronous, wal_level};

/// Checks the servers, the publication and the slot, without changing them.
///
/// `first_start` says whether the pipeline has no checkpoint, and is `None` if that is unknown. `saved` is the
/// checkpoint, if it could be read.
pub async fn preflight(config: &config::Postgres, first_start: Option<bool>, saved: Option<&Position>) -> Vec<Finding> {
    let saved = match saved.map(Position::in_log) {
        Some(LogPosition::Postgres(saved)) => Some(saved),
        _ => None,
    };
    let mut findings = Vec::new();
    let tls = match tls::client_config(&config.dsn.ssl, tls::LIBPQ) {
        Ok(tls) => tls,
        Err(error) => return vec![Finding::bad("TLS", error_chain(&error))],
    };
    let endpoints = PostgresEndpoint::all(&config.dsn);
    let several = endpoints.len() > 1;
    for endpoint in endpoints {
        match check_server(config, &endpoint, (several, first_start), saved, &tls, &mut findings).await {
            Ok(()) => {}
            // With several servers in the DSN, one that is down or is not the primary is only a warning.
            Err(error) if several && error.recovery() == Recovery::Retry => {
                findings.push(Finding::warning(
                    format!("PostgreSQL {}", endpoint.address()),
                    error_chain(&error),
                ));
            }
            Err(error) => findings.push(Finding::bad(
                format!("PostgreSQL {}", endpoint.address()),
                error_chain(&error),
            )),
        }
    }
    findings
}

async fn check_server(
    config: &config::Postgres,
    endpoint: &PostgresEndpoint,
    (several, first_start): (bool, Option<bool>),
    saved: Option<&PostgresPosition>,
    tls: &Arc<ClientConfig>,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    let control = Control::connect(&config.dsn, endpoint, tls).await?;
    let in_recovery = control.in_recovery().await?;
    // With several servers, a standby is checked for a future promotion even if `target_session_attrs` excludes it.
    if !(several && in_recovery) {
        session_attributes(config.dsn.config.get_target_session_attrs(), in_recovery)?;
    }
    let version = control.setting("server_version").await?;
    let subject = format!("PostgreSQL {}", endpoint.address());
    if control.version() < OLDEST_VERSION {
        return Err(PostgresError::Version { found: version });
    }
    if several && in_recovery {
        findings.push(Finding::good(subject, format!("version {version}, a standby")));
        return failover::standby(&control, config, findings).await;
    }
    findings.push(Finding::good(subject, format!("version {version}")));
    settings(&control, in_recovery, findings).await?;
    let replication = match ReplicationClient::connect(&config.dsn, endpoint, tls).await {
        Ok(client) => {
            let way = if client.is_tls() { "over TLS" } else { "not encrypted" };
            findings.push(Finding::good("replication", format!("allowed, {way}")));
            Some(client)
        }
        Err(error) => {
            let error = managed::explain(&control, error).await;
            findings.push(Finding::bad("replication", error_chain(&error)));
            None
        }
    };
    if control.is_pooled() {
        findings.push(
            match pooler::check_own_session(&control, &config.dsn, endpoint, tls).await {
                Ok(()) => Finding::good(
                    "pooler",
                    "each connection through the pooler keeps its own server session",
                ),
                Err(error) => Finding::warning("pooler", error_chain(&error)),
            },
        );
    }
    let warning = synchronous::warning(&control, &config.dsn).await?;
    findings.extend(warning.map(|text| Finding::warning("synchronous standbys", text)));
    let is_first_start = first_start.unwrap_or(control.slot(&config.slot).await?.is_none());
    findings.extend(publication::findings(&control, config, is_first_start).await?);
    findings.extend(replay_slot::finding(&control, config).await?);
    slot(&control, replication, config, saved, findings).await
}

async fn settings(control: &Control, in_recovery: bool, findings: &mut Vec<Finding>) -> Result<(), PostgresError> {
    findings.extend(managed::recognise(control).await.finding());
    findings.push(match wal_level::check(control, in_recovery).await {
        Ok(text) => Finding::good("wal_level", text),
        Err(error @ PostgresError::WalLevel { .. }) => Finding::bad("wal_level", error.to_string()),
        Err(error) => return Err(error),
    });
    if control.setting("fsync").await? == "off" {
        findings.push(Finding::warning(
            "fsync",
            "off: a crash of the server's machine can lose commits whose events were already published; set fsync = on",
        ));
    }
    match control.setting("max_slot_wal_keep_size").await?.as_str() {
        "-1" => findings.push(Finding::warning(
            "max_slot_wal_keep_size",
            "no limit: while tailpost is stopped, the server keeps its log until the disk is full; set a size that \
             fits the disk",
        )),
        size => findings.push(Finding::good(
            "max_slot_wal_keep_size",
            format!("{size}: the slot is lost if the server writes more log than this while tailpost is stopped"),
        )),
    }
    if control.version() >= 180_000 {
        const IDLE: &str = "idle_replication_slot_timeout";
        let limit = control.setting(IDLE).await?;
        if limit != "0" {
            findings.push(Finding::warning(IDLE, format!("{limit}: the slot is lost if tailpost is stopped for longer than this; set it to 0, or to more than \
                 the longest outage")));
        }
    }
    for (setting, used, what) in [
        (
            "max_replication_slots",
            "SELECT count(*) FROM pg_replication_slots",
            "slots",
        ),
        (
            "max_wal_senders",
            "SELECT count(*) FROM pg_stat_replication",
            "WAL senders",
        ),
    ] {
        let limit: i64 = control.setting(setting).await?.parse().unwrap_or(0);
        let rows = control
            .rows("count the replication slots and WAL senders in use", used, &[])
            .await?;
        let used: i64 = rows.first().and_then(|row| row.try_get(0).ok()).unwrap_or(0);
        if used >= limit {
            findings.push(Finding::warning(
                setting,
                format!("{used} of {limit} {what} are in use: raise this setting, or remove unused {what}"),
            ));
        } else {
            findings.push(Finding::good(setting, format!("{used} of {limit} {what} in use")));
        }
    }
    Ok(())
}

async fn slot(
    control: &Control,
    mut replication: Option<ReplicationClient>,
    config: &config::Postgres,
    saved: Option<&PostgresPosition>,
    findings: &mut Vec<Finding>,
) -> Result<(), PostgresError> {
    let name = &config.slot;
    let slot = control.slot(name).await?;
    if !control.in_recovery().await? {
        failover::primary(control, config, slot.as_ref(), findings).await?;
    }
    let database = control.database().await?;
    let wanted = StartSettings {
        slot: name,
        database: &database,
        create: config.create,
        start: config.start,
        word: OperatorWord::Nothing,
        how_to_keep_slots: how_to_keep_slots(control.version()),
    };
    // A running pipeline moves its slot past the checkpoint that was read a moment ago.
    let is_active = slot.as_ref().is_some_and(|slot| slot.active_pid.is_some());
    if let (false, Some(client)) = (is_active, &mut replication)
        && saved.is_some()
        && let Err(error) = plan(saved, &identify(client).await?, slot.as_ref(), wanted)
    {
        findings.push(Finding::bad("slot", error_chain(&error)));
        return Ok(());
    }
    let Some(slot) = slot else {
        findings.push(if config.create {
            Finding::good(
                "slot",
                format!(
                    "`{name}` does not exist; tailpost creates it at the pipeline's first start, but halts if the \
                     pipeline has run before"
                ),
            )
        } else {
            Finding::bad("slot", PostgresError::SlotMissing { slot: name.clone() }.to_string())
        });
        return Ok(());
    };
    if let Err(error) = check_kind(&slot, wanted) {
        findings.push(Finding::bad("slot", error_chain(&error)));
        return Ok(());
    }
    match (slot.wal_status.as_deref(), &slot.invalidation_reason) {
        (Some("lost"), _) | (_, Some(_)) => {
            let reason = slot.invalidation_reason.clone().unwrap_or_else(|| "wal_status is lost".to_owned());
            findings.push(Finding::bad("slot", PostgresError::SlotInvalidated { slot: name.clone(), reason }.to_string()));
        }
        (Some("unreserved"), _) => findings.push(Finding::warning(
            "slot",
            format!("`{name}` is about to be lost (wal_status unreserved): start tailpost now, or raise max_slot_wal_keep_size"),
        )),
        _ => {
            let confirmed = slot.confirmed.map(|lsn| lsn.to_string()).unwrap_or_default();
            let used = slot.active_pid.map(|pid| format!(", active for pid {pid}")).unwrap_or_default();
            findings.push(Finding::good("slot", format!("`{name}` is at position {confirmed}{used}")));
        }
    }
    // Check the publication's age only for an idle slot: a running stream would already have failed if the publication
    // were too new.
    if slot.active_pid.is_none()
        && let Some(client) = replication
        && let Some(error) = publication::age::too_young(control, client, config, &slot).await?
    {
        // A later `start` may skip the rows that are older than the publication, so that case is only a warning.
        findings.push(match config.start {
            Start::Earliest => Finding::bad("publication", error.to_string()),
            Start::Latest | Start::Lsn(_) => Finding::warning("publication", error.to_string()),
        });
    }
    Ok(())
}
