//! The outbox rows of MassTransit, NServiceBus and CAP.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::message::{LayoutError, LibraryMessage, LibraryRow, header, headers, member, topic_of_type};

/// The columns that MassTransit's Kafka rider sends as headers with the same names.
const MASSTRANSIT_HEADERS: [&str; 6] = [
    "MessageId",
    "CorrelationId",
    "ConversationId",
    "InitiatorId",
    "SourceAddress",
    "DestinationAddress",
];

/// A row of `OutboxMessage`. `None` for a row of a consumer's outbox, which MassTransit always delivers itself.
pub(super) fn masstransit(row: LibraryRow<'_>) -> Result<Option<LibraryMessage>, LayoutError> {
    if row.optional("OutboxId").is_none() {
        return Ok(None);
    }
    if row.optional("EnqueueTime").is_some() {
        return Err(LayoutError::Scheduled);
    }
    let (envelope, malformed) = (row.text("Body")?, LayoutError::Malformed("Body"));
    let types = member(envelope, "messageType").ok_or(malformed)?;
    let types: Vec<String> = serde_json::from_str(types).map_err(|_| malformed)?;
    let urn = types.first().ok_or(malformed)?;
    let event_type = urn.strip_prefix("urn:message:").unwrap_or(urn);
    let mut headers = row.headers("Headers")?;
    for name in MASSTRANSIT_HEADERS {
        headers.extend(row.optional(name).map(|text| (name.to_owned(), text.into())));
    }
    Ok(Some(LibraryMessage {
        id: row.text("MessageId")?.to_owned(),
        topic: topic_of_type(event_type),
        key: row.optional("CorrelationId").map(str::to_owned),
        event_type: Some(event_type.to_owned()),
        payload: Bytes::copy_from_slice(member(envelope, "message").ok_or(malformed)?.as_bytes()),
        headers,
    }))
}

/// One item of NServiceBus's column `Operations`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredOperation<'a> {
    message_id: String,
    body: Option<String>,
    #[serde(borrow)]
    headers: &'a RawValue,
    #[serde(borrow)]
    options: &'a RawValue,
}

/// The published events in a row of `OutboxData`. Commands, replies and time-outs are for NServiceBus's own transport.
pub(super) fn nservicebus(row: LibraryRow<'_>) -> Result<Vec<LibraryMessage>, LayoutError> {
    const COLUMN: &str = "Operations";
    let malformed = LayoutError::Malformed(COLUMN);
    let operations: Vec<StoredOperation<'_>> = serde_json::from_str(row.text(COLUMN)?).map_err(|_| malformed)?;
    let mut messages = Vec::new();
    for operation in operations {
        let Some(qualified) = header(&headers(operation.options.get(), COLUMN)?, "EventType") else {
            continue;
        };
        // The type's name is followed by that of its assembly.
        let event_type = qualified.split(',').next().unwrap_or_default();
        let headers = headers(operation.headers.get(), COLUMN)?;
        let body = STANDARD.decode(operation.body.unwrap_or_default());
        messages.push(LibraryMessage {
            id: operation.message_id,
            topic: topic_of_type(event_type),
            key: header(&headers, "NServiceBus.CorrelationId"),
            event_type: Some(event_type.to_owned()),
            payload: body.map_err(|_| malformed)?.into(),
            headers,
        });
    }
    Ok(messages)
}

/// A row of `published`.
pub(super) fn cap(row: LibraryRow<'_>) -> Result<LibraryMessage, LayoutError> {
    let (id, content) = (row.text("Id")?, row.text("Content")?);
    let headers = member(content, "Headers").ok_or(LayoutError::Malformed("Content"))?;
    let headers = self::headers(headers, "Content")?;
    if header(&headers, "cap-delaytime").is_some() {
        return Err(LayoutError::Scheduled);
    }
    // CAP's Kafka transport sends no bytes for a null.
    let value = member(content, "Value").filter(|value| *value != "null");
    Ok(LibraryMessage {
        id: id.to_owned(),
        topic: row.text("Name")?.to_owned(),
        key: Some(header(&headers, "cap-kafka-key").unwrap_or_else(|| id.to_owned())),
        event_type: header(&headers, "cap-msg-type"),
        payload: Bytes::copy_from_slice(value.unwrap_or_default().as_bytes()),
        headers,
    })
}
