//! Warns about messages that the application has probably written by mistake.

use std::collections::HashSet;

use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_source::select::ChangeSelector;

use crate::error::PostgresError;

/// The maximum number of prefixes to warn about. An application that keeps inventing prefixes must not fill the memory
/// or the log.
const MAX_PREFIXES: usize = 100;
const MAX_SHOWN_CHARACTERS: usize = 200;

/// The mistakes that a stream has already warned about.
#[derive(Debug, Default)]
pub(crate) struct MessageMistakeWarnings {
    /// Whether a prefix that differs from a selected one only in case is an error.
    pub(crate) halts_at_other_case: bool,
    near_prefixes: HashSet<String>,
}

impl MessageMistakeWarnings {
    /// Fails for a prefix that is not selected, but would be in another case. Other near prefixes may be another pipeline's.
    pub(super) fn refuse_other_case(&self, prefix: &str, selector: &ChangeSelector) -> Result<(), PostgresError> {
        match selector
            .pattern_in_other_case(prefix)
            .filter(|_| self.halts_at_other_case)
        {
            Some(selected) => Err(PostgresError::PrefixCase {
                prefix: one_line_excerpt(prefix.as_bytes()),
                selected: selected.to_string(),
            }),
            None => Ok(()),
        }
    }

    /// Warns once for each prefix that is nearly a selected one.
    #[cold]
    pub(super) fn warn_of_similar_prefix(&mut self, prefix: &str, selector: &ChangeSelector) {
        if self.near_prefixes.len() >= MAX_PREFIXES {
            return;
        }
        let Some(selected) = selector.nearly_matching_pattern(prefix) else {
            return;
        };
        // A space at either end can be the whole mistake.
        let prefix: String = prefix.chars().take(MAX_SHOWN_CHARACTERS).collect();
        if self.near_prefixes.insert(prefix.clone()) {
            log_failure!(
                warn,
                diagnosis!(
                    "messages are skipped because their prefix is not selected, but it is nearly a selected one"
                )
                .with_remedy(
                    "if they are events of this pipeline, add the prefix to `outbox.prefixes` or correct the \
                     application; that does not bring back the skipped messages"
                ),
                prefix,
                selected = selected.as_str()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use tailpost_config::PrefixPattern;

    use super::*;

    #[test]
    fn the_prefixes_remembered_for_typo_warnings_are_limited_in_number_and_length() {
        let selector =
            ChangeSelector::from_patterns(vec![PrefixPattern::parse("outbox").unwrap()], Vec::new(), Vec::new());
        let mut mistakes = MessageMistakeWarnings::default();
        for number in 0..1000 {
            mistakes.warn_of_similar_prefix(&format!("outbox.{number}{}", "x".repeat(1000)), &selector);
        }
        assert_eq!(mistakes.near_prefixes.len(), MAX_PREFIXES);
        assert!(mistakes.near_prefixes.iter().all(|prefix| prefix.len() < 400));
    }
}
