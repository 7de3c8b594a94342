//! Reads the binlog from a given position to its end over a separate connection, and skips the rows events.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tailpost_binlog::events::{
    BinlogError, BinlogEvent, EventDecoder, EventHeader, EventKind, PayloadEvent, PayloadReader, RowsKind,
};
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::BinlogDumpConnection;
use tailpost_clients::mysql::packet::{HEADER_BYTES, MAX_PAYLOAD, MysqlServerError, payload_len};
use tailpost_core::position::{BinlogCoordinates, ByFile, MysqlBase, TransactionId};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::assemble::file_offset_from_low_32_bits;
use crate::connection::dump;
use crate::connection::endpoint::MysqlEndpoint;
use crate::connection::server::flavor_from_version;
use crate::error::MysqlError;

const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
const CHUNK: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct LogReader {
    connection: BinlogDumpConnection,
    decoder: EventDecoder,
    payload: Option<PayloadReader>,
    /// The end position of the last event whose header had a file offset.
    pub(crate) place: BinlogCoordinates,
    /// The requested start position, if it lies beyond the 4 GiB that the protocol can address. Events before it are
    /// skipped.
    skip_to: Option<BinlogCoordinates>,
}

/// The id, start position and commit time of a transaction in the binlog.
#[derive(Debug, Clone)]
pub(crate) struct TransactionStart {
    pub(crate) id: TransactionId,
    pub(crate) start: BinlogCoordinates,
    pub(crate) commit_time_us: i64,
}

impl LogReader {
    pub(crate) async fn open_at(endpoint: &MysqlEndpoint, place: &BinlogCoordinates) -> Result<Self, MysqlError> {
        let is_far = u32::try_from(place.pos).is_err();
        let begin = BinlogCoordinates {
            pos: if is_far {
                BinlogCoordinates::FILE_START
            } else {
                place.pos
            },
            ..place.clone()
        };
        let mut reader = Self::open_after(endpoint, (&MysqlBase::File(ByFile), &begin)).await?;
        reader.skip_to = is_far.then(|| place.clone());
        Ok(reader)
    }

    /// Opens a reader for the transactions that come after the given GTIDs or file position.
    pub(crate) async fn open_after(
        endpoint: &MysqlEndpoint,
        begin: (&MysqlBase, &BinlogCoordinates),
    ) -> Result<Self, MysqlError> {
        let mut client = endpoint.connect().await?;
        for statement in
            dump::session_setup_statements(flavor_from_version(client.version())?, begin.0, SILENCE_TIMEOUT)
        {
            client
                .query("prepare the connection for reading the binlog", &statement)
                .await?;
        }
        let connection = client
            .start_binlog_dump(&dump::build_binlog_dump_command(dump::UP_TO_THE_END, begin))
            .await?;
        Ok(Self {
            connection,
            decoder: EventDecoder::new(MAX_PAYLOAD),
            payload: None,
            place: begin.1.clone(),
            skip_to: None,
        })
    }

    /// Returns the transaction that the event just read begins, or `None` if it begins no transaction.
    pub(crate) fn transaction_started_by(&self, header: &EventHeader, event: &BinlogEvent) -> Option<TransactionStart> {
        let (id, commit_time_us) = match event {
            BinlogEvent::Gtid(event) => (event.gtid.map(TransactionId::Gtid), event.commit_time_us(header)),
            BinlogEvent::MariadbGtid(event) => (Some(TransactionId::Mariadb(event.gtid)), header.time_us()),
            _ => return None,
        };
        let start = BinlogCoordinates {
            pos: self.place.pos.saturating_sub(header.size.into()),
            ..self.place.clone()
        };
        let id = id.unwrap_or_else(|| TransactionId::Place {
            file: start.file.clone(),
            pos: start.pos,
        });
        Some(TransactionStart {
            id,
            start,
            commit_time_us,
        })
    }

