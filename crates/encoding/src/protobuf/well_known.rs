//! Writes the messages whose JSON is not simply an object with their fields.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use tailpost_json::{JsonReader, JsonToken};

use super::layout::MessageLayout;
use super::message_writer::MessageWriter;
use super::scalars::number_text;
use super::wire::{write_bytes_field, write_integer_fields};
use crate::input::{
    DecimalText, Found, ValueMismatch, parse_date, parse_integer, parse_nanos_since_midnight, parse_utc_epoch_nanos,
};

const NANOS_PER_SECOND: i64 = 1_000_000_000;
/// The years 1 to 9999.
const TIMESTAMP_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// 10,000 years in each direction.
const DURATION_SECONDS: RangeInclusive<i64> = -315_576_000_000..=315_576_000_000;
/// The member that names the message inside an `Any`.
const TYPE_URL_MEMBER: &str = "@type";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WellKnownType {
    /// A message whose JSON is the value of its only field: `StringValue` and its like, `Struct` and `ListValue`.
    Wrapper,
    Value,
    Any,
    Timestamp,
    Duration,
    FieldMask,
    Date,
    TimeOfDay,
    Decimal,
}

impl WellKnownType {
    pub(super) fn from_full_name(full_name: &str) -> Option<Self> {
        Some(match full_name.rsplit_once('.')? {
            (
                "google.protobuf",
                "BoolValue" | "BytesValue" | "DoubleValue" | "FloatValue" | "Int32Value" | "Int64Value" | "StringValue"
                | "UInt32Value" | "UInt64Value" | "Struct" | "ListValue",
            ) => Self::Wrapper,
            ("google.protobuf", "Value") => Self::Value,
            ("google.protobuf", "Any") => Self::Any,
            ("google.protobuf", "Timestamp") => Self::Timestamp,
            ("google.protobuf", "Duration") => Self::Duration,
            ("google.protobuf", "FieldMask") => Self::FieldMask,
            ("google.type", "Date") => Self::Date,
            ("google.type", "TimeOfDay") => Self::TimeOfDay,
            ("confluent.type", "Decimal") => Self::Decimal,
            _ => return None,
        })
    }

    /// Whether Protobuf's JSON mapping sees an ordinary message. The short form of such a type is our addition.
    fn accepts_json_object_form(self) -> bool {
        matches!(self, Self::Date | Self::TimeOfDay | Self::Decimal)
    }

    #[cold]
    fn mismatch_error(self, found: Found) -> ValueMismatch {
        let expected = match self {
            Self::Wrapper | Self::Value => "a value for which the message has a field",
            Self::Any => "an object whose `@type` is the URL of a message in the schema or its imports",
            Self::Timestamp => "a timestamp with an offset, such as 2026-01-02T03:04:05Z",
            Self::Duration => "seconds with at most nine fraction digits, such as 1.5s",
            Self::FieldMask => "paths in camel case, such as user.displayName,total",
            Self::Date => "a date such as 2026-01-02",
            Self::TimeOfDay => "a time such as 03:04:05",
            Self::Decimal => "a decimal number",
        };
        ValueMismatch::new(found, expected)
    }
}

impl MessageWriter<'_, '_> {
    pub(super) fn write_well_known(
        &mut self,
        kind: WellKnownType,
        message: &MessageLayout,
        token: &JsonToken<'_>,
    ) -> Result<(), ValueMismatch> {
        let field = |number| {
            let found = message.fields.iter().find(|field| field.number == number);
            found.ok_or_else(|| kind.mismatch_error(token.describe_kind()))
        };
        let written = match (kind, token) {
            (WellKnownType::Wrapper, _) => return self.write_field(field(1)?, token),
            (WellKnownType::Value, _) => return self.write_field(field(protobuf_value_field_number(token))?, token),
            (WellKnownType::Any, JsonToken::ObjectStart) => return self.write_protobuf_any(),
            (_, JsonToken::ObjectStart) if kind.accepts_json_object_form() => return self.write_members(message, None),
            (WellKnownType::Timestamp, JsonToken::String(text)) => write_timestamp(text, self.out),
            (WellKnownType::Duration, JsonToken::String(text)) => write_duration(text, self.out),
            (WellKnownType::FieldMask, JsonToken::String(text)) => write_field_mask(text, self.out),
            (WellKnownType::Date, JsonToken::String(text)) => write_date(text, self.out),
            (WellKnownType::TimeOfDay, JsonToken::String(text)) => write_time_of_day(text, self.out),
            (WellKnownType::Decimal, _) => number_text(token).and_then(|text| write_decimal(text, self.out)),
            _ => Err(token.describe_kind()),
        };
        written.map_err(|found| kind.mismatch_error(found))
    }

    fn write_protobuf_any(&mut self) -> Result<(), ValueMismatch> {
        let Some(url) = find_type_url(self.json.clone())? else {
            return match self.json.next_member()? {
                None => Ok(()),
                Some(_) => Err(WellKnownType::Any.mismatch_error("no `@type`")),
            };
        };
        let id = url
            .rsplit_once('/')
            .and_then(|(_, name)| self.layouts.layout_id_by_name(name));
        let message = &self.layouts[id.ok_or_else(|| WellKnownType::Any.mismatch_error("an unknown `@type`"))?];
        write_bytes_field(self.out, 1, url.as_bytes());
        self.write_embedded_message(2, |writer| {
            if message.well_known.is_none_or(WellKnownType::accepts_json_object_form) {
                writer.write_members(message, Some(TYPE_URL_MEMBER))
            } else {
                writer.write_value_member_of_any(message)
            }
        })
    }

