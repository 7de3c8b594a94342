//! The facts about MongoDB for `tailpost check`.

use std::sync::Arc;

use bson::doc;
use tailpost_config::syntax::quantity::format_duration;
use tailpost_config::{MongodbSourceConfig, MongodbStart};
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::contract::SetupRequest;

use super::MongodbError;
use super::collections::compare_with_selection;
use super::error::KEEP_OPLOG;
use super::oplog::{HiddenOplog, OplogExtent};
use super::session::OplogServer;
use super::start::OplogStart;

const OPLOG: &str = "oplog";

pub(crate) async fn check_mongodb_setup(
    config: &Arc<MongodbSourceConfig>,
    request: SetupRequest<'_, OplogServer>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(error) = Box::pin(run_checks(config, request, &mut findings)).await {
        findings.push(Finding::bad(&config.dsn.servers, error.diagnosis()));
    }
    findings
}

async fn run_checks(
    config: &Arc<MongodbSourceConfig>,
    request: SetupRequest<'_, OplogServer>,
    findings: &mut Vec<Finding>,
) -> Result<(), MongodbError> {
    let mut connected = OplogServer::connect(config, request.reader).await?;
    let OplogStart { server, facts, .. } = connected.with_facts().await?;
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
    findings.extend(coverage.into_findings(request.is_known_to_lack_checkpoint()));
    if let Some(check_start) = request.check_start {
        findings.extend(check_start(connected).await);
        findings.extend(request.loss_risk.filter(|_| config.start == MongodbStart::Latest));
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
