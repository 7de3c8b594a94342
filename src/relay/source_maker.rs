//! Makes a pipeline's source for each connection, and runs the backfill before the log if one is due.

use std::sync::Arc;

use crate::config::{self, SourceConfig};
use crate::sources::backfill::{Backfill, BackfillPlan, BackfillPurpose};
use crate::sources::mysql::{AcceptedLog, MysqlSource};
use crate::sources::postgres::PostgresSource;
use crate::sources::{CaptureReport, LogChannel, OperatorWord, Source, SourceError, SourceOptions};

/// A source's configuration, and the state that it keeps across connections.
pub(super) struct SourceMaker {
    database: SourceDatabase,
    report: CaptureReport,
    backfill: Arc<BackfillPlan>,
}

enum SourceDatabase {
    Postgres(Arc<config::Postgres>),
    Mysql(Arc<config::Mysql>, AcceptedLog),
}

impl SourceMaker {
    pub(super) fn new(source: &SourceConfig, purpose: BackfillPurpose) -> Self {
        Self {
            database: match source {
                SourceConfig::Postgres(source) => SourceDatabase::Postgres(Arc::new(source.as_ref().clone())),
                SourceConfig::Mysql(source) => {
                    SourceDatabase::Mysql(Arc::new(source.as_ref().clone()), AcceptedLog::default())
                }
            },
            report: CaptureReport::default(),
            backfill: Arc::new(BackfillPlan {
                source: source.clone(),
                purpose,
            }),
        }
    }

    /// Runs the source until its connection ends. `name` names the MySQL lock that keeps other instances out.
    pub(super) async fn run(
        &self,
        name: &str,
        mut options: SourceOptions,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        log.batches.unpack_layouts(self.backfill.source.outbox_fields());
        loop {
            let backfill = Backfill::prepare(&self.backfill, options, log);
            let streaming = async {
                let streamed = self.stream(name, options, log).await;
                log.end_connection();
                streamed
            };
            let (streamed, backfilled) = tokio::join!(streaming, Box::pin(backfill.run()));
            if !backfilled.restore(log, streamed)? {
                return Ok(());
            }
            if matches!(self.backfill.purpose, BackfillPurpose::Replay { .. }) {
                log.batches.close();
                return Ok(());
            }
            (options.word, options.again) = (OperatorWord::Nothing, true);
        }
    }

    async fn stream(&self, name: &str, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        let report = self.report.clone();
        match &self.database {
            SourceDatabase::Postgres(config) => PostgresSource::new(Arc::clone(config), options, report).run(log).await,
            SourceDatabase::Mysql(config, accepted) => {
                let source = MysqlSource::new(Arc::clone(config), name, options, accepted.clone(), report);
                source.run(log).await
            }
        }
    }
}
