//! The findings of the checks before a run: what was checked, the result, and the remedy.

use std::fmt;

use super::{Diagnosis, diagnosis, log_failure};

/// One line in the output of `tailpost check`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub verdict: FindingLevel,
    /// The item that was checked, such as `wal_level`.
    pub subject: String,
    /// The result of the check, with the remedy if there is a problem.
    pub diagnosis: Diagnosis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingLevel {
    Good,
    /// The pipeline can run, but with a risk that the finding's text describes.
    Warning,
    /// The pipeline cannot run.
    Bad,
}

impl FindingLevel {
    pub fn label(self) -> &'static str {
        match self {
            Self::Good => "ok",
            Self::Warning => "warn",
            Self::Bad => "FAIL",
        }
    }
}

impl Finding {
    /// Writes the finding as a warning into the log of a running pipeline.
    pub fn log(&self) {
        log_failure!(warn, diagnosis!("{}: {}", self.subject, self.diagnosis));
    }

    pub fn good(subject: impl Into<String>, text: impl Into<Diagnosis>) -> Self {
        Self {
            verdict: FindingLevel::Good,
            subject: subject.into(),
            diagnosis: text.into(),
        }
    }

    pub fn warning(subject: impl Into<String>, text: impl Into<Diagnosis>) -> Self {
        Self {
            verdict: FindingLevel::Warning,
            subject: subject.into(),
            diagnosis: text.into(),
        }
    }

    pub fn bad(subject: impl Into<String>, text: impl Into<Diagnosis>) -> Self {
        Self {
            verdict: FindingLevel::Bad,
            subject: subject.into(),
            diagnosis: text.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = self.verdict.label();
        write!(f, "{verdict:4}  {}: {}", self.subject, self.diagnosis.line())
    }
}
