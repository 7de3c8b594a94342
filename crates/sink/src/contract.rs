//! The contract between the relay and a sink, and the second contract of a sink that delivers exactly once.

use std::future::{self, Future};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use tailpost_core::acks::Seq;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::position::Checkpoint;
use tailpost_core::record::Record;
use tailpost_core::record::outgoing::OutgoingRecord;
use tokio::time::Instant;

use super::SinkError;

/// Delivers records to a target. Only `send` and `close` must be written.
///
/// The sink reports everything that it took exactly once to its [`Acks`](tailpost_core::acks::Acks):
/// - *acknowledged*: the target has it durably. A missing report never counts as an acknowledgement.
/// - *refused*: the target will never accept this one record. Later records with the same ordering key wait for
///   [`Sink::release_refused_record`] or [`Sink::hold_refused_record`], and all others continue.
/// - *failed*: the records in flight may be lost, and the culprit is unknown. The session ends.
pub trait Sink: Send + 'static {
    /// Takes a record or a dead letter for delivery. Must not block.
    ///
    /// # Errors
    /// The sink gives it back, because there is no room now or because the target will never accept it.
    fn send(&mut self, seq: Seq, outgoing: OutgoingRecord) -> Result<(), ReturnedRecord>;

    /// Offers the likely topics of the next records, after the sink gave a record back. They are computed only as far
    /// as the sink reads them.
    fn prepare_upcoming_topics(&mut self, _topics: &mut dyn Iterator<Item = Arc<str>>) {}

    /// Waits until there is room again, after the sink gave something back or began a commit. Cancel safe.
    ///
    /// # Errors
    /// This sink is unusable, but a new sink may work.
    fn ready(&mut self) -> impl Future<Output = Result<(), SinkError>> + Send {
        future::ready(Ok(()))
    }

    /// For a sink whose client must be polled: reports the results that have arrived, then waits for more. Cancel safe.
    fn poll_reports(&mut self) -> impl Future<Output = ()> + Send {
        future::pending()
    }

    /// Tells the sink that nothing follows for now, so it should not wait to fill a batch.
    fn flush(&mut self) {}

    /// Tells the sink that the refused record `seq` is skipped, or that its dead letter is stored.
    fn release_refused_record(&mut self, _seq: Seq) {}

    /// Tells the sink that the refused record `seq` is held. The sink reports each later record of its ordering key as
    /// refused too, without sending it.
    fn hold_refused_record(&mut self, _seq: Seq) {}

    /// Tells the sink whether the next records can be held. If not, it should wait for a cause that may pass, and not refuse them.
    fn set_can_hold(&mut self, _can_hold: bool) {}

    /// Tells the sink that a refusal of the record `seq` has ended a session before, so it should be sent apart from others.
    fn isolate_record(&mut self, _seq: Seq) {}

    /// Stops trying this record and reports it as refused, unless the target accepts it first. Returns false if the
    /// sink cannot take one record back.
    fn try_cancel_record(&mut self, _seq: Seq) -> bool {
        false
    }

    /// Makes no further attempt for `seq` and later records, and goes on delivering the earlier ones. Returns false if
    /// the sink cannot do that.
    fn try_stop_before(&mut self, _seq: Seq) -> bool {
        false
    }

    /// The second contract; `None` if the sink delivers at least once.
    fn as_exactly_once(&mut self) -> Option<&mut dyn ExactlyOnce> {
        None
    }

    /// Closes the sink. Records that are not acknowledged by the deadline are dropped and stay unacknowledged.
    fn close(self, deadline: Instant) -> impl Future<Output = Result<(), SinkError>> + Send;
}

/// A sink whose target keeps the position together with the records.
///
/// Its records become durable with the next commit, all of them or none. It cannot refuse one record in flight: it
/// rejects the record in [`Sink::send`], or reports a failure.
pub trait ExactlyOnce: Send {
    /// Shuts out older instances of the pipeline. Called once per session, after the source has taken its lock and
    /// before the position is read. Without that lock, a standby instance would shut out the active instance.
    ///
    /// # Errors
    /// This sink is unusable, but a new sink may work.
    fn fence_older_instances(&mut self) -> FenceFuture<'_>;

    /// The longest time that a record may wait for its commit.
    fn max_commit_delay(&self) -> Duration;

    /// Tells the sink that the relay cannot go on without acknowledgements. Until then, the sink may hold the records of
    /// a transaction back for its commit.
    fn stop_holding_records(&mut self) {}

    /// Starts to commit the records taken since the last commit, together with the position after them. The relay sends
    /// nothing until [`Sink::ready`] returns. The sink acknowledges `seq` like a record, and reports the commit through
    /// [`Acks::report_committed_through`](tailpost_core::acks::Acks::report_committed_through).
    fn commit(&mut self, seq: Seq, position: &Checkpoint);
}

pub type FenceFuture<'a> = Pin<Box<dyn Future<Output = Result<(), SinkError>> + Send + 'a>>;

/// A record or dead letter that the sink did not take.
#[derive(Debug)]
pub struct ReturnedRecord {
    pub outgoing: Box<OutgoingRecord>,
    pub reason: ReturnReason,
}

#[derive(Debug)]
pub enum ReturnReason {
    /// The sink is full or must look something up first. Wait for [`Sink::ready`], then send this record before any
    /// other.
    NoRoom,
    /// A transactional sink has no room and may need a long time. Commit first, so that an open transaction does not
    /// block consumers during the wait.
    CommitFirst,
    /// This record can never be delivered.
    Rejected(DeliveryError),
}

/// Implements [`Sink::send`] for a sink that copies records, and writes dead letters as records too.
///
/// # Errors
/// `take` did not take the record.
#[inline]
pub fn send_as_plain_record(
    mut outgoing: OutgoingRecord,
    take: impl FnOnce(&mut Record) -> Result<(), ReturnReason>,
) -> Result<(), ReturnedRecord> {
    let mut encoded;
    let record = match &mut outgoing {
        OutgoingRecord::Record(record) => record,
        OutgoingRecord::DeadLetter(dead_letter) => {
            encoded = dead_letter.to_record();
            &mut encoded
        }
    };
    take(record).map_err(|reason| ReturnedRecord {
        outgoing: Box::new(outgoing),
        reason,
    })
}

/// Lets the sink report the results that have arrived, without waiting for more.
pub fn poll_reports_once(sink: &mut impl Sink) {
    let _ = pin!(sink.poll_reports()).poll(&mut Context::from_waker(Waker::noop()));
}
