//! The values of an outbox processor's keys that choose a format or an action.

/// The action to take when an event lacks the field for a header, a member of the value, a timestamp or a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnMissing {
    /// Send the record without the missing item.
    #[default]
    Skip,
    /// Treat the event as invalid.
    Reject,
}

/// The action to take when the field for an additional header is null.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnNull {
    /// Send the record without the header.
    #[default]
    Skip,
    /// Send the header with a null value.
    Keep,
}

/// How a record's key is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum KeyEncoding {
    /// Write the key as plain text.
    #[default]
    Text,
    /// Write the key as JSON: numbers and booleans unquoted, other text as a string, and a missing key as `null`.
    Json,
}

/// How the values of a record's headers are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HeaderEncoding {
    /// Write header values as plain text.
    #[default]
    Text,
    /// Write header values as JSON: numbers and booleans unquoted, other text as a string, and a null as `null`.
    Json,
}

/// How a JSON field is written into a header, and how a JSON column is written into a member next to the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum JsonFieldEncoding {
    /// Use the JSON value. A header gets the text of a scalar, but objects and arrays have no such text. A member gets
    /// JSON.
    #[default]
    Value,
    /// Use the JSON source text, also for objects and arrays. A JSON column is always written as a string.
    Text,
    /// Use the JSON source text, without whitespace between tokens.
    Compact,
}

/// The action to take for an UPDATE of an outbox row, which is not an event. The variants are ordered from mild to
/// strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum OnUpdate {
    /// Count the UPDATE as skipped.
    #[default]
    Skip,
    /// Count the UPDATE as skipped, and log a warning.
    Warn,
    /// Stop the pipeline.
    Halt,
}

/// How a raw payload is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PayloadEncoding {
    /// Write the payload unchanged.
    #[default]
    Raw,
    /// Write a JSON string without its quotes and escapes. Write any other payload unchanged.
    Text,
    /// Encode the payload's text as a JSON string, unless it already is a JSON string in a message. A null becomes
    /// `null`.
    JsonString,
    /// Write JSON without whitespace between tokens. Write any other payload unchanged.
    Compact,
    /// Write a JSON object the way Kafka Connect serializes it. Write any other payload as [`Self::JsonString`] does.
    Expanded,
}
