//! Runs a drain with a time cap, and verifies and times the records that arrived.

use std::thread::sleep;
use std::time::Duration;

use rdkafka::message::Message;

use super::topic_set::TopicSet;
use crate::account::{Account, EventNumberReader};
use crate::error::BenchError;
use crate::event::Expected;
use crate::pipeline::{Pipeline, Tailpost};
use crate::process::Usage;

/// Records can become visible after their producer's exit, because the broker writes transaction markers later.
const SETTLING: Duration = Duration::from_millis(500);

/// Runs tailpost, then `verify`. Prints the end of tailpost's log if the verification fails.
pub fn verified(
    tailpost: &Tailpost,
    pipelines: &[Pipeline],
    cap: Duration,
    verify: impl FnOnce(Usage) -> Result<Usage, BenchError>,
) -> Result<Usage, BenchError> {
    let usage = verify(tailpost.drain_capped(pipelines, cap)?).inspect_err(|_| {
        let log = tailpost.log(pipelines);
        let lines: Vec<&str> = log.lines().collect();
        eprintln!("{}", lines[lines.len().saturating_sub(40)..].join("\n"));
    })?;
    tailpost.clear(pipelines)?;
    Ok(usage)
}

/// Closes a run's account, and adds its counts to the run's figures.
pub fn counted(usage: Usage, account: &Account<'_>) -> Result<Usage, BenchError> {
    if usage.capped {
        account.close_stopped()?;
    } else {
        account.close()?;
    }
    Ok(Usage {
        capped: !account.is_complete(),
        events: Some(account.seen),
        repeats: Some(account.repeats).filter(|count| *count > 0),
        ..usage
    })
}

/// The records of one run in Kafka. Times are the broker's, in milliseconds since 1970.
pub struct Arrivals<'a> {
    topics: &'a TopicSet<'a>,
    dead_letters: Option<&'a TopicSet<'a>>,
    account: Account<'a>,
    /// The time of each topic's first record; `i64::MAX` if it has none.
    first_ms: Vec<i64>,
    last_ms: i64,
}

impl<'a> Arrivals<'a> {
    pub fn new(topics: &'a TopicSet<'a>, expected: &'a Expected) -> Self {
        Self {
            topics,
            dead_letters: None,
            account: Account::new(&topics.names()[0], expected),
            first_ms: vec![i64::MAX; topics.names().len()],
            last_ms: 0,
        }
    }

    pub fn with_bad_events(self, dead_letters: &'a TopicSet<'a>) -> Self {
        Self {
            dead_letters: Some(dead_letters),
            account: self.account.with_bad_events(),
            ..self
        }
    }

    pub fn with_number_reader(self, reader: EventNumberReader<'a>) -> Self {
        Self {
            account: self.account.with_number_reader(reader),
            ..self
        }
    }

    /// Verifies the records. The time of a complete run ends at its last record, and that of a capped run at its exit.
    pub fn verify(mut self, usage: Usage) -> Result<Usage, BenchError> {
        self.read()?;
        if !self.account.is_complete() {
            sleep(SETTLING);
            self.read()?;
        }
        let usage = counted(usage, &self.account)?;
        let usage = if usage.capped { usage } else { usage.until(self.last_ms) };
        let seconds = |ms: &i64| usage.until(*ms).seconds.min(usage.seconds);
        Ok(Usage {
            first_record_seconds: self.first_ms.iter().min().map(seconds),
            all_topics_seconds: self.first_ms.iter().max().map(seconds),
            ..usage
        })
    }

    fn read(&mut self) -> Result<(), BenchError> {
        self.topics.read_new(|topic, record| {
            let ms = record.timestamp().to_millis().unwrap_or_default();
            self.first_ms[topic] = self.first_ms[topic].min(ms);
            self.last_ms = self.last_ms.max(ms);
            self.account
                .take(record.key().unwrap_or_default(), record.payload().unwrap_or_default())
        })?;
        let Some(dead_letters) = self.dead_letters else {
            return Ok(());
        };
        dead_letters.read_new(|_, record| {
            self.last_ms = self.last_ms.max(record.timestamp().to_millis().unwrap_or_default());
            self.account.take_dead_letter(record.payload().unwrap_or_default())
        })
    }
}
