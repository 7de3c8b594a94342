//! Writes BSON as JSON, in the formats of the key `documents_as`. No format loses a digit.

use std::io::Write;

use base64::prelude::{BASE64_STANDARD, Engine};
use bson::spec::BinarySubtype;
use bson::{Bson, RawBinaryRef, RawBsonRef};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tailpost_config::DocumentFormat;
use tailpost_config::dsn::LegacyUuids;
use tailpost_json as json;

/// The server stores no deeper documents.
const MAX_DEPTH: usize = 256;

/// The BSON is damaged or too deep, or has a string that is not UTF-8.
#[derive(Debug)]
pub(crate) struct UnreadableBson;

impl From<bson::error::Error> for UnreadableBson {
    fn from(_: bson::error::Error) -> Self {
        Self
    }
}

/// How the values of documents become text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ValueStyle {
    pub(crate) format: DocumentFormat,
    legacy_uuids: Option<LegacyUuids>,
}

impl ValueStyle {
    pub(crate) fn new(format: DocumentFormat, legacy_uuids: Option<LegacyUuids>) -> Self {
        Self { format, legacy_uuids }
    }

    /// Whether the value is a legacy UUID that should become text, but the order of its bytes is not known.
    pub(crate) fn is_uuid_of_unknown_order(self, value: RawBsonRef<'_>) -> bool {
        let is_legacy = |binary: RawBinaryRef<'_>| binary.subtype == BinarySubtype::UuidOld && binary.bytes.len() == 16;
        value.as_binary().is_some_and(is_legacy) && self.format == DocumentFormat::Plain && self.legacy_uuids.is_none()
    }

    /// `None` if the value is to be written as bytes.
    pub(crate) fn uuid_text(self, binary: RawBinaryRef<'_>) -> Option<String> {
        match binary.subtype {
            _ if self.format != DocumentFormat::Plain => None,
            BinarySubtype::Uuid => Some(format_uuid(binary.bytes)),
            BinarySubtype::UuidOld => {
                let mut bytes = <[u8; 16]>::try_from(binary.bytes).ok()?;
                let reversed: &[_] = match self.legacy_uuids? {
                    LegacyUuids::Java => &[0..8, 8..16],
                    LegacyUuids::Csharp => &[0..4, 4..6, 6..8],
                    LegacyUuids::Python => &[],
                };
                reversed.iter().for_each(|part| bytes[part.clone()].reverse());
                Some(format_uuid(&bytes))
            }
            _ => None,
        }
    }

    /// JavaScript has no other type of number, so its whole numbers must get the text of an integer.
    pub(crate) fn double_text(self, number: f64) -> String {
        if self.format == DocumentFormat::Plain && number.fract() == 0.0 && number.abs() < 1e21 {
            // The sum turns -0 into 0.
            return (number + 0.0).to_string();
        }
        format_double(number)
    }
}

pub(crate) fn write_json(out: &mut Vec<u8>, value: RawBsonRef<'_>, style: ValueStyle) -> Result<(), UnreadableBson> {
    JsonWriter {
        out,
        format: style.format,
        style,
        depth: 0,
    }
    .write_value(value)
}

pub(crate) fn format_uuid(bytes: &[u8]) -> String {
    uuid::Uuid::from_slice(bytes).map_or_else(|_| hex::encode(bytes), |uuid| uuid.to_string())
}

/// Writes a date as `2026-01-01T00:00:00.000Z`. A year outside 0 to 9999 has a sign and six digits or more, as in JavaScript.
pub(crate) fn write_date(out: &mut Vec<u8>, millis: i64) {
    // The calendar repeats every 400 years, and the library's times end before the year 9999 does.
    const CYCLE_MILLIS: i64 = 146_097 * 86_400_000;
    let time = Timestamp::from_millisecond(millis.rem_euclid(CYCLE_MILLIS)).unwrap_or_default();
    let time = TimeZone::UTC.to_datetime(time);
    let _ = match i64::from(time.year()) + millis.div_euclid(CYCLE_MILLIS) * 400 {
        year @ 0..=9999 => write!(out, "{year:04}"),
        year => write!(out, "{year:+07}"),
    };
    let _ = write!(out, "-{:02}-{:02}T{:.3}Z", time.month(), time.day(), time.time());
}

fn format_double(number: f64) -> String {
    match number {
        _ if number.is_finite() => zmij::Buffer::new().format_finite(number).to_owned(),
        f64::INFINITY => "Infinity".to_owned(),
        f64::NEG_INFINITY => "-Infinity".to_owned(),
        _ => "NaN".to_owned(),
    }
}

struct JsonWriter<'o> {
    out: &'o mut Vec<u8>,
    format: DocumentFormat,
    style: ValueStyle,
    depth: usize,
}

type Written = Result<(), UnreadableBson>;

