//! Keeps a record from claiming that its encoded value is JSON.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_config::{QueueTarget, SchemaFormat, SinkConfig};
use tailpost_core::record::{Header, HeaderList};

#[derive(Debug)]
pub(super) struct EncodedContentType {
    header: Header,
    /// Whether the sink announces JSON for a record without the header.
    is_json_by_default: bool,
}

impl EncodedContentType {
    pub(super) fn new(format: SchemaFormat, sink: &SinkConfig) -> Self {
        let value = match format {
            SchemaFormat::Avro => "application/avro",
            SchemaFormat::Protobuf => "application/x-protobuf",
            // The schema's id comes before the JSON.
            SchemaFormat::JsonSchema => "application/octet-stream",
        };
        Self {
            header: Header {
                name: Arc::from("content-type"),
                value: Some(Bytes::from_static(value.as_bytes())),
            },
            is_json_by_default: match sink.queue_target() {
                Some(QueueTarget::Rabbitmq(rabbitmq)) => is_json_media_type(rabbitmq.content_type.as_bytes()),
                _ => matches!(sink, SinkConfig::Http(_)),
            },
        }
    }

    /// Returns the earlier headers if it has changed them.
    pub(super) fn rewrite_content_type_headers(&self, headers: &mut HeaderList) -> Option<HeaderList> {
        let is_content_type = |header: &Header| header.name.eq_ignore_ascii_case(&self.header.name);
        let claims_json =
            |header: &Header| is_content_type(header) && header.value.as_deref().is_some_and(is_json_media_type);
        let must_add = self.is_json_by_default && !headers.iter().any(is_content_type);
        let earlier = (must_add || headers.iter().any(claims_json)).then(|| headers.clone())?;
        for header in headers.iter_mut().filter(|header| claims_json(header)) {
            header.value.clone_from(&self.header.value);
        }
        headers.extend(must_add.then(|| self.header.clone()));
        Some(earlier)
    }
}

fn is_json_media_type(value: &[u8]) -> bool {
    value.windows(4).any(|word| word.eq_ignore_ascii_case(b"json"))
}
