//! Reads JSON token by token, for a caller that walks a schema at the same time.
//!
//! Inlining is forced only in release builds. Without optimisation it would multiply the stack of a recursive caller.

use std::borrow::Cow;

use super::decode_string;
use super::scan::{JsonScanner, RawJsonString};

/// A single value, or the start of an array or object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JsonToken<'a> {
    Null,
    Boolean(bool),
    /// The number as written.
    Number(&'a str),
    /// The string with its escapes decoded.
    String(Cow<'a, str>),
    ArrayStart,
    ObjectStart,
}

impl JsonToken<'_> {
    /// Names the kind of value for a message, without quoting the value.
    pub fn describe_kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::String(_) => "a string",
            Self::ArrayStart => "an array",
            Self::ObjectStart => "an object",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonReadError {
    Syntax,
    LoneSurrogate,
}

/// A member's name with its quotes and colon, prepared for a comparison in one step.
#[derive(Debug)]
pub struct MemberNameMatcher {
    written: Vec<u8>,
    /// The first 16 bytes of `written`, and the bits that they occupy.
    head: u128,
    head_mask: u128,
}

impl MemberNameMatcher {
    pub fn new(name: &str) -> Self {
        let mut written = Vec::new();
        super::write_string(&mut written, name);
        written.push(b':');
        let head = u128::from_le_bytes(std::array::from_fn(|at| written.get(at).copied().unwrap_or(0)));
        let head_mask = u128::from_le_bytes(std::array::from_fn(|at| if at < written.len() { 0xFF } else { 0 }));
        Self {
            written,
            head,
            head_mask,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_prefix_of(&self, text: &[u8]) -> bool {
        match text.first_chunk() {
            Some(head) if u128::from_le_bytes(*head) & self.head_mask != self.head => false,
            Some(head) if self.written.len() <= head.len() => true,
            _ => text.starts_with(&self.written),
        }
    }
}

/// A cursor in JSON text. The caller tracks the open arrays and objects, and limits their depth. A clone is cheap, and
/// serves to read a value again.
#[derive(Debug, Clone)]
pub struct JsonReader<'a> {
    scanner: JsonScanner<'a>,
    /// Whether an array or object has just begun, so that no comma may follow.
    is_before_first_entry: bool,
}

impl<'a> JsonReader<'a> {
    pub fn new(text: &'a str) -> Self {
        let mut scanner = JsonScanner::new(text);
        scanner.skip_space();
        Self {
            scanner,
            is_before_first_entry: false,
        }
    }

    /// The reader's byte offset in the text.
    pub fn position(&self) -> usize {
        self.scanner.position()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn next_token(&mut self) -> Result<JsonToken<'a>, JsonReadError> {
        Ok(match self.scanner.peek() {
            Some(b'"') => JsonToken::String(decode_scanned_string(self.scanner.scan_string())?),
            Some(bracket @ (b'[' | b'{')) => {
                self.scanner.next_byte();
                self.is_before_first_entry = true;
                if bracket == b'[' {
                    JsonToken::ArrayStart
                } else {
                    JsonToken::ObjectStart
                }
            }
            Some(b'1'..=b'9') => JsonToken::Number(
                self.scanner
                    .scan_number_from_nonzero_digit()
                    .ok_or(JsonReadError::Syntax)?,
            ),
            _ => match self.read_raw_value()? {
                "null" => JsonToken::Null,
                "true" => JsonToken::Boolean(true),
                "false" => JsonToken::Boolean(false),
                number => JsonToken::Number(number),
            },
        })
    }

    /// Consumes a whole value, and returns its text.
    pub fn read_raw_value(&mut self) -> Result<&'a str, JsonReadError> {
        self.scanner.scan_value().ok_or(JsonReadError::Syntax)
    }

    /// Moves to the value of the open object's next member, and returns its name. `None` if the object has ended.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn next_member(&mut self) -> Result<Option<Cow<'a, str>>, JsonReadError> {
        if !self.advance_to_next_member()? {
            return Ok(None);
        }
        self.read_member_name().map(Some)
    }

    /// Moves to the name of the open object's next member, or past the object's end.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn advance_to_next_member(&mut self) -> Result<bool, JsonReadError> {
        self.advance_to_next_member_or_item(b'}')
    }

    /// Moves from a member's name to its value.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn read_member_name(&mut self) -> Result<Cow<'a, str>, JsonReadError> {
        decode_scanned_string(self.scanner.scan_member_name())
    }

    /// A shortcut for [`Self::read_member_name`]. It does not recognise other spellings of the name.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn consume_name_if_next(&mut self, expected: &MemberNameMatcher) -> bool {
        let is_next = expected.is_prefix_of(self.scanner.remaining_bytes());
        if is_next {
            self.scanner.advance(expected.written.len());
            match self.scanner.remaining_bytes() {
                [b' ', b'!'..=u8::MAX, ..] => self.scanner.advance(1),
                _ => self.scanner.skip_space(),
            }
        }
        is_next
    }

    /// Moves to the open array's next item, or past the array's end.
    pub fn advance_to_next_array_item(&mut self) -> Result<bool, JsonReadError> {
        self.advance_to_next_member_or_item(b']')
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn advance_to_next_member_or_item(&mut self, closing_bracket: u8) -> Result<bool, JsonReadError> {
        let is_first = std::mem::take(&mut self.is_before_first_entry);
        // The usual spellings need no loop over white space.
        let separator_length = match (is_first, self.scanner.remaining_bytes()) {
            (false, [b',', b' ', b'!'..=u8::MAX, ..]) => 2,
            (false, [b',', b'!'..=u8::MAX, ..]) => 1,
            (true, [b'"', ..]) => 0,
            _ => return self.consume_separator(is_first, closing_bracket),
        };
        self.scanner.advance(separator_length);
        Ok(true)
    }

    /// Returns whether an entry follows.
    fn consume_separator(&mut self, is_first: bool, closing_bracket: u8) -> Result<bool, JsonReadError> {
        self.scanner.skip_space();
        if self.scanner.consume_if_next(closing_bracket) {
            return Ok(false);
        }
        if !is_first && !self.scanner.consume_if_next(b',') {
            return Err(JsonReadError::Syntax);
        }
        self.scanner.skip_space();
        Ok(true)
    }

    /// Checks that only white space is left.
    pub fn expect_end_of_input(mut self) -> Result<(), JsonReadError> {
        self.scanner.skip_space();
        self.scanner.is_at_end().then_some(()).ok_or(JsonReadError::Syntax)
    }
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn decode_scanned_string(scanned: Option<RawJsonString<'_>>) -> Result<Cow<'_, str>, JsonReadError> {
    let written = scanned.ok_or(JsonReadError::Syntax)?;
    if written.has_escapes {
        decode_string(written.quoted).map_err(|_| JsonReadError::LoneSurrogate)
    } else {
        Ok(Cow::Borrowed(written.unquoted))
    }
}
