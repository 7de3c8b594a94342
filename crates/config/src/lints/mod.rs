//! Finds likely mistakes in the templates of a pipeline file, and corrects their text.
//!
//! Nearly any text is a valid template, so a lint is only a warning, unless the text names a known field or gives broken
//! JSON. The rules get the names of the known fields: first
//! those from the file, and later a table's columns. They work on the text as written, which has no variable's value.

mod json;
mod placeholders;
pub(crate) mod yaml;

use tailpost_core::report::{Diagnosis, diagnosis};

use super::error::FileProblem;
use super::syntax::placeholder::{TextSegment, split_into_segments};
use super::syntax::template::is_change_metadata;

/// The standard fields whose names nobody would choose as a constant.
const DISTINCT_FIELDS: [&str; 5] = ["aggregate_type", "aggregate_id", "event_type", "event_id", "created_at"];

/// A template as the pipeline file has it.
#[derive(Debug, Clone)]
pub(crate) struct WrittenTemplate {
    /// The dotted path of its key.
    pub(crate) path: String,
    pub(crate) text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TemplateUse {
    /// A key, a part of a hash or an audit field, which makes little sense as a constant.
    Key,
    /// A topic, a subject or the like, which often is a constant.
    Name,
    /// A route's topic, whose placeholders are the groups of an expression.
    Replacement,
    Url,
    Header,
    Payload,
}

/// The facts that tell a field's name from other text.
#[derive(Clone, Copy)]
struct LintContext<'a> {
    usage: TemplateUse,
    columns: &'a [&'a str],
    /// Whether the template is invalid as it stands. Then no text in it is deliberate.
    is_refused: bool,
}

impl LintContext<'_> {
    fn is_field(&self, name: &str) -> bool {
        let path = Vec::from_iter(name.split('.').map(str::to_owned));
        let is_column = |name: &str| {
            DISTINCT_FIELDS.contains(&name)
                || ["id", "payload", "topic"].contains(&name)
                || self.columns.contains(&name)
        };
        match &path[..] {
            _ if self.usage == TemplateUse::Replacement => false,
            _ if is_column(name) || is_change_metadata(&path) => true,
            // The dots of a topic separate words, and rarely the steps of a path.
            [first, _, ..] if matches!(self.usage, TemplateUse::Key | TemplateUse::Payload) => {
                ["before", "after"].contains(&first.as_str()) || (is_column(first) && !is_scalar(first))
            }
            [first, _, ..] => first == "payload",
            _ => self.usage == TemplateUse::Key && is_named_as_id(name),
        }
    }
}

fn is_named_as_id(name: &str) -> bool {
    name.ends_with("_id") || name.ends_with("Id")
}

fn is_scalar(name: &str) -> bool {
    name == "id" || is_named_as_id(name) || DISTINCT_FIELDS.contains(&name)
}

impl WrittenTemplate {
    fn usage(&self) -> TemplateUse {
        match self.path.rsplit('.').next().unwrap_or_default() {
            _ if self.path.starts_with("spec.audit.") || self.path.contains(".sha256[") => TemplateUse::Key,
            "key" | "ordering_key" => TemplateUse::Key,
            "replacement" => TemplateUse::Replacement,
            "url" => TemplateUse::Url,
            "template" => TemplateUse::Header,
            "payload_template" => TemplateUse::Payload,
            _ => TemplateUse::Name,
        }
    }

    /// The warning with its remedy; `None` if the template looks right.
    pub(crate) fn describe_lint(&self, columns: &[&str]) -> Option<Diagnosis> {
        let (cause, remedy) = self.find_cause_and_remedy(columns, false)?;
        Some(diagnosis!("{cause}").with_remedy(remedy))
    }

