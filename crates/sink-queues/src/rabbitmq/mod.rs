//! Publishes records to RabbitMQ, always with publisher confirms and `mandatory`.
//!
//! Each attempt has a channel to itself. The library cannot tell which confirm a returned message belongs to, and an
//! error closes the whole channel. Both then concern only one batch.

mod connection;
mod preflight;
mod probes;

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use connection::AmqpConnection;
use lapin::options::BasicPublishOptions;
use lapin::types::{AMQPValue, FieldTable, LongString, ShortString};
use lapin::{BasicProperties, Channel, Confirmation, ErrorKind, PublisherConfirm};
pub(crate) use preflight::{check_rabbitmq_sink, non_persistent_warning};
use probes::RejectedTopicProbes;
use tailpost_config::RabbitmqConfig;
use tailpost_core::delivery::{DeliveryError, RecordFault};
use tailpost_core::record::{Header, Record};
use tailpost_core::report::diagnosis;
use tailpost_sink::engine::{AttemptFailure, AttemptVerdicts, DeliveryJob, DeliveryVerdict, TargetClient};
use tailpost_sink::standard_headers::{CloudEventsBinding, headers_for_binding};

use super::message::{event_id, printable_or_hashed_id};
use super::shared_connection::SharedConnection;

/// The most bytes of a name, a routing key or a property in AMQP.
const SHORT: usize = 255;
/// The bytes of a message's header frame beside its headers, at most.
const PROPERTY_BYTES: usize = 1024;

#[derive(Debug)]
pub(crate) struct RabbitmqClient {
    config: RabbitmqConfig,
    name: String,
    /// The exchange for a topic that names none, as `dlq replay --to` may give it.
    exchange: String,
    connection: SharedConnection<AmqpConnection>,
    probes: Mutex<RejectedTopicProbes>,
}

impl TargetClient for RabbitmqClient {
    async fn connect(&self) -> Result<(), DeliveryError> {
        let connect = AmqpConnection::connect(&self.config.servers);
        self.connection
            .reuse_or_connect(AmqpConnection::is_open, connect)
            .await?
            .mark_connection_reusable();
        Ok(())
    }

    async fn attempt(&self, job: &DeliveryJob) -> AttemptVerdicts {
        let connect = AmqpConnection::connect(&self.config.servers);
        let connection = match self.connection.reuse_or_connect(AmqpConnection::is_open, connect).await {
            Ok(connection) => connection,
            Err(error) => return AttemptVerdicts::All(error.into()),
        };
        let verdicts = tokio::select! {
            biased; // nothing is sent into a blocked connection, where it would wait and become a duplicate
            reason = connection.wait_until_blocked() => {
                let why = diagnosis!("{} blocks publishers (`{reason}`), expected free memory and disk", self.name)
                    .with_remedy("let the consumers catch up, or raise the server's limit");
                AttemptVerdicts::All(DeliveryVerdict::retry_later(AttemptFailure::Overloaded, why))
            }
            verdicts = self.publish_job(&connection, job) => AttemptVerdicts::Each(verdicts),
        };
        let is_denied = |verdict: &DeliveryVerdict| matches!(verdict, DeliveryVerdict::Forbidden { .. });
        // A token's rights are those of the login, so only a new connection can have new rights.
        if !matches!(&verdicts, AttemptVerdicts::Each(verdicts) if verdicts.iter().any(is_denied)) {
            connection.mark_connection_reusable();
        }
        verdicts
    }

    fn target_name(&self, _: &DeliveryJob) -> String {
        self.name.clone()
    }
}

impl RabbitmqClient {
    pub(crate) fn new(config: &RabbitmqConfig) -> Self {
        let exchange = Some(&config.exchange).filter(|exchange| exchange.is_constant());
        Self {
            name: format!("RabbitMQ {}", config.servers),
            exchange: exchange.map(ToString::to_string).unwrap_or_default(),
            config: config.clone(),
            connection: SharedConnection::default(),
            probes: Mutex::default(),
        }
    }

    fn lock_topic_probes(&self) -> MutexGuard<'_, RejectedTopicProbes> {
        self.probes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A retry goes in parts that double in size, so a queue that is still full rejects only a few messages.
    async fn publish_job(&self, connection: &AmqpConnection, job: &DeliveryJob) -> Vec<DeliveryVerdict> {
        let all: Vec<&Record> = job.records().collect();
        if !job.is_retry() {
            return self.publish_records_and_await_confirms(connection, &all).await;
        }
        let mut verdicts = vec![None; all.len()];
        let mut size = 1_usize;
        loop {
            let is_next = |at: &usize| verdicts[*at].is_none() && !self.lock_topic_probes().must_delay_retry(all[*at]);
            let (places, part): (Vec<usize>, Vec<&Record>) = (0..all.len())
                .filter(is_next)
                .take(size)
                .map(|at| (at, all[at]))
                .unzip();
            if part.is_empty() {
                break;
            }
            for (at, verdict) in places
                .into_iter()
                .zip(self.publish_records_and_await_confirms(connection, &part).await)
            {
                verdicts[at] = Some(verdict);
            }
            size = size.saturating_mul(2);
        }
        verdicts
            .into_iter()
            .zip(all)
            .map(|(verdict, record)| verdict.unwrap_or_else(|| self.nack_verdict(record)))
            .collect()
    }

