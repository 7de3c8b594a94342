//! Reads JSON without building a tree: values are slices of the original text.
//!
//! The scanner does not recurse, so a deeply nested document costs one byte of heap per level and no stack.
//!
//! Begin with `scan.rs`, on which the other modules build.

pub mod compact;
mod connect_schema;
mod double;
mod edit;
mod expand;
pub mod float_text;
mod limits;
mod nested;
mod reader;
mod scan;

use std::borrow::Cow;

pub use compact::compact;
pub use connect_schema::{ConnectSchema, strip_connect_schema, wrap_with_connect_schema};
pub use double::format_java_double;
pub use edit::{EditAction, EditError, JsonLookup, edit_at_paths};
pub use expand::{expand_like_debezium, infer_connect_schema, write_number};
pub use limits::{LimitExceeded, TreeError, check_growth, check_header_text, parse_tree};
pub use nested::{MemberPath, any_nested_member, has_duplicate_member};
pub use reader::{JsonReadError, JsonReader, JsonToken, MemberNameMatcher};
pub use scan::unescaped_prefix_len;
use scan::{JsonScanner, RawJsonString};

/// The error for text that is not exactly one JSON object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotAnObject;

/// The error for text that is not exactly one JSON array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotAnArray;

/// The name of a JSON member as written, with its escapes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberName<'a>(RawJsonString<'a>);

impl<'a> MemberName<'a> {
    /// The member's name with its escapes decoded; `None` if it contains half a surrogate pair.
    pub fn decoded_text(self) -> Option<Cow<'a, str>> {
        let Self(written) = self;
        if written.has_escapes {
            decode_string(written.quoted).ok()
        } else {
            Some(Cow::Borrowed(written.unquoted))
        }
    }

    /// Whether the member's decoded name equals `name`. A name with half a surrogate pair equals nothing.
    pub fn equals_text(self, name: &str) -> bool {
        let Self(written) = self;
        if written.has_escapes {
            decode_string(written.quoted).is_ok_and(|text| text == name)
        } else {
            written.unquoted == name
        }
    }
}

/// Calls `member` with the name and raw value of each member of a JSON object, in order and including duplicates.
/// Values have no surrounding white space. `member` may already have been called when an error is returned.
pub fn for_each_member<'a>(text: &'a str, mut member: impl FnMut(MemberName<'a>, &'a str)) -> Result<(), NotAnObject> {
    let entry = |scanner: &mut JsonScanner<'a>| {
        member(MemberName(scanner.scan_member_name()?), scanner.scan_value()?);
        Some(())
    };
    scan_container(text, *b"{}", entry).ok_or(NotAnObject)
}

/// Like [`for_each_member`], for the index and the raw value of each item of a JSON array.
pub fn for_each_item<'a>(text: &'a str, mut item: impl FnMut(usize, &'a str)) -> Result<(), NotAnArray> {
    let mut indexes = 0..;
    let entry = |scanner: &mut JsonScanner<'a>| {
        item(indexes.next()?, scanner.scan_value()?);
        Some(())
    };
    scan_container(text, *b"[]", entry).ok_or(NotAnArray)
}

fn scan_container<'a>(
    text: &'a str,
    [begin, end]: [u8; 2],
    mut scan_entry: impl FnMut(&mut JsonScanner<'a>) -> Option<()>,
) -> Option<()> {
    let mut scanner = JsonScanner::new(text);
    scanner.skip_space();
    if scanner.peek()? != begin {
        return None;
    }
    let mut ends = scanner.enter_container(end);
    while !ends {
        scan_entry(&mut scanner)?;
        ends = scanner.consume_comma_or_end(end)?;
    }
    scanner.skip_space();
    scanner.is_at_end().then_some(())
}

/// The value of a JSON object's member. If the name occurs twice, the last value wins, as in PostgreSQL's jsonb.
pub fn find_member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut found = None;
    for_each_member(object, |written, value| {
        if written.equals_text(name) {
            found = Some(value);
        }
    })
    .ok()?;
    found
}

