//! Decides whether the checkpoint is this pipeline's, and where a start without a checkpoint begins.

use jiff::Timestamp;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_config::MysqlStart;
use tailpost_core::position::{Checkpoint, LogPosition, MysqlPosition};
use tailpost_source::RecoveryOverride;
use tailpost_source::ownership::{
    ApprovedStart, EarlierRun, EarlierRuns, IdentityLocks, PipelineIdentity, START_OF_OTHER_SERVER, judge_earlier_runs,
};
use tailpost_state::earlier_runs::EarlierRunTrace;

use super::binlog_mismatch::{find_binlog_mismatch, next_transaction};
use super::setup::plan_start;
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::MysqlServerInfo;
use crate::error::MysqlError;
use crate::history::log_reader::LogReader;
use crate::monitor::lock::PipelineLock;

/// A pipeline that wants to read one server's binlog.
#[derive(Clone, Copy)]
pub(crate) struct BinlogOwnershipCheck<'a> {
    pub(crate) identity: &'a PipelineIdentity,
    pub(crate) endpoint: &'a MysqlEndpoint,
}

/// The terms for a start, with what is known of earlier runs.
#[derive(Debug)]
pub(crate) struct ApprovedBinlogStart {
    pub(crate) approved_start: ApprovedStart,
    pub(crate) earlier: EarlierRun,
}

impl BinlogOwnershipCheck<'_> {
    /// Refuses a checkpoint that is plainly another pipeline's, or another server's.
    pub(crate) async fn reject_other_pipelines_checkpoint(
        self,
        client: &mut MysqlClient,
        saved: Checkpoint,
        recovery: RecoveryOverride,
    ) -> Result<(), MysqlError> {
        let approved_start =
            self.identity
                .check_pipeline_may_start(None, Some(&saved), &EarlierRuns::default(), recovery)?;
        let (LogPosition::Mysql(saved), RecoveryOverride::Nothing) = (saved.log_position(), approved_start.recovery)
        else {
            return Ok(());
        };
        let facts = MysqlServerInfo::query(client).await?;
        if saved.server.is_same(&facts.identity) {
            Ok(())
        } else {
            other_server_error(saved, &facts).map_or(Ok(()), Err)
        }
    }

    /// Compares the pipeline with its checkpoint, or else with the traces of earlier runs.
    ///
    /// # Errors
    /// The checkpoint is another pipeline's, or the pipeline has run before and cannot continue by itself.
    pub(crate) async fn check_pipeline_may_start(
        self,
        from: Option<&Checkpoint>,
        traces: Vec<EarlierRunTrace>,
        recovery: RecoveryOverride,
    ) -> Result<ApprovedBinlogStart, MysqlError> {
        let mut runs = self.identity.classify_earlier_runs(traces, None);
        if !runs.own.is_empty() || !runs.alike.is_empty() {
            let mut client = self.endpoint.connect().await?;
            let facts = MysqlServerInfo::query(&mut client).await?;
            runs.own = self.exclude_runs_on_other_servers(runs.own, &facts).await?;
            let alike = self.exclude_runs_on_other_servers(runs.alike, &facts).await?;
            runs.alike = self.exclude_running_pipelines(alike, &mut client).await?;
            client.close().await;
        }
        let approved_start = self.identity.check_pipeline_may_start(None, from, &runs, recovery)?;
        let earlier = judge_earlier_runs(self.identity, &runs, approved_start.recovery)?;
        Ok(ApprovedBinlogStart {
            approved_start,
            earlier,
        })
    }

    /// Drops the traces of other servers, such as those of a staging system with the same names.
    async fn exclude_runs_on_other_servers(
        self,
        traces: Vec<EarlierRunTrace>,
        facts: &MysqlServerInfo,
    ) -> Result<Vec<EarlierRunTrace>, MysqlError> {
        let mut kept = Vec::new();
        for trace in traces {
            let counts = match trace.position().map(|saved| saved.log_position()) {
                _ if self.identity.is_trace_in_own_state_folder(&trace) => true,
                None => true,
                Some(LogPosition::Postgres(_) | LogPosition::Mongodb(_)) => false,
                Some(LogPosition::Mysql(saved))
                    if saved.server.uuid.is_some() && saved.server.is_same(&facts.identity) =>
                {
                    true
                }
                Some(LogPosition::Mysql(saved)) => {
                    other_server_error(saved, facts).is_none()
                        && find_binlog_mismatch(self.endpoint, facts, saved).await?.is_none()
                }
            };
            kept.extend(counts.then_some(trace));
        }
        Ok(kept)
    }

    /// Drops the traces of the pipelines that are reading these tables now.
    async fn exclude_running_pipelines(
        self,
        traces: Vec<EarlierRunTrace>,
        client: &mut MysqlClient,
    ) -> Result<Vec<EarlierRunTrace>, MysqlError> {
        let mut kept = Vec::new();
        for trace in traces {
            let lock = PipelineLock::new(
                &trace.pipeline,
                IdentityLocks::new(&trace.pipeline, self.identity.selected_patterns()),
            );
            let holder = lock.query_holder(client).await?;
            let is_running = holder.is_some_and(|(_, holder)| !holder.is_other_pipeline());
            kept.extend((!is_running).then_some(trace));
        }
        Ok(kept)
    }
}

