//! Detects a message that is almost a JSON object, such as one with Python's `NaN`. It has no fields, so it is sent whole.

use std::collections::HashSet;

use tailpost_core::event::LogMessage;
use tailpost_json::find_syntax_error;

use crate::UnknownColumn;

/// An application that keeps inventing prefixes must not fill the memory or the log.
const MAX_PREFIXES: usize = 100;

/// Each prefix is reported once.
#[derive(Debug, Default)]
pub(crate) struct BrokenMessages {
    noted: HashSet<String>,
    unreported: Vec<UnknownColumn>,
}

impl BrokenMessages {
    /// A message in any other format is meant to be sent whole.
    pub(super) fn note_if_broken_json(&mut self, message: &LogMessage) {
        let content = message
            .content
            .strip_prefix("\u{feff}".as_bytes())
            .unwrap_or(&message.content);
        if content.trim_ascii_start().starts_with(b"{")
            && self.noted.len() < MAX_PREFIXES
            && !self.noted.contains(&*message.prefix)
            && let Some(error) = find_syntax_error(&message.content)
        {
            self.noted.insert(message.prefix.to_string());
            self.unreported.push(UnknownColumn {
                table: message.prefix.to_string(),
                path: error,
                is_meant: true,
            });
        }
    }

    pub(crate) fn take_unreported(&mut self) -> Vec<UnknownColumn> {
        std::mem::take(&mut self.unreported)
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::sample;

    #[test]
    fn a_message_that_is_almost_json_is_sent_whole_and_reported_once() {
        let mut chain = sample::chain(vec![sample::outbox()], &sample::sink(Some("events"), None));
        for (content, count) in [("plain text", 0), (r#" {"payload": NaN}"#, 1), ("{'payload': 1}", 0)] {
            sample::published(chain.process(sample::message(content)));
            let notices = chain
                .take_unknown_columns()
                .filter(|(_, effect, _)| effect.line().contains("not valid JSON"));
            assert_eq!(notices.flat_map(|(_, _, found)| found).count(), count, "{content}");
        }
    }
}
