//! The outbox rows of Eventuate Tram, Spring Modulith and Namastack Outbox.

use bytes::Bytes;

use super::message::{LayoutError, LibraryHeaders, LibraryMessage, LibraryRow, header_text, type_name_to_topic};

/// The header from which Spring for Apache Kafka takes the class of a JSON value.
const TYPE_HEADER: &str = "__TypeId__";
/// The topic to which Namastack's own Kafka module sends by default.
const NAMASTACK_TOPIC: &str = "outbox-events";

/// A row of `message`. `None` for a row that is already published.
pub(super) fn unpack_eventuate_row(row: LibraryRow<'_>) -> Result<Option<LibraryMessage>, LayoutError> {
    if row.optional_text("published") == Some("1") {
        return Ok(None);
    }
    let id = row.required_text("id")?;
    let headers = row.headers("headers")?;
    Ok(Some(LibraryMessage {
        id: id.to_owned(),
        topic: row.required_text("destination")?.to_owned(),
        key: Some(header_text(&headers, "PARTITION_ID").unwrap_or_else(|| id.to_owned())),
        event_type: header_text(&headers, "event-type"),
        payload: row.optional_bytes("payload").cloned().unwrap_or_default(),
        headers,
        // The wrapper has only the payload and the headers.
        own: vec!["{}".to_owned()],
        ..LibraryMessage::default()
    }))
}

/// Spring Modulith and Namastack write one row for each listener of an event. Only one of them stands for tailpost.
fn is_tailpost_listener(listener: &str) -> bool {
    listener.to_ascii_lowercase().contains("tailpost")
}

/// A row of `event_publication`. `None` for the row of another listener.
pub(super) fn unpack_spring_modulith_row(row: LibraryRow<'_>) -> Result<Option<LibraryMessage>, LayoutError> {
    if !is_tailpost_listener(row.required_text("listener_id")?) {
        return Ok(None);
    }
    let class = row.required_text("event_type")?;
    Ok(Some(LibraryMessage {
        id: row.required_text("id")?.to_owned(),
        topic: type_name_to_topic(class),
        key: None,
        event_type: Some(class.to_owned()),
        payload: Bytes::copy_from_slice(row.required_text("serialized_event")?.as_bytes()),
        headers: LibraryHeaders::from_iter([(TYPE_HEADER.to_owned(), class.into())]),
        ..LibraryMessage::default()
    }))
}

/// A row of `outbox_record`. `None` for the row of another handler.
pub(super) fn unpack_namastack_row(row: LibraryRow<'_>) -> Result<Option<LibraryMessage>, LayoutError> {
    if !is_tailpost_listener(row.required_text("handler_id")?) {
        return Ok(None);
    }
    let class = row.required_text("record_type")?;
    let mut headers = row.headers("context")?;
    headers.insert(TYPE_HEADER.to_owned(), class.into());
    Ok(Some(LibraryMessage {
        id: row.required_text("id")?.to_owned(),
        topic: NAMASTACK_TOPIC.to_owned(),
        key: row.optional_text("record_key").map(str::to_owned),
        event_type: Some(class.to_owned()),
        payload: Bytes::copy_from_slice(row.required_text("payload")?.as_bytes()),
        headers,
        ..LibraryMessage::default()
    }))
}