    async fn publish_records_and_await_confirms(
        &self,
        connection: &AmqpConnection,
        records: &[&Record],
    ) -> Vec<DeliveryVerdict> {
        let channel = match connection.take_or_open_channel().await {
            Ok(channel) => channel,
            Err(error) => return vec![self.closed_channel_verdict(&error, false); records.len()],
        };
        let mut sent = Vec::with_capacity(records.len());
        for record in records {
            sent.push(match self.check_amqp_limits(record, connection.max_frame_bytes()) {
                Some(verdict) => Err(verdict),
                None => Ok(self.publish(&channel, record).await),
            });
        }
        // The id and routing key of each message that no queue took.
        let mut returned: HashSet<(String, String)> = HashSet::new();
        let mut verdicts = Vec::with_capacity(sent.len());
        for (record, sent) in records.iter().zip(sent) {
            let confirmation = match sent {
                Ok(Ok(confirm)) => confirm.await,
                Ok(Err(error)) => Err(error),
                Err(verdict) => {
                    verdicts.push(verdict);
                    continue;
                }
            };
            verdicts.push(match &confirmation {
                Ok(Confirmation::Ack(_)) => {
                    self.lock_topic_probes().note_confirmed_record(record);
                    DeliveryVerdict::Accepted
                }
                Ok(Confirmation::Nack(_) | Confirmation::NotRequested) => {
                    self.lock_topic_probes().note_rejected_record(record);
                    self.nack_verdict(record)
                }
                Err(error) => self.closed_channel_verdict(error, records.len() > 1),
            });
            if let Some(message) = confirmation.ok().and_then(Confirmation::take_message) {
                let id = message.properties.message_id().as_ref().map(ToString::to_string);
                returned.insert((id.unwrap_or_default(), message.routing_key.to_string()));
            }
        }
        if !channel.status().connected() {
            // A returned message may have gone down with a later confirm, so no confirm of this batch proves anything.
            let failed = verdicts.iter().find(|verdict| **verdict != DeliveryVerdict::Accepted);
            let is_cut = matches!(
                failed,
                Some(DeliveryVerdict::Later {
                    how: AttemptFailure::Cut,
                    ..
                }) | None
            );
            let unproved = if is_cut {
                DeliveryVerdict::connection_broken(&self.name, &"the channel is closed")
            } else {
                DeliveryVerdict::Suspect
            };
            let accepted = verdicts
                .iter_mut()
                .filter(|verdict| **verdict == DeliveryVerdict::Accepted);
            accepted.for_each(|verdict| *verdict = unproved.clone());
            return verdicts;
        }
        connection.return_channel(channel);
        if !returned.is_empty() {
            for (record, verdict) in records.iter().zip(&mut verdicts) {
                if returned.contains(&(message_id(record), self.exchange_and_routing_key(record).1.to_owned())) {
                    *verdict = self.unroutable_verdict(record);
                }
            }
        }
        verdicts
    }

