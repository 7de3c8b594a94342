//! Keeps a record's timestamp within the range that its topic accepts and retains.
//!
//! Kafka deletes records by their timestamp, not by their arrival, and refuses timestamps that are too far from its own
//! clock. A record outside that range gets the time of sending, and a header keeps the original time.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tailpost_clients::kafka::settings::KafkaSettings;
use tailpost_core::record::{Header, Record};
use tailpost_core::report::{diagnosis, log_failure};

use super::assumptions::ASSUMED_MAX_AGE_MS;

/// Holds the original timestamp, in milliseconds since 1970.
const HEADER: &str = "tailpost-timestamp";
/// Kafka's default, for a topic whose settings may not be read.
const DEFAULT_AHEAD_MS: i64 = 3_600_000;
/// Allowance for a broker whose clock is behind ours.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The timestamps that one topic takes unchanged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimestampRange {
    max_age_ms: i64,
    max_ahead_ms: i64,
    is_assumed: bool,
    warned_of_old: bool,
    warned_of_future: bool,
}

impl TimestampRange {
    /// `tolerance_ms` replaces each limit for timestamps that `settings` lacks.
    pub(crate) fn new(settings: &KafkaSettings, tolerance_ms: Option<i64>) -> Self {
        // A negative value means no limit.
        let limit = |name| {
            settings
                .numeric_value::<i64>(name)
                .map(|ms| if ms < 0 { i64::MAX } else { ms })
        };
        // Brokers before 3.6 have one limit for both directions.
        let either = limit("message.timestamp.difference.max.ms");
        let lower = |name| limit(name).into_iter().chain(either).min();
        let retention = match settings.has_cleanup_policy("delete") {
            Some(false) => Some(i64::MAX),
            Some(true) | None => limit("retention.ms"),
        };
        let retained = retention.map_or(ASSUMED_MAX_AGE_MS, |ms| ms / 2);
        let before = lower("message.timestamp.before.max.ms")
            .map(|ms| ms / 2)
            .or(tolerance_ms)
            .unwrap_or(i64::MAX);
        let ahead = lower("message.timestamp.after.max.ms")
            .or(tolerance_ms)
            .unwrap_or(DEFAULT_AHEAD_MS);
        let (max_age_ms, max_ahead_ms) = match settings.text_value("message.timestamp.type") {
            // The broker replaces every timestamp itself.
            Some("LogAppendTime") => (i64::MAX, i64::MAX),
            _ => (retained.min(before), ahead - CLOCK_SKEW_MS.min(ahead / 2)),
        };
        Self {
            max_age_ms,
            max_ahead_ms,
            is_assumed: retention.is_none(),
            warned_of_old: false,
            warned_of_future: false,
        }
    }

    /// Keeps a new look-up of the topic from repeating the warnings.
    pub(super) fn copy_warned_flags_from(&mut self, earlier: &Self) {
        (self.warned_of_old, self.warned_of_future) = (earlier.warned_of_old, earlier.warned_of_future);
    }

