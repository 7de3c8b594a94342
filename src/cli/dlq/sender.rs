//! Sends records one at a time through a pipeline's own sink, and reports the outcome of each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tailpost_base::config::Pipeline;
use tailpost_base::model::delivery::DeliveryError;
use tailpost_base::model::progress::{RecordOutcome, WatermarkProgress};
use tailpost_base::model::record::Record;
use tailpost_base::model::record::outgoing::OutgoingRecord;
use tailpost_base::status::PipelineStatus;
use tailpost_engine::relay::window::{InFlightWindow, WindowLimits};
use tailpost_sinks::{AnySink, ReturnReason, ReturnedRecord, Sink, SinkError, SinkFactory, poll_reports_once};

/// The outcome of sending one record.
#[derive(Debug)]
pub(super) enum ReplayDelivery {
    Acked,
    /// The target refuses this record, but may accept others.
    Refused(DeliveryError),
    /// The target did not answer in time, so it may or may not have the record.
    NoAnswer,
}

/// Sends replayed records to one sink, which it creates on demand.
pub(super) struct ReplaySender {
    parts: SinkFactory,
    status: Arc<PipelineStatus>,
    patience: Duration,
    session: Option<SinkSession>,
}

/// One session of the sink, with its in-flight window.
struct SinkSession {
    sink: AnySink,
    window: InFlightWindow,
}

impl ReplaySender {
    /// `patience` is the time limit for delivering one record.
    pub(super) fn new(pipeline: &Pipeline, patience: Duration) -> Self {
        Self {
            parts: SinkFactory::for_replay(pipeline),
            status: tailpost_engine::supervisor::new_pipeline_status(pipeline),
            patience,
            session: None,
        }
    }

    pub(super) fn delivery_timeout(&self) -> Duration {
        self.patience
    }

    /// The number of records so far that the target acknowledged, but dropped as repeats.
    pub(super) fn dropped_duplicate_count(&self) -> u64 {
        self.status.snapshot().totals.dropped_repeats
    }

    /// Sends a record. If it is not acknowledged, the sink is closed so that the record is not sent later.
    ///
    /// # Errors
    /// When the sink fails for a reason other than this record.
    pub(super) async fn deliver(&mut self, record: &Record) -> Result<ReplayDelivery, SinkError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => SinkSession::new(&self.parts, &self.status)?,
        };
        let delivered = tokio::time::timeout(self.patience, Box::pin(session.deliver(record.clone()))).await;
        match delivered {
            Ok(Ok(ReplayDelivery::Acked)) => {
                self.session = Some(session);
                Ok(ReplayDelivery::Acked)
            }
            ended => {
                session.close().await;
                match ended {
                    Err(_) => Ok(ReplayDelivery::NoAnswer),
                    Ok(Err(SinkError::Delivery(error))) if error.kind.is_record_fault() => {
                        Ok(ReplayDelivery::Refused(error))
                    }
                    Ok(result) => result,
                }
            }
        }
    }

    pub(super) async fn close(self) {
        if let Some(session) = self.session {
            session.close().await;
        }
    }
}

impl SinkSession {
    fn new(parts: &SinkFactory, status: &Arc<PipelineStatus>) -> Result<Self, SinkError> {
        let window = InFlightWindow::new(WindowLimits {
            events: 1,
            bytes: u64::MAX,
            uncommitted: None,
        });
        let sink = parts.create_sink(window.acks(), status)?;
        Ok(Self { sink, window })
    }

    async fn deliver(&mut self, record: Record) -> Result<ReplayDelivery, SinkError> {
        let bytes = record.byte_len() as u64;
        let commit_time_us = record.timestamp_ms.saturating_mul(1000);
        let mut next = OutgoingRecord::Record(record);
        while let Err(ReturnedRecord { outgoing, reason }) = self.sink.send(self.window.next_seq(), next) {
            if let ReturnReason::Rejected(error) = reason {
                return Ok(ReplayDelivery::Refused(error));
            }
            next = *outgoing;
            self.sink.ready().await?;
        }
        self.window
            .add_sent_record(bytes, commit_time_us, Instant::now(), RecordOutcome::Published);
        self.sink.flush();
        loop {
            poll_reports_once(&mut self.sink);
            if let Some(refused) = self.window.take_refused_records().pop() {
                return Ok(ReplayDelivery::Refused(refused.error));
            }
            if let Some(failure) = self.window.take_failures().pop() {
                return Err(failure.error.into());
            }
            self.window.advance_watermark(&mut WatermarkProgress::default());
            if self.window.is_empty() {
                return Ok(ReplayDelivery::Acked);
            }
            tokio::select! {
                () = self.window.wait_for_delivery_report() => {}
                () = self.sink.poll_reports() => {}
            }
        }
    }

    /// Closes the sink at once. The caller knows that an unacknowledged record is given up.
    async fn close(self) {
        if let Err(error) = self.sink.close(tokio::time::Instant::now()).await {
            tracing::debug!(error = %error, "the sink was closed before it had finished sending");
        }
    }
}
