//! Shows an error as what happened and what to do.

use tailpost_core::report::Diagnosis;

use super::html::escape_with_code_spans;

pub(super) fn render(error: &Diagnosis) -> String {
    let remedy = error.remedy().map(|remedy| {
        format!(
            r#"<p class="remedy"><b>What to do</b> {}</p>"#,
            escape_with_code_spans(&remedy)
        )
    });
    format!(
        r#"<p class="cause">{}</p>{}"#,
        escape_with_code_spans(error.cause()),
        remedy.unwrap_or_default()
    )
}
