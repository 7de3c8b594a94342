//! The facts about MongoDB for `tailpost check` and `tailpost remove`.

use bson::doc;
use tailpost_backfill::check_halt;
use tailpost_config::syntax::quantity::format_duration;
use tailpost_config::{MongodbSourceConfig, MongodbStart};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::contract::{DatabaseLeftovers, OwnershipEvidence};
use tailpost_source::{PipelineIdentity, PositionOrTraces, RecoveryOverride, SourceError};
use tailpost_stores::checkpoints::lock::request_checkpoint_lock;

use super::collections::compare_with_selection;
use super::error::KEEP_OPLOG;
use super::oplog::{HiddenOplog, OplogExtent};
use super::server::MongodbServer;
use super::start::{OplogStart, ServerFacts};
use super::{MongodbError, reject_foreign_checkpoint};
use crate::MongodbSource;

const OPLOG: &str = "oplog";

/// `beginning` is `None` if the checkpoint could not be read.
pub(crate) async fn check_mongodb_setup(
    config: &MongodbSourceConfig,
    identity: &PipelineIdentity,
    beginning: Option<&PositionOrTraces>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(error) = Box::pin(run_checks(config, identity, beginning, &mut findings)).await {
        findings.push(Finding::bad(&config.dsn.servers, error.diagnosis()));
    }
    findings
}

async fn run_checks(
    config: &MongodbSourceConfig,
    identity: &PipelineIdentity,
    beginning: Option<&PositionOrTraces>,
    findings: &mut Vec<Finding>,
) -> Result<(), MongodbError> {
    let server = &MongodbServer::connect(&config.dsn).await?;
    let facts = &ServerFacts::query(server, config).await?;
    let topology = &facts.topology;
    let build = server
        .run_command("read the server's version", "admin", doc! {"buildInfo": 1})
        .await?;
    let kind = match topology.members.len() {
        0 => "a sharded cluster".to_owned(),
        members => format!("a replica set of {members}"),
    };
    let subject = format!("MongoDB {}", config.dsn.servers);
    findings.push(Finding::good(
        subject,
        format!("version {}, {kind}", build.get_str("version")?),
    ));
    server
        .open_stream(&config.outbox, topology.end, Vec::new(), false)
        .await?;
    findings.push(match server.query_oplog(topology).await? {
        Ok(oplog) => check_oplog_window(oplog),
        Err(HiddenOplog::BehindRouter) => Finding::warning(
            OPLOG,
            diagnosis!("a router does not show the shards' oplogs, so no alert warns before they drop unsent events")
                .with_remedy("watch their windows with your own monitoring"),
        ),
        Err(HiddenOplog::NotOffered) => Finding::warning(
            OPLOG,
            diagnosis!("the server does not show its size, so no alert warns before it drops unsent events")
                .with_remedy("watch the oplog's window with your provider's monitoring"),
        ),
        Err(HiddenOplog::Denied) => Finding::warning(
            OPLOG,
            diagnosis!("the DSN's user cannot see its size, so no alert warns before it drops unsent events")
                .with_remedy("give the user the role `clusterMonitor`"),
        ),
    });
    let mut coverage = compare_with_selection(&config.outbox, &facts.collections);
    coverage
        .warnings
        .extend(server.check_for_unselected_outbox(config).await);
    if let Some(first) = coverage.tables.first() {
        let more = Some(coverage.tables.len() - 1).filter(|more| *more > 0);
        let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
        findings.push(Finding::good("tables", format!("`{first}`{more}")));
    }
    findings.extend(coverage.into_findings(beginning.is_some_and(|beginning| beginning.from.is_none())));
    let Some(beginning) = beginning else { return Ok(()) };
    match Box::pin(OplogStart { server, config, facts }.plan(identity, beginning, RecoveryOverride::Nothing)).await {
        Ok(plan) => {
            findings.extend(plan.approved.findings());
            if let Err(error) = server
                .try_next_events(&config.outbox, plan.position.resume_time())
                .await
            {
                findings.push(Finding::bad("start", error.diagnosis()));
            }
            findings.extend(
                plan.describe_missing_checkpoint(config.start)
                    .map(|text| Finding::warning("first start", text)),
            );
            if let Some(point) = plan.start_point(config.start, facts) {
                findings.extend(identity.check_first_start(&point).await);
            }
        }
        Err(error) => {
            let rows = MongodbSource::new(config);
            findings.extend(Box::pin(check_halt(&rows, identity, "start", error, Some(beginning))).await);
        }
    }
    if config.start == MongodbStart::Latest {
        findings.extend(identity.checkpoint_loss_risk_warning(beginning.from.is_some()));
    }
    Ok(())
}

fn check_oplog_window(oplog: OplogExtent) -> Finding {
    const DAY_SECONDS: u64 = 24 * 3600;
    let unit = [3600, 60, 1]
        .into_iter()
        .find(|unit| oplog.window_seconds() >= *unit)
        .unwrap_or(1);
    let window = format_duration(std::time::Duration::from_secs(oplog.window_seconds() / unit * unit));
    let text = format!("keeps an entry for about {window}, at its average rate so far");
    if oplog.window_seconds() >= DAY_SECONDS {
        return Finding::good(OPLOG, text);
    }
    Finding::warning(
        OPLOG,
        diagnosis!("{text}. A longer outage of tailpost loses events").with_remedy(KEEP_OPLOG),
    )
}

/// The server keeps nothing of its readers. Only the checkpoint's store shows whether the pipeline runs.
pub(crate) async fn find_objects_to_remove(
    config: &MongodbSourceConfig,
    evidence: OwnershipEvidence<'_>,
) -> Result<DatabaseLeftovers, SourceError> {
    let mut is_running = false;
    if let Some(saved) = evidence.saved {
        let server = MongodbServer::connect(&config.dsn).await?;
        reject_foreign_checkpoint(
            &server,
            config,
            evidence.identity,
            RecoveryOverride::Nothing,
            saved.clone(),
        )
        .await?;
        if let Some(lock) = evidence.identity.pipeline().and_then(request_checkpoint_lock) {
            is_running = lock.is_held_by_other().await.map_err(MongodbError::Lock)?;
        }
    }
    Ok(DatabaseLeftovers {
        found: Vec::new(),
        reader: is_running.then(|| "an instance holds its lock".to_owned()),
        may_hold_events: true,
        risk: evidence.describe_deselected_patterns(),
        unchecked: Vec::from_iter(
            evidence
                .saved
                .map(|_| "whether open transactions have written events".to_owned()),
        ),
    })
}