/// Whether the text is exactly one JSON value. There is no limit on nesting.
pub fn is_valid_json(text: &str) -> bool {
    let mut scanner = JsonScanner::new(trim_whitespace(text));
    scanner.scan_value().is_some() && scanner.is_at_end()
}

/// Says why and where the bytes are not valid JSON, without quoting them. `None` if they are valid.
#[cold]
pub fn find_syntax_error(bytes: &[u8]) -> Option<String> {
    /// A parser that builds the document has the better messages, such as "trailing comma". But it needs memory.
    const MAX_BUILT_BYTES: usize = 1 << 20;
    let error = match std::str::from_utf8(bytes) {
        Err(error) => return Some(format!("byte {} is not UTF-8", error.valid_up_to() + 1)),
        Ok(text) if is_valid_json(text) => None,
        Ok(text) if text.len() <= MAX_BUILT_BYTES => serde_json::from_str::<serde_json::Value>(text).err(),
        Ok(text) => serde_json::from_str::<serde::de::IgnoredAny>(text).err(),
    };
    error.map(|error| error.to_string())
}

/// Decodes a JSON string, which is given with its quotes.
pub fn decode_string(quoted: &str) -> Result<Cow<'_, str>, TextFault> {
    let written = strip_quotes(quoted);
    if memchr::memchr(b'\\', written.as_bytes()).is_none() {
        return Ok(Cow::Borrowed(written));
    }
    // The scanner has already checked the string's syntax, so only half a surrogate pair can cause an error.
    serde_json::from_str(quoted)
        .map(Cow::Owned)
        .map_err(|_| TextFault::LoneSurrogate)
}

fn strip_quotes(quoted: &str) -> &str {
    quoted
        .strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'))
        .unwrap_or(quoted)
}

/// Removes JSON white space from both ends of the text.
pub fn trim_whitespace(text: &str) -> &str {
    text.trim_matches([' ', '\t', '\n', '\r'])
}

/// Whether a JSON value is a number or a boolean.
pub fn is_number_or_boolean(value: &[u8]) -> bool {
    matches!(value, b"true" | b"false") || is_number(value)
}

/// Whether the text is a valid JSON number. JSON does not allow `+1`, `.5`, `01` or `NaN`.
pub fn is_number(text: &[u8]) -> bool {
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (whole, rest) = split_leading_digits(text);
    if matches!(whole, [] | [b'0', _, ..]) {
        return false;
    }
    let rest = match rest.strip_prefix(b".") {
        None => rest,
        Some(rest) => match split_leading_digits(rest) {
            ([], _) => return false,
            (_, rest) => rest,
        },
    };
    let Some(exponent) = rest.strip_prefix(b"e").or_else(|| rest.strip_prefix(b"E")) else {
        return rest.is_empty();
    };
    let exponent = exponent
        .strip_prefix(b"+")
        .or_else(|| exponent.strip_prefix(b"-"))
        .unwrap_or(exponent);
    matches!(split_leading_digits(exponent), ([_, ..], []))
}

fn split_leading_digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

/// Writes text as a JSON string, and escapes only the characters that JSON requires.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    write_escaped(out, text, needs_no_escape);
    out.push(b'"');
}

/// Writes text as a JSON string in the same way as Jackson, which Kafka Connect's `JsonConverter` uses. A character
/// above U+FFFF becomes a pair of escapes.
pub fn write_kafka_connect_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    write_escaped(out, text, is_unescaped_in_kafka_connect);
    out.push(b'"');
}

/// Rewrites a quoted JSON string with the escapes that [`write_kafka_connect_string`] would use. Half a surrogate pair stays
/// an escape.
pub fn reescape_like_kafka_connect(out: &mut Vec<u8>, quoted: &str) {
    out.push(b'"');
    let mut rest = strip_quotes(quoted);
    while let Some((before, escape)) = rest.split_once('\\') {
        write_escaped(out, before, is_unescaped_in_kafka_connect);
        let mut characters = escape.chars();
        match characters.next() {
            Some('u') => {
                let digits = escape.get(1..5).unwrap_or_default();
                let unit = u16::from_str_radix(digits, 16).unwrap_or_default();
                match char::from_u32(u32::from(unit)) {
                    Some(character) => {
                        write_escaped(out, character.encode_utf8(&mut [0; 4]), is_unescaped_in_kafka_connect);
                    }
                    None => write_utf16_escape(out, unit),
                }
                rest = escape.get(5..).unwrap_or_default();
                continue;
            }
            Some('/') => out.push(b'/'),
            // The remaining escapes, such as those for a tab or a quote, are already written as Kafka Connect writes
            // them.
            Some(other) => {
                out.push(b'\\');
                out.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes());
            }
            None => {}
        }
        rest = characters.as_str();
    }
    write_escaped(out, rest, is_unescaped_in_kafka_connect);
    out.push(b'"');
}

