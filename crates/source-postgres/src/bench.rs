//! Lets `benches/micro` measure the path from a stream's bytes to batches, without a socket. Needs the feature `bench`,
//! which is off in releases.

use bytes::{Buf, BytesMut};
use tailpost_config as config;
use tailpost_core::batch::LogBatch;
use tailpost_core::position::{Lsn, PostgresPosition};
use tailpost_source::select::ChangeSelector;

use super::assemble::PgoutputAssembler;
use super::error::PostgresError;
use super::pgoutput::wire::ReplicationMessage;
use super::stream::BATCH_EVENTS;
use super::stream::socket::peek_frame_tag_and_len;

/// Reads a whole stream from LSN 0 on.
///
/// # Errors
/// The bytes are not a valid replication stream.
pub fn decode_replication_stream(
    mut stream: BytesMut,
    config: &config::PostgresSourceConfig,
    mut hand_over: impl FnMut(LogBatch),
) -> Result<(), PostgresError> {
    let start = PostgresPosition::at_lsn(1, 1, Lsn::ZERO);
    let mut assembler = PgoutputAssembler::new("shop", ChangeSelector::for_postgres(config), start);
    while let Some((_, total)) = peek_frame_tag_and_len(&stream)? {
        let length = usize::try_from(total).unwrap_or(usize::MAX).min(stream.len());
        let mut frame = stream.split_to(length).freeze();
        frame.advance(5);
        match ReplicationMessage::parse(frame)? {
            ReplicationMessage::XLogData {
                start,
                clock_us,
                payload,
                ..
            } => assembler.process_message(start, clock_us, &payload)?,
            ReplicationMessage::KeepAlive { end, .. } => assembler.advance_to_keep_alive(end)?,
        }
        if assembler.event_count() >= BATCH_EVENTS {
            assembler.take_batch().map(&mut hand_over);
        }
    }
    assembler.take_batch().map(hand_over);
    Ok(())
}
