//! Rounds decimal numbers as text, digit by digit, so there is no limit on their size or precision.

use tailpost_json as json;

/// Rounds a JSON number to at most `digits` decimal places, with halves rounded away from zero. A number that needs no
/// rounding stays as written; any other is written without an exponent. Returns `None` if the text is not a JSON
/// number.
pub(super) fn round_decimal(text: &str, digits: u32) -> Option<RoundedNumber> {
    if !json::is_number(text.as_bytes()) {
        return None;
    }
    let (sign, number) = match text.strip_prefix('-') {
        Some(number) => ("-", number),
        None => ("", text),
    };
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat().into_bytes();
    // Saturate an exponent beyond 64 bits. No mantissa is long enough for the difference to matter.
    let exponent = exponent
        .parse::<i64>()
        .unwrap_or(if exponent.starts_with('-') { i64::MIN } else { i64::MAX });
    // The last digit of the mantissa has the place value 10^last.
    let last = exponent.saturating_sub_unsigned(fraction.len() as u64);
    let surplus = i64::from(digits).saturating_add(last).saturating_neg();
    let Ok(surplus @ 1..) = usize::try_from(surplus) else {
        return Some(RoundedNumber::Same);
    };
    let kept = all.len().checked_sub(surplus);
    let mut units = all.get(..kept.unwrap_or(0)).unwrap_or_default().to_vec();
    if kept.and_then(|kept| all.get(kept)).is_some_and(|digit| *digit >= b'5') {
        increment_decimal_digits(&mut units);
    }
    Some(RoundedNumber::Text(format_decimal(sign, &units, digits as usize)))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RoundedNumber {
    /// The number has no surplus decimal places, so it stays unchanged.
    Same,
    Text(String),
}

fn increment_decimal_digits(digits: &mut Vec<u8>) {
    for digit in digits.iter_mut().rev() {
        if *digit < b'9' {
            *digit += 1;
            return;
        }
        *digit = b'0';
    }
    digits.insert(0, b'1');
}

/// Formats the integer `units`, divided by 10^digits, with exactly `digits` decimal places.
fn format_decimal(sign: &str, units: &[u8], digits: usize) -> String {
    let significant = units.iter().position(|digit| *digit != b'0').unwrap_or(units.len());
    let units = String::from_utf8_lossy(&units[significant..]);
    let sign = if units.is_empty() { "" } else { sign };
    let padded = format!("{units:0>width$}", width = digits + 1);
    let (whole, fraction) = padded.split_at(padded.len() - digits);
    match fraction {
        "" => format!("{sign}{whole}"),
        fraction => format!("{sign}{whole}.{fraction}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn round(text: &str, digits: u32) -> Option<String> {
        Some(match round_decimal(text, digits)? {
            RoundedNumber::Same => text.to_owned(),
            RoundedNumber::Text(text) => text,
        })
    }

    #[test]
    fn decimals_are_rounded_half_away_from_zero() {
        for (text, digits, expected) in [
            ("12.345", 2, "12.35"),
            ("-12.345", 2, "-12.35"),
            ("12.344999999999999999999999999", 2, "12.34"),
            ("12.34", 2, "12.34"),
            ("12.3", 2, "12.3"),
            ("12.340", 2, "12.34"),
            ("9.995", 2, "10.00"),
            ("0.999", 0, "1"),
            ("12.5", 0, "13"),
            ("0.4", 0, "0"),
            ("-0.4", 0, "0"),
            ("0.005", 2, "0.01"),
            ("0.0049", 2, "0.00"),
            ("-0.001", 2, "0.00"),
            ("0.05", 0, "0"),
            ("99999999999999999999.99", 1, "100000000000000000000.0"),
            ("12345678901234567890.123456789", 6, "12345678901234567890.123457"),
            ("100", 0, "100"),
            ("1.23456789e5", 2, "123456.79"),
            ("123456e-3", 1, "123.5"),
            ("1.50e+03", 2, "1.50e+03"),
            ("1E2", 0, "1E2"),
            ("5e-1", 0, "1"),
            ("4.9e-1", 0, "0"),
            ("1e-05", 2, "0.00"),
            ("1e999999999999999999999", 2, "1e999999999999999999999"),
            ("-7.5e-999999999999999999999", 2, "0.00"),
            ("7e-9223372036854775808", 30, "0.000000000000000000000000000000"),
            ("0e5", 2, "0e5"),
        ] {
            assert_eq!(round(text, digits).as_deref(), Some(expected), "{text} {digits}");
        }
    }

    #[test]
    fn an_invalid_number_is_not_rounded() {
        for text in [
            "",
            "NaN",
            "-Infinity",
            "+1.5",
            ".5",
            "1.",
            "01.5",
            "\"1.5\"",
            "null",
            "1,5",
            "1.5 ",
        ] {
            assert_eq!(round_decimal(text, 1), None, "{text}");
        }
    }

    proptest! {
        /// The reference computes in units of 10^-9, which fit into 128 bits.
        #[test]
        fn rounding_agrees_with_integer_arithmetic(units in -1_000_000_000_000_000_000_i64..1_000_000_000_000_000_000, digits in 0_u32..=9) {
            let magnitude = i128::from(units).abs();
            let sign = if units < 0 { "-" } else { "" };
            let text = format!("{sign}{}.{:09}", magnitude / 1_000_000_000, magnitude % 1_000_000_000);
            let step = 10_i128.pow(9 - digits);
            let expected = (magnitude + step / 2) / step;
            let scale = 10_i128.pow(digits);
            let sign = if expected == 0 { "" } else { sign };
            let expected = match digits {
                0 => format!("{sign}{expected}"),
                9 => text.clone(),
                _ => format!("{sign}{}.{:0width$}", expected / scale, expected % scale, width = digits as usize),
            };
            prop_assert_eq!(round(&text, digits), Some(expected));
        }

        #[test]
        fn rounding_twice_changes_nothing(
            text in "-?(0|[1-9][0-9]{0,30})(\\.[0-9]{1,30})?([eE][+-]?[0-9]{1,2})?", digits in 0_u32..=30
        ) {
            let once = round(&text, digits).unwrap();
            prop_assert!(json::is_number(once.as_bytes()), "{}", once);
            prop_assert_eq!(round_decimal(&once, digits), Some(RoundedNumber::Same));
        }
    }
}
