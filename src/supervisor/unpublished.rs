//! Reads the log after a pipeline's checkpoint, beside the pipeline. Those events are still on their way.

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::tail::{strip_side_effects, unique_reader_identity};
use crate::config::Pipeline;
use crate::model::batch::LogBatch;
use crate::model::position::Position;
use crate::sources::backfill::BackfillPurpose;
use crate::sources::database::{self, SourceMaker, VisitStart};
use crate::sources::{BatchSender, Claim, LogChannel, OperatorWord, SourceError, SourceOptions};
use crate::status::SourceView;

/// Passes on each batch from `checkpoint` to the present end of the log.
pub(crate) async fn read_batches_to_log_end(
    pipeline: &Pipeline,
    checkpoint: Position,
    mut take: impl FnMut(LogBatch) -> Result<(), SourceError>,
) -> Result<(), SourceError> {
    let reader = strip_side_effects(pipeline.clone(), "cleanup", &VisitStart::Checkpoint);
    let from = database::start_position_for_temporary_reader(&pipeline.source, checkpoint);
    let ((sender, mut batches), (confirming, confirmed)) = (mpsc::channel(1), watch::channel(None));
    let mut log = LogChannel {
        batches: BatchSender::new(sender, from),
        confirmed,
        stop: CancellationToken::new(),
        claim: Claim::Known { shared: false },
        view: SourceView::new(crate::supervisor::new_pipeline_status(&reader)),
        diversion: None,
    };
    let options = SourceOptions {
        stall_timeout: reader.delivery.stall_timeout,
        progress_timeout: reader.delivery.progress_timeout,
        once: true,
        word: OperatorWord::Nothing,
        again: true,
    };
    let source = SourceMaker::new(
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
