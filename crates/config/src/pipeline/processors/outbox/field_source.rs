//! Says from which field a part of a record comes, and in which form: a name, or `{from: NAME, as: FORM}`.

use crate::key::{
    ConfigKey, ConfigValueParser, Section, constant_section, is_mapping, is_text, keys, keyword_enum, list, mapping,
    non_empty_text,
};
use crate::pipeline::template::template_parser;
use crate::syntax::template::Template;

/// How a field's content becomes the bytes of a key, a value or a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldForm {
    /// A binary column is written as a UUID or in hexadecimal digits, except as the payload.
    Text,
    Bytes,
    /// The field has Base64, which is decoded.
    Base64,
}

impl FieldForm {
    /// Each form with its name in a pipeline file.
    pub const NAMED: [(&str, Self); 3] = [("text", Self::Text), ("bytes", Self::Bytes), ("base64", Self::Base64)];
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldSource {
    pub name: String,
    pub form: FieldForm,
}

impl From<String> for FieldSource {
    fn from(name: String) -> Self {
        let form = FieldForm::Text;
        Self { name, form }
    }
}

/// The fields with an event's own headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadersSource {
    /// An array of the headers' names; `None` if `values` has the names too.
    pub names: Option<String>,
    pub values: FieldSource,
}

impl From<String> for HeadersSource {
    fn from(name: String) -> Self {
        let values = name.into();
        Self { names: None, values }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyRule {
    Template(Template),
    Field(FieldSource),
    /// The records have no key of their own, even if the event has an aggregate id.
    Absent,
}

impl KeyRule {
    pub fn template(&self) -> Option<&Template> {
        match self {
            Self::Template(template) => Some(template),
            Self::Field(_) | Self::Absent => None,
        }
    }

    pub fn field(&self) -> Option<&FieldSource> {
        match self {
            Self::Template(_) | Self::Absent => None,
            Self::Field(field) => Some(field),
        }
    }
}

keys! {
    struct SourceKeys(from: ConfigKey<Vec<String>>, form: Section<FieldForm>) {
        from: Vec<String> = from,
        form: FieldForm = form,
    }
}

/// The mapping with `from`. Gives the names before the last one, and the last one with its form.
fn source_mapping_parser(
    from: ConfigKey<Vec<String>>,
    form: Section<FieldForm>,
) -> ConfigValueParser<(Vec<String>, FieldSource)> {
    mapping(SourceKeys::section(from, form).and_then(|_, _, keys| {
        let (mut names, form) = (keys.from.value?, keys.form.value?);
        let name = names.pop().unwrap_or_default();
        Ok((names, FieldSource { name, form }))
    }))
}

fn form_section() -> Section<FieldForm> {
    let form = keyword_enum(FieldForm::NAMED).with_default("text").named("as");
    Section::from_key(form.with_description("Its [form](../operate/records.md#forms)."))
}

fn one_name_parser() -> ConfigValueParser<Vec<String>> {
    non_empty_text().map(|name| vec![name])
}

fn names_parser() -> ConfigValueParser<Vec<String>> {
    let names = list("list of names", non_empty_text()).reject_empty_list("at least one name");
    one_name_parser().or(names, |value| !is_text(value))
}

fn single_field_mapping_parser() -> ConfigValueParser<FieldSource> {
    let from = one_name_parser().required().with_description("The field.");
    source_mapping_parser(from, form_section()).map(|(_, field)| field)
}

pub(super) fn field_source_parser() -> ConfigValueParser<FieldSource> {
    non_empty_text()
        .map(FieldSource::from)
        .or(single_field_mapping_parser(), is_mapping)
}

pub(super) fn key_rule_parser() -> ConfigValueParser<KeyRule> {
    template_parser()
        .map(KeyRule::Template)
        .or_null(KeyRule::Absent)
        .or(single_field_mapping_parser().map(KeyRule::Field), is_mapping)
}

pub(super) fn headers_source_parser() -> ConfigValueParser<HeadersSource> {
    let from = names_parser().and_then(|reader, field, names| match names.len() {
        ..=2 => Ok(names),
        _ => Err(reader.refuse_value(field, "expected one field, or an array of names and an array of values")),
    });
    let from = from
        .required()
        .with_description("The field, or two arrays: the names and the values.");
    let long = source_mapping_parser(from, form_section()).map(|(mut names, values)| HeadersSource {
        names: names.pop(),
        values,
    });
    non_empty_text().map(HeadersSource::from).or(long, is_mapping)
}

/// The mapping for an event id. Gives the names before the last one, and the last one.
pub(super) fn joined_fields_parser() -> ConfigValueParser<(Vec<String>, String)> {
    let from = names_parser()
        .required()
        .with_description("The fields that are joined with `:`. The last one is the row's own id.");
    source_mapping_parser(from, constant_section(FieldForm::Text)).map(|(before, last)| (before, last.name))
}
