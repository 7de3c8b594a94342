//! Says from which field a part of a record comes, and in which form: a name, or `{from: NAME, as: FORM}`.

use std::ops::Deref;

use crate::key::{
    ConfigKey, ConfigValueParser, Section, constant_section, is_list, is_mapping, is_text, keys, keyword_enum, list,
    mapping, non_empty_text,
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

/// The name of a field, or several names of which the first that is not NULL wins. As a text, it is the first name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldNames {
    first: String,
    later: Vec<String>,
}

impl FieldNames {
    pub fn all(&self) -> impl Iterator<Item = &String> + Clone {
        std::iter::once(&self.first).chain(&self.later)
    }

    pub fn is_list(&self) -> bool {
        !self.later.is_empty()
    }

    /// The same names with this one first; `None` if it is not among them.
    pub fn starting_with(&self, name: &str) -> Option<Self> {
        Some(Self {
            first: self.all().find(|own| *own == name)?.clone(),
            later: self.all().filter(|own| *own != name).cloned().collect(),
        })
    }
}

impl Deref for FieldNames {
    type Target = String;

    fn deref(&self) -> &String {
        &self.first
    }
}

impl PartialEq<str> for FieldNames {
    fn eq(&self, name: &str) -> bool {
        !self.is_list() && self.first == name
    }
}

impl From<String> for FieldNames {
    fn from(first: String) -> Self {
        let later = Vec::new();
        Self { first, later }
    }
}

impl From<&str> for FieldNames {
    fn from(name: &str) -> Self {
        name.to_owned().into()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldSource {
    pub name: FieldNames,
    pub form: FieldForm,
}

impl From<String> for FieldSource {
    fn from(name: String) -> Self {
        FieldNames::from(name).into()
    }
}

impl From<FieldNames> for FieldSource {
    fn from(name: FieldNames) -> Self {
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

impl<N: Into<FieldSource>> From<N> for HeadersSource {
    fn from(name: N) -> Self {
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
        let name = names.pop().unwrap_or_default().into();
        Ok((names, FieldSource { name, form }))
    }))
}

fn form_section() -> Section<FieldForm> {
    let form = keyword_enum(FieldForm::NAMED).with_default("text").named("as");
    Section::from_key(form.with_description("Its [form](../operate/records.md#forms)."))
}

fn names_parser() -> ConfigValueParser<Vec<String>> {
    let names = list("list of names", non_empty_text()).reject_empty_list("at least one name");
    non_empty_text()
        .map(|name| vec![name])
        .or(names, |value| !is_text(value))
}

fn join_names(mut later: Vec<String>) -> FieldNames {
    let first = later.remove(0);
    FieldNames { first, later }
}

fn name_list_parser() -> ConfigValueParser<FieldNames> {
    list("list of names", non_empty_text())
        .reject_empty_list("at least one name")
        .map(join_names)
}

pub(super) fn field_names_parser() -> ConfigValueParser<FieldNames> {
    non_empty_text().map(FieldNames::from).or(name_list_parser(), is_list)
}

fn single_field_mapping_parser() -> ConfigValueParser<FieldSource> {
    let from = names_parser()
        .required()
        .with_description("The field, or a list of which the first that is not NULL wins.");
    source_mapping_parser(from, form_section()).map(|(mut names, last)| {
        names.push(last.name.first);
        FieldSource {
            name: join_names(names),
            form: last.form,
        }
    })
}

pub(super) fn field_source_parser() -> ConfigValueParser<FieldSource> {
    field_names_parser()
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
    field_names_parser().map(HeadersSource::from).or(long, is_mapping)
}

/// The mapping for an event id. Gives the names before the last one, and the last one.
pub(super) fn joined_fields_parser() -> ConfigValueParser<(Vec<String>, String)> {
    let from = names_parser()
        .required()
        .with_description("The fields that are joined with `:`. The last one is the row's own id.");
    source_mapping_parser(from, constant_section(FieldForm::Text)).map(|(before, last)| (before, last.name.first))
}
