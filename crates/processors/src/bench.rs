//! Single processor steps for `benches/micro`. Needs the feature `bench`, which is off in releases.

use tailpost_config::syntax::template::Template;
use tailpost_json as json;

use super::field::FieldText;
use super::template::{CompiledTemplate, RenderOutcome};

/// Splits a JSON object into its members, and returns their number.
pub fn count_json_members(text: &str) -> Option<usize> {
    let mut count = 0;
    json::for_each_member(text, |_, _| count += 1).ok()?;
    Some(count)
}

/// A compiled template, as a running pipeline uses it.
pub struct BenchTemplate(CompiledTemplate<()>);

impl BenchTemplate {
    pub fn new(template: &Template) -> Self {
        Self(CompiledTemplate::new(template, |_| ()))
    }

    /// Renders the template with the same text for each field. Returns false if a field has no value.
    pub fn try_render(&self, text: &str, out: &mut String) -> bool {
        out.clear();
        let rendering = self.0.render(out, |(), _| Ok(Some(FieldText::Plain(text))));
        rendering == Ok(RenderOutcome::Whole)
    }
}
