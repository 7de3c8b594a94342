//! Parses the time that an application gives an event.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeUnit {
    Seconds,
    Millis,
    Micros,
    Nanos,
}

impl TimeUnit {
    /// Each unit with its name in a pipeline file.
    pub const NAMED: [(&str, Self); 4] = [
        ("s", Self::Seconds),
        ("ms", Self::Millis),
        ("us", Self::Micros),
        ("ns", Self::Nanos),
    ];

    /// Each unit with the counts since 1970 that are assumed to have it, if the pipeline file names no unit.
    pub const GUESSED: [(Self, Range<i64>); 4] = [
        (Self::Seconds, 100_000_000..100_000_000_000),
        (Self::Millis, 100_000_000_000..100_000_000_000_000),
        (Self::Micros, 100_000_000_000_000..100_000_000_000_000_000),
        (Self::Nanos, 100_000_000_000_000_000..i64::MAX),
    ];

    /// The length of this unit in nanoseconds.
    pub fn nanos(self) -> i128 {
        match self {
            Self::Seconds => 1_000_000_000,
            Self::Millis => 1_000_000,
            Self::Micros => 1_000,
            Self::Nanos => 1,
        }
    }
}

/// How the application writes its times.
#[derive(Debug, Clone, Default)]
pub struct TimeFormat {
    /// The unit of a count since 1970; `None` if the count's size must tell it.
    pub unit: Option<TimeUnit>,
    /// The zone of a time without an offset; `None` for UTC.
    pub zone: Option<TimeZone>,
}

impl TimeFormat {
    /// The format of a column whose type says that its times are in UTC. No setting applies to such a column.
    pub const UTC: Self = Self { unit: None, zone: None };

    /// Parses a date and time, or a count of time units since 1970, as milliseconds. Finer precision is cut off.
    ///
    /// Without a unit, the unit is chosen so that the time falls between 1973 and 5138. A count that is too small for this
    /// range is refused, because it could be a year.
    pub fn parse_epoch_millis(&self, text: &str) -> Option<i64> {
        i64::try_from(self.parse_epoch_nanos(text)?.div_euclid(1_000_000)).ok()
    }

    /// Like [`Self::parse_epoch_millis`], in microseconds.
    pub fn parse_epoch_micros(&self, text: &[u8]) -> Option<i64> {
        i64::try_from(self.parse_epoch_nanos(str::from_utf8(text).ok()?)?.div_euclid(1_000)).ok()
    }

    pub fn parse_epoch_nanos(&self, text: &str) -> Option<i128> {
        if let Some((whole, billionths)) = parse_whole_and_billionths(text) {
            let nanos = self.unit.or_else(|| guess_time_unit(whole))?.nanos();
            return Some(i128::from(whole) * nanos + i128::from(billionths) * nanos / 1_000_000_000);
        }
        let without_offset = |_| self.zone_or_utc().to_timestamp(text.parse::<DateTime>()?);
        Some(text.parse::<Timestamp>().or_else(without_offset).ok()?.as_nanosecond())
    }

    pub fn zone_or_utc(&self) -> TimeZone {
        self.zone.clone().unwrap_or(TimeZone::UTC)
    }
}

/// Finds the earliest time in one column. The texts of a column sort as their times do, so few must be parsed.
#[derive(Debug)]
pub struct EarliestTime {
    form: TimeFormat,
    text: Vec<u8>,
    micros: Option<i64>,
}

impl EarliestTime {
    pub fn new(form: TimeFormat) -> Self {
        Self {
            form,
            text: Vec::new(),
            micros: None,
        }
    }

    pub fn update_if_earlier(&mut self, text: &[u8]) {
        if (self.micros.is_none() || *text < *self.text)
            && let Some(micros) = self.form.parse_epoch_micros(text)
        {
            text.clone_into(&mut self.text);
            self.micros = Some(micros.min(self.micros.unwrap_or(micros)));
        }
    }

    pub fn epoch_micros(&self) -> Option<i64> {
        self.micros
    }

    pub fn reset(&mut self) {
        self.micros = None;
    }
}

/// The largest exponent that is accepted. No valid timestamp has this many digits in any unit.
const MAX_PLACES: usize = 40;

/// The number of digits after the decimal point that are used.
const BILLIONTHS: usize = 9;

/// Parses a decimal number with an optional exponent. Returns its whole part and its fraction in billionths, both with
/// the number's sign.
fn parse_whole_and_billionths(text: &str) -> Option<(i64, i64)> {
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.parse::<isize>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_negative = whole.starts_with('-');
    let whole = whole.strip_prefix('-').unwrap_or(whole);
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) || exponent.unsigned_abs() > MAX_PLACES {
        return None;
    }
    // Pad the digits with zeros, because the exponent can move the decimal point past the last digit.
    let mut digits = whole.bytes().chain(fraction.bytes()).chain(std::iter::repeat(b'0'));
    let point = isize::try_from(whole.len()).ok()?.checked_add(exponent)?;
    // If the exponent moves the decimal point before the first digit, the fraction begins with zeros.
    let zeros = usize::try_from(-point).unwrap_or(0).min(BILLIONTHS);
    let point = usize::try_from(point).unwrap_or(0);
    let whole = digits_to_number(digits.by_ref().take(point))?;
    let billionths = digits_to_number(std::iter::repeat_n(b'0', zeros).chain(digits).take(BILLIONTHS))?;
    Some(if is_negative {
        (-whole, -billionths)
    } else {
        (whole, billionths)
    })
}

