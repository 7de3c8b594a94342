//! The outbox rows of Wolverine. The column `body` holds a whole envelope, as .NET's `BinaryWriter` writes it: eight
//! bytes of time, the number of headers, each header's name and value, and the message.

use bytes::{Buf, Bytes};
use jiff::Timestamp;

use super::message::{LayoutError, LibraryHeaders, LibraryMessage, LibraryRow, header_text, json_string_member};

/// The type of the message that deletes a key from a compacted topic.
const TOMBSTONE: &str = "Wolverine.Kafka.KafkaTombstone";
/// The stored headers that only tell Wolverine how to send the message.
const ROUTING_HEADERS: [&str; 5] = [
    "destination",
    "topic-name",
    "partition-key",
    "deduplication-id",
    "keep-until",
];

/// How the destinations of Kafka's messages begin. A named broker's name is the scheme of its addresses.
pub(super) fn kafka_destination_prefixes(named_brokers: &[String]) -> impl Iterator<Item = String> {
    let names = named_brokers.iter().map(String::as_str).chain(["kafka"]);
    names.map(|name| format!("{}://", name.to_lowercase()))
}

/// A row of `wolverine_outgoing_envelopes`. `None` for a message to another transport than Kafka.
pub(super) fn unpack_row(row: LibraryRow<'_>, named_brokers: &[String]) -> Result<Option<LibraryMessage>, LayoutError> {
    let destination = row.required_text("destination")?;
    let Some(endpoint) = kafka_destination_prefixes(named_brokers).find_map(|scheme| destination.strip_prefix(&scheme))
    else {
        return Ok(None);
    };
    let body = row.optional_bytes("body").ok_or(LayoutError::Missing("body"))?;
    let (mut headers, payload) = decode_envelope(body.clone()).ok_or(LayoutError::Malformed("body"))?;
    let id = header_text(&headers, "id").map_or_else(|| row.required_text("id").map(str::to_owned), Ok)?;
    let of_endpoint = || {
        endpoint
            .trim_end_matches('/')
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    let topic = header_text(&headers, "topic-name").unwrap_or_else(of_endpoint);
    let is_tombstone = header_text(&headers, "message-type").is_some_and(|name| name == TOMBSTONE);
    let key = if is_tombstone {
        str::from_utf8(&payload)
            .ok()
            .and_then(|json| json_string_member(json, "key"))
            .ok_or(LayoutError::Malformed("body"))?
    } else {
        header_text(&headers, "partition-key").unwrap_or_else(|| id.clone())
    };
    let group_id = header_text(&headers, "group-id")
        .filter(|_| !is_tombstone)
        .unwrap_or_else(|| key.clone());
    headers.retain(|name, _| !ROUTING_HEADERS.contains(&name.as_str()));
    Ok(Some(LibraryMessage {
        id,
        topic,
        key: Some(key),
        event_type: header_text(&headers, "message-type"),
        payload,
        headers,
        is_tombstone,
        own: vec![group_id],
        is_scheduled: false,
    }))
}

/// The headers and the message; `None` if the bytes are not an envelope.
pub(super) fn decode_envelope(mut rest: Bytes) -> Option<(LibraryHeaders, Bytes)> {
    let sent_at = format_dotnet_time(rest.try_get_u64_le().ok()?);
    let mut headers = LibraryHeaders::from_iter(sent_at.map(|text| ("sent-at".to_owned(), text.into())));
    for _ in 0..rest.try_get_u32_le().ok()? {
        headers.insert(read_string(&mut rest)?, read_string(&mut rest)?.into());
    }
    let length = usize::try_from(rest.try_get_u32_le().ok()?).ok()?;
    (length == rest.len()).then_some((headers, rest))
}

/// Formats a .NET time as Wolverine's transports send it. Its lower 62 bits count tenths of a microsecond from the year 1.
fn format_dotnet_time(binary: u64) -> Option<String> {
    const MICROSECONDS_BEFORE_1970: i64 = 62_135_596_800_000_000;
    let microseconds = i64::try_from((binary & (u64::MAX >> 2)) / 10).ok()?;
    let time = Timestamp::from_microsecond(microseconds - MICROSECONDS_BEFORE_1970).ok()?;
    Some(time.strftime("%Y-%m-%d %H:%M:%S:%6f Z").to_string())
}

/// Reads UTF-8 text after its length. The length has seven bits in each byte, the lowest first.
fn read_string(rest: &mut Bytes) -> Option<String> {
    let mut length = 0_u64;
    for shift in [0, 7, 14, 21, 28] {
        let byte = rest.try_get_u8().ok()?;
        length |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            let length = usize::try_from(length).ok().filter(|length| *length <= rest.len())?;
            return String::from_utf8(rest.split_to(length).into()).ok();
        }
    }
    None
}
