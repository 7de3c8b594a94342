//! The settings of `spec.delivery` and `spec.restart`.

use std::time::Duration;

use crate::key::{
    BuildSettings, ConfigValueParser, DAY, HOUR, MILLISECOND, SECOND, Section, byte_size, duration, integer, keys,
    list, number,
};
use crate::syntax::quantity::format_duration;

keys! {
    /// Limits and timeouts for delivering events from the source to the sink.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct DeliveryConfig from DeliveryKeys {
        /// The most events that wait for an acknowledgement. With `exactly_once`, ten times as many can wait for their
        /// commit.
        max_in_flight_events: usize = integer(1..=10_000_000).with_default(20_000),
        /// The most bytes that wait for an acknowledgement; a larger event is sent alone.
        max_in_flight_bytes: u64 = byte_size(64 << 10..=1 << 40).with_default("8MiB"),
        /// How long a shutdown or a halt waits for acknowledgements.
        drain_timeout: Duration = duration(Duration::ZERO..=DAY).with_default("30s"),
        /// How long the connection to the database stays open while the sink is stuck.
        stall_timeout: Duration = duration(SECOND..=DAY).with_default("1m"),
        /// After this time without progress, the pipeline is not ready, and a silent stream reconnects.
        progress_timeout: Duration = duration(5 * SECOND..=DAY).with_default("1m"),
        /// How long a Kafka transaction of `exactly_once` collects records under load (up to 1 s with a backlog). It
        /// must be at most half of `transaction.timeout.ms`.
        transaction_interval: Duration = duration(MILLISECOND..=60 * SECOND).with_default("100ms"),
    }
}

keys! {
    /// The backoff between restarts of a source or sink after a recoverable failure (`spec.restart`).
    ///
    /// The n-th delay in a row is `base_delay * multiplier^(n-1)`, capped at `max_delay`, times a random factor from
    /// `jitter`.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct BackoffConfig from BackoffKeys(base_delay: &str, max_delay: &str, factors: [f64; 2]) {
        /// The first wait, at most `max_delay`.
        base_delay: Duration = duration(MILLISECOND..=HOUR).with_default(base_delay),
        /// The longest wait, before `jitter`.
        max_delay: Duration = duration(MILLISECOND..=DAY).with_default(max_delay),
        /// The factor by which the waits grow.
        multiplier: f64 = number(1.0..=100.0).with_default(2.0),
        /// The range of a random factor for each wait, above 0 and at most 10.
        jitter: (f64, f64) = jitter_parser().with_default(factors),
    }
}

pub(super) fn delivery_section() -> Section<DeliveryConfig> {
    DeliveryKeys::section()
        .with_cross_key_check(|reader, _, keys| {
            reader.facts.transaction_interval = keys.transaction_interval.location().cloned();
        })
        .map_to_settings()
}

pub(super) fn restart_section() -> Section<BackoffConfig> {
    backoff_section("200ms", "30s", [0.5, 1.0])
}

/// The keys of an exponential backoff, with these defaults.
pub(super) fn backoff_section(base_delay: &str, max_delay: &str, jitter: [f64; 2]) -> Section<BackoffConfig> {
    BackoffKeys::section(base_delay, max_delay, jitter).and_then(|reader, _, keys| {
        let at = keys.base_delay.location().or(keys.max_delay.location()).cloned();
        let backoff = keys.build()?;
        if let Some(at) = at.filter(|_| backoff.base_delay > backoff.max_delay) {
            let (base, max) = (format_duration(backoff.base_delay), format_duration(backoff.max_delay));
            let message = format!("expected a `base_delay` of at most `max_delay`, found {base} and {max}");
            return Err(reader.refuse_value(&at, message));
        }
        Ok(backoff)
    })
}

fn jitter_parser() -> ConfigValueParser<(f64, f64)> {
    let factors = list("two numbers", number(f64::MIN_POSITIVE..=10.0)).with_documented_length(2..=2);
    factors.and_then(|reader, field, factors| match factors[..] {
        [min, largest] if min <= largest => Ok((min, largest)),
        _ => {
            let found = factors.iter().map(f64::to_string).collect::<Vec<_>>().join(", ");
            let expected = "two factors, the smaller one first, such as [0.5, 1.0]";
            Err(reader.report_unexpected_value(field, expected, format!("[{found}]")))
        }
    })
}

impl Default for DeliveryConfig {
    fn default() -> Self {
        delivery_section().into_default_settings()
    }
}

impl Default for BackoffConfig {
    fn default() -> Self {
        restart_section().into_default_settings()
    }
}
