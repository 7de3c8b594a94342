//! Makes a pipeline's source for each connection, and runs the backfill before the log if one is due.

use std::sync::Arc;

use tailpost_base::config::{self, SourceConfig};

use crate::backfill::{Backfill, BackfillPlan, BackfillPurpose};
use crate::mysql::{AcceptedGapEnd, MysqlSource};
use crate::postgres::{PostgresError, PostgresSource};
use crate::{LogChannel, PipelineIdentity, RecoveryOverride, Source, SourceError, SourceOptions, TableCoverageReport};

/// A source's configuration, and the state that it keeps across connections.
pub struct SourceFactory {
    identity: Arc<PipelineIdentity>,
    database: SourceDatabase,
    report: TableCoverageReport,
    backfill: Arc<BackfillPlan>,
}

enum SourceDatabase {
    Postgres(Arc<config::PostgresSourceConfig>),
    Mysql(Arc<config::MysqlSourceConfig>, AcceptedGapEnd),
}

impl SourceFactory {
    pub fn new(identity: PipelineIdentity, source: &SourceConfig, purpose: BackfillPurpose) -> Self {
        Self {
            identity: Arc::new(identity),
            database: match source {
                SourceConfig::Postgres(source) => SourceDatabase::Postgres(Arc::new(source.as_ref().clone())),
                SourceConfig::Mysql(source) => {
                    SourceDatabase::Mysql(Arc::new(source.as_ref().clone()), AcceptedGapEnd::default())
                }
            },
            report: TableCoverageReport::default(),
            backfill: Arc::new(BackfillPlan {
                source: source.clone(),
                purpose,
            }),
        }
    }

    pub fn identity(&self) -> &PipelineIdentity {
        &self.identity
    }

    /// Runs the source until its connection ends.
    pub async fn run(&self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        log.batches.set_outbox_fields(self.backfill.source.outbox_fields());
        let result = match Box::pin(self.backfill_then_stream(options, None, log)).await {
            // Another log shows only in the stream. With `--accept-gap`, try once more.
            Err(SourceError::Postgres(refused @ PostgresError::OtherLog { .. }))
                if options.recovery == RecoveryOverride::AcceptGap =>
            {
                Box::pin(self.backfill_then_stream(options, Some(refused.to_string()), log)).await
            }
            result => result,
        };
        result.map_err(|error| self.identity.explain_ways_out(error))
    }

    /// Runs the backfill if one is due, and then the stream. `refused` says why PostgreSQL's log was not recognised.
    async fn backfill_then_stream(
        &self,
        mut options: SourceOptions,
        refused: Option<String>,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        loop {
            let backfill = Backfill::attach_to_log_channel(&self.backfill, options, log);
            let streaming = async {
                let streamed = self.stream_log(options, refused.clone(), log).await;
                log.notify_backfill_of_disconnect();
                streamed
            };
            let (streamed, backfilled) = tokio::join!(streaming, Box::pin(backfill.run()));
            if !backfilled.restore_log_channel(log, streamed)? {
                return Ok(());
            }
            if self.backfill.replay_settings().is_some() {
                log.batches.close();
                return Ok(());
            }
            (options.recovery, options.again) = (RecoveryOverride::Nothing, true);
        }
    }

    async fn stream_log(
        &self,
        options: SourceOptions,
        refused: Option<String>,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        let identity = Arc::clone(&self.identity);
        let report = self.report.clone();
        match &self.database {
            SourceDatabase::Postgres(config) => {
                let source = PostgresSource::new(Arc::clone(config), identity, options, report);
                source.with_earlier_log_rejection_reason(refused).run(log).await
            }
            SourceDatabase::Mysql(config, accepted) => {
                let source = MysqlSource::new(Arc::clone(config), identity, options, accepted.clone(), report);
                source.run(log).await
            }
        }
    }
}