fn needs_no_escape(byte: u8) -> bool {
    byte >= 0x20 && byte != b'"' && byte != b'\\'
}

/// Whether Kafka Connect writes this byte unescaped. A byte from 0xF0 up starts a four-byte UTF-8 character, which
/// Connect escapes.
fn is_unescaped_in_kafka_connect(byte: u8) -> bool {
    needs_no_escape(byte) && byte < 0xF0
}

/// Writes text, and escapes each character whose first byte fails the test `stands_for_itself`.
fn write_escaped(out: &mut Vec<u8>, text: &str, stands_for_itself: impl Fn(u8) -> bool) {
    let mut rest = text;
    loop {
        let end = rest.bytes().position(|byte| !stands_for_itself(byte));
        let (plain, after) = rest.split_at(end.unwrap_or(rest.len()));
        out.extend_from_slice(plain.as_bytes());
        let mut characters = after.chars();
        let Some(character) = characters.next() else { return };
        write_escape(out, character);
        rest = characters.as_str();
    }
}

fn write_escape(out: &mut Vec<u8>, character: char) {
    let short = match character {
        '"' => b'"',
        '\\' => b'\\',
        '\u{8}' => b'b',
        '\u{c}' => b'f',
        '\n' => b'n',
        '\r' => b'r',
        '\t' => b't',
        other => {
            for unit in other.encode_utf16(&mut [0; 2]) {
                write_utf16_escape(out, *unit);
            }
            return;
        }
    };
    out.extend_from_slice(&[b'\\', short]);
}

fn write_utf16_escape(out: &mut Vec<u8>, unit: u16) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    out.extend_from_slice(b"\\u");
    out.extend([12, 8, 4, 0].map(|shift| DIGITS[usize::from(unit >> shift & 0xF)]));
}

/// Writes bytes as lower-case hexadecimal digits.
pub fn write_hex(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    hex::encode_to_slice(bytes, &mut out[start..]).expect("each byte has room for two digits");
}

