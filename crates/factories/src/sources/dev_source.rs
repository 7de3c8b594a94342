//! The source of `run --dev`. It waits where another source halts for its setup, and starts afresh where that halts at
//! a gap.
//!
//! Most resets need no new start: a binlog and an oplog have the new table's rows, and PostgreSQL's stream adopts the table.

use std::future::pending;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tailpost_config::{BackfillConfig, Pipeline};
use tailpost_core::report::{Failure, RecoveryAction, log_failure};
use tailpost_source::backfill_plan::BackfillPurpose;
use tailpost_source::contract::OwnershipEvidence;
use tailpost_source::{LogChannel, PipelineIdentity, SourceError, SourceOptions, TableCoverageReport};
use tokio::time::{Instant, sleep_until};

use super::{DevSlot, SlotDatabase, SourceFactory};

/// Each stream writes to the log, so a fault that shows only in a stream is tried less often.
const PAUSE_AFTER_HALTED_STREAM: Duration = Duration::from_secs(3);

pub struct DevSource {
    pipeline: Pipeline,
    /// Unique, because it names a lock.
    name: String,
    /// `None` unless the database is PostgreSQL.
    slot: Option<DevSlot>,
    /// `None` until the next fresh start.
    source: Option<SourceFactory>,
    /// Whether the server's log is no longer the one of the first start.
    has_other_log: bool,
    /// Whether the file's backfill is unfinished.
    owes_backfill: bool,
    report: TableCoverageReport,
    next_attempt: Instant,
}

impl DevSource {
    /// `pipeline` is `real` with the settings of a temporary reader.
    pub fn new(real: &Pipeline, mut pipeline: Pipeline, name: String) -> Self {
        let slot = super::prepare_dev_reader(&real.source, &mut pipeline.source);
        Self {
            report: TableCoverageReport::for_dev(slot.as_ref().map(DevSlot::catch_up).unwrap_or_default()),
            owes_backfill: pipeline.backfill.is_some(),
            slot,
            pipeline,
            name,
            source: None,
            has_other_log: false,
            next_attempt: Instant::now(),
        }
    }

