//! The traits that each source adapter implements.
//!
//! [`Source`] streams the log, and is all that the relay needs. Each trait in `commands.rs` serves a few commands, and
//! `Rows` serves the backfill. One adapter type for each database, such as `PostgresSource`, implements them.
//!
//! An adapter only asks its server. The rules against a silent loss exist once, outside the adapters:
//! - [`LogChannel`] and [`PipelineIdentity`] decide where a stream may start;
//! - a [`Fault`](crate::Fault) says what follows an error;
//! - the backfill decides which stored rows are sent, and whether a refill needs an operator.
//!
//! The traits return a [`BoxFuture`]. With `async_trait`, the compiler checks for each method anew that a whole adapter is
//! `Send`, and the build takes much longer.
//!
//! [`PipelineIdentity`]: crate::PipelineIdentity

mod commands;
mod given_position;
mod leftovers;
mod log_end;
mod looked_ahead;
mod requests;

pub use commands::{
    DatabaseDiscovery, DocumentStore, LogPositions, Removal, SetupCheck, StorageSizes, TemporaryReaders, TestEvents,
};
use futures_util::future::BoxFuture;
pub use given_position::{GivenPosition, GivenPositionError};
pub use leftovers::{DatabaseLeftovers, DatabaseRemovalStep, NeighbourPipeline, OwnershipEvidence};
pub use log_end::LogEnd;
pub use looked_ahead::{LookedAhead, UndoneParts};
pub use requests::{AcceptedGapEnd, FirstStart, ReplayableLog, StreamRequest, TemporaryReaderStart};

use crate::{LogChannel, SourceError};

/// Reads one database's log.
pub trait Source: Send + Sync {
    /// Takes the source's lock, gets the start position from [`load_start_position`], and streams until
    /// it is stopped. With `--once`, the stream ends at the end of the log. Before its first batch, the source calls
    /// [`LogChannel::begin_stream_or_divert_to_backfill`].
    ///
    /// # Batches
    /// The batches hold every selected event after the start position, in commit order. An event of a transaction that
    /// can still roll back must wait. A stream that starts at a batch's `end` must give exactly the events after that
    /// batch, with the same positions, even inside a transaction. If the log cannot give them, the source fails.
    ///
    /// A batch that is handed over is not yet delivered. The source may let the server delete log only up to
    /// [`LogChannel::confirmed`].
    ///
    /// # A full channel
    /// The source stops reading, and drops nothing. It still obeys [`LogChannel::stop`] and watches its server, and it
    /// keeps the connection alive. After the stall timeout, it closes the stream's connection, waits until the batch has
    /// room, and returns a transient error. The next call goes on after the last batch that was handed over.
    ///
    /// # An idle outbox
    /// While the log grows without events, the source sends empty batches with a later `end`. Only a batch moves the
    /// checkpoint. Without these, PostgreSQL would keep its log for ever, and a position in another log would expire.
    ///
    /// # The end
    /// On a clean end, the source closes [`LogChannel::batches`], waits until [`LogChannel::confirmed`] is closed too,
    /// and confirms the last saved position if its server takes confirmations.
    ///
    /// [`load_start_position`]: crate::PipelineIdentity::load_start_position
    fn stream<'a>(
        &'a self,
        request: StreamRequest<'a>,
        log: &'a mut LogChannel,
    ) -> BoxFuture<'a, Result<(), SourceError>>;
}
