//! Publishes to core NATS. A record is accepted when the server has handled it without an error.

use std::sync::{Mutex, PoisonError};

use tailpost_clients::nats::{CoreNatsPublisher, parse_permission_error};
use tailpost_config::NatsConfig;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::record::Record;
use tailpost_sink::engine::{AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient};

use super::header_order::with_server_headers_first;
use super::{build_headers, refuse_invalid_subject, too_large_verdict};

#[derive(Debug)]
pub(crate) struct CoreNatsClient {
    config: NatsConfig,
    name: String,
    idle: Mutex<Vec<CoreNatsPublisher>>,
}

impl TargetClient for CoreNatsClient {
    async fn connect(&self) -> Result<(), DeliveryError> {
        self.return_publisher(self.take_or_connect_publisher().await?);
        Ok(())
    }

    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        let mut publisher = match self.take_or_connect_publisher().await {
            Ok(publisher) => publisher,
            Err(error) => return AttemptVerdicts::All(error.into()),
        };
        let is_run = job.has_duplicate_keys();
        let mut verdicts = Vec::<DeliveryVerdict>::new();
        for record in job.records() {
            verdicts.push(match verdicts.last() {
                Some(previous) if is_run && !previous.is_delivered() => DeliveryVerdict::Postponed { alone: false },
                _ => self.buffer_record_in_publisher(&mut publisher, record),
            });
        }
        let mut violations = match publisher.flush_messages(&self.config).await {
            Ok(violations) => violations,
            Err(error) => return AttemptVerdicts::All(DeliveryVerdict::connection_broken(&self.name, &error)),
        };
        if violations.is_empty() {
            self.return_publisher(publisher);
        }
        violations.sort_unstable();
        for same in violations.chunk_by(|one, other| one == other) {
            let error = &same[0];
            let is_named = |record: &Record| error.ends_with(&format!(" \"{}\"", record.topic));
            // The server may map or escape a subject. If the counts differ, no record is known to have passed.
            let sent = job
                .records()
                .zip(&verdicts)
                .filter(|(_, verdict)| **verdict == DeliveryVerdict::Accepted);
            let is_explained = sent.filter(|(record, _)| is_named(record)).count() == same.len();
            let why =
                parse_permission_error(&self.name, error).map_or_else(|| error.clone().into(), |error| error.text);
            for (record, verdict) in job.records().zip(&mut verdicts) {
                if *verdict == DeliveryVerdict::Accepted && (!is_explained || is_named(record)) {
                    *verdict = DeliveryVerdict::forbidden(why.clone());
                }
            }
        }
        AttemptVerdicts::Each(verdicts)
    }

    /// One connection keeps the order. A run has one subject, because the user may lack the permission for another.
    fn max_ordered_batch_len(&self, records: &mut dyn Iterator<Item = &Record>) -> usize {
        let Some(first) = records.next() else { return 0 };
        1 + records.take_while(|record| record.topic == first.topic).count()
    }

    fn target_name(&self, _: &DeliveryJob) -> String {
        self.name.clone()
    }
}

impl CoreNatsClient {
    pub(crate) fn new(config: &NatsConfig) -> Self {
        Self {
            name: format!("NATS {}", config.servers),
            config: config.clone(),
            idle: Mutex::default(),
        }
    }

    fn buffer_record_in_publisher(&self, publisher: &mut CoreNatsPublisher, record: &Record) -> DeliveryVerdict {
        if let Some(verdict) = refuse_invalid_subject(&record.topic) {
            return verdict;
        }
        if publisher.buffer_message_if_fits(
            &record.topic,
            &with_server_headers_first(build_headers(&self.config, record)),
            record.value.as_deref().unwrap_or_default(),
        ) {
            DeliveryVerdict::Accepted
        } else {
            too_large_verdict(&self.name, record, publisher.max_payload())
        }
    }

    async fn take_or_connect_publisher(&self) -> Result<CoreNatsPublisher, DeliveryError> {
        let idle = {
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            idle.retain_mut(CoreNatsPublisher::is_open);
            idle.pop()
        };
        match idle {
            Some(publisher) => Ok(publisher),
            None => CoreNatsPublisher::connect(&self.config).await,
        }
    }

    fn return_publisher(&self, publisher: CoreNatsPublisher) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(publisher);
    }
}
