//! Writes record batches: see "Record Batch" in Kafka's documentation.
//!
//! The crate kafka-protocol keeps headers in a map, which would lose a repeated name.

use std::io::{self, Write};

use bytes::{BufMut, Bytes};
use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use tailpost_core::record::Record;

use super::messages::Identity;
use crate::compression::{Codec, gzip_level};
use crate::size::{BATCH_HEADER_BYTES, record_content_bytes, varint_len, zigzag};

/// The places of the header's fields that depend on the rest of the batch.
const LENGTH_AT: usize = 8;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;

const FORMAT_VERSION: i8 = 2;
const TRANSACTIONAL: i16 = 1 << 4;

/// A batch that still takes records.
pub(super) struct OpenBatch {
    bytes: Vec<u8>,
    count: i32,
    first_timestamp_ms: i64,
    latest_timestamp_ms: i64,
}

impl OpenBatch {
    pub(super) fn new(first: &Record) -> Self {
        let mut batch = Self {
            bytes: vec![0; BATCH_HEADER_BYTES],
            count: 0,
            first_timestamp_ms: first.timestamp_ms,
            latest_timestamp_ms: first.timestamp_ms,
        };
        batch.push_if_within(first, usize::MAX);
        batch
    }

    pub(super) fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns false, and changes nothing, if the batch would have more than `limit` bytes.
    pub(super) fn push_if_within(&mut self, record: &Record, limit: usize) -> bool {
        let time_delta = record.timestamp_ms.wrapping_sub(self.first_timestamp_ms);
        let body = 1 + varint_len(time_delta) + varint_len(self.count.into()) + record_content_bytes(record);
        let added = varint_len(body as i64) + body;
        if self.bytes.len() + added > limit {
            return false;
        }
        let out = &mut self.bytes;
        out.reserve(added);
        put_varint(out, body as i64);
        out.push(0); // a record has no attributes
        put_varint(out, time_delta);
        put_varint(out, self.count.into());
        put_nullable(out, record.key.as_deref());
        put_nullable(out, record.value.as_deref());
        put_varint(out, record.headers.len() as i64);
        for header in &record.headers {
            put_nullable(out, Some(header.name.as_bytes()));
            put_nullable(out, header.value.as_deref());
        }
        self.count += 1;
        self.latest_timestamp_ms = self.latest_timestamp_ms.max(record.timestamp_ms);
        true
    }

    /// Numbers the records from `sequence` on, and advances it. After 2^31 - 1 comes 0.
    pub(super) fn seal(mut self, identity: Identity, sequence: &mut i32, is_transactional: bool) -> Bytes {
        let mut header = &mut self.bytes[LENGTH_AT + 4..BATCH_HEADER_BYTES];
        header.put_i32(-1); // the broker fills its leader epoch in
        header.put_i8(FORMAT_VERSION);
        header.put_u32(0); // the checksum comes last
        header.put_i16(if is_transactional { TRANSACTIONAL } else { 0 });
        header.put_i32(self.count - 1);
        header.put_i64(self.first_timestamp_ms);
        header.put_i64(self.latest_timestamp_ms);
        header.put_i64(identity.id);
        header.put_i16(identity.epoch);
        header.put_i32(*sequence);
        header.put_i32(self.count);
        *sequence = sequence.wrapping_add(self.count) & i32::MAX;
        with_length_and_checksum(self.bytes)
    }
}

fn with_length_and_checksum(mut batch: Vec<u8>) -> Bytes {
    let (length, checksum) = (
        batch.len() - LENGTH_AT - 4,
        crc_fast::crc32_iscsi(&batch[ATTRIBUTES_AT..]),
    );
    (&mut batch[LENGTH_AT..]).put_u32(length as u32);
    (&mut batch[CHECKSUM_AT..]).put_u32(checksum);
    batch.into()
}

/// The same sealed batch always gives the same bytes. It stays plain if that is smaller, so it stays within its limit.
pub(super) fn compress(batch: &Bytes, codec: Codec) -> io::Result<Bytes> {
    let (header, records) = batch.split_at(BATCH_HEADER_BYTES);
    let mut out = header.to_vec();
    let attribute = match codec {
        Codec::Gzip { level } => {
            let mut encoder = GzEncoder::new(&mut out, gzip_level(level));
            encoder.write_all(records)?;
            encoder.finish()?;
            1
        }
        // One block without a frame, as librdkafka writes it.
        Codec::Snappy => {
            out.extend(snap::raw::Encoder::new().compress_vec(records)?);
            2
        }
        Codec::Lz4 => {
            let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().block_size(BlockSize::Max64KB), &mut out);
            encoder.write_all(records)?;
            encoder.finish()?;
            3
        }
        Codec::Zstd { level } => {
            out.extend(zstd::bulk::compress(records, level.map_or(0, i32::from))?);
            4
        }
    };
    out[ATTRIBUTES_AT + 1] |= attribute;
    Ok(if out.len() < batch.len() {
        with_length_and_checksum(out)
    } else {
        batch.clone()
    })
}

fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use tailpost_core::record::Header;

    use super::*;
    use crate::size::single_record_batch_bytes;

    const IDENTITY: Identity = Identity { id: 7, epoch: 3 };

    fn any_record() -> impl Strategy<Value = Record> {
        let part = || option::of(vec(any::<u8>(), 0..200).prop_map(Bytes::from));
        (part(), part(), part(), 0..2_000_000_000_i64).prop_map(|(key, value, header, timestamp_ms)| Record {
            topic: "t".into(),
            partition: None,
            key,
            value,
            headers: [Header {
                name: "h".into(),
                value: header,
            }]
            .into_iter()
            .collect(),
            timestamp_ms,
            metadata: None,
            encoded_from: None,
        })
    }

    proptest! {
        #[test]
        fn another_decoder_reads_the_records_that_fit(mut records in vec(any_record(), 1..80), limit in 700..20_000_usize) {
            let first = records.remove(0);
            let mut batch = OpenBatch::new(&first);
            prop_assert_eq!(batch.byte_len() as u64, single_record_batch_bytes(&first));
            records.retain(|record| batch.push_if_within(record, limit));
            records.insert(0, first);
            let mut sealed = batch.seal(IDENTITY, &mut 5, true);
            prop_assert!(sealed.len() <= limit);
            let read = RecordBatchDecoder::decode(&mut sealed).unwrap().records;
            prop_assert_eq!(read.len(), records.len());
            for ((read, record), sequence) in read.iter().zip(&records).zip(5..) {
                prop_assert_eq!((&read.key, &read.value, read.timestamp), (&record.key, &record.value, record.timestamp_ms));
                prop_assert_eq!((read.producer_id, read.producer_epoch, read.sequence, read.transactional), (7, 3, sequence, true));
                prop_assert_eq!(&read.headers[0], &record.headers[0].value);
            }
        }

        #[test]
        fn the_sequence_wraps_to_zero(record in any_record()) {
            let mut sequence = i32::MAX;
            OpenBatch::new(&record).seal(IDENTITY, &mut sequence, false);
            prop_assert_eq!(sequence, 0);
        }
    }
}
