//! A test's own RabbitMQ server.

use futures_util::StreamExt;
use lapin::options::{BasicConsumeOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, Connection, ConnectionProperties, ExchangeKind};

use super::{Queue, record, wait_for};
use crate::support::kafka::Record;
use crate::support::server::OwnServer;

pub struct Rabbitmq(OwnServer);

impl Rabbitmq {
    /// Starts a server that takes messages of up to 1 MiB.
    pub fn start() -> Self {
        Self(OwnServer::start("rabbitmq", &[("OPTS", "max_message_size = 1048576")]))
    }

    pub fn url(&self) -> String {
        format!("amqp://rabbit:rabbit-pw@{}", self.0.variable("TAILPOST_TEST_RABBITMQ"))
    }

    async fn channel(&self) -> Channel {
        let connection = Connection::connect(&self.url(), ConnectionProperties::default()).await;
        connection.unwrap().create_channel().await.unwrap()
    }

    pub fn create_with(&self, queue: &str, arguments: FieldTable) {
        wait_for(async {
            let channel = self.channel().await;
            channel
                .queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments)
                .await
                .unwrap();
        });
    }

    /// Creates a topic exchange, and binds the queue to it.
    pub fn bind(&self, exchange: &str, pattern: &str, queue: &str) {
        wait_for(async {
            let (channel, none) = (self.channel().await, FieldTable::default);
            let options = ExchangeDeclareOptions::default();
            channel
                .exchange_declare(exchange.into(), ExchangeKind::Topic, options, none())
                .await
                .unwrap();
            let options = QueueBindOptions::default();
            channel
                .queue_bind(queue.into(), exchange.into(), pattern.into(), options, none())
                .await
                .unwrap();
        });
    }
}

impl Queue for Rabbitmq {
    fn server(&self) -> &OwnServer {
        &self.0
    }

    fn sink(&self) -> (&'static str, String) {
        ("rabbitmq", format!("url: '{}'", self.url()))
    }

    fn create(&self, name: &str) -> String {
        self.create_with(name, FieldTable::default());
        name.to_owned()
    }

    /// A message's properties become headers whose names begin with `@`.
    fn read(&self, topic: &str) -> Vec<Record> {
        wait_for(async {
            let (channel, none) = (self.channel().await, FieldTable::default);
            let queue = channel
                .queue_declare(topic.into(), QueueDeclareOptions::default().passive(), none())
                .await
                .unwrap();
            let options = BasicConsumeOptions {
                no_ack: true,
                ..BasicConsumeOptions::default()
            };
            let consumer = channel
                .basic_consume(topic.into(), "".into(), options, none())
                .await
                .unwrap();
            let messages = consumer.take(queue.message_count() as usize).map(|message| {
                let message = message.unwrap();
                let properties = &message.properties;
                let own = [
                    ("@id", properties.message_id().as_ref().map(ToString::to_string)),
                    ("@type", properties.kind().as_ref().map(ToString::to_string)),
                    (
                        "@content-type",
                        properties.content_type().as_ref().map(ToString::to_string),
                    ),
                    ("@mode", properties.delivery_mode().map(|mode| mode.to_string())),
                ];
                let own = own.map(|(name, value)| (name.to_owned(), value.map(String::into_bytes)));
                let headers = properties.headers().iter().flat_map(FieldTable::inner);
                let headers = headers.map(|(name, value)| match value {
                    AMQPValue::LongString(text) => (name.to_string(), Some(text.as_bytes().to_vec())),
                    _ => (name.to_string(), None),
                });
                record(
                    message.routing_key.as_str(),
                    &message.data,
                    headers.chain(own).collect(),
                )
            });
            messages.collect().await
        })
    }

    fn refuse(&self, _: &str, refuses: bool) -> &'static str {
        self.0
            .client(&["set_vm_memory_high_watermark", if refuses { "0.00001" } else { "0.6" }]);
        "blocks publishers (`low on memory`)"
    }

    fn drops_repeats(&self) -> bool {
        false
    }

    fn load(&self) -> u64 {
        2000
    }
}