    /// Gives the record the time of sending if its own is out of range. `field` names the origin of timestamps for the log.
    pub(crate) fn replace_if_out_of_range(&mut self, record: &mut Record, now_ms: i64, field: &str) {
        let age_ms = now_ms.saturating_sub(record.timestamp_ms);
        let (warned, reason) = if age_ms > self.max_age_ms && self.is_assumed {
            (
                &mut self.warned_of_old,
                diagnosis!("the topic's settings cannot be read, so Kafka might delete or refuse an old record")
                    .with_remedy("to keep older timestamps, grant the ACL DescribeConfigs on the topic"),
            )
        } else if age_ms > self.max_age_ms {
            (
                &mut self.warned_of_old,
                "the timestamp is older than half of the topic's retention.ms or message.timestamp.before.max.ms, so \
                 Kafka would soon delete or refuse the record"
                    .into(),
            )
        } else if age_ms < -self.max_ahead_ms {
            (
                &mut self.warned_of_future,
                diagnosis!(
                    "the timestamp is further in the future than the topic's message.timestamp.after.max.ms allows"
                )
                .with_remedy("check the clocks, and note that a time without a zone is read as UTC"),
            )
        } else {
            return;
        };
        if !std::mem::replace(warned, true) {
            log_failure!(
                warn,
                reason = reason,
                topic = &*record.topic,
                field,
                "a record's timestamp was replaced by the time of sending; the header `{HEADER}` has the original"
            );
        }
        // A replayed dead letter may have the header already, with the true original.
        if !record.headers.iter().any(|header| &*header.name == HEADER) {
            record.headers.push(Header {
                name: Arc::from(HEADER),
                value: Some(Bytes::from(record.timestamp_ms.to_string())),
            });
        }
        record.timestamp_ms = now_ms;
    }
}

pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const DAY: i64 = 24 * 3_600_000;

    fn record(age_ms: i64) -> Record {
        Record {
            topic: "t".into(),
            partition: None,
            key: None,
            value: None,
            headers: [].into(),
            timestamp_ms: NOW - age_ms,
            metadata: None,
            encoded_from: None,
        }
    }

    fn range(settings: &[(&str, &str)]) -> TimestampRange {
        let settings = settings
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()));
        TimestampRange::new(&KafkaSettings(settings.collect()), None)
    }

    #[test]
    fn topic_settings_decide_which_record_timestamps_are_replaced() {
        for (settings, age_ms, stays) in [
            (&[][..], 600_000, true),
            (&[], 600_001, false),
            (&[("retention.ms", "604800000")], 3 * DAY, true),
            (&[], -DAY, false),
            (&[("retention.ms", "20000")], 10_000, true),
            (&[("retention.ms", "20000")], 10_001, false),
            (&[("retention.ms", "-1")], 9000 * DAY, true),
            (&[("cleanup.policy", "compact")], 9000 * DAY, true),
            (&[("cleanup.policy", "compact,delete")], 4 * DAY, false),
            (&[("message.timestamp.type", "LogAppendTime")], -DAY, true),
            (&[("message.timestamp.before.max.ms", "1000")], 600, false),
            (&[("message.timestamp.difference.max.ms", "1000")], -600, false),
            (&[("message.timestamp.after.max.ms", "9223372036854775807")], -DAY, true),
        ] {
            let mut sent = record(age_ms);
            range(settings).replace_if_out_of_range(&mut sent, NOW, "");
            assert_eq!(sent == record(age_ms), stays, "{settings:?} {age_ms}");
        }
    }

    #[test]
    fn a_learned_tolerance_applies_only_to_a_topic_with_unknown_limits() {
        let known = [("retention.ms", "-1"), ("message.timestamp.difference.max.ms", "-1")];
        let known = KafkaSettings(known.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        for (settings, stays) in [(KafkaSettings::default(), false), (known, true)] {
            for age_ms in [-31_000, 31_000] {
                let mut sent = record(age_ms);
                TimestampRange::new(&settings, Some(30_000)).replace_if_out_of_range(&mut sent, NOW, "");
                assert_eq!(sent == record(age_ms), stays, "{settings:?} {age_ms}");
            }
        }
    }

    #[test]
    fn a_timestamp_replaced_twice_keeps_the_original_time_in_one_header() {
        let mut sent = record(5 * DAY);
        range(&[]).replace_if_out_of_range(&mut sent, NOW, "");
        range(&[]).replace_if_out_of_range(&mut sent, NOW + 5 * DAY, "");
        assert_eq!(sent.timestamp_ms, NOW + 5 * DAY);
        let values: Vec<_> = sent.headers.into_iter().filter_map(|header| header.value).collect();
        assert_eq!(values, [(NOW - 5 * DAY).to_string()]);
    }
}
