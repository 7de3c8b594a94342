//! The traits that each source adapter implements.
//!
//! [`Source`] streams the log, and is all that the relay needs. Each trait in `commands.rs` serves a few commands, and
//! `Rows` serves the backfill. One adapter type for each database, such as `PostgresSource`, implements them.
//!
//! An adapter only asks its server. The rules against a silent loss exist once, outside the adapters:
//! - [`start`](crate::start) decides where a stream may start;
//! - a [`Fault`](crate::Fault) says what follows an error;
//! - the backfill decides which stored rows are sent, and whether a refill needs an operator.
//!
//! The traits return a [`BoxFuture`]. With `async_trait`, the compiler checks for each method anew that a whole adapter is
//! `Send`, and the build takes much longer.

mod commands;
mod given_position;
mod leftovers;
mod log_end;
mod looked_ahead;
mod requests;

use std::sync::Arc;

pub use commands::{
    DatabaseDiscovery, DocumentStore, LogPositions, Removal, SetupCheck, SetupRequest, StartCheck, StorageSizes,
    TemporaryReaders, TestEvents,
};
use futures_util::future::BoxFuture;
pub use given_position::{GivenPosition, GivenPositionError};
pub use leftovers::{DatabaseLeftovers, DatabaseRemovalStep, NeighbourPipeline, OwnershipEvidence};
pub use log_end::LogEnd;
pub use looked_ahead::{LookedAhead, UndoneParts};
pub use requests::{AcceptedGapEnd, FirstStart, ReplayableLog, StreamRequest, TemporaryReaderStart};
use tailpost_facts::SourceHandle;

use crate::SourceError;
use crate::start::{LogServer, ReaderProfile};

/// Reads one database's log. [`LogServer`] has the steps of a connection, and its `read` keeps the following promises.
///
/// # Batches
/// The batches hold every selected event after the start position, in commit order. An event of a transaction that
/// can still roll back must wait. A stream that starts at a batch's `end` must give exactly the events after that
/// batch, with the same positions, even inside a transaction. If the log cannot give them, the source fails.
///
/// A batch that is handed over is not yet delivered. The source may let the server delete log only up to
/// `LogChannel::confirmed`.
///
/// # A full channel
/// The source stops reading, and drops nothing. It still obeys `LogChannel::stop` and watches its server, and it
/// keeps the connection alive. After the stall timeout, it closes the stream's connection, waits until the batch has
/// room, and returns a transient error. The next call goes on after the last batch that was handed over.
///
/// # An idle outbox
/// While the log grows without events, the source sends empty batches with a later `end`. Only a batch moves the
/// checkpoint. Without these, PostgreSQL would keep its log for ever, and a position in another log would expire.
///
/// # The end
/// On a clean end, the source closes `LogChannel::batches`, waits until `LogChannel::confirmed` is closed too,
/// and confirms the last saved position if its server takes confirmations.
pub trait Source: Send + Sync {
    type Server: LogServer + 'static;

    /// Connects to the first usable server of the DSN, and changes nothing there.
    fn connect<'a>(&'a self, reader: &'a Arc<ReaderProfile>) -> BoxFuture<'a, Result<Self::Server, SourceError>>;

    /// Awaits the whole start of a pipeline without a checkpoint. A source raises an alert here if events are lost meanwhile.
    fn watch_first_start<'a, T: Send + 'a>(
        &'a self,
        starting: BoxFuture<'a, Result<T, SourceError>>,
        _source_handle: &'a SourceHandle,
    ) -> BoxFuture<'a, Result<T, SourceError>> {
        starting
    }
}
