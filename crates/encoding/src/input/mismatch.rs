//! A mismatch on its way from a value up to the root of the document.

use std::borrow::Cow;

use tailpost_json::JsonReadError;

use crate::SchemaMismatch;

/// The name of an unknown member comes from the event, and may have any length.
const MAX_SHOWN_NAME_CHARS: usize = 64;

/// A [`SchemaMismatch`] whose path is not complete yet. Each enclosing value adds its step, so a document that fits
/// pays nothing for paths.
#[derive(Debug, Clone)]
pub(crate) struct ValueMismatch(Box<ValueMismatchDetails>);

#[derive(Debug, Clone)]
struct ValueMismatchDetails {
    path: String,
    found: Cow<'static, str>,
    expected: Cow<'static, str>,
}

impl ValueMismatch {
    #[cold]
    pub(crate) fn new(found: impl Into<Cow<'static, str>>, expected: impl Into<Cow<'static, str>>) -> Self {
        Self(Box::new(ValueMismatchDetails {
            path: String::new(),
            found: found.into(),
            expected: expected.into(),
        }))
    }

    #[cold]
    pub(crate) fn prepend_member_to_path(self, name: &str) -> Self {
        let is_plain = |character: char| character.is_alphanumeric() || matches!(character, '_' | '-');
        let shown = name
            .char_indices()
            .nth(MAX_SHOWN_NAME_CHARS)
            .map_or(name, |(end, _)| &name[..end]);
        if !shown.is_empty() && shown.chars().all(is_plain) {
            self.prepend_to_path(shown).prepend_to_path(".")
        } else {
            self.prepend_to_path(&format!("[{shown:?}]"))
        }
    }

    #[cold]
    pub(crate) fn prepend_index_to_path(self, index: usize) -> Self {
        self.prepend_to_path(&format!("[{index}]"))
    }

    /// The key of a map is data, so the path does not show it.
    #[cold]
    pub(crate) fn prepend_wildcard_to_path(self) -> Self {
        self.prepend_to_path(".*")
    }

    fn prepend_to_path(mut self, step: &str) -> Self {
        self.0.path.insert_str(0, step);
        self
    }
}

impl From<JsonReadError> for ValueMismatch {
    fn from(error: JsonReadError) -> Self {
        match error {
            JsonReadError::Syntax => Self::new("invalid JSON", "a JSON document"),
            JsonReadError::LoneSurrogate => Self::new("half of a surrogate pair", "Unicode text"),
        }
    }
}

impl From<ValueMismatch> for SchemaMismatch {
    fn from(misfit: ValueMismatch) -> Self {
        let ValueMismatchDetails { path, found, expected } = *misfit.prepend_to_path("$").0;
        Self {
            path,
            found: found.into_owned(),
            expected: expected.into_owned(),
        }
    }
}
