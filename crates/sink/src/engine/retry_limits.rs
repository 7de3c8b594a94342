//! Retry limits for a request: the sink's `retry` settings, overridden by the event's own settings.

use std::time::Duration;

use tailpost_config::{BackoffConfig, RetryConfig};
use tailpost_core::record::RetryOverrides;
use tokio::time::Instant;

use super::ordering_queues::{DeliveryJob, QueuedRecord};

/// The retry settings for this job. All events of a batch have the same overrides, so the first event decides.
pub(super) fn job_retry_settings(sink: &RetryConfig, job: &DeliveryJob) -> RetryConfig {
    merge_retry_overrides(
        sink,
        job.items.first().map(QueuedRecord::retry_overrides).unwrap_or_default(),
    )
}

/// The moment at which the job's oldest event is given up. `None` if there is no limit.
pub(super) fn retry_deadline(sink: &RetryConfig, job: &DeliveryJob) -> Option<Instant> {
    let limit = sink.give_up_after?;
    Some(job.items.iter().map(|item| item.received).min()? + limit)
}

fn merge_retry_overrides(sink: &RetryConfig, own: RetryOverrides) -> RetryConfig {
    let millis = |millis: u32| Duration::from_millis(millis.into());
    let base_delay = own.base_delay_ms.map_or(sink.delays.base_delay, millis);
    let multiplier = own.multiplier_thousandths.map(|count| f64::from(count) / 1000.0);
    RetryConfig {
        max_attempts: own.max_attempts.or(sink.max_attempts),
        delays: BackoffConfig {
            base_delay,
            // The sink's maximum delay must not shorten a first delay that the event asks for.
            max_delay: own.max_delay_ms.map_or(sink.delays.max_delay.max(base_delay), millis),
            multiplier: multiplier.unwrap_or(sink.delays.multiplier),
            ..sink.delays
        },
        ..*sink
    }
}

#[cfg(test)]
mod tests {
    use tailpost_config::backoff::retry_delay;

    use super::*;

    fn delays_ms(own: RetryOverrides) -> [u128; 4] {
        let mut sink = RetryConfig::default();
        sink.delays.jitter = (1.0, 1.0);
        [1, 2, 3, 4].map(|attempts| retry_delay(&merge_retry_overrides(&sink, own).delays, attempts).as_millis())
    }

    #[test]
    fn each_retry_setting_of_an_event_overrides_the_sink_setting() {
        let none = RetryOverrides::default();
        assert_eq!(
            merge_retry_overrides(&RetryConfig::default(), none),
            RetryConfig::default()
        );
        let all = RetryOverrides {
            max_attempts: Some(9),
            base_delay_ms: Some(500),
            max_delay_ms: Some(5000),
            multiplier_thousandths: Some(3000),
        };
        assert_eq!(
            merge_retry_overrides(&RetryConfig::default(), all).max_attempts,
            Some(9)
        );
        assert_eq!(delays_ms(all), [500, 1500, 4500, 5000]);
        let slow = RetryOverrides {
            base_delay_ms: Some(90_000),
            ..none
        };
        assert_eq!(delays_ms(slow), [90_000; 4]);
    }
}