    /// The record's exchange and routing key.
    fn exchange_and_routing_key<'a>(&'a self, record: &'a Record) -> (&'a str, &'a str) {
        record.topic.split_once('/').unwrap_or((&self.exchange, &record.topic))
    }

    /// Refuses a record that AMQP cannot carry. The server would close the whole connection for it.
    fn check_amqp_limits(&self, record: &Record, frame_bytes: usize) -> Option<DeliveryVerdict> {
        let (exchange, routing_key) = self.exchange_and_routing_key(record);
        if exchange.len() > SHORT || routing_key.len() > SHORT {
            let why =
                diagnosis!("the event's exchange or routing key is too long: expected at most {SHORT} bytes each");
            return Some(DeliveryVerdict::refused(RecordFault::UnknownTopic, why));
        }
        // Each header also has a type and two lengths.
        let headers = headers_for_binding(&record.headers, CloudEventsBinding::Rabbitmq);
        let bytes: usize = headers.iter().map(|header| header.byte_len() + 6).sum();
        let limit = frame_bytes.saturating_sub(PROPERTY_BYTES);
        (bytes > limit).then(|| {
            let why = diagnosis!("the record's headers have {bytes} bytes, expected at most {limit}")
                .with_remedy(format!("raise `frame_max` of {}", self.name));
            DeliveryVerdict::refused(RecordFault::TooLarge, why)
        })
    }

    async fn publish(&self, channel: &Channel, record: &Record) -> lapin::Result<PublisherConfirm> {
        let (exchange, routing_key) = self.exchange_and_routing_key(record);
        let options = BasicPublishOptions {
            mandatory: true,
            immediate: false,
        };
        let payload = record.value.as_deref().unwrap_or_default();
        let properties = self.message_properties(record);
        channel
            .basic_publish(exchange.into(), routing_key.into(), options, payload, properties)
            .await
    }

    fn message_properties(&self, record: &Record) -> BasicProperties {
        let mut content_type = self.config.content_type.as_str();
        let mut headers = FieldTable::default();
        let given = headers_for_binding(&record.headers, CloudEventsBinding::Rabbitmq);
        for Header { name, value } in &*given {
            let text = value.as_deref().and_then(|value| std::str::from_utf8(value).ok());
            if let Some(own) = text.filter(|text| text.len() <= SHORT && name.eq_ignore_ascii_case("content-type")) {
                content_type = own;
            // `CC` and `BCC` would send the message to further queues.
            } else if name.len() <= SHORT && !["CC", "BCC"].contains(&&**name) {
                let value = match (text, value) {
                    (Some(text), _) => AMQPValue::LongString(LongString::from(text)),
                    (None, Some(bytes)) => AMQPValue::ByteArray(bytes.to_vec().into()),
                    (None, None) => AMQPValue::Void,
                };
                headers.insert(ShortString::from(&**name), value);
            }
        }
        let properties = BasicProperties::default()
            .with_message_id(message_id(record).into())
            .with_content_type(content_type.into())
            .with_delivery_mode(if self.config.persistent { 2 } else { 1 })
            .with_timestamp(u64::try_from(record.timestamp_ms / 1000).unwrap_or(0))
            .with_headers(headers);
        let event_type = record
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.event_type.as_deref());
        match event_type.filter(|event_type| event_type.len() <= SHORT) {
            Some(event_type) => properties.with_type(event_type.into()),
            None => properties,
        }
    }

    fn unroutable_verdict(&self, record: &Record) -> DeliveryVerdict {
        let (exchange, routing_key) = self.exchange_and_routing_key(record);
        let why = diagnosis!(
            "no queue on {} takes routing key `{routing_key}` of exchange `{exchange}` (NO_ROUTE), expected one",
            self.name
        )
        .with_remedy("create the queue and bind it");
        DeliveryVerdict::retry_later(AttemptFailure::Missing, why)
    }

    fn nack_verdict(&self, record: &Record) -> DeliveryVerdict {
        let (exchange, routing_key) = self.exchange_and_routing_key(record);
        let why = diagnosis!(
            "a queue on {} rejects routing key `{routing_key}` of exchange `{exchange}` (nack). One event is retried \
             for all, and the exchange's other queues get each retry as a duplicate",
            self.name
        )
        .with_remedy("let the queue's consumers catch up, raise its length limit, or start its node");
        DeliveryVerdict::retry_later(AttemptFailure::Busy, why)
    }

    /// The verdict for a message whose channel or connection was closed before its confirm.
    fn closed_channel_verdict(&self, error: &lapin::Error, is_batch: bool) -> DeliveryVerdict {
        let error = match error.kind() {
            ErrorKind::ProtocolError(protocol) if error.is_amqp_soft_error() => protocol,
            // The channel was closed because of an earlier message.
            ErrorKind::InvalidChannelState(..) if is_batch => return DeliveryVerdict::Suspect,
            _ => return DeliveryVerdict::connection_broken(&self.name, error),
        };
        let said = format!("{} answers `{}`", self.name, error.get_message());
        match error.get_id() {
            403 => DeliveryVerdict::forbidden(diagnosis!("{said}, expected a permission").with_remedy(
                "grant the user write access to the exchange, and to the routing key if it has topic permissions",
            )),
            _ if is_batch => DeliveryVerdict::Suspect,
            404 => DeliveryVerdict::retry_later(
                AttemptFailure::Missing,
                diagnosis!("{said}, expected an exchange").with_remedy("create the exchange"),
            ),
            406 if said.contains("message size") => DeliveryVerdict::refused(
                RecordFault::TooLarge,
                diagnosis!("{said}, expected a smaller message").with_remedy("raise `max_message_size` of the server"),
            ),
            _ => DeliveryVerdict::retry_later(
                AttemptFailure::Busy,
                diagnosis!("{said}, expected a confirm").with_remedy("check the server's log"),
            ),
        }
    }
}

fn message_id(record: &Record) -> String {
    match event_id(record) {
        id if id.len() <= SHORT => id.to_owned(),
        id => printable_or_hashed_id(id.as_bytes(), SHORT),
    }
}
