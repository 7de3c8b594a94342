//! Splits an error message into its cause and its remedy.
//!
//! Errors and log lines have both in one text, with the word `Remedy:` between them.

use std::fmt;

use serde::{Deserialize, Serialize};

const MARK: &str = ". Remedy: ";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub cause: String,
    pub remedy: Option<String>,
}

impl Diagnosis {
    /// Reads what `Display` writes.
    pub fn from_message(line: impl fmt::Display) -> Self {
        let line = line.to_string();
        match line.split_once(MARK) {
            Some((cause, remedy)) => Self {
                cause: cause.to_owned(),
                remedy: Some(remedy.replace(MARK, ": ")),
            },
            None => Self {
                cause: line,
                remedy: None,
            },
        }
    }

    /// Appends the cause of `more` to this cause, after `between`, and its remedy to this remedy.
    #[must_use]
    pub fn append_cause_and_remedy(self, between: &str, more: impl fmt::Display) -> Self {
        let more = Self::from_message(more);
        Self {
            cause: format!("{}{between}{}", self.cause, more.cause),
            ..self
        }
        .with_added_remedy(more.remedy)
    }

    #[must_use]
    pub fn with_added_remedy(self, more: Option<String>) -> Self {
        let remedy = match (self.remedy, more) {
            (Some(first), Some(second)) if first != second => Some(format!("{first}; {second}")),
            (first, second) => first.or(second),
        };
        Self { remedy, ..self }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.remedy.iter().try_for_each(|remedy| write!(f, "{MARK}{remedy}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_appended_cause_is_inserted_before_the_remedy() {
        let whole = Diagnosis::from_message("cannot save `a`. Remedy: make room: any will do")
            .append_cause_and_remedy(": ", "No space left");
        assert_eq!(whole.cause, "cannot save `a`: No space left");
        assert_eq!(whole.remedy.as_deref(), Some("make room: any will do"));
        assert_eq!(Diagnosis::from_message(&whole), whole);
    }

    #[test]
    fn a_server_error_text_is_not_mistaken_for_a_remedy() {
        for line in [
            "",
            "syntax error: ALTER TABLE t",
            "found a, expected b: check the manual",
        ] {
            assert_eq!(Diagnosis::from_message(line).remedy, None);
        }
    }
}