/// The error for a position with transactions or files that this server never had.
fn other_server_error(saved: &MysqlPosition, facts: &MysqlServerInfo) -> Option<MysqlError> {
    let planned = plan_start(
        Some(saved),
        facts,
        &MysqlStart::Earliest,
        None,
        RecoveryOverride::Nothing,
        None,
    );
    planned.err().filter(|error| {
        matches!(
            error,
            MysqlError::Ahead { .. } | MysqlError::OtherServer { .. } | MysqlError::OtherKind { .. }
        )
    })
}

/// Says from which date a first start at `position` publishes. A binlog keeps no trace of its readers, so only the operator
/// can know whether the pipeline has run before.
pub(crate) async fn first_start_notice(
    identity: &PipelineIdentity,
    endpoint: &MysqlEndpoint,
    start: &MysqlStart,
    position: &MysqlPosition,
) -> String {
    let first_commit = async {
        let mut reader = LogReader::open_after(endpoint, position.stream_start()).await.ok()?;
        let first = next_transaction(&mut reader).await.ok()??;
        Timestamp::from_microsecond(first.commit_time_us).ok()
    };
    let since = match start {
        MysqlStart::Latest => None,
        _ => first_commit.await,
    };
    let since = since.unwrap_or_else(Timestamp::now).strftime("%Y-%m-%d %H:%M:%S UTC");
    let has_backfill = identity.pipeline().is_some_and(|pipeline| pipeline.backfill.is_some());
    let does = match start {
        _ if has_backfill => format!("sends the rows that `start.backfill` selects, and the events after {since}"),
        MysqlStart::Earliest => format!("sends all events that the binlog has, which begins at {since}"),
        MysqlStart::Latest => format!("skips the binlog's events before {since}, and sends the later ones"),
        MysqlStart::Gtid(_) | MysqlStart::File { .. } => {
            format!("skips the binlog's events before {since}, and sends the later ones. If {START_OF_OTHER_SERVER}")
        }
    };
    format!(
        "this is a first start, because no checkpoint and no trace of an earlier run was found: the pipeline {does}. If the \
         pipeline has run before, give it its earlier --state-dir and checkpoint"
    )
}

#[cfg(test)]
mod tests {
    use RecoveryOverride::{AcceptGap, FromSlot, Nothing};
    use tailpost_source::ownership::testing::{Edit, MYSQL, NAME, OTHER_EVENTS, Starter, TOPIC, halt_name, trace_of};

    use super::*;

    #[test]
    fn a_trace_decides_whether_a_start_is_the_first_continues_or_halts() {
        let copy = trace_of(&[MYSQL]);
        let mut exactly_once = copy.clone();
        exactly_once.checkpoint.as_mut().unwrap().can_resume = false;
        let stood_by = EarlierRunTrace {
            read_by: None,
            checkpoint: None,
            ..copy.clone()
        };
        let cases: &[(&EarlierRunTrace, &[Edit], RecoveryOverride, &str)] = &[
            (&copy, &[MYSQL], Nothing, "continues"),
            (&copy, &[MYSQL], AcceptGap, "continues"),
            (&copy, &[MYSQL], FromSlot, "accepts a gap"),
            (&exactly_once, &[MYSQL], Nothing, "CheckpointGone"),
            (&stood_by, &[MYSQL], Nothing, "CheckpointGone"),
            (&stood_by, &[MYSQL], AcceptGap, "accepts a gap"),
            (&copy, &[MYSQL, NAME], Nothing, "Renamed"),
            (&copy, &[MYSQL, NAME], AcceptGap, "accepts a gap"),
            (&copy, &[MYSQL, NAME, TOPIC], Nothing, "first start"),
            (&copy, &[MYSQL, NAME, OTHER_EVENTS], Nothing, "first start"),
        ];
        for case @ &(trace, edits, flag, expected) in cases {
            let identity = Starter::new(edits, flag).identity;
            let runs = identity.classify_earlier_runs(vec![trace.clone()], None);
            let found = match judge_earlier_runs(&identity, &runs, flag) {
                Err(error) => halt_name(error),
                Ok(EarlierRun::None) => "first start".to_owned(),
                Ok(EarlierRun::Continued { .. }) => "continues".to_owned(),
                Ok(EarlierRun::Skipped { .. }) => "accepts a gap".to_owned(),
            };
            assert_eq!(found, expected, "{case:?}");
        }
    }
}
