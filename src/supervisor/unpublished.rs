//! Reads the log after a pipeline's checkpoint, beside the pipeline. Those events are still on their way.

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::tail::{for_visit, visitor};
use crate::config::Pipeline;
use crate::model::batch::LogBatch;
use crate::model::position::Position;
use crate::sources::backfill::BackfillPurpose;
use crate::sources::database::{self, SourceMaker, VisitStart};
use crate::sources::{BatchSender, Claim, LogChannel, OperatorWord, SourceError, SourceOptions};
use crate::status::SourceView;

/// Passes on each batch from `checkpoint` to the present end of the log.
pub(crate) async fn each_batch(
    pipeline: &Pipeline,
    checkpoint: Position,
    mut take: impl FnMut(LogBatch) -> Result<(), SourceError>,
) -> Result<(), SourceError> {
    let reader = for_visit(pipeline.clone(), "cleanup", &VisitStart::Checkpoint);
    let from = database::position_to_visit(&pipeline.source, checkpoint);
    let ((sender, mut batches), (confirming, confirmed)) = (mpsc::channel(1), watch::channel(None));
    let mut log = LogChannel {
        batches: BatchSender::new(sender, from),
        confirmed,
        stop: CancellationToken::new(),
        claim: Claim::Known { shared: false },
        view: SourceView::new(crate::supervisor::status_of(&reader)),
        diversion: None,
    };
    let options = SourceOptions {
        stall_timeout: reader.delivery.stall_timeout,
        progress_timeout: reader.delivery.progress_timeout,
        once: true,
        word: OperatorWord::Nothing,
        again: true,
    };
    let source = SourceMaker::new(visitor(&reader, "cleanup"), &reader.source, BackfillPurpose::None);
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
