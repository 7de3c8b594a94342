//! Puts text into HTML.

use std::fmt::{self, Write as _};

/// Shows a text safely inside an element or a quoted attribute.
pub(super) struct HtmlEscaped<'a>(pub(super) &'a str);

impl fmt::Display for HtmlEscaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            '\'' => f.write_str("&#39;"),
            c => f.write_char(c),
        })
    }
}

/// An escaped message, in which text between two backticks is shown as code.
pub(super) fn escape_with_code_spans(text: &str) -> String {
    if !text.matches('`').count().is_multiple_of(2) {
        return HtmlEscaped(text).to_string();
    }
    let parts = text.split('`').zip([false, true].into_iter().cycle());
    let parts = parts.map(|(part, is_code)| {
        if is_code {
            format!("<code>{}</code>", HtmlEscaped(part))
        } else {
            HtmlEscaped(part).to_string()
        }
    });
    parts.collect()
}

/// Replaces each mark `{{name}}` of a template. The inserted HTML is not searched for marks: an error's text may have one.
pub(super) fn fill_template(template: &str, parts: &[(&str, String)]) -> String {
    let mut pieces = template.split("{{");
    let mut page = pieces.next().unwrap_or_default().to_owned();
    for (mark, rest) in pieces.filter_map(|piece| piece.split_once("}}")) {
        page.extend(parts.iter().filter(|(name, _)| *name == mark).map(|(_, html)| &**html));
        page.push_str(rest);
    }
    page
}
