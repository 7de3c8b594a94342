//! Reads from librdkafka's statistics what it tells in no other way.

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;

pub(crate) const INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default, Deserialize)]
pub(crate) struct ProducerStatistics {
    brokers: HashMap<String, BrokerStatistics>,
}

#[derive(Debug, Deserialize)]
struct BrokerStatistics {
    state: String,
    throttle: Delays,
}

/// The delays since the last statistics, in milliseconds.
#[derive(Debug, Deserialize)]
struct Delays {
    max: i64,
}

impl ProducerStatistics {
    pub(crate) fn is_logged_in(&self) -> bool {
        self.brokers.values().any(|broker| broker.state == "UP")
    }

    /// The longest wait that a broker has imposed because of a quota; `None` if there was none.
    pub(crate) fn longest_throttle_time(&self) -> Option<Duration> {
        let longest = self.brokers.values().map(|broker| broker.throttle.max).max()?;
        (longest > 0).then(|| Duration::from_millis(longest.unsigned_abs()))
    }
}
