//! Encodes JSON as a Protobuf message. `docs/reference/encodings.md` says what each type accepts.
//!
//! `prost-reflect` only describes the schema. Its own JSON reader rounds numbers, keeps the last of two equal members,
//! and writes maps in a random order.

mod descriptors;
mod known_imports;
mod layout;
mod message_writer;
mod scalars;
#[cfg(test)]
mod tests;
mod well_known;
mod wire;

use descriptors::parse_schema;
use layout::{MessageLayoutId, MessageLayouts};
use message_writer::MessageWriter;
use tailpost_json::JsonReader;

use super::input::{ValueMismatch, read_json_document};
use super::{Encoder, EncoderInput, SchemaDefinition, SchemaMismatch, UnusableSchema};

/// The most message names that an error lists.
const MAX_LISTED_MESSAGES: usize = 10;

#[derive(Debug)]
pub(crate) struct ProtobufEncoder {
    layouts: MessageLayouts,
    /// In the order of the schema.
    messages: Vec<SelectableMessage>,
    has_one_top_level_message: bool,
}

/// A message that the setting `message` can name.
#[derive(Debug)]
struct SelectableMessage {
    full_name: String,
    name_in_package: String,
    /// `None` if consumers would read different types by these indexes.
    encoded_indexes: Option<Vec<u8>>,
    layout: MessageLayoutId,
}

impl ProtobufEncoder {
    pub(crate) fn compile(schema: &SchemaDefinition) -> Result<Self, UnusableSchema> {
        let parsed = parse_schema(schema)?;
        let layouts = MessageLayouts::new(&parsed);
        let top_level_count = parsed
            .own_messages
            .iter()
            .filter(|message| message.indexes.len() == 1)
            .count();
        if top_level_count == 0 {
            return Err(UnusableSchema("has no message of its own".to_owned()));
        }
        let messages = parsed.own_messages.into_iter().filter_map(|message| {
            let descriptor = parsed
                .pool
                .get_message_by_name(&message.full_name)
                .filter(|found| !found.is_map_entry())?;
            let name_in_package = message.full_name.strip_prefix(descriptor.package_name())?;
            Some(SelectableMessage {
                name_in_package: name_in_package.trim_start_matches('.').to_owned(),
                encoded_indexes: (!message.follows_group).then(|| wire::encode_message_indexes(&message.indexes)),
                layout: layouts.layout_id_by_name(&message.full_name)?,
                full_name: message.full_name,
            })
        });
        Ok(Self {
            messages: messages.collect(),
            layouts,
            has_one_top_level_message: top_level_count == 1,
        })
    }

    fn select_message_type(&self, name: Option<&str>) -> Result<&SelectableMessage, ValueMismatch> {
        let Some(name) = name else {
            let only = self.messages.first().filter(|_| self.has_one_top_level_message);
            return only.ok_or_else(|| self.message_type_choice_error("a schema with several messages"));
        };
        let full_name = name.strip_prefix('.').unwrap_or(name);
        let by_full_name = self.messages.iter().find(|message| message.full_name == full_name);
        by_full_name
            .or_else(|| self.messages.iter().find(|message| message.name_in_package == name))
            .ok_or_else(|| {
                self.message_type_choice_error(&format!("no message `{:.120}`", name.escape_debug().to_string()))
            })
    }

    #[cold]
    fn message_type_choice_error(&self, found: &str) -> ValueMismatch {
        let listed = self.messages.iter().take(MAX_LISTED_MESSAGES);
        let names: Vec<_> = listed.map(|message| format!("`{}`", message.full_name)).collect();
        let more = if names.len() < self.messages.len() {
            " and more"
        } else {
            ""
        };
        ValueMismatch::new(
            found.to_owned(),
            format!("the setting `message` to name one of {}{more}", names.join(", ")),
        )
    }
}

impl Encoder for ProtobufEncoder {
    fn write_body(
        &self,
        input: EncoderInput<'_>,
        type_name: Option<&str>,
        out: &mut Vec<u8>,
    ) -> Result<(), SchemaMismatch> {
        let message = self.select_message_type(type_name)?;
        out.extend_from_slice(message.encoded_indexes.as_ref().ok_or_else(|| {
            let found = format!(
                "the message `{}` after a `group`, which consumers number differently",
                message.full_name
            );
            ValueMismatch::new(found, "a schema that declares the message before the group")
        })?);
        let layout = &self.layouts[message.layout];
        match input {
            EncoderInput::Json(document) => read_json_document(document, |json| {
                let token = json.next_token()?;
                MessageWriter::new(&self.layouts, json, out).write_message(layout, &token)
            }),
            EncoderInput::Text(text) => {
                let no_json = &mut JsonReader::new("");
                Ok(MessageWriter::new(&self.layouts, no_json, out).encode_text_as_single_value(layout, text)?)
            }
        }
    }
}