    /// Runs until the source must wait, or cannot go on.
    pub fn run<'a>(
        &'a mut self,
        options: SourceOptions,
        log: &'a mut LogChannel,
    ) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async move {
            let result = self.run_through_resets(options, log).await;
            result.map_err(|error| match error.fault() {
                fault if fault.action != RecoveryAction::Halt => error,
                fault if fault.is_setup => SourceError::Awaited(error.describe_without_flags()),
                _ if error.remedies().preferred_flag().is_none() => error,
                // `--dev` takes no flag that passes a gap.
                _ => SourceError::Explained {
                    text: error.describe_without_flags(),
                    may_be_overtaken: false,
                },
            })
        })
    }

    /// Removes what the source has created on the server.
    pub fn close(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Some(slot) = self.slot {
                slot.close().await;
            }
        })
    }

    async fn run_through_resets(&mut self, options: SourceOptions, log: &mut LogChannel) -> Result<(), SourceError> {
        let (stop, source_handle) = (log.stop.clone(), log.source_handle.clone());
        while stop.run_until_cancelled(sleep_until(self.next_attempt)).await.is_some() {
            let Some(source) = &self.source else {
                let starting = stop.run_until_cancelled(Box::pin(self.start_afresh(log, options.stall_timeout)));
                self.source = starting.await.transpose()?;
                log.batches.last = None;
                self.pipeline.source.outbox_fields().forget_earlier_columns();
                continue;
            };
            let delivered = log.confirmed.clone();
            let following = async {
                match &mut self.slot {
                    Some(slot) => slot.follow_stream(delivered, options.stall_timeout).await,
                    None => pending().await,
                }
            };
            let streams = source_handle.stream_start_count();
            let streamed = tokio::select! {
                biased; // only the stream ends
                streamed = source.run_without_recovery(options, log) => streamed,
                never = following => match never {},
            };
            let Err(error) = streamed else { break };
            let has_streamed = source_handle.stream_start_count() > streams;
            if has_streamed {
                source_handle.set_starting();
            }
            if stop
                .run_until_cancelled(Box::pin(self.recover(&error, log, options.stall_timeout)))
                .await
                == Some(false)
            {
                if has_streamed && error.recovery_action() == RecoveryAction::Halt {
                    self.next_attempt = Instant::now() + PAUSE_AFTER_HALTED_STREAM;
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns true if the error belongs to a reset, so that the source goes on at once.
    async fn recover(&mut self, error: &SourceError, log: &mut LogChannel, stall_timeout: Duration) -> bool {
        // Taken first, so that a stop in the middle leaves no source without its slot.
        let source = self.source.take();
        self.owes_backfill &= log
            .batches
            .last_sent_position()
            .is_none_or(|sent| sent.backfill_position().is_some());
        if let Some(slot) = &mut self.slot {
            if !slot.outlasts(error, stall_timeout).await {
                return true;
            }
        } else if error.fault().gap.is_some() {
            self.has_other_log = true;
            return self.report.report_reset_if_dev("the server has a new log");
        }
        let backfill = log
            .batches
            .last_sent_position()
            .and_then(|saved| saved.backfill_position());
        if let Some(backfill) =
            backfill.filter(|_| self.has_other_log && error.recovery_action() == RecoveryAction::Halt)
        {
            log_failure!(
                warn,
                error = error.describe_without_flags(),
                "the new server's first rows cannot be sent"
            );
            log.batches.last = log
                .batches
                .last
                .as_ref()
                .map(|last| last.history.at(backfill.log.clone()));
            self.source = Some(self.create_source(None));
            return true;
        }
        self.source = source;
        // MongoDB ends the stream of a dropped database.
        self.report.take_has_new_reset() && error.recovery_action() == RecoveryAction::Retry
    }

    /// Prepares a source that begins at the log's end.
    async fn start_afresh(&mut self, log: &LogChannel, stall_timeout: Duration) -> Result<SourceFactory, SourceError> {
        let mut backfill = self.pipeline.backfill.clone();
        if let Some(slot) = &mut self.slot {
            match slot.open(log, stall_timeout, self.owes_backfill).await? {
                SlotDatabase::Known => {}
                SlotDatabase::Same => backfill = None,
                SlotDatabase::New => {
                    self.report.report_reset_if_dev("the database is new");
                    (backfill, self.owes_backfill) = (None, false);
                }
            }
            self.pipeline.source = slot.reader();
        } else {
            self.refuse_if_real_pipeline_runs().await?;
        }
        if self.has_other_log {
            backfill = Some(BackfillConfig {
                condition: None,
                ..backfill
                    .filter(|backfill| backfill.tables.is_empty())
                    .unwrap_or_default()
            });
        }
        Ok(self.create_source(backfill))
    }

    fn create_source(&self, backfill: Option<BackfillConfig>) -> SourceFactory {
        let identity = PipelineIdentity::for_temporary_reader(self.name.clone(), &self.pipeline);
        let purpose = BackfillPurpose::Pipeline(Box::new(Pipeline {
            backfill,
            ..self.pipeline.clone()
        }));
        SourceFactory::new(identity, &self.pipeline.source, purpose).with_report(self.report.clone())
    }

    async fn refuse_if_real_pipeline_runs(&self) -> Result<(), SourceError> {
        let identity = PipelineIdentity::for_temporary_reader(self.pipeline.name.clone(), &self.pipeline);
        let evidence = OwnershipEvidence {
            reader: identity.profile(),
            saved: None,
            traces: &[],
            neighbours: &[],
        };
        let found = super::of(&self.pipeline.source)
            .find_objects_to_remove(evidence)
            .await?;
        found.reader.map_or(Ok(()), |sign| Err(SourceError::RealPipeline(sign)))
    }
}
