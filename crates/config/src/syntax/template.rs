//! Parses templates for topics and keys, which consist of literal text and `${field}` placeholders. The processors
//! render them.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::placeholder::{TextSegment, split_into_segments};

/// A parsed template. Display writes the template in canonical form, with each literal `$` as `$$`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template {
    parts: Vec<TemplatePart>,
}

/// A piece of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplatePart {
    /// Literal text. It is never empty and never next to another literal.
    Literal(String),
    /// The path of an event field, outermost name first. There is at least one name, and no name is empty.
    Field(Vec<String>),
    /// A field with a prefix, such as `${json:payload}`.
    Converted(FieldConversion, Vec<String>),
}

/// How a `payload_template` makes a JSON value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldConversion {
    /// A document loses its whitespace, even in a text column. Other text gets quotes.
    Json,
    /// As `Json`, but instead of null, the whole member is left out of its object.
    Optional,
    /// A time becomes a string of RFC 3339, in UTC.
    Time,
    /// As `Time`, but cut or filled to this number of decimals, from 0 to 9.
    TimeWithDecimals(u8),
    /// As `Json`, but a document keeps its whitespace.
    Stored,
    /// The field's text gets quotes, even if it is a number or a document.
    String,
    /// As `String`, but instead of null, the whole member is left out of its object.
    OptionalString,
    /// The members of an object as they are stored, without its braces.
    Members,
}

impl FieldConversion {
    /// All conversions. If one prefix begins with another, the longer one comes first.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        [
            Self::Json,
            Self::Stored,
            Self::String,
            Self::OptionalString,
            Self::Optional,
            Self::Members,
            Self::Time,
        ]
        .into_iter()
        .chain((0..=9).map(Self::TimeWithDecimals))
    }

    /// Whether the conversion writes a time. A header's template has only these, and writes them without quotes.
    pub(crate) fn is_time(self) -> bool {
        matches!(self, Self::Time | Self::TimeWithDecimals(_))
    }

    /// The start of the placeholder, as in `${json:payload}`.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Json => "json:",
            Self::Optional => "optional:",
            Self::Time => "time:",
            Self::TimeWithDecimals(decimals) => {
                const PREFIXES: [&str; 10] = [
                    "time0:", "time1:", "time2:", "time3:", "time4:", "time5:", "time6:", "time7:", "time8:", "time9:",
                ];
                PREFIXES[usize::from(decimals.min(9))]
            }
            Self::Stored => "stored:",
            Self::Members => "members:",
            Self::String => "string:",
            Self::OptionalString => "optional:string:",
        }
    }
}

/// The reason why a text is not a valid template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TemplateError {
    #[error("{message}")]
    Placeholder { message: &'static str },
    #[error("empty name in a field's path: expected `${{a.b.c}}`")]
    EmptySegment,
    #[error("whitespace at the start or end of a field's name: expected `${{field}}`")]
    Blank,
    #[error(
        "only an environment variable can have a default: expected `${{env:NAME:-default}}`, or `${{field}}` without \
         one"
    )]
    FieldDefault,
    #[error("`env:` and `file:` can be used only in templates that are loaded from a pipeline file")]
    Environment,
}

/// Whether the path names a property that every change has, such as `op` or `source.table`.
pub(crate) fn is_change_metadata(path: &[String]) -> bool {
    match path {
        [name] => name == "op",
        [source, fact] => source == "source" && SOURCE_FACTS.contains(&fact.as_str()),
        _ => false,
    }
}

/// The column that a path such as `after.total` reads in the change of a row; `None` for the change's metadata.
pub fn column_of_path(path: &[String]) -> Option<&String> {
    path_from_column(path)?.first()
}

/// The path without `before` or `after`; `None` for the change's metadata.
pub(crate) fn path_from_column(path: &[String]) -> Option<&[String]> {
    match path {
        _ if is_change_metadata(path) => None,
        [side, _, ..] if side == "before" || side == "after" => path.get(1..),
        _ => Some(path),
    }
}

/// The fields that an outbox row has beside its columns: the names of its database, schema and table.
pub const ROW_ORIGIN_FIELDS: [&str; 3] = ["source.db", "source.schema", "source.table"];

/// The names that can follow `source.` in a field's path.
pub(crate) const SOURCE_FACTS: [&str; 4] = ["name", "db", "schema", "table"];

impl Template {
    /// Whether the template has placeholders, and none of them is a field of the event.
    pub fn uses_only_change_metadata(&self) -> bool {
        !self.is_constant() && self.fields().all(is_change_metadata)
    }

    /// The text that results if each field has this value.
    pub fn render_with_all_fields_as(&self, value: &str) -> String {
        self.parts
            .iter()
            .map(|part| match part {
                TemplatePart::Literal(text) => text,
                TemplatePart::Field(_) | TemplatePart::Converted(..) => value,
            })
            .collect()
    }

    /// The template with `text` in place of the field `name`.
    pub(crate) fn with_field_replaced(&self, name: &str, text: &str) -> Self {
        let mut template = Self::empty();
        for part in &self.parts {
            match part {
                TemplatePart::Literal(literal) => template.push_literal(literal),
                TemplatePart::Field(path) if *path == [name] => template.push_literal(text),
                TemplatePart::Field(_) | TemplatePart::Converted(..) => template.parts.push(part.clone()),
            }
        }
        template
    }

    /// Takes placeholders such as `${json:field}` as conversions, instead of as fields with such names.
    pub fn with_conversions(self) -> Self {
        self.with_conversions_where(|_| true)
    }

