//! Cuts the received bytes into frames and gives them to the assembler.

use bytes::Buf;
use tailpost_clients::postgres::backend::{log_notice, parse_error_or_notice};
use tailpost_clients::postgres::{PostgresClientError, PostgresServerError};
use tailpost_core::position::{GapEvidence, Lsn};
use tailpost_table_access::comparison::Moment;

use super::socket::peek_frame_tag_and_len;
use super::{BATCH_EVENTS, MAX_REPORT, WalStream, WalStreamOptions, XLOG_DATA_OVERHEAD};
use crate::error::PostgresError;
use crate::pgoutput::oversized;
use crate::pgoutput::oversized::{HEAD_BYTES, OversizedFrameHead};
use crate::pgoutput::wire::ReplicationMessage;
use crate::publication::adoption::MARKER_PREFIX;

impl WalStream {
    /// Parses complete frames until the batch is full. Returns true if more complete frames may be in the buffer.
    pub(super) fn parse_buffered_frames(
        &mut self,
        options: &WalStreamOptions,
        batch_bytes: usize,
    ) -> Result<bool, PostgresError> {
        loop {
            let full = self.assembler.event_count() >= BATCH_EVENTS || self.assembler.buffered_bytes() >= batch_bytes;
            if full
                || self.assembler.pending_catalog_lookup().is_some()
                || !self.assembler.moments.is_empty()
                || self.must_restart()
            {
                return Ok(true);
            }
            if self.discard > 0 {
                let now = usize::try_from(self.discard)
                    .unwrap_or(usize::MAX)
                    .min(self.link.buffer.len());
                self.link.buffer.advance(now);
                self.discard -= now as u64;
                if self.discard > 0 {
                    return Ok(false);
                }
            }
            let Some((tag, total)) = peek_frame_tag_and_len(&self.link.buffer)? else {
                return Ok(false);
            };
            if tag == b'd' && total.saturating_sub(XLOG_DATA_OVERHEAD) > self.message_limit {
                match self.discard_oversized_frame(total)? {
                    OversizedFrameOutcome::Discarded => continue,
                    OversizedFrameOutcome::HeadMissing => return Ok(false),
                    OversizedFrameOutcome::Kept => {}
                }
            }
            if tag != b'd' && total > MAX_REPORT {
                return Err(PostgresError::Client(PostgresClientError::Frame {
                    tag,
                    length: total,
                    limit: MAX_REPORT,
                }));
            }
            let Some(length) = usize::try_from(total)
                .ok()
                .filter(|length| *length <= self.link.buffer.len())
            else {
                return Ok(false);
            };
            let mut frame = self.link.buffer.split_to(length).freeze();
            match tag {
                b'd' => {
                    frame.advance(5);
                    self.feed_message_to_assembler(frame)?;
                }
                b'E' => return Err(classify_stream_error(parse_error_or_notice(frame)?, options)),
                b'N' => {
                    let notice = parse_error_or_notice(frame)?;
                    // If the publication is missing, PostgreSQL 18 only warns and skips the rows. Older servers end the
                    // stream.
                    if !notice.is_missing_publication() {
                        log_notice(&notice);
                    } else if options.passes_missing_publication {
                        self.note_missing_publication(options);
                    } else {
                        return Err(publication_newer_than_slot_error(options, notice.message));
                    }
                }
                b'S' => {}
                // CopyDone or CommandComplete means a shutdown. The server sends only CommandComplete if all of its log
                // is confirmed.
                b'c' | b'C' => return Err(PostgresError::ShuttingDown),
                tag => {
                    return Err(PostgresError::Client(PostgresClientError::Unexpected {
                        found: format!("a message with tag `{}`", char::from(tag).escape_default()),
                        expected: "a CopyData message",
                    }));
                }
            }
        }
    }

    /// The warning does not name the changed table, and comes only for the first one. So each outbox may lack rows.
    fn note_missing_publication(&mut self, options: &WalStreamOptions) {
        let cause = format!(
            "the database was written while publication `{}` did not exist",
            options.publication
        );
        let evidence = GapEvidence {
            cause: cause.into(),
            is_certain: false,
        };
        // The transaction that caused the warning has not ended yet, so the evidence belongs just after the last
        // processed LSN.
        let place = Some(Lsn(self.assembler.fully_processed_lsn().0 + 1).into());
        let moments = options
            .report
            .selected_tables()
            .into_iter()
            .map(|table| Moment::Evidence {
                table,
                evidence: evidence.clone(),
                place,
            });
        self.assembler.moments.extend(moments);
    }

    fn feed_message_to_assembler(&mut self, body: bytes::Bytes) -> Result<(), PostgresError> {
        match ReplicationMessage::parse(body)? {
            ReplicationMessage::XLogData {
                start,
                clock_us,
                payload,
                ..
            } => {
                self.progressed = true;
                self.assembler.process_message(start, clock_us, &payload)
            }
            ReplicationMessage::KeepAlive {
                end, reply_requested, ..
            } => {
                self.progressed |= self
                    .progress
                    .observe_keep_alive(end, self.assembler.fully_processed_lsn());
                self.reply_due |= reply_requested;
                self.assembler.advance_to_keep_alive(end)
            }
        }
    }

    /// Begins to discard a frame that is over the limit.
    fn discard_oversized_frame(&mut self, total: u64) -> Result<OversizedFrameOutcome, PostgresError> {
        if self.link.buffer.len() < HEAD_BYTES && (self.link.buffer.len() as u64) < total {
            return Ok(OversizedFrameOutcome::HeadMissing);
        }
        let head = self
            .link
            .buffer
            .get(5..self.link.buffer.len().min(HEAD_BYTES))
            .unwrap_or_default();
        let Some((start, clock_us, head)) = oversized::parse_frame_head(head) else {
            // Frames without event data, such as table descriptions, have their own size limit.
            if total <= MAX_REPORT {
                return Ok(OversizedFrameOutcome::Kept);
            }
            return Err(PostgresError::Client(PostgresClientError::Frame {
                tag: b'd',
                length: total,
                limit: MAX_REPORT,
            }));
        };
        if total <= MAX_REPORT
            && matches!(&head, OversizedFrameHead::Message { prefix, .. } if prefix == MARKER_PREFIX.as_bytes())
        {
            return Ok(OversizedFrameOutcome::Kept);
        }
        let bytes = total - XLOG_DATA_OVERHEAD;
        self.assembler
            .process_oversized_message(start, clock_us, &head, bytes, self.message_limit)?;
        // If a catalog lookup is needed, keep the frame: it is parsed again after the answer.
        if self.assembler.pending_catalog_lookup().is_none() {
            self.discard = total;
        }
        Ok(OversizedFrameOutcome::Discarded)
    }
}

/// The outcome for a frame that is larger than the size limit for messages and rows.
enum OversizedFrameOutcome {
    Discarded,
    /// Too few bytes have arrived to tell the frame's kind.
    HeadMissing,
    /// The frame is neither a message nor a row, so that limit does not apply.
    Kept,
}

fn classify_stream_error(error: PostgresServerError, options: &WalStreamOptions) -> PostgresError {
    if error.is_missing_publication() {
        return publication_newer_than_slot_error(options, error.message);
    }
    PostgresError::from_server_error(format!("stream from slot `{}`", options.slot), error)
}

fn publication_newer_than_slot_error(options: &WalStreamOptions, detail: String) -> PostgresError {
    PostgresError::PublicationTooYoung {
        publication: options.publication.clone(),
        slot: options.slot.clone(),
        detail,
    }
}