/// Converts decimal digits to a number; `None` on overflow.
fn digits_to_number(mut digits: impl Iterator<Item = u8>) -> Option<i64> {
    digits.try_fold(0_i64, |number, digit| {
        number.checked_mul(10)?.checked_add(i64::from(digit - b'0'))
    })
}

/// Guesses the unit of a timestamp from its size; `None` if the number is too small.
fn guess_time_unit(count: i64) -> Option<TimeUnit> {
    let mut units = TimeUnit::GUESSED.into_iter();
    let found = units.rfind(|(_, counts)| counts.start <= count.saturating_abs());
    found.map(|(unit, _)| unit)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn millis(text: &str, unit: Option<TimeUnit>) -> Option<i64> {
        TimeFormat { unit, zone: None }.parse_epoch_millis(text)
    }

    #[test]
    fn the_zone_applies_only_to_a_time_without_an_offset() {
        let zone = TimeZone::get("Asia/Shanghai").ok();
        let form = TimeFormat { unit: None, zone };
        assert_eq!(form.parse_epoch_millis("1970-01-01 08:00:01"), Some(1_000));
        assert_eq!(form.parse_epoch_millis("1970-01-01 00:00:01+00"), Some(1_000));
    }

    #[test]
    fn dates_and_times_in_database_output_formats_are_parsed() {
        for (text, millis) in [
            ("2020-01-02 03:04:05.678901", 1_577_934_245_678),
            ("2020-01-02 03:04:05.678901+00", 1_577_934_245_678),
            ("2020-01-02 05:34:05.678901+02:30", 1_577_934_245_678),
            ("2020-01-01 22:04:05-05", 1_577_934_245_000),
            ("2020-01-02T03:04:05.678901Z", 1_577_934_245_678),
            ("2020-01-02 03:04:05", 1_577_934_245_000),
            ("2020-01-02", 1_577_923_200_000),
            ("1969-12-31 23:59:59.9999", -1),
        ] {
            assert_eq!(self::millis(text, None), Some(millis), "{text}");
        }
    }

    #[test]
    fn an_epoch_number_uses_the_given_unit_or_infers_the_unit_from_its_size() {
        for count in [
            "1577934245",
            "1577934245000",
            "1577934245000000",
            "1577934245000000000",
            "1577934245.000000001",
        ] {
            assert_eq!(millis(count, None), Some(1_577_934_245_000), "{count}");
        }
        assert_eq!(millis("1577934245.678901", None), Some(1_577_934_245_678));
        assert_eq!(millis("1000", Some(TimeUnit::Millis)), Some(1_000));
        assert_eq!(millis("1000", Some(TimeUnit::Micros)), Some(1));
        assert_eq!(millis("-1.5", Some(TimeUnit::Seconds)), Some(-1_500));
        assert_eq!(millis("-0.5", Some(TimeUnit::Millis)), Some(-1), "cut towards the past");
    }

    #[test]
    fn an_epoch_number_with_an_exponent_is_parsed_exactly() {
        for (text, millis) in [
            ("1.767322000123e+15", 1_767_322_000_123),
            ("1.767322000123e15", 1_767_322_000_123),
            ("1767322000123E0", 1_767_322_000_123),
            ("17673220001239e-1", 1_767_322_000_123),
            ("1.7673220001239e+9", 1_767_322_000_123),
            ("0.0000001767322e+16", 1_767_322_000_000),
        ] {
            assert_eq!(self::millis(text, None), Some(millis), "{text}");
        }
        assert_eq!(millis("-1e0", Some(TimeUnit::Seconds)), Some(-1_000));
        assert_eq!(millis("1e-40", Some(TimeUnit::Seconds)), Some(0));
        assert_eq!(millis("0e40", Some(TimeUnit::Seconds)), Some(0));
        assert_eq!(millis("123.4e-5", Some(TimeUnit::Seconds)), Some(1));
        assert_eq!(
            millis("0000000000000000000000012.5", Some(TimeUnit::Seconds)),
            Some(12_500)
        );
    }

    #[test]
    fn a_small_epoch_number_needs_an_explicit_unit() {
        for text in ["0", "2026", "-1", "99999999.9", "2.026e3"] {
            assert_eq!(millis(text, None), None, "{text}");
        }
        assert_eq!(millis("2026", Some(TimeUnit::Seconds)), Some(2_026_000));
        assert_eq!(millis("100000000", None), Some(100_000_000_000));
    }

    #[test]
    fn an_invalid_time_is_not_parsed() {
        for text in [
            "",
            "-",
            ".",
            "1.",
            ".5",
            "1e",
            "e3",
            "1e+-3",
            "1e1.5",
            "1e41",
            "1e-41",
            "1.e3",
            "+1",
            "now",
            "infinity",
            "-infinity",
            "0000-00-00 00:00:00",
            "2020-13-01",
            "03:04:05",
            "2020-01-02 BC",
            "99999999999999999999",
        ] {
            assert_eq!(millis(text, None), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in any::<String>()) {
            let _ = millis(&text, None);
        }

        #[test]
        fn an_epoch_time_parses_to_the_same_millis_in_every_unit(seconds in 100_i64..99_999_999_999) {
            for unit in [TimeUnit::Seconds, TimeUnit::Millis, TimeUnit::Micros, TimeUnit::Nanos] {
                let per_second = match unit {
                    TimeUnit::Seconds => 1,
                    TimeUnit::Millis => 1_000,
                    TimeUnit::Micros => 1_000_000,
                    TimeUnit::Nanos => 1_000_000_000,
                };
                let Some(count) = i64::checked_mul(seconds, per_second) else { continue };
                prop_assert_eq!(millis(&count.to_string(), Some(unit)), Some(seconds * 1_000));
            }
        }
    }
}
