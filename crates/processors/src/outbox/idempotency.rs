//! The idempotency header, which lets consumers recognize an event that they have already processed.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use tailpost_config::pipeline::{HeaderEncoding, IdempotencyConfig as Config, IdempotencyKey};
use tailpost_core::record::{Header, HeaderList};
use tailpost_json as json;

use super::connect_json;
use crate::error::EventProblem;
use crate::field::{EventFields, FieldPath, FieldRegistry, FieldSlot, field_text_or_error};
use crate::template::{CompiledTemplate, RenderOutcome};

/// The name of the idempotency header, and the source of its value.
#[derive(Debug)]
pub(super) struct IdempotencyHeader {
    header: Arc<str>,
    key: KeySource,
}

#[derive(Debug)]
enum KeySource {
    Field(FieldSlot),
    Digest {
        parts: Vec<CompiledTemplate<FieldPath>>,
        separator: String,
    },
}

impl IdempotencyHeader {
    pub(super) fn new(config: &Config, names: &mut FieldRegistry) -> Self {
        let key = match &config.key {
            IdempotencyKey::Column(name) => KeySource::Field(names.register_name_or_dotted_path(name)),
            IdempotencyKey::Sha256 { parts, separator } => KeySource::Digest {
                parts: parts
                    .iter()
                    .map(|part| CompiledTemplate::new(part, |path| names.register_path(path)))
                    .collect(),
                separator: separator.clone(),
            },
        };
        Self {
            header: Arc::from(config.header.as_str()),
            key,
        }
    }

    /// Adds the idempotency header, unless one of its fields is missing or empty.
    pub(super) fn append_to_headers(
        &self,
        headers: &mut HeaderList,
        fields: &EventFields<'_>,
        names: &FieldRegistry,
        form: HeaderEncoding,
    ) -> Result<(), EventProblem> {
        let value = match &self.key {
            KeySource::Field(slot) => {
                let field = fields.field(*slot);
                let text = field_text_or_error(field, names.name(*slot))?.filter(|text| !text.as_str().is_empty());
                text.and_then(|text| connect_json::encode_header(form, field, Some(text)))
            }
            KeySource::Digest { parts, separator } => {
                hash_key_parts(parts, separator, fields)?.map(|digits| connect_json::encode_text_header(form, &digits))
            }
        };
        headers.extend(value.map(|value| Header {
            name: Arc::clone(&self.header),
            value: Some(value),
        }));
        Ok(())
    }
}

/// The SHA-256 of the joined parts, in hexadecimal; `None` if a field is missing or empty.
fn hash_key_parts(
    parts: &[CompiledTemplate<FieldPath>],
    separator: &str,
    fields: &EventFields<'_>,
) -> Result<Option<String>, EventProblem> {
    let mut joined = String::new();
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            joined.push_str(separator);
        }
        if part.render(&mut joined, |place, name| {
            field_text_or_error(fields.field_at_path(place), name)
        })? != RenderOutcome::Whole
        {
            return Ok(None);
        }
    }
    let mut digits = Vec::with_capacity(64);
    json::write_hex(&mut digits, &Sha256::digest(joined));
    Ok(Some(String::from_utf8_lossy(&digits).into_owned()))
}

#[cfg(test)]
mod tests {
    use tailpost_config::pipeline;
    use tailpost_core::row::{CellValue, ColumnKind};

    use super::*;
    use crate::tests::sample::*;

    fn with(key: IdempotencyKey) -> pipeline::OutboxConfig {
        pipeline::OutboxConfig {
            idempotency: Some(Config {
                header: "idempotency-key".to_owned(),
                key,
            }),
            ..outbox()
        }
    }

    fn column(name: &str) -> pipeline::OutboxConfig {
        with(IdempotencyKey::Column(name.to_owned()))
    }

    fn sha256(parts: &[&str], separator: &str) -> pipeline::OutboxConfig {
        with(IdempotencyKey::Sha256 {
            parts: parts.iter().map(|part| template(part)).collect(),
            separator: separator.to_owned(),
        })
    }

    fn key(config: &pipeline::OutboxConfig, text: &str) -> Option<String> {
        let record = published(only(config.clone()).process(message(text.to_owned())));
        header(&record, "idempotency-key").map(str::to_owned)
    }

    #[test]
    fn the_idempotency_key_is_the_text_of_the_configured_field() {
        let config = column("request");
        for (member, expected) in [
            (r#""request": "r-1","#, Some("r-1")),
            (r#""request": 17,"#, Some("17")),
            (r#""request": "","#, None),
            (r#""request": null,"#, None),
            (r#""request": {},"#, None),
            ("", None),
        ] {
            let text = format!(r#"{{{member} "payload": {{"request": "other"}}}}"#);
            assert_eq!(key(&config, &text).as_deref(), expected, "{member}");
        }
        let uuid = outbox_row(&[
            (
                "request",
                ColumnKind::Binary,
                CellValue::Bytes(bytes::Bytes::from_static(&[0x11; 16])),
            ),
            ("payload", ColumnKind::Text, text("x")),
        ]);
        let record = published(only(config).process(uuid));
        assert_eq!(
            header(&record, "idempotency-key"),
            Some("11111111-1111-1111-1111-111111111111")
        );
    }

    /// The expected digests were computed by another implementation.
    #[test]
    fn a_sha256_key_hashes_all_parts_joined_by_the_separator() {
        let text = r#"{"recordId": 42, "meta": {"hash": "ab"}, "payload": 1}"#;
        let parts = &["orders", "${recordId}", "v${meta.hash}"];
        for (separator, expected) in [
            ("|", "332b17428e20718dc14b09076351f0180fdf428badd7aba208ebf5406636cf71"),
            ("", "2fba0bae180e4e82d8b75f5e60846170eaee30502131974a9769ef1996cd11dc"),
        ] {
            assert_eq!(key(&sha256(parts, separator), text).as_deref(), Some(expected));
        }
        for lacking in [
            r#"{"recordId": 42, "payload": 1}"#,
            r#"{"recordId": "", "meta": {"hash": "ab"}, "payload": 1}"#,
        ] {
            assert_eq!(key(&sha256(parts, "|"), lacking), None, "{lacking}");
        }
    }

    #[test]
    fn the_idempotency_header_uses_the_header_encoding_and_is_kept_for_dead_letters() {
        let config = pipeline::OutboxConfig {
            headers_as: HeaderEncoding::Json,
            additional_headers: vec![("a".to_owned(), "a".to_owned().into())],
            ..column("request")
        };
        let text = r#"{"request": "r-1", "a": 1, "payload": 1}"#;
        assert_eq!(key(&config, text).as_deref(), Some("\"r-1\""));
        let record = published(only(config.clone()).process(message(text)));
        let names: Vec<_> = record.headers.iter().map(|header| &*header.name).collect();
        assert_eq!(names, ["df-event-id", "a", "idempotency-key"]);

        // A dead letter also has the key.
        let strict = pipeline::OutboxConfig { strict: true, ..config };
        let error = only(strict).process(message(text)).unwrap_err();
        assert!(
            error
                .partial_record
                .headers
                .iter()
                .any(|header| &*header.name == "idempotency-key")
        );
    }

    #[test]
    fn invalid_unicode_in_the_idempotency_key_makes_the_event_invalid() {
        for config in [column("request"), sha256(&["${request}"], "|")] {
            let (_, error) = failed(only(config).process(message(r#"{"request": "\ud800", "payload": 1}"#)));
            assert!(error.contains("`request` is not valid text"), "{error}");
        }
    }
}