    pub(crate) fn with_conversions_where(mut self, is_allowed: fn(FieldConversion) -> bool) -> Self {
        for part in &mut self.parts {
            for conversion in FieldConversion::all().filter(|conversion| is_allowed(*conversion)) {
                if let TemplatePart::Field(path) = part
                    && let Some(name) = path[0]
                        .strip_prefix(conversion.prefix())
                        .filter(|name| !name.is_empty())
                {
                    path[0] = name.to_owned();
                    *part = TemplatePart::Converted(conversion, std::mem::take(path));
                }
            }
        }
        self
    }

    /// Parses a template whose placeholders are all event fields.
    ///
    /// # Errors
    /// Fails if a placeholder is empty, unterminated, nested, not a valid field path, or refers to the environment.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        let segments = split_into_segments(text).map_err(|message| TemplateError::Placeholder { message })?;
        let mut template = Template {
            parts: Vec::with_capacity(segments.len()),
        };
        for segment in segments {
            match segment {
                TextSegment::Literal(text) => template.push_literal(&text),
                TextSegment::Placeholder(name) if is_env_or_file_placeholder(name) => {
                    return Err(TemplateError::Environment);
                }
                TextSegment::Placeholder(name) => template.push_field(name)?,
            }
        }
        Ok(template)
    }

    pub fn empty() -> Self {
        Template { parts: Vec::new() }
    }

    pub(crate) fn push_literal(&mut self, text: &str) {
        match self.parts.last_mut() {
            Some(TemplatePart::Literal(before)) => before.push_str(text),
            _ if text.is_empty() => {}
            _ => self.parts.push(TemplatePart::Literal(text.to_owned())),
        }
    }

    pub(crate) fn push_field(&mut self, path: &str) -> Result<(), TemplateError> {
        if path.contains(":-") {
            return Err(TemplateError::FieldDefault);
        }
        let names: Vec<String> = path.split('.').map(str::to_owned).collect();
        if names.iter().any(String::is_empty) {
            return Err(TemplateError::EmptySegment);
        }
        if names.iter().any(|name| name.trim() != name) {
            return Err(TemplateError::Blank);
        }
        self.parts.push(TemplatePart::Field(names));
        Ok(())
    }

    pub fn parts(&self) -> &[TemplatePart] {
        &self.parts
    }

    /// Returns the paths of the event fields that the template uses, in order.
    pub fn fields(&self) -> impl Iterator<Item = &[String]> {
        self.parts.iter().filter_map(|part| match part {
            TemplatePart::Field(path) | TemplatePart::Converted(_, path) => Some(path.as_slice()),
            TemplatePart::Literal(_) => None,
        })
    }

    /// Whether the template uses no event field, and so gives the same text for every event.
    pub fn is_constant(&self) -> bool {
        self.fields().next().is_none()
    }
}

/// Whether a template placeholder refers to an environment variable or a file, instead of an event field.
pub(crate) fn is_env_or_file_placeholder(placeholder: &str) -> bool {
    placeholder.starts_with("env:") || placeholder.starts_with("file:")
}

impl FromStr for Template {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Self, TemplateError> {
        Template::parse(text)
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in &self.parts {
            match part {
                TemplatePart::Literal(text) => f.write_str(&text.replace('$', "$$"))?,
                TemplatePart::Field(path) => write!(f, "${{{}}}", path.join("."))?,
                TemplatePart::Converted(to, path) => write!(f, "${{{}{}}}", to.prefix(), path.join("."))?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn field(path: &[&str]) -> TemplatePart {
        TemplatePart::Field(path.iter().map(|&name| name.to_owned()).collect())
    }

    #[test]
    fn placeholders_are_field_paths_and_the_rest_is_literal() {
        let template = Template::parse("orders.${after.customer.id}-$$${event_type}").unwrap();
        let literal = |text: &str| TemplatePart::Literal(text.to_owned());
        assert_eq!(
            template.parts(),
            [
                literal("orders."),
                field(&["after", "customer", "id"]),
                literal("-$"),
                field(&["event_type"])
            ]
        );
        assert_eq!(
            template.fields().map(|path| path.join("/")).collect::<Vec<_>>(),
            ["after/customer/id", "event_type"]
        );
        assert_eq!(template.to_string(), "orders.${after.customer.id}-$$${event_type}");
        assert!(!template.is_constant());
        assert!(Template::parse("a$$b").unwrap().is_constant());
        assert!(Template::parse("").unwrap().is_constant());
    }

    #[test]
    fn an_invalid_field_path_is_refused() {
        for (text, message) in [
            ("${}", "empty placeholder"),
            ("${a", "without a closing"),
            ("${a${b}}", "inside a placeholder"),
            ("${a..b}", "empty name"),
            ("${.a}", "empty name"),
            ("${a.}", "empty name"),
            ("${ a}", "whitespace"),
            ("${a. b}", "whitespace"),
            ("${a:-b}", "only an environment variable can have a default"),
            ("${env:A}", "loaded from a pipeline file"),
            ("${file:/a}", "loaded from a pipeline file"),
        ] {
            let err = Template::parse(text).unwrap_err().to_string();
            assert!(err.contains(message), "{text}: {err}");
        }
    }

    proptest! {
        #[test]
        fn any_text_that_parses_as_a_template_round_trips(text in "\\PC*|[a-c.$ {}:\\-é]{0,24}") {
            if let Ok(template) = Template::parse(&text) {
                prop_assert_eq!(Template::parse(&template.to_string()), Ok(template));
            }
        }

        #[test]
        fn any_template_round_trips_through_its_text(
            pieces in proptest::collection::vec(("[a-z$.{} ]{0,6}", proptest::collection::vec("[a-z_$]{1,4}", 1..4)), 0..5)
        ) {
            let mut template = Template::empty();
            for (literal, path) in pieces {
                template.push_literal(&literal);
                template.push_field(&path.join(".")).unwrap();
            }
            prop_assert_eq!(Template::parse(&template.to_string()), Ok(template));
        }
    }
}
