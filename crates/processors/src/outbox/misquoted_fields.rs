//! Detects a field whose value breaks the JSON of a `payload_template`: a text without quotes, or a document in quotes.

use tailpost_config::pipeline::SinkPayloadSource;
use tailpost_json as json;

use super::OutboxChange;
use crate::UnknownColumn;
use crate::field::{EventFields, FieldPath, FieldRegistry, FieldValue};

/// A wrong type shows early, so later events do not pay for the check.
const INSPECTED_EVENTS: usize = 1_000;

#[derive(Debug)]
pub(super) struct MisquotedFieldDetector {
    /// The fields that were not reported yet, each with its name and whether it stands inside a string.
    watched: Vec<(FieldPath, String, bool)>,
    inspected: usize,
    unreported: Vec<UnknownColumn>,
}

impl MisquotedFieldDetector {
    pub(super) fn new(payload: &SinkPayloadSource, names: &mut FieldRegistry) -> Self {
        let fields = match payload {
            SinkPayloadSource::Template(template) => template.fields_that_can_break_json(),
            SinkPayloadSource::Usual | SinkPayloadSource::Field(_) => Vec::new(),
        };
        let watched = fields
            .into_iter()
            .map(|(path, is_quoted)| (names.register_path(path), path.join("."), is_quoted));
        Self {
            watched: watched.collect(),
            inspected: 0,
            unreported: Vec::new(),
        }
    }

    pub(super) fn inspect(&mut self, change: OutboxChange<'_>, fields: &EventFields<'_>) {
        if self.inspected == INSPECTED_EVENTS {
            return;
        }
        self.inspected += 1;
        let misquoted = self.watched.extract_if(.., |(path, _, is_quoted)| {
            breaks_json(fields.field_at_path(path), *is_quoted)
        });
        self.unreported.extend(misquoted.map(|(_, path, _)| UnknownColumn {
            table: match change {
                OutboxChange::Message(message) => message.prefix.to_string(),
                OutboxChange::Insert(row) => format!("{}.{}", row.table.schema, row.table.name),
            },
            path,
            is_meant: true,
        }));
    }

    pub(super) fn take_unreported(&mut self) -> Vec<UnknownColumn> {
        std::mem::take(&mut self.unreported)
    }
}

fn breaks_json(field: FieldValue<'_>, is_quoted: bool) -> bool {
    match field.text() {
        // The template escapes the quotes of a text, even if that text is a document.
        Ok(Some(text)) => !is_quoted && (text.as_str().contains('"') || !json::is_valid_json(text.as_str())),
        Ok(None) => is_quoted && field.bytes().is_some_and(|document| document.contains(&b'"')),
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::sample;

    #[test]
    fn a_text_without_quotes_and_a_document_in_quotes_are_reported_once() {
        let mut sink = sample::sink(None, None);
        sink.payload = SinkPayloadSource::Template(sample::template(
            r#"{"a": [${n}, "${n}", ${text}, "${text}", ${payload}, "${payload}"]}"#,
        ));
        let mut chain = sample::chain(vec![sample::outbox()], &sink);
        for expected in [&["text", "payload"][..], &[]] {
            let event = r#"{"aggregate_id": 1, "n": 7, "text": "paid", "payload": {"b": 1}}"#;
            sample::published(chain.process(sample::message(event)));
            let found = chain.take_unknown_columns().flat_map(|(_, _, columns)| columns);
            assert_eq!(Vec::from_iter(found.map(|column| column.path)), expected);
        }
    }
}
