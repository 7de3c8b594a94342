//! Turns descriptors into the tables that the writer reads for each event.

use std::collections::HashMap;
use std::ops::Index;

use prost::encoding::WireType;
use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{EnumDescriptor, Kind, MessageDescriptor};

use super::descriptors::ParsedSchema;
use super::well_known::WellKnownType;

/// The layouts of all messages of a schema and of its imports.
#[derive(Debug)]
pub(super) struct MessageLayouts {
    messages: Vec<MessageLayout>,
    ids: HashMap<String, MessageLayoutId>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MessageLayoutId(usize);

#[derive(Debug)]
pub(super) struct MessageLayout {
    pub(super) full_name: String,
    /// Sorted by number.
    pub(super) fields: Vec<FieldLayout>,
    pub(super) well_known: Option<WellKnownType>,
    /// The accepted member names with their places in `fields`, sorted by [`length_first_sort_key`].
    member_names: Vec<(String, usize)>,
}

#[derive(Debug)]
pub(super) struct FieldLayout {
    pub(super) name: String,
    json_name: String,
    pub(super) number: u32,
    pub(super) value_type: ProtobufType,
    pub(super) cardinality: FieldCardinality,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldCardinality {
    /// A plain proto3 field. Its default value is not written.
    Implicit,
    Optional,
    Required,
    /// A field of the message's `oneof` with this index.
    InOneof(i32),
    Repeated,
    /// A repeated field whose items share one tag.
    Packed,
    /// The field's type is the message of one entry.
    Map,
}

#[derive(Debug)]
pub(super) enum ProtobufType {
    Scalar(ProtobufScalar),
    Message(MessageLayoutId),
    /// A proto2 message between two tags, without a length.
    Group(MessageLayoutId),
}

#[derive(Debug)]
pub(super) enum ProtobufScalar {
    Integer(IntegerRange, IntegerWireForm),
    Float,
    Double,
    Bool,
    String,
    Bytes,
    Enum(EnumDescriptor),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum IntegerRange {
    I32,
    U32,
    I64,
    U64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum IntegerWireForm {
    Varint,
    Zigzag,
    FourBytes,
    EightBytes,
}

impl MessageLayouts {
    pub(super) fn new(schema: &ParsedSchema) -> Self {
        let pool = &schema.pool;
        let names = pool.all_messages().map(|message| message.full_name().to_owned());
        let ids = names.zip((0..).map(MessageLayoutId)).collect();
        let messages = pool
            .all_messages()
            .map(|message| MessageLayout::new(&message, schema, &ids))
            .collect();
        Self { messages, ids }
    }

    pub(super) fn layout_id_by_name(&self, full_name: &str) -> Option<MessageLayoutId> {
        self.ids.get(full_name).copied()
    }
}

impl Index<MessageLayoutId> for MessageLayouts {
    type Output = MessageLayout;

    fn index(&self, id: MessageLayoutId) -> &MessageLayout {
        &self.messages[id.0]
    }
}

impl MessageLayout {
    fn new(message: &MessageDescriptor, schema: &ParsedSchema, ids: &HashMap<String, MessageLayoutId>) -> Self {
        let lay_out = |name: &str, json_name: &str, number, kind, declared: &FieldDescriptorProto| FieldLayout {
            name: name.to_owned(),
            json_name: json_name.to_owned(),
            number,
            cardinality: FieldCardinality::new(&kind, declared, message, schema),
            value_type: ProtobufType::new(kind, declared, ids),
        };
        let own = message.fields().map(|field| {
            let declared = field.field_descriptor_proto();
            lay_out(field.name(), field.json_name(), field.number(), field.kind(), declared)
        });
        let extensions = message.extensions().map(|field| {
            let (name, declared) = (field.json_name(), field.field_descriptor_proto());
            lay_out(name, name, field.number(), field.kind(), declared)
        });
        let mut fields: Vec<_> = own.chain(extensions).collect();
        fields.sort_by_key(|field| field.number);

        // If the JSON name of one field is the name of another field, the JSON name wins.
        let json_names = fields.iter().map(|field| field.json_name.clone()).zip(0..);
        let names = fields.iter().map(|field| field.name.clone()).zip(0..);
        let mut member_names: Vec<_> = json_names.chain(names).collect();
        member_names.sort_by(|(left, _), (right, _)| length_first_sort_key(left).cmp(&length_first_sort_key(right)));
        member_names.dedup_by(|(left, _), (right, _)| left == right);
        Self {
            full_name: message.full_name().to_owned(),
            well_known: WellKnownType::from_full_name(message.full_name()),
            fields,
            member_names,
        }
    }

    /// The place in `fields` of the field that a JSON member fills.
    pub(super) fn find_field(&self, member_name: &str) -> Option<usize> {
        let names = &self.member_names;
        let found = names.binary_search_by_key(&length_first_sort_key(member_name), |(name, _)| {
            length_first_sort_key(name)
        });
        Some(names.get(found.ok()?)?.1)
    }
}

/// The length comes first, so that most steps of a search compare no text.
fn length_first_sort_key(name: &str) -> (usize, &str) {
    (name.len(), name)
}

impl FieldCardinality {
    fn new(kind: &Kind, declared: &FieldDescriptorProto, parent: &MessageDescriptor, schema: &ParsedSchema) -> Self {
        let is_proto3 = schema.proto3_files.contains(parent.parent_file().name());
        let packed_option = declared.options.as_ref().and_then(|options| options.packed);
        let is_packed = kind.wire_type() != WireType::LengthDelimited && packed_option.unwrap_or(is_proto3);
        match (declared.label(), declared.oneof_index) {
            (Label::Repeated, _) if kind.as_message().is_some_and(MessageDescriptor::is_map_entry) => Self::Map,
            (Label::Repeated, _) if is_packed => Self::Packed,
            (Label::Repeated, _) => Self::Repeated,
            (Label::Required, _) => Self::Required,
            // A map entry has both of its fields, even with default values.
            (Label::Optional, _) if declared.proto3_optional() || parent.is_map_entry() => Self::Optional,
            (Label::Optional, Some(oneof)) => Self::InOneof(oneof),
            (Label::Optional, None) if is_proto3 && kind.as_message().is_none() => Self::Implicit,
            (Label::Optional, None) => Self::Optional,
        }
    }

    pub(super) fn is_repeated_or_map(self) -> bool {
        matches!(self, Self::Repeated | Self::Packed | Self::Map)
    }
}

impl ProtobufType {
    fn new(kind: Kind, declared: &FieldDescriptorProto, ids: &HashMap<String, MessageLayoutId>) -> Self {
        use IntegerRange::{I32, I64, U32, U64};
        use IntegerWireForm::{EightBytes, FourBytes, Varint, Zigzag};
        Self::Scalar(match kind {
            // `ids` has each message of the pool that resolved this field's type.
            Kind::Message(message) if declared.r#type() == Type::Group => return Self::Group(ids[message.full_name()]),
            Kind::Message(message) => return Self::Message(ids[message.full_name()]),
            Kind::Int32 => ProtobufScalar::Integer(I32, Varint),
            Kind::Int64 => ProtobufScalar::Integer(I64, Varint),
            Kind::Uint32 => ProtobufScalar::Integer(U32, Varint),
            Kind::Uint64 => ProtobufScalar::Integer(U64, Varint),
            Kind::Sint32 => ProtobufScalar::Integer(I32, Zigzag),
            Kind::Sint64 => ProtobufScalar::Integer(I64, Zigzag),
            Kind::Fixed32 => ProtobufScalar::Integer(U32, FourBytes),
            Kind::Fixed64 => ProtobufScalar::Integer(U64, EightBytes),
            Kind::Sfixed32 => ProtobufScalar::Integer(I32, FourBytes),
            Kind::Sfixed64 => ProtobufScalar::Integer(I64, EightBytes),
            Kind::Float => ProtobufScalar::Float,
            Kind::Double => ProtobufScalar::Double,
            Kind::Bool => ProtobufScalar::Bool,
            Kind::String => ProtobufScalar::String,
            Kind::Bytes => ProtobufScalar::Bytes,
            Kind::Enum(values) => ProtobufScalar::Enum(values),
        })
    }
}
