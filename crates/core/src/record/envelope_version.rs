//! Finds tailpost's version in an envelope. An upgrade changes it, so comparisons of records leave it out.

use std::ops::Range;

use memchr::{memchr, memmem};

/// The magic byte and the schema's id, with which an encoded value begins.
const WIRE_PREFIX_LEN: usize = 5;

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
/// string of the form `1.2.3` counts as the version. The parts also lack each length that includes the version.
pub fn split_around_encoded_version(value: &[u8]) -> Option<Vec<&[u8]>> {
    (WIRE_PREFIX_LEN..value.len()).rev().find_map(|start| {
        let mut text = start;
        // A string begins with its length, which Avro doubles.
        let length = read_varint(value, &mut text)?;
        let version_end = |length| is_version(value[text..].get(..length)?).then(|| text + length);
        let in_protobuf = version_end(length).and_then(|end| split_protobuf_around(value, text..end));
        in_protobuf.or_else(|| {
            let end = version_end(length / 2).filter(|_| length.is_multiple_of(2))?;
            Some(vec![&value[..start], &value[end..]])
        })
    })
}

/// Whether the text is like `0.10.2` or `1.0.0-rc.1`.
fn is_version(text: &[u8]) -> bool {
    let is_number = |digits: &[u8]| !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let end = text
        .iter()
        .take_while(|byte| matches!(byte, b'0'..=b'9' | b'.'))
        .count();
    let (numbers, suffix) = text.split_at(end);
    numbers.split(|byte| *byte == b'.').map(is_number).eq([true; 3])
        && matches!(suffix, [] | [b'-' | b'+', _, ..])
        && suffix
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-+".contains(byte))
}

/// Leaves out a string, its length, and the lengths of the messages around it. `None` if no field holds that string.
fn split_protobuf_around(value: &[u8], string: Range<usize>) -> Option<Vec<&[u8]>> {
    const VARINT: usize = 0;
    const FIXED_64: usize = 1;
    const WITH_LENGTH: usize = 2;
    const FIXED_32: usize = 5;
    let mut at = WIRE_PREFIX_LEN;
    // Skip the indexes that name the message in its schema. Their count is doubled.
    for _ in 0..read_varint(value, &mut at)? / 2 {
        read_varint(value, &mut at)?;
    }
    let (mut parts, mut part_start) = (Vec::new(), 0);
    while at < string.start {
        let wire_type = read_varint(value, &mut at)? & 7;
        let tag_end = at;
        let length = match wire_type {
            VARINT => read_varint(value, &mut at).map(|_| 0)?,
            FIXED_64 => 8,
            WITH_LENGTH => read_varint(value, &mut at)?,
            FIXED_32 => 4,
            _ => return None,
        };
        let content = at..at.checked_add(length)?;
        if wire_type != WITH_LENGTH || content.end < string.end {
            at = content.end;
            continue;
        }
        parts.push(value.get(part_start..tag_end)?);
        part_start = at;
        if content == string {
            parts.push(value.get(string.end..)?);
            return Some(parts);
        }
    }
    None
}

/// Reads the number at `at`, and moves `at` past it.
fn read_varint(value: &[u8], at: &mut usize) -> Option<usize> {
    let rest = value.get(*at..)?;
    let last = rest.iter().take(10).position(|byte| *byte < 0x80)?;
    *at += last + 1;
    Some(
        rest[..=last]
            .iter()
            .rfold(0, |number, byte| (number << 7) | usize::from(byte & 0x7f)),
    )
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

    fn avro_envelope(payload: &str, version: &str, name: &str) -> Vec<u8> {
        let strings = [payload, version, name].map(|text| with_length(text.len() * 2, text.as_bytes()));
        [vec![0, 0, 0, 0, 7], strings.concat()].concat()
    }

    fn protobuf_envelope(payload: &str, version: &str, name: &str) -> Vec<u8> {
        let field = |tag: u8, bytes: &[u8]| [vec![tag], with_length(bytes.len(), bytes)].concat();
        let source = [
            vec![0x08, 0x96, 0x01],
            field(0x12, version.as_bytes()),
            field(0x1a, name.as_bytes()),
        ];
        [
            vec![0, 0, 0, 0, 7, 2, 2],
            field(0x0a, payload.as_bytes()),
            field(0x12, &source.concat()),
        ]
        .concat()
    }

    fn with_length(length: usize, bytes: &[u8]) -> Vec<u8> {
        match length {
            0..128 => [&[length as u8][..], bytes].concat(),
            _ => [&[length as u8 | 0x80, (length >> 7) as u8][..], bytes].concat(),
        }
    }

    #[test]
    fn only_the_version_of_an_encoded_envelope_is_left_out_whatever_its_length() {
        // With this name, a longer version gives the length of Protobuf's `source` a second byte.
        let name = "n".repeat(115);
        let long = format!("1.0.0+{}", "a".repeat(200));
        for encode in [avro_envelope, protobuf_envelope] {
            let rest = |payload: &str, version: &str, name: &str| {
                split_around_encoded_version(&encode(payload, version, name))
                    .unwrap()
                    .concat()
            };
            let first = rest("7.7.7", "0.1.0", &name);
            for version in [
                env!("CARGO_PKG_VERSION"),
                "0.10.0",
                "12.345.678",
                "1.0.0-rc.1",
                long.as_str(),
            ] {
                assert_eq!(rest("7.7.7", version, &name), first, "{version}");
                assert_ne!(rest("8.8.8", version, &name), first);
                assert_ne!(rest("7.7.7", version, "other"), first);
            }
            assert_eq!(split_around_encoded_version(&encode("1.2", "10.0.0.1", "1..2")), None);
        }
    }
}
