//! Exact numbers in Debezium's formats.

use base64::prelude::{BASE64_STANDARD, Engine};
use openssl::bn::BigNum;
use tailpost_config::pipeline::DecimalMode;
use tailpost_core::row::SqlScalar;
use tailpost_json::ConnectSchema;

use super::ConnectValue;

/// The default of Debezium's `money.fraction.digits`.
const MONEY_SCALE: u16 = 2;

/// `scale` is `None` if each value has its own number of decimals.
pub(super) fn convert_decimal(text: &str, scale: Option<u16>, mode: DecimalMode) -> Option<ConnectValue<'static>> {
    let special = match text {
        "NaN" => Some("NAN"),
        "Infinity" => Some("POSITIVE_INFINITY"),
        "-Infinity" => Some("NEGATIVE_INFINITY"),
        _ => None,
    };
    match (mode, special) {
        (DecimalMode::Double, _) => return ConnectValue::from_double(text),
        (DecimalMode::String, _) => return Some(ConnectValue::from_text(special.unwrap_or(text))),
        (_, Some(_)) => return Some(ConnectValue::Null),
        (DecimalMode::Precise | DecimalMode::Numeric, None) => {}
    }
    let decimal = UnscaledDecimal::parse(text, scale)?;
    let base64 = BASE64_STANDARD.encode(decimal.to_twos_complement()?);
    Some(match (scale, mode) {
        (None, _) => ConnectValue::from_literal(format_args!(r#"{{"scale":{},"value":"{base64}"}}"#, decimal.scale)),
        (_, DecimalMode::Numeric) => ConnectValue::from_literal(decimal.to_big_decimal_string()),
        _ => ConnectValue::Logical {
            text: decimal.to_big_decimal_string(),
            json: format!("\"{base64}\""),
        },
    })
}

/// Reads an amount in any locale, such as `-$1,234.50`. `None` unless it has two decimals.
pub(super) fn convert_money(text: &str, mode: DecimalMode) -> Option<ConnectValue<'static>> {
    let mut groups = text
        .split(|character: char| !character.is_ascii_digit())
        .filter(|group| !group.is_empty());
    let cents = groups
        .next_back()
        .filter(|cents| cents.len() == usize::from(MONEY_SCALE))?;
    let whole = Some(String::from_iter(groups)).filter(|whole| !whole.is_empty())?;
    let sign = if text.contains(['-', '(']) { "-" } else { "" };
    convert_decimal(&format!("{sign}{whole}.{cents}"), Some(MONEY_SCALE), mode)
}

pub(super) fn decimal_schema(scalar: SqlScalar, mode: DecimalMode) -> ConnectSchema {
    let fixed = |parameters: String| {
        ConnectSchema::logical_type("bytes", "org.apache.kafka.connect.data.Decimal")
            .with_member("parameters", &parameters)
    };
    let required = |type_name| ConnectSchema::of_type(type_name).into_required();
    match (mode, scalar) {
        (DecimalMode::String, _) => ConnectSchema::of_type("string"),
        (DecimalMode::Double, _) => ConnectSchema::of_type("double"),
        (_, SqlScalar::Decimal { precision, scale }) => fixed(format!(
            r#"{{"scale":"{scale}","connect.decimal.precision":"{precision}"}}"#
        )),
        (_, SqlScalar::Money) => fixed(format!(r#"{{"scale":"{MONEY_SCALE}"}}"#)),
        _ => ConnectSchema::struct_with_fields([("scale", required("int32")), ("value", required("bytes"))])
            .with_name(Some("io.debezium.data.VariableScaleDecimal".to_owned()))
            .with_member("version", "1")
            .with_member("doc", r#""Variable scaled decimal""#),
    }
}

/// The number `digits / 10^scale`.
struct UnscaledDecimal {
    is_negative: bool,
    /// At least one digit, and no leading zeros.
    digits: String,
    scale: usize,
}

impl UnscaledDecimal {
    /// `None` if the text is no number, or has more decimals than `scale`.
    fn parse(text: &str, scale: Option<u16>) -> Option<Self> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let fraction = fraction.trim_end_matches('0');
        let scale = scale.map_or(fraction.len(), usize::from);
        let padded = [whole, fraction, &"0".repeat(scale.checked_sub(fraction.len())?)].concat();
        let digits = padded.trim_start_matches('0');
        (!whole.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit())).then(|| Self {
            is_negative: text.starts_with('-') && !digits.is_empty(),
            digits: format!("{digits:0>1}"),
            scale,
        })
    }

    /// The fewest bytes that hold the digits with their sign, the highest byte first.
    fn to_twos_complement(&self) -> Option<Vec<u8>> {
        let mut magnitude = BigNum::from_dec_str(&self.digits).ok()?;
        // -n has the inverted bits of n - 1.
        magnitude.sub_word(self.is_negative.into()).ok()?;
        let mut bytes = magnitude.to_vec_padded(magnitude.num_bits() / 8 + 1).ok()?;
        if self.is_negative {
            bytes.iter_mut().for_each(|byte| *byte = !*byte);
        }
        Some(bytes)
    }

    /// The text of Java's `BigDecimal`, which has an exponent below 10^-6.
    fn to_big_decimal_string(&self) -> String {
        let sign = if self.is_negative { "-" } else { "" };
        let (digits, decimals, exponent) = match (self.scale + 1).saturating_sub(self.digits.len()) {
            zeros @ 0..=6 => ("0".repeat(zeros) + &self.digits, self.scale, String::new()),
            zeros => (self.digits.clone(), self.digits.len() - 1, format!("E-{zeros}")),
        };
        match digits.split_at(digits.len() - decimals) {
            (whole, "") => format!("{sign}{whole}{exponent}"),
            (whole, fraction) => format!("{sign}{whole}.{fraction}{exponent}"),
        }
    }
}
