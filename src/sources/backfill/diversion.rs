//! Gives a source's batches to the backfill, and the pipeline's channel to the backfill's rows.

use std::mem;

use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::model::batch::LogBatch;
use crate::model::position::{BackfillPosition, Position};
use crate::sources::{BatchSender, Claim, LogChannel, OperatorWord};

/// The request to divert a connection's batches, if a backfill is due.
#[derive(Debug)]
pub struct Diversion {
    /// Whether a first start begins a backfill.
    is_wanted: bool,
    to: oneshot::Sender<Diverted>,
}

/// The channels on both sides of a backfill.
#[derive(Debug)]
pub(super) struct Diverted {
    /// The pipeline's own channel.
    pub(super) log: LogChannel,
    pub(super) stream: DivertedStream,
    /// Ends the source's connection.
    pub(super) stop: CancellationToken,
    pub(super) position: BackfillPosition,
    /// Whether an earlier connection began the backfill.
    pub(super) is_resumed: bool,
    pub(super) word: OperatorWord,
}

/// The batches of the source's connection.
#[derive(Debug)]
pub(super) struct DivertedStream {
    batches: mpsc::Receiver<LogBatch>,
    /// A stopping source waits until this is dropped. It never sends a position, so nothing is confirmed.
    _confirmed: watch::Sender<Option<Position>>,
}

impl Diversion {
    pub(super) fn new(is_wanted: bool) -> (Self, oneshot::Receiver<Diverted>) {
        let (to, diverted) = oneshot::channel();
        (Self { is_wanted, to }, diverted)
    }

    /// Replaces `log` by a channel to the backfill, if one is due. The stream starts at `start`.
    pub(in crate::sources) fn apply(self, log: &mut LogChannel, start: &Position, word: OperatorWord) -> bool {
        let resumed = match log.batches.last().filter(|_| word != OperatorWord::FromSlot) {
            None if self.is_wanted => None,
            saved => match saved.and_then(Position::backfill) {
                Some(saved) => Some(saved.clone()),
                None => return false,
            },
        };
        let (sender, batches) = mpsc::channel(1);
        let (confirmed_sender, confirmed) = watch::channel(None);
        let stop = CancellationToken::new();
        let mut to_backfill = BatchSender::new(sender, Some(start.clone()));
        to_backfill.is_diverted = true;
        let to_backfill = LogChannel {
            batches: to_backfill,
            confirmed,
            stop: stop.clone(),
            claim: Claim::Known {
                shared: log.may_be_overtaken(),
            },
            view: log.view.clone(),
            diversion: None,
        };
        let diverted = Diverted {
            log: mem::replace(log, to_backfill),
            stream: DivertedStream {
                batches,
                _confirmed: confirmed_sender,
            },
            stop,
            is_resumed: resumed.is_some(),
            // The start may differ from the saved position after a fail-over or an accepted gap.
            position: match resumed {
                Some(saved) => BackfillPosition {
                    log: start.clone(),
                    ..saved
                },
                None => BackfillPosition::before(start.clone()),
            },
            word,
        };
        match self.to.send(diverted) {
            Ok(()) => true,
            Err(unwanted) => {
                *log = unwanted.log;
                false
            }
        }
    }
}

impl LogChannel {
    /// Tells a backfill that the source's connection has ended.
    pub(crate) fn end_connection(&mut self) {
        self.diversion = None;
        if self.batches.is_diverted {
            self.batches.close();
        }
    }
}

impl DivertedStream {
    /// The next batch; `None` if the source's connection has ended. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<LogBatch> {
        self.batches.recv().await
    }

    /// Whether the source's connection has ended, and the pipeline's lock with it.
    pub(super) fn has_ended(&self) -> bool {
        self.batches.is_closed()
    }

    /// Awaits `work`, and discards the stream's batches meanwhile. Returns `None` if the source's connection ends first,
    /// because the pipeline's lock is then lost.
    pub(super) async fn beside<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let discard = async { while self.batches.recv().await.is_some() {} };
        tokio::select! {
            biased; // nothing is handed over without the lock
            () = discard => None,
            done = work => Some(done),
        }
    }
}
