//! Finds tailpost's version in an envelope. An upgrade changes it, so comparisons of records leave it out.

use memchr::{memchr, memmem};

/// The text before and after the version: in an envelope's `source`, and in the attributes of Debezium's CloudEvents.
const SURROUNDINGS: [(&[u8], &[u8]); 2] = [
    (br#""iodebeziumversion":""#, br#"","iodebeziumconnector":""#),
    (br#","source":{"version":""#, br#"","connector":""#),
];

/// The bytes of a JSON envelope before and after the version. Any other value is returned whole.
pub fn split_around_version(value: &[u8]) -> [&[u8]; 2] {
    let split = |(opening, closing): &(&[u8], &[u8])| {
        // The payload comes before `source`, and may itself be an envelope.
        let (before, rest) = value.split_at(memmem::rfind(value, opening)? + opening.len());
        let after = &rest[memchr(b'"', rest)?..];
        after.starts_with(closing).then_some([before, after])
    };
    SURROUNDINGS.iter().find_map(split).unwrap_or([value, &[]])
}

/// Like [`split_around_version`], for an envelope in Avro or Protobuf. These formats have no names, so the last
/// string of the form `1.2.3` counts as the version.
pub fn split_around_encoded_version(value: &[u8]) -> Option<[&[u8]; 2]> {
    // A string begins with its length, which Avro doubles.
    let is_version = |bytes: &[u8]| matches!(bytes, [5 | 10, b'0'..=b'9', b'.', b'0'..=b'9', b'.', b'0'..=b'9']);
    let start = value.windows(6).rposition(is_version)?;
    Some([&value[..start], &value[start + 6..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_version(value: &str) -> String {
        String::from_utf8(split_around_version(value.as_bytes()).concat()).unwrap()
    }

    #[test]
    fn only_the_version_of_the_outermost_envelope_is_left_out() {
        let envelope = |after: &str, version: &str| {
            format!(r#"{{"after":{after},"source":{{"version":"{version}","connector":"mysql"}},"op":"c"}}"#)
        };
        let payload = envelope(r#"{"version":"7"}"#, "3.6.1.Final");
        assert_eq!(without_version(&envelope(&payload, "0.1.0")), envelope(&payload, ""));
    }

    #[test]
    fn a_value_that_is_no_envelope_stays_whole() {
        for value in [
            "",
            r#"{"a":1,"source":{"version":"2","name":"x"}}"#,
            r#"{"a":1,"source":{"version":"2"#,
        ] {
            assert_eq!(without_version(value), value);
        }
    }

    /// A version with more digits needs another rule, because Protobuf also stores the length of `source`.
    #[test]
    fn the_present_version_is_found_in_an_encoded_envelope() {
        let value = [b"\x0a1.2.3\x0a", env!("CARGO_PKG_VERSION").as_bytes(), b"\x0amysql"].concat();
        assert_eq!(
            split_around_encoded_version(&value),
            Some([&b"\x0a1.2.3"[..], b"\x0amysql"])
        );
    }
}
