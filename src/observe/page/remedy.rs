//! Shows an error as what happened and what to do.

use super::html::message;
use crate::model::report::diagnosis::Diagnosis;

pub(super) fn render(error: &str) -> String {
    let Diagnosis { cause, remedy } = Diagnosis::of(error);
    let remedy = remedy.map(|remedy| format!(r#"<p class="remedy"><b>What to do</b> {}</p>"#, message(&remedy)));
    format!(
        r#"<p class="cause">{}</p>{}"#,
        message(&cause),
        remedy.unwrap_or_default()
    )
}
