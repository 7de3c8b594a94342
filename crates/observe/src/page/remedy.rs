//! Shows an error as what happened and what to do.

use tailpost_core::report::diagnosis::Diagnosis;

use super::html::escape_with_code_spans;

pub(super) fn render(error: &str) -> String {
    let Diagnosis { cause, remedy } = Diagnosis::from_message(error);
    let remedy = remedy.map(|remedy| {
        format!(
            r#"<p class="remedy"><b>What to do</b> {}</p>"#,
            escape_with_code_spans(&remedy)
        )
    });
    format!(
        r#"<p class="cause">{}</p>{}"#,
        escape_with_code_spans(&cause),
        remedy.unwrap_or_default()
    )
}
