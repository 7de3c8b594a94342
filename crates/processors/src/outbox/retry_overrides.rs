//! Reads an event's own retry settings from its fields.

use std::ops::RangeInclusive;

use tailpost_config::pipeline::RetryColumns;
use tailpost_core::record::RetryOverrides;

use super::RecordMapping;
use crate::error::EventProblem;
use crate::field::{EventFields, FieldRegistry, FieldSlot};

/// The bounds of an event's own retry settings. They match those of the sink's `retry`, except that an event's base
/// delay may be as long as a day.
const ATTEMPTS: RangeInclusive<u32> = 1..=1_000_000;
const DELAY_MS: RangeInclusive<u32> = 1..=86_400_000;
const MULTIPLIER: RangeInclusive<f64> = 1.0..=100.0;

/// The fields that hold an event's retry settings, in the order of [`RetryColumns::KEYS`].
#[derive(Debug)]
pub(super) struct RetryFieldSlots([Option<FieldSlot>; 4]);

impl RetryFieldSlots {
    pub(super) fn new(columns: &RetryColumns, names: &mut FieldRegistry) -> Self {
        Self(
            columns
                .names()
                .map(|name| name.map(|name| names.register_name_or_dotted_path(name))),
        )
    }
}

impl RecordMapping {
    /// Reads the event's retry settings. If a field is missing or null, the sink's setting applies.
    pub(super) fn read_retry_overrides(&self, fields: &EventFields<'_>) -> Result<RetryOverrides, EventProblem> {
        const DELAY: &str = "a whole number of milliseconds from 1 to 86400000";
        let read = |slot: Option<FieldSlot>, parse: &dyn Fn(&str) -> Option<u32>, expected| match slot {
            Some(slot) => self.parse_field(fields, slot, parse, |field| EventProblem::NoRetrySetting {
                field,
                expected,
            }),
            None => Ok(None),
        };
        let [attempts, base, max, multiplier] = self.columns.retry.0;
        Ok(RetryOverrides {
            max_attempts: read(
                attempts,
                &|text| parse_integer_in_range(text, &ATTEMPTS),
                "a whole number from 1 to 1000000",
            )?,
            base_delay_ms: read(base, &|text| parse_integer_in_range(text, &DELAY_MS), DELAY)?,
            max_delay_ms: read(max, &|text| parse_integer_in_range(text, &DELAY_MS), DELAY)?,
            multiplier_thousandths: read(multiplier, &parse_multiplier_thousandths, "a number from 1 to 100")?,
        })
    }
}

fn parse_integer_in_range(text: &str, bounds: &RangeInclusive<u32>) -> Option<u32> {
    text.parse().ok().filter(|number| bounds.contains(number))
}

fn parse_multiplier_thousandths(text: &str) -> Option<u32> {
    let number: f64 = text.parse().ok().filter(|number| MULTIPLIER.contains(number))?;
    // The bounds keep the product within a u32.
    Some((number * 1000.0).round() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_settings_accept_only_numbers_within_their_bounds() {
        assert_eq!(
            ["1", "1000000"].map(|text| parse_integer_in_range(text, &ATTEMPTS)),
            [Some(1), Some(1_000_000)]
        );
        assert_eq!(
            ["2", "1.50", "1e2"].map(parse_multiplier_thousandths),
            [Some(2000), Some(1500), Some(100_000)]
        );
        for text in ["0", "-1", "", "NaN", "inf", "1000001", "many"] {
            assert_eq!(
                (
                    parse_integer_in_range(text, &ATTEMPTS),
                    parse_multiplier_thousandths(text)
                ),
                (None, None),
                "{text}"
            );
        }
    }
}