impl JsonWriter<'_> {
    fn write_value(&mut self, value: RawBsonRef<'_>) -> Written {
        match value {
            RawBsonRef::Document(document) => self.write_members(document.iter().map(|member| {
                let (name, value) = member?;
                Ok((name.as_str(), value))
            }))?,
            RawBsonRef::Array(array) => self.write_list(*b"[]", array, |writer, item| writer.write_value(item?))?,
            RawBsonRef::String(text) | RawBsonRef::Symbol(text) => self.write_string(text),
            RawBsonRef::Boolean(truth) => self.write_literal(if truth { "true" } else { "false" }),
            RawBsonRef::Null | RawBsonRef::Undefined => self.write_literal("null"),
            _ if self.format == DocumentFormat::Extended => self.write_with_type(value)?,
            RawBsonRef::Int32(number) => self.write_literal(itoa::Buffer::new().format(number)),
            RawBsonRef::Int64(number) => self.write_literal(itoa::Buffer::new().format(number)),
            RawBsonRef::Double(number) if number.is_finite() => self.write_literal(&self.double_text(number)),
            RawBsonRef::Double(number) => self.write_string(&format_double(number)),
            // Most readers would round a number of 34 digits.
            RawBsonRef::Decimal128(number) => self.write_string(&number.to_string()),
            RawBsonRef::ObjectId(id) => self.write_string(&id.to_hex()),
            RawBsonRef::DateTime(date) if self.format == DocumentFormat::Plain => {
                self.out.push(b'"');
                write_date(self.out, date.timestamp_millis());
                self.out.push(b'"');
            }
            RawBsonRef::DateTime(date) => self.write_literal(itoa::Buffer::new().format(date.timestamp_millis())),
            RawBsonRef::Binary(binary) => {
                let text = self.style.uuid_text(binary);
                self.write_string(&text.unwrap_or_else(|| BASE64_STANDARD.encode(binary.bytes)));
            }
            _ => self.write_with_type(value)?,
        }
        Ok(())
    }

    /// Writes a value in canonical Extended JSON.
    fn write_with_type(&mut self, value: RawBsonRef<'_>) -> Written {
        let typed = match value {
            RawBsonRef::Double(number) => serde_json::json!({"$numberDouble": self.double_text(number)}),
            value => Bson::try_from(value)?.into_canonical_extjson(),
        };
        self.write_parsed(&typed)
    }

    fn write_parsed(&mut self, value: &serde_json::Value) -> Written {
        let Some(members) = value.as_object() else {
            self.write_literal(&value.to_string());
            return Ok(());
        };
        self.write_list(*b"{}", members, |writer, (name, value)| {
            writer.write_name(name);
            writer.write_parsed(value)
        })
    }

    fn write_members<'a>(
        &mut self,
        members: impl Iterator<Item = Result<(&'a str, RawBsonRef<'a>), UnreadableBson>>,
    ) -> Written {
        self.write_list(*b"{}", members, |writer, member| {
            let (name, value) = member?;
            writer.write_name(name);
            writer.write_value(value)
        })
    }

    fn write_list<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Self, T) -> Written,
    ) -> Written {
        if self.depth == MAX_DEPTH {
            return Err(UnreadableBson);
        }
        self.out.push(open);
        self.depth += 1;
        let mut has_items = false;
        for item in items {
            self.out.extend(std::mem::replace(&mut has_items, true).then_some(b','));
            self.begin_line();
            write(self, item)?;
        }
        self.depth -= 1;
        if has_items {
            self.begin_line();
        }
        self.out.push(close);
        Ok(())
    }

    fn begin_line(&mut self) {
        if self.format == DocumentFormat::Extended {
            self.out.push(b'\n');
            self.out.resize(self.out.len() + 2 * self.depth, b' ');
        }
    }

    fn write_name(&mut self, name: &str) {
        self.write_string(name);
        self.write_literal(if self.format == DocumentFormat::Extended {
            ": "
        } else {
            ":"
        });
    }

    fn write_string(&mut self, text: &str) {
        match self.format {
            DocumentFormat::Expanded => json::write_kafka_connect_string(self.out, text),
            DocumentFormat::Plain | DocumentFormat::Extended => json::write_string(self.out, text),
        }
    }

    fn write_literal(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    fn double_text(&self, number: f64) -> String {
        if self.format == DocumentFormat::Plain || !number.is_finite() {
            self.style.double_text(number)
        } else {
            json::format_java_double(number)
        }
    }
}

#[cfg(test)]
mod tests {
    use bson::{RawDocument, RawDocumentBuf};
    use proptest::prelude::*;

    use super::*;

