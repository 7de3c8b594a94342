//! Shows an error as what happened and what to do.

use super::html::render_message;
use crate::model::report::diagnosis::Diagnosis;

pub(super) fn render(error: &str) -> String {
    let Diagnosis { cause, remedy } = Diagnosis::from_message(error);
    let remedy = remedy.map(|remedy| format!(r#"<p class="remedy"><b>What to do</b> {}</p>"#, render_message(&remedy)));
    format!(
        r#"<p class="cause">{}</p>{}"#,
        render_message(&cause),
        remedy.unwrap_or_default()
    )
}
