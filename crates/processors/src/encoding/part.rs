//! Chooses the schema for a record's key or value, and encodes that part.

use std::sync::Arc;

use bytes::Bytes;
use tailpost_config::syntax::schema_version::SchemaVersion;
use tailpost_config::{EncodingConfig, EncodingInput, SchemaChoice, Template};
use tailpost_core::record::encoded::{RecordPart, UsedSchema};
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_encoding::registry::{FetchedSchema, RegistryAnswer, SchemaCache, SchemaSelector};
use tailpost_encoding::{Encoder, EncoderInput, RegistrySchemaId, SchemaMismatch};
use tailpost_json::check_growth;

use super::EncodingFailure;
use crate::field::FieldText;
use crate::template::{CompiledTemplate, RenderOutcome};
use crate::{EventProblem, MismatchRemedy};

/// The size of the buffer that stays allocated after a large record, in bytes.
const MAX_KEPT_BUFFER: usize = 64 << 10;
/// A longer list would be slower to search than the shared cache.
const MAX_RECENT_SCHEMAS: usize = 16;

/// The texts for the placeholders of an encoding's templates.
#[derive(Debug, Clone, Copy)]
pub(super) struct TemplateValues<'a> {
    pub(super) topic: &'a str,
    pub(super) fields: &'a [(Arc<str>, String)],
}

/// A template, and its text for the last record.
#[derive(Debug)]
struct SchemaNameRenderer {
    template: CompiledTemplate<()>,
    text: String,
}

impl SchemaNameRenderer {
    fn new(template: &Template) -> Self {
        Self {
            template: CompiledTemplate::new(template, |_| ()),
            text: String::new(),
        }
    }

    fn render(&mut self, values: TemplateValues<'_>, part: RecordPart) -> Result<(), EventProblem> {
        let find = |name: &str| match name {
            EncodingConfig::TOPIC => Some(values.topic),
            _ => values
                .fields
                .iter()
                .find(|(known, _)| **known == *name)
                .map(|(_, text)| text.as_str()),
        };
        self.text.clear();
        match self
            .template
            .render(&mut self.text, |(), name| Ok(find(name).map(FieldText::Plain)))?
        {
            RenderOutcome::Whole => Ok(()),
            RenderOutcome::Lacks(field) => Err(EventProblem::NoSinkPayload {
                key: part.config_key(),
                field: field.to_owned(),
            }),
        }
    }
}

/// A schema that has just encoded a record. The next records use it without the lock and the hash of the shared cache.
#[derive(Debug)]
struct RecentSchema {
    selector: SchemaSelector,
    schema: Arc<FetchedSchema>,
    description: Arc<UsedSchema>,
}

#[derive(Debug)]
pub(super) struct PartEncoder {
    pub(super) part: RecordPart,
    pub(super) schemas: SchemaCache,
    input: EncodingInput,
    subject: SchemaNameRenderer,
    message: Option<SchemaNameRenderer>,
    /// If each event names its version, that version replaces `selector`.
    version: Option<SchemaNameRenderer>,
    selector: SchemaSelector,
    recent: Vec<RecentSchema>,
    buffer: Vec<u8>,
}

impl PartEncoder {
    pub(super) fn new(part: RecordPart, config: &EncodingConfig) -> Self {
        let (selector, version) = match config.schema.clone() {
            SchemaChoice::Version(version) => (SchemaSelector::Version(version), None),
            SchemaChoice::VersionOfEvent(template) => (
                SchemaSelector::Version(SchemaVersion::Latest),
                Some(SchemaNameRenderer::new(&template)),
            ),
            SchemaChoice::Text { text, register } => (SchemaSelector::Text { text, register }, None),
        };
        Self {
            part,
            schemas: SchemaCache::new(&config.registry, config.format),
            input: config.input,
            subject: SchemaNameRenderer::new(&config.subject),
            message: config.message.as_ref().map(SchemaNameRenderer::new),
            version,
            selector,
            recent: Vec::new(),
            buffer: Vec::new(),
        }
    }

    /// The `message` of the last record.
    pub(super) fn last_message_type_name(&self) -> Option<&str> {
        self.message.as_ref().map(|message| message.text.as_str())
    }

    /// Renders the templates for the next record.
    pub(super) fn choose_schema(&mut self, values: TemplateValues<'_>) -> Result<(), EventProblem> {
        for name in self
            .message
            .iter_mut()
            .chain([&mut self.subject])
            .chain(&mut self.version)
        {
            name.render(values, self.part)?;
        }
        if let Some(version) = &self.version {
            let parsed = SchemaVersion::parse(&version.text).ok_or_else(|| EventProblem::IllegalSchemaVersion {
                subject: one_line_excerpt(self.subject.text.as_bytes()),
                version: one_line_excerpt(version.text.as_bytes()),
            })?;
            self.selector = SchemaSelector::Version(parsed);
        }
        Ok(())
    }

