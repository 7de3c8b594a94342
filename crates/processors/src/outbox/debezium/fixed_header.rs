//! Encodes `fixed_headers`. In JSON, a value has the type that Kafka Connect's `InsertHeader` gives it.

use bytes::Bytes;
use tailpost_config::pipeline::{HeaderEncoding, OutboxConfig};
use tailpost_core::record::{Header, HeaderList};
use tailpost_json as json;
use tailpost_json::ConnectSchema;

use crate::outbox::connect_json::encode_json_string;

pub(in crate::outbox) fn build_fixed_headers(config: &OutboxConfig) -> HeaderList {
    let headers = config.fixed_headers.iter().map(|(name, text)| {
        let type_name = connect_type_of_literal(text);
        let mut value = match (config.headers_as, type_name) {
            (HeaderEncoding::Json, None) => encode_json_string(text),
            _ => Bytes::from(text.clone()),
        };
        if config.has_header_schemas {
            let schema = ConnectSchema::of_type(type_name.unwrap_or("string")).into_required();
            value = json::wrap_with_connect_schema(Some(&schema), &value).into();
        }
        Header {
            name: name.as_str().into(),
            value: Some(value),
        }
    });
    headers.collect()
}

/// The smallest type for a boolean or a number; `None` for other text.
fn connect_type_of_literal(text: &str) -> Option<&'static str> {
    if matches!(text, "true" | "false") {
        return Some("boolean");
    }
    json::is_number(text.as_bytes()).then(|| match text.parse::<i64>() {
        Ok(number) if i8::try_from(number).is_ok() => "int8",
        Ok(number) if i16::try_from(number).is_ok() => "int16",
        Ok(number) if i32::try_from(number).is_ok() => "int32",
        Ok(_) => "int64",
        Err(_) => "float",
    })
}
