//! The settings of a `mask` processor.

use secrecy::SecretString;

use crate::config::syntax::path::EventPath;
use crate::config::syntax::pattern::OutboxPattern;

/// A processor that removes or changes sensitive values in an event before later steps see them.
#[derive(Debug, Clone)]
pub struct Mask {
    /// The processor's name in metrics. The default is `mask`.
    pub id: String,
    /// The outboxes and ordinary tables whose events are masked; empty means all. Other events pass unchanged.
    pub tables: Vec<OutboxPattern>,
    /// The masking rules. No two rules have the same path, and no rule points inside a value that another rule removes
    /// or replaces.
    pub rules: Vec<MaskRule>,
    pub on_mismatch: OnMismatch,
}

#[derive(Debug, Clone)]
pub struct MaskRule {
    pub path: EventPath,
    pub action: MaskAction,
}

/// How a masking rule changes a value.
#[derive(Debug, Clone)]
pub enum MaskAction {
    /// Remove a JSON member together with its comma, or set a column to null.
    Remove,
    Replace(MaskValue),
    /// Replace the value with the hex HMAC-SHA-256 of its text, computed with this key.
    Hash(SecretString),
    /// Round a number to this number of decimal places.
    Round(u32),
}

impl MaskAction {
    /// Whether the action can be applied to a value of any type.
    pub fn is_for_all(&self) -> bool {
        matches!(self, Self::Remove | Self::Replace(_))
    }
}

/// A constant from the pipeline file that replaces a masked value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MaskValue {
    Null,
    Boolean(bool),
    /// A number, as text in JSON syntax.
    Number(String),
    Text(String),
}

/// The action to take when a masking rule cannot be applied to a value in an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnMismatch {
    /// Treat the event as invalid.
    #[default]
    Reject,
    /// Leave the value unmasked.
    Ignore,
}