    const EVERY_TYPE: &str = r#"{"v": [{"$numberLong": "9007199254740993"}, 1, 1e21, {"$numberDouble": "NaN"},
        {"$numberDecimal": "12.50"}, {"$date": "2026-01-02T03:04:05.060Z"}, {"$oid": "0123456789abcdef01234567"},
        {"$uuid": "00112233-4455-6677-8899-aabbccddeeff"}, {"$binary": {"base64": "AQI=", "subType": "00"}},
        {"$timestamp": {"t": 1, "i": 2}}, null, true, "a\"ä", {}, []]}"#;

    fn encode(text: &str) -> RawDocumentBuf {
        RawDocumentBuf::try_from(&crate::parse_extended_json(text).unwrap()).unwrap()
    }

    fn to_json(document: &RawDocument, format: DocumentFormat) -> Option<String> {
        let mut out = Vec::new();
        write_json(&mut out, RawBsonRef::Document(document), ValueStyle::new(format, None)).ok()?;
        Some(String::from_utf8(out).unwrap())
    }

    #[test]
    fn plain_json_keeps_every_digit() {
        let expected = concat!(
            r#"{"v":[9007199254740993,1,1e+21,"NaN","12.50","2026-01-02T03:04:05.060Z","0123456789abcdef01234567","#,
            r#""00112233-4455-6677-8899-aabbccddeeff","AQI=",{"$timestamp":{"i":2,"t":1}},null,true,"a\"ä",{},[]]}"#
        );
        assert_eq!(to_json(&encode(EVERY_TYPE), DocumentFormat::Plain).unwrap(), expected);
    }

    #[test]
    fn a_whole_double_is_an_integer_and_every_date_is_text_only_in_plain_json() {
        let date = |millis: &str| format!(r#"{{"$date": {{"$numberLong": "{millis}"}}}}"#);
        for (value, plain, expanded) in [
            ("4000000001.0".to_owned(), "4000000001", "4.000000001E9"),
            ("-0.0".to_owned(), "0", "-0.0"),
            ("1e20".to_owned(), "100000000000000000000", "1.0E20"),
            ("1.5".to_owned(), "1.5", "1.5"),
            (
                date("253402300799999"),
                r#""9999-12-31T23:59:59.999Z""#,
                "253402300799999",
            ),
            (
                date("-62135596800000"),
                r#""0001-01-01T00:00:00.000Z""#,
                "-62135596800000",
            ),
            (date("-1"), r#""1969-12-31T23:59:59.999Z""#, "-1"),
            (
                date("8640000000000000"),
                r#""+275760-09-13T00:00:00.000Z""#,
                "8640000000000000",
            ),
            (
                date("-9223372036854775808"),
                r#""-292275055-05-16T16:47:04.192Z""#,
                "-9223372036854775808",
            ),
        ] {
            let document = encode(&format!(r#"{{"v": {value}}}"#));
            let found =
                [DocumentFormat::Plain, DocumentFormat::Expanded].map(|format| to_json(&document, format).unwrap());
            assert_eq!(found, [plain, expanded].map(|text| format!(r#"{{"v":{text}}}"#)));
        }
    }

    /// The bytes are the examples of MongoDB's specification for drivers.
    #[test]
    fn a_legacy_uuid_follows_the_order_that_the_dsn_names() {
        for (order, stored) in [
            (LegacyUuids::Java, 0x7766554433221100ffeeddccbbaa9988_u128),
            (LegacyUuids::Csharp, 0x33221100554477668899aabbccddeeff),
            (LegacyUuids::Python, 0x00112233445566778899aabbccddeeff),
        ] {
            let binary = RawBinaryRef {
                subtype: BinarySubtype::UuidOld,
                bytes: &stored.to_be_bytes(),
            };
            let read = |format, order| {
                let style = ValueStyle::new(format, order);
                (
                    style.uuid_text(binary),
                    style.is_uuid_of_unknown_order(RawBsonRef::Binary(binary)),
                )
            };
            let uuid = "00112233-4455-6677-8899-aabbccddeeff".to_owned();
            assert_eq!(read(DocumentFormat::Plain, Some(order)), (Some(uuid), false));
            assert_eq!(read(DocumentFormat::Plain, None), (None, true));
            assert_eq!(read(DocumentFormat::Expanded, Some(order)), (None, false));
        }
    }

    #[test]
    fn extended_json_reads_back_as_the_same_document() {
        let document = encode(EVERY_TYPE);
        assert_eq!(encode(&to_json(&document, DocumentFormat::Extended).unwrap()), document);
    }

    proptest! {
        #[test]
        fn a_damaged_document_gives_valid_json_or_an_error(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4)) {
            let mut bytes = encode(EVERY_TYPE).into_bytes();
            changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
            for format in [DocumentFormat::Plain, DocumentFormat::Expanded, DocumentFormat::Extended] {
                let written = RawDocument::from_bytes(&bytes).ok().and_then(|document| to_json(document, format));
                prop_assert!(written.is_none_or(|text| json::is_valid_json(&text)));
            }
        }
    }
}