    /// Encodes by the chosen schema. If the registry lacks that schema, `fallback` chooses another.
    pub(super) fn encode(
        &mut self,
        input: &Bytes,
        fallback: Option<TemplateValues<'_>>,
    ) -> Result<(Bytes, Arc<UsedSchema>), EncodingFailure> {
        let message = self.message.as_ref().map(|message| message.text.as_str());
        let mut write = |schema: &FetchedSchema| {
            self.buffer.clear();
            self.buffer.shrink_to(MAX_KEPT_BUFFER);
            write_confluent_wire_format(
                schema.id,
                &*schema.encoder,
                self.input,
                input,
                message,
                &mut self.buffer,
            )
            .map(|()| match self.buffer.len() {
                ..=MAX_KEPT_BUFFER => Bytes::copy_from_slice(&self.buffer),
                _ => Bytes::from(std::mem::take(&mut self.buffer).into_boxed_slice()),
            })
        };
        let is_chosen = |recent: &&RecentSchema| {
            recent.description.subject == self.subject.text
                && recent.description.message.as_deref() == message
                && (self.version.is_none() || recent.selector == self.selector)
        };
        if let Some(recent) = self.recent.iter().find(is_chosen) {
            match write(&recent.schema) {
                Ok(encoded) => return Ok((encoded, Arc::clone(&recent.description))),
                // The registry may have a newer version.
                Err(_) => self.recent.clear(),
            }
        }
        let answer = self
            .schemas
            .cached_answer_or_queue_request(&self.subject.text, &self.selector)
            .ok_or(EncodingFailure::Waits)?;
        let (part, subject) = (self.part, || one_line_excerpt(self.subject.text.as_bytes()));
        let problem = match (answer, fallback) {
            (RegistryAnswer::Schema(schema), _) => match write(&schema) {
                Ok(encoded) => return Ok((encoded, self.add_recent_schema(schema))),
                Err(mismatch) => EventProblem::NotEncodable {
                    part,
                    subject: subject(),
                    version: schema.version,
                    mismatch: mismatch.to_string(),
                    remedy: self.mismatch_remedy(schema.version),
                },
            },
            (RegistryAnswer::Missing, Some(values)) => {
                self.choose_schema(values).map_err(EncodingFailure::Refused)?;
                return self.encode(input, None);
            }
            (RegistryAnswer::Missing, None) => EventProblem::NoEncodingSchema {
                part,
                subject: subject(),
                wanted: self.selector.to_string(),
            },
            (RegistryAnswer::Unusable(fault), _) => {
                let schema = match &self.selector {
                    SchemaSelector::Version(version) => format!("{}/{version}", subject()),
                    SchemaSelector::Text { .. } => subject(),
                };
                EventProblem::SchemaUnusable { schema, fault }
            }
        };
        Err(if self.schemas.request_again_if_maybe_stale() {
            EncodingFailure::Waits
        } else {
            EncodingFailure::Refused(problem)
        })
    }

    fn mismatch_remedy(&self, version: u32) -> MismatchRemedy {
        match (self.part, &self.selector, version) {
            (RecordPart::Key, ..) => MismatchRemedy::ChangeKeySchema,
            (_, SchemaSelector::Version(SchemaVersion::Latest), 0 | 1) => MismatchRemedy::Register,
            (_, SchemaSelector::Version(SchemaVersion::Latest), _) => {
                MismatchRemedy::RegisterOrUseEarlier { previous: version - 1 }
            }
            _ => MismatchRemedy::RegisterAndName,
        }
    }

    fn add_recent_schema(&mut self, schema: Arc<FetchedSchema>) -> Arc<UsedSchema> {
        let description = Arc::new(UsedSchema {
            subject: schema.subject.clone().unwrap_or_else(|| self.subject.text.clone()),
            version: schema.version,
            id: schema.id.0,
            checksum: schema.checksum,
            message: self.last_message_type_name().map(str::to_owned),
        });
        self.recent.truncate(MAX_RECENT_SCHEMAS - 1);
        self.recent.push(RecentSchema {
            selector: self.selector.clone(),
            schema,
            description: Arc::clone(&description),
        });
        description
    }

    pub(super) fn forget_recent_schemas(&mut self) {
        self.recent.clear();
    }
}

/// Appends a key or value in Confluent's wire format.
///
/// # Errors
/// The input does not fit. `out` may then hold a part of the result.
pub fn write_confluent_wire_format(
    id: RegistrySchemaId,
    encoder: &dyn Encoder,
    form: EncodingInput,
    input: &[u8],
    message: Option<&str>,
    out: &mut Vec<u8>,
) -> Result<(), SchemaMismatch> {
    let unreadable = |found: &str| SchemaMismatch {
        path: "$".to_owned(),
        found: found.to_owned(),
        expected: if form == EncodingInput::Json { "JSON" } else { "text" }.to_owned(),
    };
    if RegistrySchemaId::from_wire_prefix(input).is_some() {
        return Err(unreadable("bytes that seem to be encoded already"));
    }
    let (input_bytes, start) = (input.len(), out.len());
    let input = match form {
        EncodingInput::Json => EncoderInput::Json(input),
        EncodingInput::Text => {
            EncoderInput::Text(str::from_utf8(input).map_err(|_| unreadable("bytes that are not UTF-8"))?)
        }
    };
    out.extend_from_slice(&id.to_wire_prefix());
    encoder.write_body(input, message, out)?;
    check_growth(input_bytes, out.len() - start).map_err(|limit| SchemaMismatch {
        path: "$".to_owned(),
        found: format!("a value that grows too much ({limit})"),
        expected: "fewer values, or smaller types for them".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes eight bytes for each byte, as a list of doubles nearly does.
    #[derive(Debug)]
    struct Widening;

    impl Encoder for Widening {
        fn write_body(
            &self,
            input: EncoderInput<'_>,
            _: Option<&str>,
            out: &mut Vec<u8>,
        ) -> Result<(), SchemaMismatch> {
            let EncoderInput::Json(json) = input else {
                unreachable!()
            };
            out.extend(json.repeat(8));
            Ok(())
        }
    }

    #[test]
    fn only_a_large_value_is_refused_for_its_growth() {
        let encode = |bytes| {
            let (id, input) = (RegistrySchemaId(1), vec![b'7'; bytes]);
            write_confluent_wire_format(id, &Widening, EncodingInput::Json, &input, None, &mut Vec::new())
        };
        assert_eq!(encode(2 << 20), Ok(()));
        assert!(
            encode(3 << 20)
                .unwrap_err()
                .found
                .contains("the limit of twice its size")
        );
    }
}
