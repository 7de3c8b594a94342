//! Sends records through a pipeline's own sink, and reports the outcome of each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tailpost_config::Pipeline;
use tailpost_core::acks::Seq;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::progress::{RecordOutcome, WatermarkProgress};
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tailpost_core::status::PipelineStatus;
use tailpost_factories::sinks::{AnySink, SinkFactory};
use tailpost_relay::relay::window::{InFlightWindow, WindowLimits};
use tailpost_sink::{ReturnReason, ReturnedRecord, Sink, SinkError, poll_reports_once};
use tokio::time::timeout;

/// The most records that are in flight together.
pub(super) const LARGEST_GROUP: usize = 100;
/// How long the other records of a group may take after a failure.
const FAILURE_GRACE: Duration = Duration::from_secs(1);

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
    time_limit: Duration,
    session: Option<SinkSession>,
}

/// One session of the sink, with its in-flight window.
struct SinkSession {
    sink: AnySink,
    window: InFlightWindow,
}

impl ReplaySender {
    /// `time_limit` applies to delivering one record.
    pub(super) fn new(pipeline: &Pipeline, time_limit: Duration) -> Self {
        Self {
            parts: SinkFactory::for_replay(pipeline),
            status: tailpost_relay::supervisor::new_pipeline_status(pipeline),
            time_limit,
            session: None,
        }
    }

    pub(super) fn delivery_timeout(&self) -> Duration {
        self.time_limit
    }

    /// The numbers of records so far that the target acknowledged, but dropped as duplicates and for lack of a reader.
    pub(super) fn dropped_counts(&self) -> (u64, u64) {
        let totals = self.status.snapshot().totals;
        (totals.dropped_repeats, totals.dropped_unread)
    }

    /// Sends a record alone. If it is not acknowledged, the sink is closed so that the record is not sent later.
    ///
    /// # Errors
    /// When the sink fails for a reason other than this record.
    pub(super) async fn deliver(&mut self, record: &Record) -> Result<ReplayDelivery, SinkError> {
        let mut outcome = [None];
        let ended = self.deliver_in_session(&[record], &mut outcome).await;
        let [outcome] = outcome;
        match ended {
            Ok(()) => Ok(outcome.unwrap_or(ReplayDelivery::NoAnswer)),
            Err(error) => refusal_or_sink_error(error),
        }
    }

    /// Sends up to [`LARGEST_GROUP`] records without waiting in between. A failure does not show which record is at
    /// fault, so an outcome is `None` if the record must still go through [`Self::deliver`].
    pub(super) async fn deliver_group(&mut self, records: &[&Record]) -> Vec<Option<ReplayDelivery>> {
        let mut outcomes = Vec::from_iter(records.iter().map(|_| None));
        if records.len() > 1 && self.deliver_in_session(records, &mut outcomes).await.is_ok() {
            for outcome in &mut outcomes {
                outcome.get_or_insert(ReplayDelivery::NoAnswer);
            }
        }
        outcomes
    }

    /// Fills in the outcomes that are known when all records are answered, the time is up, or the sink fails.
    async fn deliver_in_session(
        &mut self,
        records: &[&Record],
        outcomes: &mut [Option<ReplayDelivery>],
    ) -> Result<(), SinkError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => SinkSession::new(&self.parts, &self.status)?,
        };
        let ended = Box::pin(session.deliver(records, outcomes, self.time_limit)).await;
        if ended.is_ok()
            && outcomes
                .iter()
                .all(|outcome| matches!(outcome, Some(ReplayDelivery::Acked)))
        {
            self.session = Some(session);
        } else {
            session.close().await;
        }
        ended
    }

    pub(super) async fn close(self) {
        if let Some(session) = self.session {
            session.close().await;
        }
    }
}

fn refusal_or_sink_error(error: SinkError) -> Result<ReplayDelivery, SinkError> {
    match error {
        SinkError::Delivery(error) if error.kind.is_record_fault() => Ok(ReplayDelivery::Refused(error)),
        error => Err(error),
    }
}

/// The records that the sink has taken and not answered, each with the place for its outcome.
type OpenOutcomes<'a> = Vec<(Seq, &'a mut Option<ReplayDelivery>)>;

impl SinkSession {
    fn new(parts: &SinkFactory, status: &Arc<PipelineStatus>) -> Result<Self, SinkError> {
        let window = InFlightWindow::new(WindowLimits {
            events: LARGEST_GROUP,
            bytes: u64::MAX,
            uncommitted: None,
        });
        let sink = parts.create_sink(window.acks(), status)?;
        Ok(Self { sink, window })
    }

    async fn deliver(
        &mut self,
        records: &[&Record],
        outcomes: &mut [Option<ReplayDelivery>],
        time_limit: Duration,
    ) -> Result<(), SinkError> {
        let mut open = OpenOutcomes::new();
        let mut ended = Ok(());
        let mut begun = Instant::now();
        for (&record, outcome) in records.iter().zip(outcomes) {
            begun = Instant::now();
            let seq = self.window.next_seq();
            let Ok(sent) = timeout(time_limit, self.send(record.clone())).await else {
                break;
            };
            match sent.map_err(refusal_or_sink_error) {
                Ok(()) => open.push((seq, outcome)),
                Err(Ok(refusal)) => *outcome = Some(refusal),
                Err(Err(error)) => {
                    ended = Err(error);
                    break;
                }
            }
        }
        self.sink.flush();
        if ended.is_ok() {
            let rest = time_limit.saturating_sub(begun.elapsed());
            ended = timeout(rest, self.wait_for_outcomes(&mut open)).await.unwrap_or(Ok(()));
        }
        if ended.is_err() {
            // A record that still arrives need not be sent again.
            let others = async { while self.wait_for_outcomes(&mut open).await.is_err() {} };
            let _ = timeout(FAILURE_GRACE, others).await;
        }
        ended
    }

    async fn send(&mut self, record: Record) -> Result<(), SinkError> {
        let bytes = record.byte_len() as u64;
        let commit_time_us = record.timestamp_ms.saturating_mul(1000);
        let mut next = OutgoingRecord::Record(record);
        while let Err(ReturnedRecord { outgoing, reason }) = self.sink.send(self.window.next_seq(), next) {
            if let ReturnReason::Rejected(error) = reason {
                return Err(error.into());
            }
            next = *outgoing;
            self.sink.flush();
            self.sink.ready().await?;
        }
        self.window
            .add_sent_record(bytes, commit_time_us, Instant::now(), RecordOutcome::Published);
        Ok(())
    }

    /// Waits until no record is open, or one fails. Cancel safe.
    async fn wait_for_outcomes(&mut self, open: &mut OpenOutcomes<'_>) -> Result<(), SinkError> {
        loop {
            poll_reports_once(&mut self.sink);
            self.window.advance_watermark(&mut WatermarkProgress::default());
            let refused = self.window.take_refused_records();
            let mut failures = self.window.take_failures();
            open.retain_mut(|(seq, outcome)| {
                **outcome = match refused.iter().find(|refused| refused.seq == *seq) {
                    Some(refused) => Some(ReplayDelivery::Refused(refused.error.clone())),
                    None => self.window.is_record_finished(*seq).then_some(ReplayDelivery::Acked),
                };
                outcome.is_none()
                    && failures
                        .iter()
                        .all(|failure| failure.seq.is_some_and(|failed| failed != *seq))
            });
            if let Some(failure) = failures.pop() {
                return Err(failure.error.into());
            }
            if open.is_empty() {
                return Ok(());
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
