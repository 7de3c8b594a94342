//! Reads the values of a JSON document exactly, for the encoders of the binary formats.

mod bytes;
mod mismatch;
mod number;
mod time;

use std::borrow::Cow;

pub(crate) use bytes::{decode_base64_or_hex, parse_uuid};
pub(crate) use mismatch::ValueMismatch;
pub(crate) use number::{
    DecimalText, MAX_DIGITS, ShortDecimal, is_canonical_integer, parse_f32, parse_f64, parse_integer,
};
use tailpost_json::{JsonReadError, JsonReader, find_syntax_error};
pub(crate) use time::{
    NANOS_PER_DAY, nanos_since_1970, parse_date, parse_local_epoch_nanos, parse_nanos_since_midnight,
    parse_time_unit_count, parse_utc_epoch_nanos,
};

use super::SchemaMismatch;

/// Describes a refused value without quoting it, such as "a number with a fraction".
pub(crate) type Found = &'static str;

/// Lets `read_value` consume the document's value. Invalid JSON is reported as such, even after an earlier misfit.
pub(crate) fn read_json_document<'a>(
    document: &'a [u8],
    read_value: impl FnOnce(&mut JsonReader<'a>) -> Result<(), ValueMismatch>,
) -> Result<(), SchemaMismatch> {
    let read_all = || -> Result<(), ValueMismatch> {
        // Unlike the standard library, this crate checks UTF-8 with vector instructions. It copies nothing.
        let Some(Cow::Borrowed(text)) =
            encoding_rs::UTF_8.decode_without_bom_handling_and_without_replacement(document)
        else {
            return Err(JsonReadError::Syntax.into());
        };
        let mut reader = JsonReader::new(text);
        read_value(&mut reader)?;
        Ok(reader.expect_end_of_input()?)
    };
    read_all().map_err(|misfit| match find_syntax_error(document) {
        Some(error) => ValueMismatch::new(format!("invalid JSON ({error})"), "a JSON document").into(),
        None => misfit.into(),
    })
}
