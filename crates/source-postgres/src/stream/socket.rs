//! The socket of a replication stream. It buffers incoming data and sends our position to the server.
//!
//! All state lives in [`ReplicationSocket`], so a cancelled read loses nothing. Writing a status update must never be
//! cancelled.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{BufMut, BytesMut};
use postgres_protocol::message::frontend;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::backend::{BackendConnection, read_failed_error};
use tailpost_clients::transport::Transport;
use tailpost_core::position::Lsn;
use tailpost_source::channel::read_ahead::SMALL_READ;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::error::PostgresError;
use crate::pgoutput::wire::StandbyStatus;

/// The interval between status updates to the server. It is well below our `wal_sender_timeout` of 10 s, and below any
/// likely custom value.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long closing waits for the server to stop sending and close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A read of at least this size indicates a backlog. More data may be waiting, so the next read does not pause first.
const BACKLOG_READ: usize = 16 << 10;
/// A transaction sent this long after its commit indicates a backlog, even if reads are small because the server is
/// slow. A short extra delay for batching is then harmless.
pub(crate) const BACKLOG_LAG: Duration = Duration::from_millis(50);
/// The buffer for a large frame grows in steps of this size as data arrives, so a bad length field cannot exhaust
/// memory.
const LARGE_STEP: usize = 4 << 20;

/// The socket of a replication stream, with its buffers.
#[derive(Debug)]
pub(crate) struct ReplicationSocket {
    transport: Transport,
    /// The process id of the walsender at the other end.
    pid: i32,
    /// Bytes that were received but not parsed yet.
    pub(crate) buffer: BytesMut,
    last_read: usize,
    /// Whether the next read may pause first. It may not if the last read filled the buffer, because more data is then waiting.
    may_pause: bool,
    heard: Instant,
    out: BytesMut,
}

impl ReplicationSocket {
    pub(crate) fn new(started: BackendConnection) -> Self {
        let BackendConnection {
            transport, buffer, pid, ..
        } = started;
        // The walsender writes each message by itself.
        if let Err(error) = transport.limit_receive_buffer_if_local() {
            tracing::debug!(error = %error, "the replication connection keeps its receive buffer");
        }
        Self {
            transport,
            pid,
            buffer,
            last_read: 0,
            may_pause: true,
            heard: Instant::now(),
            out: BytesMut::with_capacity(64),
        }
    }

    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// The time since the last bytes arrived from the server.
    pub(crate) fn time_since_last_read(&self) -> Duration {
        self.heard.elapsed()
    }

    /// Reads more bytes into the buffer. The caller will drop the next `discard` bytes, so no room is reserved for
    /// their frame. `lag` is the replication lag of the last transaction, and `busy_chunk` is the size of a read
    /// during a backlog. Cancel safe.
    pub(crate) async fn read(&mut self, discard: u64, lag: Duration, busy_chunk: usize) -> Result<(), PostgresError> {
        let was_large = self.last_read >= BACKLOG_READ;
        let busy = was_large || lag >= BACKLOG_LAG;
        if busy && !was_large {
            let pause = self.transport.pause_to_batch_reads(&mut self.may_pause);
            pause.await.map_err(read_failed_error)?;
        }
        let buffer = &mut self.buffer;
        let missing = match peek_frame_tag_and_len(buffer) {
            Ok(Some((_, total))) if discard == 0 => usize::try_from(total)
                .unwrap_or(LARGE_STEP)
                .saturating_sub(buffer.len())
                .min(LARGE_STEP),
            _ => 0,
        };
        let chunk = if busy { busy_chunk } else { SMALL_READ };
        if buffer.capacity() - buffer.len() < chunk / 4 || buffer.capacity() - buffer.len() < missing {
            buffer.reserve(chunk.max(missing));
        }
        self.last_read = match self.transport.read_buf(buffer).await {
            Ok(0) => return Err(PostgresError::Client(PostgresClientError::Closed)),
            Ok(read) => read,
            Err(source) => return Err(read_failed_error(source).into()),
        };
        self.may_pause = buffer.len() < buffer.capacity();
        self.heard = Instant::now();
        Ok(())
    }

    /// Sends the received and the confirmed LSN to the server. [`Lsn::ZERO`] means that the value is not reported.
    pub(crate) async fn send_status(
        &mut self,
        received: Lsn,
        confirmed: Lsn,
        reply_requested: bool,
    ) -> Result<(), PostgresError> {
        let writing = |source| {
            PostgresError::Client(PostgresClientError::Io {
                action: "write to PostgreSQL",
                source,
            })
        };
        self.out.clear();
        write_standby_status_update(&mut self.out, received, confirmed, reply_requested);
        match timeout(WRITE_TIMEOUT, self.transport.write_all(&self.out)).await {
            Ok(written) => written.map_err(writing)?,
            Err(_) => return Err(PostgresError::Silent { silence: WRITE_TIMEOUT }),
        }
        self.transport.flush().await.map_err(writing)
    }

    /// Closes the connection, which makes the server free the slot. A connection that is already gone is not an error.
    pub(crate) async fn close(mut self) {
        self.out.clear();
        frontend::copy_done(&mut self.out);
        frontend::terminate(&mut self.out);
        let farewell = async {
            self.transport.write_all(&self.out).await?;
            self.transport.flush().await?;
            // Closing with data unread would reset the connection, and the server could lose our last confirmation.
            loop {
                self.buffer.clear();
                if self.transport.read_buf(&mut self.buffer).await? == 0 {
                    return Ok::<_, std::io::Error>(());
                }
            }
        };
        if let Ok(Err(error)) = timeout(CLOSE_TIMEOUT, farewell).await {
            tracing::debug!(error = %error, "the replication connection was already lost when tailpost tried to close it");
        }
    }
}

/// Writes a status update. A confirmation is followed at once by an update without a flush position: the server never chooses
/// a client without one as a synchronous standby.
pub(crate) fn write_standby_status_update(out: &mut BytesMut, received: Lsn, confirmed: Lsn, reply_requested: bool) {
    /// CopyData's length field and a status update.
    const LENGTH: u32 = 4 + 34;
    let confirmation = (confirmed != Lsn::ZERO).then_some(confirmed);
    for flushed in confirmation.into_iter().chain([Lsn::ZERO]) {
        out.put_u8(b'd');
        out.put_u32(LENGTH);
        let status = StandbyStatus {
            written: received,
            flushed,
            applied: Lsn::ZERO,
            clock_us: unix_now_us(),
            reply_requested,
        };
        status.encode(out);
    }
}

/// The tag and total length of the first frame in the buffer; `None` if its header is incomplete.
pub(crate) fn peek_frame_tag_and_len(buffer: &[u8]) -> Result<Option<(u8, u64)>, PostgresError> {
    let Some((&[tag, a, b, c, d], _)) = buffer.split_first_chunk::<5>() else {
        return Ok(None);
    };
    let length = u64::from(u32::from_be_bytes([a, b, c, d]));
    if !(4..=i32::MAX as u64).contains(&length) {
        return Err(PostgresError::Client(PostgresClientError::Frame {
            tag,
            length,
            limit: i32::MAX as u64,
        }));
    }
    Ok(Some((tag, length + 1)))
}

fn unix_now_us() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(i64::MAX)
}
