//! The cause of a failure and its remedies, as they travel through the program.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Failure;
use super::error_text::escape_control_chars;

/// The placeholder for the database account in the SQL of a remedy. An error does not know the account.
pub const ACCOUNT: &str = "<user of the DSN>";

/// Has no `Display`, because a remedy in a text is no longer data.
/// [`diagnosis!`](super::diagnosis!) adds words to a cause.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Diagnosis(Box<Parts>);

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Parts {
    cause: String,
    /// The cause of the innermost failure; `None` if this is the innermost.
    root_cause: Option<String>,
    /// Each is an instruction in lower case, without a final full stop. Those of inner failures come first.
    remedies: Vec<String>,
}

/// The JSON form with two fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CauseAndRemedy {
    pub cause: String,
    pub remedy: Option<String>,
}

impl From<Diagnosis> for CauseAndRemedy {
    fn from(diagnosis: Diagnosis) -> Self {
        Self {
            remedy: diagnosis.remedy(),
            cause: diagnosis.0.cause,
        }
    }
}

impl Diagnosis {
    pub(super) fn wrapping(cause: String, nested: Vec<Self>) -> Self {
        let mut whole = Self::from(cause);
        whole.0.root_cause = nested.first().map(|inner| inner.root_cause().to_owned());
        whole.with_remedies(nested.into_iter().flat_map(|inner| inner.0.remedies))
    }

    /// Joins the causes with `separator`, and keeps all remedies.
    pub fn join(parts: impl IntoIterator<Item = impl Failure>, separator: &str) -> Self {
        let parts = Vec::from_iter(parts.into_iter().map(|part| part.diagnosis()));
        Self::wrapping(Vec::from_iter(parts.iter().map(Self::cause)).join(separator), parts)
    }

    /// Ignores a remedy that is empty, or that is there already.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl fmt::Display) -> Self {
        let remedy = remedy.to_string();
        if !remedy.is_empty() && !self.0.remedies.contains(&remedy) {
            self.0.remedies.push(remedy);
        }
        self
    }

    #[must_use]
    pub fn with_remedies(self, remedies: impl IntoIterator<Item = impl fmt::Display>) -> Self {
        remedies.into_iter().fold(self, Self::with_remedy)
    }

    #[must_use]
    pub fn without_remedies(mut self) -> Self {
        self.0.remedies.clear();
        self
    }

    /// Fills in [`ACCOUNT`], so that an administrator can run the SQL as it is.
    pub fn fill_in_account(&mut self, account: &str) {
        for remedy in &mut self.0.remedies {
            *remedy = remedy.replace(ACCOUNT, account);
        }
    }

    pub fn needs_account(&self) -> bool {
        self.0.remedies.iter().any(|remedy| remedy.contains(ACCOUNT))
    }

    pub fn cause(&self) -> &str {
        &self.0.cause
    }

    pub fn remedies(&self) -> &[String] {
        &self.0.remedies
    }

    /// All remedies as one text; `None` if there is none.
    pub fn remedy(&self) -> Option<String> {
        (!self.0.remedies.is_empty()).then(|| self.0.remedies.join("; "))
    }

    /// Whether both tell of one failure, whatever words were put around it.
    pub fn has_same_root_cause(&self, other: &Self) -> bool {
        self.root_cause() == other.root_cause()
    }

    fn root_cause(&self) -> &str {
        self.0.root_cause.as_ref().unwrap_or(&self.0.cause)
    }

    /// Renders the cause and the remedies for a terminal, a stored document or a JSON field that has both.
    pub fn line(&self) -> String {
        match self.remedy() {
            Some(remedy) => escape_control_chars(&format!("{}. Remedy: {remedy}", self.0.cause)),
            None => escape_control_chars(&self.0.cause),
        }
    }
}

impl Failure for Diagnosis {
    fn diagnosis(&self) -> Diagnosis {
        self.clone()
    }
}

/// A cause without a remedy.
impl From<String> for Diagnosis {
    fn from(cause: String) -> Self {
        Self(Box::new(Parts {
            cause,
            ..Parts::default()
        }))
    }
}

impl From<&str> for Diagnosis {
    fn from(cause: &str) -> Self {
        cause.to_owned().into()
    }
}

/// Writes [`Diagnosis::line`].
impl Serialize for Diagnosis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.line())
    }
}

/// Takes the whole line as the cause, so it is written again as it was read.
impl<'de> Deserialize<'de> for Diagnosis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_causes_come_before_their_remedies_and_each_remedy_stands_once() {
        let full = |name: &str| Diagnosis::from(format!("{name} is full")).with_remedy("make room");
        let whole = Diagnosis::join([full("a"), full("b").with_remedy("or wait")], ", and ");
        assert_eq!(whole.line(), "a is full, and b is full. Remedy: make room; or wait");
        assert!(whole.has_same_root_cause(&full("a")) && !whole.has_same_root_cause(&full("c")));
    }

    #[test]
    fn a_line_has_no_control_characters() {
        let diagnosis = Diagnosis::from("table `a\x1b[2J`").with_remedy("drop `a\nb`");
        assert_eq!(diagnosis.line(), r"table `a\u{1b}[2J`. Remedy: drop `a\nb`");
    }

    #[test]
    fn a_line_survives_json() {
        let json = serde_json::to_string(&Diagnosis::from("full").with_remedy("make room")).unwrap();
        let read: Diagnosis = serde_json::from_str(&json).unwrap();
        assert_eq!(read.line(), "full. Remedy: make room");
    }
}
