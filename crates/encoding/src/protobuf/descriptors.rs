//! Parses a Protobuf schema and its imports into descriptors.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::known_imports::bundled_proto_source;
use crate::{SchemaDefinition, UnusableSchema};

/// A registry keeps no file name for a schema. Errors show this one, before the line and column.
const ROOT_FILE_NAME: &str = "schema";
/// The longest chain of imports. The limit also ends a cycle.
const MAX_IMPORT_DEPTH: usize = 50;

pub(super) struct ParsedSchema {
    /// The types of the schema and of its imports.
    pub(super) pool: DescriptorPool,
    /// The messages of the schema itself. Only these have indexes, so only these can be sent.
    pub(super) own_messages: Vec<IndexedMessage>,
    /// The names of the proto3 files. The pool may hold such a file as proto2.
    pub(super) proto3_files: HashSet<String>,
}

pub(super) struct IndexedMessage {
    pub(super) full_name: String,
    /// `[2, 0]` is the first message inside the third message of the file.
    pub(super) indexes: Vec<usize>,
    /// Whether consumers disagree about the indexes, because only some of them count the type of a proto2 group.
    pub(super) follows_group: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SchemaNotation {
    ProtoText,
    Base64Descriptor,
}

pub(super) fn parse_schema(schema: &SchemaDefinition) -> Result<ParsedSchema, UnusableSchema> {
    let references = referenced_schemas_by_name(schema);
    let (mut root, mut notation) = parse_file(ROOT_FILE_NAME, &schema.text)?;
    if let Some(import) = sole_reexported_import(&root) {
        (root, notation) = parse_imported_file(import, &references)?;
    }
    let own_messages = assign_message_indexes(&root.message_type, &root.extension, root.package(), &[], notation);
    let mut parsed = ParsedSchema {
        pool: DescriptorPool::new(),
        own_messages,
        proto3_files: HashSet::new(),
    };
    add_file_with_imports(&mut parsed, root, &references, 0)?;
    Ok(parsed)
}

/// If a file has nothing but one `import public`, Confluent's Java library looks for the messages in that import.
fn sole_reexported_import(file: &FileDescriptorProto) -> Option<&str> {
    let has_no_types = file.message_type.is_empty() && file.enum_type.is_empty();
    match (&*file.dependency, &*file.public_dependency) {
        ([import], [0]) if has_no_types && file.service.is_empty() && file.extension.is_empty() => Some(import),
        _ => None,
    }
}

/// The text of each direct or indirect reference, by its name. Among versions of one file, the nearest wins.
fn referenced_schemas_by_name(schema: &SchemaDefinition) -> HashMap<&str, &str> {
    let mut texts = HashMap::new();
    let mut unvisited: VecDeque<_> = schema.references.iter().collect();
    while let Some(reference) = unvisited.pop_front() {
        texts.entry(reference.name.as_str()).or_insert_with(|| {
            unvisited.extend(&reference.schema.references);
            reference.schema.text.as_str()
        });
    }
    texts
}

fn add_file_with_imports(
    parsed: &mut ParsedSchema,
    mut file: FileDescriptorProto,
    references: &HashMap<&str, &str>,
    depth: usize,
) -> Result<(), UnusableSchema> {
    if depth > MAX_IMPORT_DEPTH {
        return Err(UnusableSchema(format!(
            "imports `{}` in a cycle, or through more than {MAX_IMPORT_DEPTH} files",
            file.name()
        )));
    }
    for import in &file.dependency {
        if parsed.pool.get_file_by_name(import).is_none() {
            add_file_with_imports(
                parsed,
                parse_imported_file(import, references)?.0,
                references,
                depth + 1,
            )?;
        }
    }
    file.options = None;
    file.service.clear();
    remove_non_wire_options(&mut file.message_type, &mut file.enum_type, &mut file.extension);
    if file.syntax() == "proto3" {
        parsed.proto3_files.insert(file.name().to_owned());
        // Unlike protoc, `prost-reflect` refuses such names in proto3.
        if file.message_type.iter().any(has_field_name_case_clash) {
            file.syntax = None;
        }
    }
    parsed
        .pool
        .add_file_descriptor_proto(file)
        .map_err(invalid_protobuf_error)
}

/// Whether two names differ only in case and underscores, as `user_id` and `userID` do.
fn has_field_name_case_clash(message: &DescriptorProto) -> bool {
    let simplify = |field: &FieldDescriptorProto| field.name().replace('_', "").to_ascii_lowercase();
    let names: HashSet<_> = message.field.iter().map(simplify).collect();
    names.len() < message.field.len() || message.nested_type.iter().any(has_field_name_case_clash)
}

fn parse_imported_file(
    name: &str,
    references: &HashMap<&str, &str>,
) -> Result<(FileDescriptorProto, SchemaNotation), UnusableSchema> {
    // The compiler relies on its own `descriptor.proto`, so a registered copy must not replace these files.
    if let Ok(file) = GoogleFileResolver::new().open_file(name) {
        return Ok((file.into(), SchemaNotation::ProtoText));
    }
    let known = bundled_proto_source(name);
    let text = references
        .get(name)
        .copied()
        .or(known.as_deref())
        .ok_or_else(|| UnusableSchema(format!("imports `{name}`, but has no reference with that name")))?;
    parse_file(name, text)
}

fn parse_file(name: &str, text: &str) -> Result<(FileDescriptorProto, SchemaNotation), UnusableSchema> {
    let text = text.trim_start_matches('\u{feff}');
    let unknown_syntax =
        || UnusableSchema("uses a Protobuf edition or an unknown syntax: expected proto2 or proto3".to_owned());
    // Each declaration has a brace or a semicolon, so the text of a file is never valid Base64.
    let bytes = STANDARD.decode(text.split_ascii_whitespace().collect::<String>());
    match bytes
        .ok()
        .and_then(|bytes| FileDescriptorProto::decode(bytes.as_slice()).ok())
    {
        // `prost-reflect` panics on a descriptor with any other syntax.
        Some(file) if !matches!(file.syntax(), "" | "proto2" | "proto3") => Err(unknown_syntax()),
        Some(mut file) => {
            file.name = Some(name.to_owned());
            file.syntax.take_if(|syntax| syntax.is_empty());
            file.source_code_info = None;
            Ok((file, SchemaNotation::Base64Descriptor))
        }
        None => match File::from_source(name, text) {
            Ok(file) => Ok((file.into(), SchemaNotation::ProtoText)),
            Err(_) if text.lines().any(|line| line.starts_with("edition")) => Err(unknown_syntax()),
            Err(error) => Err(invalid_protobuf_error(error)),
        },
    }
}

/// The compiler's errors show the line and column only in their `Debug` form.
fn invalid_protobuf_error(error: impl fmt::Debug) -> UnusableSchema {
    UnusableSchema(format!("is not valid Protobuf: {error:?}"))
}

/// Removes the options that have no effect on the bytes. A registry accepts options that the compiler does not know.
fn remove_non_wire_options(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
    fields: &mut [FieldDescriptorProto],
) {
    fn retain_options_named(name: &str, options: &mut Vec<UninterpretedOption>) {
        options.retain(|option| matches!(&*option.name, [part] if !part.is_extension && part.name_part == name));
    }
    for options in fields.iter_mut().filter_map(|field| field.options.as_mut()) {
        retain_options_named("packed", &mut options.uninterpreted_option);
    }
    for declared in enums {
        declared.value.iter_mut().for_each(|value| value.options = None);
        if let Some(options) = &mut declared.options {
            retain_options_named("allow_alias", &mut options.uninterpreted_option);
        }
    }
    for message in messages {
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        message
            .extension_range
            .iter_mut()
            .for_each(|range| range.options = None);
        if let Some(options) = &mut message.options {
            retain_options_named("map_entry", &mut options.uninterpreted_option);
        }
        remove_non_wire_options(&mut message.nested_type, &mut message.enum_type, &mut message.field);
        remove_non_wire_options(&mut [], &mut [], &mut message.extension);
    }
}

/// Numbers the messages as the registered schema lists them, because a consumer looks the indexes up there. A
/// descriptor lists a message for the entries of each `map` field, and a text does not.
fn assign_message_indexes(
    messages: &[DescriptorProto],
    fields: &[FieldDescriptorProto],
    scope: &str,
    scope_indexes: &[usize],
    notation: SchemaNotation,
) -> Vec<IndexedMessage> {
    let is_listed = |message: &&DescriptorProto| {
        notation == SchemaNotation::Base64Descriptor
            || !message.options.as_ref().is_some_and(|options| options.map_entry())
    };
    let groups = fields.iter().filter(|field| field.r#type() == Type::Group);
    let groups = Vec::from_iter(groups.filter_map(|field| field.type_name().rsplit('.').next()));
    let (mut indexed, mut follows_group) = (Vec::new(), false);
    for (index, message) in messages.iter().filter(is_listed).enumerate() {
        let full_name = match scope {
            "" => message.name().to_owned(),
            _ => format!("{scope}.{}", message.name()),
        };
        let indexes = [scope_indexes, &[index]].concat();
        let fields = [&message.field[..], &message.extension].concat();
        let mut nested = assign_message_indexes(&message.nested_type, &fields, &full_name, &indexes, notation);
        follows_group |= notation == SchemaNotation::ProtoText && groups.contains(&message.name());
        nested.iter_mut().for_each(|inner| inner.follows_group |= follows_group);
        indexed.push(IndexedMessage {
            full_name,
            indexes,
            follows_group,
        });
        indexed.extend(nested);
    }
    indexed
}