    /// The lint if it is certain enough to stop the pipeline. A topic such as `status` may equal a column by chance.
    pub(crate) fn describe_fault(&self, columns: &[&str]) -> Option<Diagnosis> {
        const PERMIT: &str = "to send this very text, put it into a variable, and write `${env:NAME}`";
        let lint = self.describe_lint(columns)?;
        let context = LintContext {
            usage: self.usage(),
            columns,
            is_refused: false,
        };
        if context.usage == TemplateUse::Payload && json::is_meant_as_json(&self.text) && json::is_broken(&self.text) {
            return Some(lint);
        }
        let (corrected, _) = placeholders::correct_placeholders(&self.text, context);
        let is_unread_field = |segment: &TextSegment<'_>| {
            let TextSegment::Placeholder(placeholder) = segment else {
                return false;
            };
            let name = placeholder.rsplit(':').next().unwrap_or_default();
            let is_marked = ["$", "{", "{ ", "("]
                .iter()
                .any(|mark| self.text.contains(&format!("{mark}{name}")));
            let is_meant = is_marked || context.usage == TemplateUse::Key || DISTINCT_FIELDS.contains(&name);
            is_meant && context.is_field(name) && !self.text.contains(&format!("${{{placeholder}}}"))
        };
        let segments = split_into_segments(&corrected).ok()?;
        segments.iter().any(is_unread_field).then(|| lint.with_remedy(PERMIT))
    }

    /// Adds the corrected text to the problem for which this template was refused.
    pub(crate) fn add_correction(&self, problem: &mut FileProblem) {
        let is_about_text = matches!(
            problem,
            FileProblem::Unexpected { remedy: None, .. }
                | FileProblem::Refused { .. }
                | FileProblem::Placeholder { .. }
        );
        if is_about_text && let Some((_, remedy)) = self.find_cause_and_remedy(&[], true) {
            let message = format!("{problem}; {remedy}");
            *problem = FileProblem::Refused { message };
        }
    }

    fn find_cause_and_remedy(&self, columns: &[&str], is_refused: bool) -> Option<(String, String)> {
        let context = LintContext {
            usage: self.usage(),
            columns,
            is_refused,
        };
        let (mut text, mut cause) = placeholders::correct_placeholders(&self.text, context);
        if context.usage == TemplateUse::Payload && json::is_meant_as_json(&text) && json::is_broken(&text) {
            const BROKEN: &str = "the value will not be valid JSON";
            let Some(repaired) = json::repair(&text, context) else {
                let remedy = r#"check its quotes, commas and brackets, as in `{"type": "${event_type}", "data": ${json:payload}}`"#;
                return Some((BROKEN.to_owned(), remedy.to_owned()));
            };
            text = repaired;
            cause.get_or_insert_with(|| BROKEN.to_owned());
        }
        Some((cause?, format!("write `{}`", self.show_correction(&text))))
    }

    /// The corrected text on one line. If it could hold a secret, only its placeholders and punctuation are shown.
    fn show_correction(&self, corrected: &str) -> String {
        let line = Vec::from_iter(corrected.lines().map(str::trim)).join(" ");
        let lowercase = line.to_lowercase();
        let signs = ["password", "secret", "token", "authorization", "apikey", "_key\""];
        let may_hold_secret = match self.usage() {
            TemplateUse::Url => true,
            TemplateUse::Payload | TemplateUse::Header => signs.iter().any(|sign| lowercase.contains(sign)),
            TemplateUse::Key | TemplateUse::Name | TemplateUse::Replacement => false,
        };
        if !may_hold_secret {
            return line.replace(char::is_control, " ");
        }
        let mut shown = String::new();
        let mut is_in_placeholder = false;
        for (at, c) in line.char_indices() {
            is_in_placeholder =
                line[at..].starts_with("${") || (is_in_placeholder && c != '}' && !line[at..].starts_with(":-"));
            if is_in_placeholder || "{}[]\":,/?&= ".contains(c) {
                shown.push(c);
            } else if !shown.ends_with('…') {
                shown.push('…');
            }
        }
        shown
    }
}

/// Whether the character looks like a space or like nothing, but is text for YAML and JSON.
fn is_false_space(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

#[cfg(test)]
mod tests;