    /// Returns the next event, or `None` at the end of the binlog. Skips rows events and all events of 16 MiB or more.
    pub(crate) async fn next_event(&mut self) -> Result<Option<(EventHeader, BinlogEvent)>, MysqlError> {
        loop {
            let decoded = if self.payload.is_some() {
                self.next_payload_event()
            } else {
                let packet = self.read_packet().await?;
                let mut length = packet.len();
                while length == MAX_PAYLOAD {
                    length = self.read_packet().await?.len();
                }
                match (packet.first(), MysqlServerError::parse(&packet)) {
                    (Some(0x00), _) => self.decode_event(packet.slice(1..)),
                    (Some(0xFE), _) => return Ok(None),
                    (_, Some(error)) => return Err(MysqlError::from_server_error("read the binlog", error)),
                    _ => {
                        return Err(MysqlError::Client(MysqlClientError::Malformed {
                            expected: "a binlog event, an error or the end of the stream",
                        }));
                    }
                }
            };
            let decoded = decoded.map_err(|source| MysqlError::Binlog {
                place: self.place.clone(),
                source: Box::new(source),
            })?;
            if decoded.is_some() {
                return Ok(decoded);
            }
        }
    }

    fn decode_event(&mut self, bytes: Bytes) -> Result<Option<(EventHeader, BinlogEvent)>, BinlogError> {
        let header = EventHeader::parse(&bytes)?;
        if !header.is_artificial_event() && header.next_position != 0 {
            self.place.pos = file_offset_from_low_32_bits(self.place.pos, header.next_position);
        }
        let is_early = self
            .skip_to
            .as_ref()
            .is_some_and(|start| self.place.log_coordinates() <= start.log_coordinates());
        if (is_early && header.kind != EventKind::FORMAT_DESCRIPTION)
            || RowsKind::from_event_kind(header.kind).is_some()
            || header.event_len() >= MAX_PAYLOAD - 1
        {
            return Ok(None);
        }
        match self.decoder.decode(bytes) {
            Ok((_, BinlogEvent::Rotate(rotate))) => {
                self.place = BinlogCoordinates {
                    file: rotate.file.into(),
                    pos: rotate.position,
                }
            }
            Ok((_, BinlogEvent::TransactionPayload(payload))) => {
                self.payload = Some(PayloadReader::new(payload, CHUNK)?);
            }
            Err(BinlogError::Expands { .. }) => {}
            decoded => return decoded.map(Some),
        }
        Ok(None)
    }

    fn next_payload_event(&mut self) -> Result<Option<(EventHeader, BinlogEvent)>, BinlogError> {
        match self
            .payload
            .as_mut()
            .map(PayloadReader::next_event)
            .transpose()?
            .flatten()
        {
            Some(PayloadEvent::Event(event)) => return self.decoder.decode_payload_event(event).map(Some),
            Some(PayloadEvent::Oversized(_)) => {}
            None => self.payload = None,
        }
        Ok(None)
    }

    async fn read_packet(&mut self) -> Result<Bytes, MysqlError> {
        let BinlogDumpConnection { transport, buffer, .. } = &mut self.connection;
        loop {
            if let Some(length) = payload_len(buffer).filter(|length| buffer.len() >= HEADER_BYTES + length) {
                buffer.advance(HEADER_BYTES);
                return Ok(BytesMut::freeze(buffer.split_to(length)));
            }
            buffer.reserve(CHUNK);
            match timeout(SILENCE_TIMEOUT, transport.read_buf(buffer)).await {
                Ok(Ok(0)) => return Err(MysqlError::Client(MysqlClientError::Closed)),
                // Yield, so that a fast server cannot starve the task that keeps the pipeline's lock alive.
                Ok(Ok(_)) => tokio::task::yield_now().await,
                Ok(Err(source)) => {
                    return Err(MysqlError::Client(MysqlClientError::Io {
                        action: "read the binlog",
                        source,
                    }));
                }
                Err(_) => {
                    return Err(MysqlError::Client(MysqlClientError::Silent {
                        silence: SILENCE_TIMEOUT,
                    }));
                }
            }
        }
    }
}