    fn write_value_member_of_any(&mut self, message: &MessageLayout) -> Result<(), ValueMismatch> {
        const EXPECTED: &str = "the members `@type` and `value`";
        let mut has_value = false;
        while let Some(name) = self.json.next_member()? {
            let token = self.json.next_token()?;
            match &*name {
                TYPE_URL_MEMBER => {}
                "value" if !has_value => {
                    self.write_message(message, &token)
                        .map_err(|misfit| misfit.prepend_member_to_path(&name))?;
                    has_value = true;
                }
                _ => return Err(ValueMismatch::new("a further member", EXPECTED)),
            }
        }
        has_value
            .then_some(())
            .ok_or_else(|| ValueMismatch::new("no `value`", EXPECTED))
    }
}

/// Reads ahead through an open object, because `@type` need not be its first member.
fn find_type_url(mut json: JsonReader<'_>) -> Result<Option<Cow<'_, str>>, ValueMismatch> {
    let mut url = None;
    while let Some(name) = json.next_member()? {
        if name != TYPE_URL_MEMBER {
            json.read_raw_value()?;
            continue;
        }
        match json.next_token()? {
            _ if url.is_some() => return Err(WellKnownType::Any.mismatch_error("a second `@type`")),
            JsonToken::String(text) => url = Some(text),
            _ => return Err(WellKnownType::Any.mismatch_error("a `@type` that is not a string")),
        }
    }
    Ok(url)
}

/// The field of `google.protobuf.Value` for this kind of JSON value.
fn protobuf_value_field_number(token: &JsonToken<'_>) -> u32 {
    match token {
        JsonToken::Null => 1,
        JsonToken::Number(_) => 2,
        JsonToken::String(_) => 3,
        JsonToken::Boolean(_) => 4,
        JsonToken::ObjectStart => 5,
        JsonToken::ArrayStart => 6,
    }
}

fn write_timestamp(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let (nanos, second) = (parse_utc_epoch_nanos(text)?, i128::from(NANOS_PER_SECOND));
    write_seconds_and_nanos(
        nanos.div_euclid(second),
        nanos.rem_euclid(second),
        TIMESTAMP_SECONDS,
        out,
    )
}

fn write_duration(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let seconds = text.strip_suffix('s').ok_or("text without the unit `s`")?;
    let nanos: i128 = parse_integer(&format!("{seconds}e9")).map_err(|_| "other text")?;
    let second = i128::from(NANOS_PER_SECOND);
    // Unlike in a timestamp, both parts have the same sign.
    write_seconds_and_nanos(nanos / second, nanos % second, DURATION_SECONDS, out)
}

fn write_seconds_and_nanos(
    seconds: i128,
    nanos: i128,
    allowed_seconds: RangeInclusive<i64>,
    out: &mut Vec<u8>,
) -> Result<(), Found> {
    let seconds = i64::try_from(seconds)
        .ok()
        .filter(|seconds| allowed_seconds.contains(seconds));
    let (seconds, nanos) = seconds
        .zip(i64::try_from(nanos).ok())
        .ok_or("a time outside the type's range")?;
    write_integer_fields(out, &[(1, seconds), (2, nanos)]);
    Ok(())
}

fn write_field_mask(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    for path in text.split_terminator(',') {
        let mut snake_case = Vec::new();
        for byte in path.bytes() {
            match byte {
                b'A'..=b'Z' => snake_case.extend([b'_', byte.to_ascii_lowercase()]),
                b'a'..=b'z' | b'0'..=b'9' | b'.' | b'*' => snake_case.push(byte),
                _ => return Err("other text"),
            }
        }
        write_bytes_field(out, 1, &snake_case);
    }
    Ok(())
}

fn write_date(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let date = parse_date(text)?;
    // In this message, the year 0 means that there is no year.
    if date.year() < 1 {
        return Err("a date before the year 1");
    }
    write_integer_fields(
        out,
        &[
            (1, date.year().into()),
            (2, date.month().into()),
            (3, date.day().into()),
        ],
    );
    Ok(())
}

fn write_time_of_day(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let nanos = parse_nanos_since_midnight(text)?;
    let (seconds, nanos) = (nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND);
    write_integer_fields(
        out,
        &[
            (1, seconds / 3600),
            (2, seconds / 60 % 60),
            (3, seconds % 60),
            (4, nanos),
        ],
    );
    Ok(())
}

fn write_decimal(text: &str, out: &mut Vec<u8>) -> Result<(), Found> {
    let decimal = DecimalText::parse(text)?;
    let scale = decimal.scale_as_written();
    i32::try_from(scale).map_err(|_| "an exponent outside the type's range")?;
    write_bytes_field(out, 1, &decimal.to_unscaled_bytes(scale)?);
    write_integer_fields(out, &[(2, decimal.precision_at_scale(scale)), (3, scale)]);
    Ok(())
}