/// Why a field's value cannot be converted to text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TextFault {
    #[error("its bytes are not UTF-8")]
    NotUtf8,
    #[error("it has a \\u escape that is only half of a surrogate pair")]
    LoneSurrogate,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn members(text: &str) -> Option<Vec<(&str, &str)>> {
        let mut members = Vec::new();
        for_each_member(text, |MemberName(name), value| members.push((name.quoted, value))).ok()?;
        Some(members)
    }

    #[test]
    fn object_members_are_returned_as_exact_slices_of_the_input() {
        let text = " \n{ \"a\" :  {\"x\": 1,\"x\": 2 } ,\t\"b\":[ ] , \"a\":1.50e+03}\r\n";
        let expected = vec![
            ("\"a\"", "{\"x\": 1,\"x\": 2 }"),
            ("\"b\"", "[ ]"),
            ("\"a\"", "1.50e+03"),
        ];
        assert_eq!(members(text), Some(expected));
    }

    #[test]
    fn listing_members_fails_unless_the_text_is_one_valid_object() {
        for text in [
            "",
            " ",
            "[]",
            "1",
            "null",
            "{",
            "{}{}",
            "{} x",
            "{\"a\"}",
            "{a:1}",
            "{\"a\":1,}",
            "{\"a\":\"\n\"}",
        ] {
            assert_eq!(members(text), None, "{text:?}");
        }
    }

    #[test]
    fn looking_up_a_duplicate_member_returns_its_last_value() {
        assert_eq!(find_member(r#"{"a":1,"b":2,"a":{"c":3}}"#, "a"), Some(r#"{"c":3}"#));
        assert_eq!(find_member(r#"{"a":1,"\u0061":2}"#, "a"), Some("2"));
        assert_eq!(find_member(r#"{"a":1}"#, "b"), None);
    }

    #[test]
    fn a_lone_surrogate_in_a_name_does_not_break_the_lookup_of_other_members() {
        assert_eq!(find_member(r#"{"\ud800":1,"a":2}"#, "a"), Some("2"));
        assert_eq!(decode_string(r#""\ud800""#), Err(TextFault::LoneSurrogate));
        assert_eq!(decode_string(r#""\ud83d\ude00""#), Ok("😀".into()));
    }

    #[test]
    fn deeply_nested_json_is_scanned_without_stack_overflow() {
        let deep = format!("{{\"a\":{}{}}}", "[".repeat(1_000_000), "]".repeat(1_000_000));
        assert_eq!(find_member(&deep, "a").map(str::len), Some(2_000_000));
        assert!(is_valid_json(&deep));
        assert!(!is_valid_json(&deep[..deep.len() - 1]));
    }

    fn written(write: fn(&mut Vec<u8>, &str), text: &str) -> String {
        let mut out = Vec::new();
        write(&mut out, text);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn strings_are_escaped_as_json_demands() {
        let text = "a\"b\\c\n\r\t\u{8}\u{c}\u{1}\u{1f}é€\u{7f}/";
        let expected = "\"a\\\"b\\\\c\\n\\r\\t\\b\\f\\u0001\\u001Fé€\u{7f}/\"";
        assert_eq!(written(write_string, text), expected);
        assert_eq!(written(write_kafka_connect_string, text), expected);
        assert_eq!(written(write_string, "😀"), "\"😀\"");
        assert_eq!(written(write_kafka_connect_string, "a😀é"), r#""a\uD83D\uDE00é""#);
    }

    #[test]
    fn strings_are_rewritten_with_kafka_connect_escapes() {
        for (quoted, expected) in [
            (r#""""#, r#""""#),
            (r#""a/\/é\u00e9\u20AC""#, r#""a//éé€""#),
            (r#""\"\\\b\f\n\r\t""#, r#""\"\\\b\f\n\r\t""#),
            (r#""\u0022\u005c\u0008\u000C\u000a\u000d\u0009""#, r#""\"\\\b\f\n\r\t""#),
            (r#""\u0000\u001f\u007f""#, "\"\\u0000\\u001F\u{7f}\""),
            (r#""😀\ud83d\ude00""#, r#""\uD83D\uDE00\uD83D\uDE00""#),
            (r#""\udfffx\ud800""#, r#""\uDFFFx\uD800""#),
            (r#""\\u0041""#, r#""\\u0041""#),
        ] {
            assert_eq!(written(reescape_like_kafka_connect, quoted), expected);
        }
    }

    proptest! {
        #[test]
        fn any_written_json_string_decodes_to_the_original_text(text in any::<String>()) {
            for write in [write_string, write_kafka_connect_string] {
                let written = written(write, &text);
                prop_assert_eq!(&serde_json::from_str::<String>(&written).unwrap(), &text);
                prop_assert_eq!(&decode_string(&written).unwrap(), &text);
            }
        }

        #[test]
        fn rewriting_a_string_equals_writing_its_decoded_text_in_connect_format(text in any::<String>()) {
            let expected = written(write_kafka_connect_string, &text);
            for quoted in [written(write_string, &text), serde_json::to_string(&text).unwrap(), expected.clone()] {
                prop_assert_eq!(written(reescape_like_kafka_connect, &quoted), expected.clone());
            }
        }

        #[test]
        fn is_number_accepts_exactly_the_json_number_syntax(text in "[-+]?[0-9]{0,3}(\\.[0-9]{0,2})?([eE][-+]?[0-9]{0,2})?|NaN|-?Infinity") {
            prop_assert_eq!(is_number(text.as_bytes()), is_valid_json(&text), "{}", text);
        }
    }
}
