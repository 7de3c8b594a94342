//! Predicts what a start would decide about the lock, the checkpoint and the binlog.

use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config as config;
use tailpost_config::MysqlStart;
use tailpost_core::position::LogPosition;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, RecoveryAction, diagnosis};
use tailpost_source::ownership::EarlierRun;
use tailpost_source::{PositionOrTraces, RecoveryOverride};

use crate::connection::server::MysqlServerInfo;
use crate::error::MysqlError;
use crate::monitor::lock::PipelineLock;
use crate::start::binlog_mismatch::find_binlog_mismatch;
use crate::start::given_position::{describe_start_point, resolve_start_position};
use crate::start::ownership::{BinlogOwnershipCheck, first_start_notice};
use crate::start::setup::{plan_start, plan_start_after_binlog_mismatch};

/// Adds the findings about where the pipeline would begin.
///
/// # Errors
/// The error with which a start would halt.
pub(super) async fn check_start_position(
    ownership_check: BinlogOwnershipCheck<'_>,
    config: &config::MysqlSourceConfig,
    client: &mut MysqlClient,
    beginning: &PositionOrTraces,
    findings: &mut Vec<Finding>,
) -> Result<(), MysqlError> {
    let BinlogOwnershipCheck { identity, endpoint } = ownership_check;
    let mut from = beginning.from.as_ref();
    let recovery = RecoveryOverride::Nothing;
    let admission = ownership_check
        .check_pipeline_may_start(from, beginning.traces.found.clone(), recovery)
        .await?;
    findings.extend(admission.approved_start.findings());
    // A server that refuses locks has its own finding.
    if let Ok(Some(error)) = PipelineLock::for_pipeline(identity)
        .error_if_held_by_other(client, identity, from.is_some())
        .await
    {
        match error.recovery_action() {
            RecoveryAction::Halt => return Err(error),
            RecoveryAction::WaitForReader => findings.push(Finding::warning("lock", error.diagnosis())),
            _ if from.is_none() => {
                let text =
                    diagnosis!("this instance has no checkpoint, but another instance of this pipeline is running")
                        .with_remedy("set `spec.checkpoint` of both to Kafka or to one shared store");
                findings.push(Finding::warning("checkpoint", text));
                return Ok(());
            }
            _ => {}
        }
    }
    if config.start == MysqlStart::Latest {
        findings.extend(identity.checkpoint_loss_risk_warning(from.is_some()));
    }
    if let EarlierRun::Continued { position, place } = &admission.earlier {
        let text = format!("none, but the pipeline has run before: it continues from its last one in {place}");
        findings.push(Finding::warning("checkpoint", text));
        from = Some(position);
    }
    match from.map(|from| from.log_position()) {
        Some(LogPosition::Mysql(saved)) => {
            let facts = MysqlServerInfo::query(client).await?;
            match find_binlog_mismatch(endpoint, &facts, saved).await? {
                Some(mismatch) => plan_start_after_binlog_mismatch(saved, &facts, mismatch, None, recovery)?,
                None => plan_start(Some(saved), &facts, &config.start, None, recovery, None)?,
            };
        }
        Some(LogPosition::Postgres(_) | LogPosition::Mongodb(_)) => {}
        None => {
            let position = resolve_start_position(config, config.start.clone()).await?;
            let notice = first_start_notice(identity, endpoint, &config.start, &position).await;
            findings.push(Finding::warning("first start", notice));
            let facts = MysqlServerInfo::query(client).await?;
            if let Some(point) = describe_start_point(endpoint, &config.start, &facts).await? {
                findings.extend(identity.check_first_start(&point).await);
            }
        }
    }
    Ok(())
}
