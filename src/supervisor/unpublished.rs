//! Reads the log after a pipeline's checkpoint, beside the pipeline. Those events are still on their way.

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::tail::{strip_side_effects, unique_reader_identity};
use crate::config::Pipeline;
use crate::model::batch::LogBatch;
use crate::model::position::Position;
use crate::sources::backfill::BackfillPurpose;
use crate::sources::database::{self, SourceFactory, TemporaryReaderStart};
use crate::sources::{BatchSender, LogChannel, RecoveryOverride, SourceError, SourceOptions, StartPositionSource};
use crate::status::SourceStatus;

/// Passes on each batch from `checkpoint` to the present end of the log.
pub(crate) async fn read_batches_to_log_end(
    pipeline: &Pipeline,
    checkpoint: Position,
    mut take: impl FnMut(LogBatch) -> Result<(), SourceError>,
) -> Result<(), SourceError> {
    let reader = strip_side_effects(pipeline.clone(), "cleanup", &TemporaryReaderStart::Checkpoint);
    let from = database::start_position_for_temporary_reader(&pipeline.source, checkpoint);
    let ((sender, mut batches), (confirming, confirmed)) = (mpsc::channel(1), watch::channel(None));
    let mut log = LogChannel {
        batches: BatchSender::new(sender, from),
        confirmed,
        stop: CancellationToken::new(),
        claim: StartPositionSource::Known { shared: false },
        view: SourceStatus::new(crate::supervisor::new_pipeline_status(&reader)),
        diversion: None,
    };
    let options = SourceOptions {
        stall_timeout: reader.delivery.stall_timeout,
        progress_timeout: reader.delivery.progress_timeout,
        once: true,
        word: RecoveryOverride::Nothing,
        again: true,
    };
    let source = SourceFactory::new(
        unique_reader_identity(&reader, "cleanup"),
        &reader.source,
        BackfillPurpose::None,
    );
    let taking = async move {
        while let Some(batch) = batches.recv().await {
            take(batch)?;
        }
        drop(confirming);
        Ok(())
    };
    let reading = async move { Box::pin(source.run(options, &mut log)).await };
    tokio::try_join!(reading, taking).map(drop)
}
