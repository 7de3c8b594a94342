//! The queues' client libraries with nothing around them: create a topic, fill it, count its messages.

use std::ops::Range;

use async_nats::jetstream;
use futures_util::future::try_join_all;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Connection, ConnectionProperties};
use serde_json::{Value, json};

use crate::event::{AGGREGATE_TYPE, EVENT_TYPE, Payload, Spacing, key};

pub type Failure = Box<dyn std::error::Error + Send + Sync>;

const ACCOUNT: &str = "123456789012";

#[derive(Debug, Clone)]
pub struct QueueServer {
    /// The server's name in `tools/servers.sh`, which is also the sink's type.
    kind: String,
    address: String,
}

/// One message, with the key and the four headers that tailpost sends.
struct Message {
    id: String,
    key: String,
    value: Vec<u8>,
}

impl Message {
    fn new(number: u64, pad: usize) -> Self {
        let (mut value, spacing) = (Vec::new(), Spacing::Written);
        Payload { pad, spacing }.write(number, &mut value);
        let (id, key) = (number.to_string(), key(number).to_string());
        Self { id, key, value }
    }

    fn headers(&self) -> [(&'static str, &str); 4] {
        [
            ("df-event-id", &self.id),
            ("df-aggregate-type", AGGREGATE_TYPE),
            ("df-aggregate-id", &self.key),
            ("df-event-type", EVENT_TYPE),
        ]
    }
}

/// One task's batches of messages.
type Batches = Box<dyn Iterator<Item = Vec<Message>> + Send>;

impl QueueServer {
    pub fn new(kind: &str, address: &str) -> Self {
        let (kind, address) = (kind.to_owned(), address.to_owned());
        Self { kind, address }
    }

    fn url(&self) -> String {
        match self.kind.as_str() {
            "rabbitmq" => format!("amqp://rabbit:rabbit-pw@{}", self.address),
            "sqs" | "sns" => format!("http://{}", self.address),
            kind => format!("{kind}://{}", self.address),
        }
    }

    /// tailpost's sink for this server, with more keys.
    pub fn sink(&self, keys: &str) -> String {
        let place = match self.kind.as_str() {
            "sqs" => "region: eu-west-1, endpoint".to_owned(),
            "sns" => format!("region: eu-west-1, account: '{ACCOUNT}', endpoint"),
            _ => "url".to_owned(),
        };
        format!(
            "{{type: {}, config: {{id: queue, {place}: '{}'{keys}}}}}",
            self.kind,
            self.url()
        )
    }

    /// Returns the new topic's name.
    pub async fn create(&self, name: &str) -> Result<String, Failure> {
        let fifo = format!("{name}.fifo");
        match self.kind.as_str() {
            "nats" => drop(
                jetstream::new(async_nats::connect(self.url()).await?)
                    .create_stream(name)
                    .await?,
            ),
            "rabbitmq" => {
                let channel = self.rabbitmq().await?.create_channel().await?;
                channel
                    .queue_declare(name.into(), QueueDeclareOptions::durable(), FieldTable::default())
                    .await?;
            }
            "sqs" => {
                let request = json!({"QueueName": fifo, "Attributes": {"FifoQueue": "true"}});
                return self.sqs(&http()?, "CreateQueue", &request).await.map(|_| fifo);
            }
            "sns" => {
                let form = format!(
                    "Action=CreateTopic&Name={fifo}&Attributes.entry.1.key=FifoTopic&Attributes.entry.1.value=true"
                );
                return self.sns(&http()?, form).await.map(|()| fifo);
            }
            _ => {}
        }
        Ok(name.to_owned())
    }

    /// Returns `None` for SNS, whose topics keep no messages.
    pub async fn count_and_delete(&self, topic: &str) -> Result<Option<u64>, Failure> {
        Ok(Some(match self.kind.as_str() {
            "nats" => {
                let jetstream = jetstream::new(async_nats::connect(self.url()).await?);
                let count = jetstream.get_stream(topic).await?.cached_info().state.messages;
                jetstream.delete_stream(topic).await.map(|_| count)?
            }
            "rabbitmq" => {
                let channel = self.rabbitmq().await?.create_channel().await?;
                channel
                    .queue_delete(topic.into(), QueueDeleteOptions::default())
                    .await?
                    .into()
            }
            "sqs" => {
                let request =
                    json!({"QueueUrl": self.queue_url(topic), "AttributeNames": ["ApproximateNumberOfMessages"]});
                let answer = self.sqs(&http()?, "GetQueueAttributes", &request).await?;
                self.sqs(&http()?, "DeleteQueue", &json!({"QueueUrl": self.queue_url(topic)}))
                    .await?;
                answer["Attributes"]["ApproximateNumberOfMessages"]
                    .as_str()
                    .unwrap_or_default()
                    .parse()?
            }
            "redis" => {
                let mut connection = redis::Client::open(self.url())?.get_connection()?;
                let count = redis::cmd("XLEN").arg(topic).query(&mut connection)?;
                redis::cmd("DEL").arg(topic).exec(&mut connection).map(|()| count)?
            }
            _ => return Ok(None),
        }))
    }

    /// Sends `count` messages, with tailpost's default batch size and concurrency.
    pub async fn send(&self, topic: &str, count: u64, pad: usize) -> Result<(), Failure> {
        let (size, tasks) = match self.kind.as_str() {
            "nats" | "rabbitmq" => (256, 8),
            "sqs" | "sns" => (10, 32),
            _ => (1000, 4),
        };
        let tasks = (0..tasks).map(|task| {
            let messages = move |numbers: Range<u64>| numbers.map(|number| Message::new(number, pad)).collect();
            let firsts = (task * size..count).step_by((tasks * size) as usize);
            let batches: Batches = Box::new(firsts.map(move |first| messages(first..count.min(first + size))));
            (self.clone(), topic.to_owned(), batches)
        });
        let tasks: Vec<_> = match self.kind.as_str() {
            "nats" => {
                let client = async_nats::connect(self.url()).await?;
                tasks
                    .map(|(_, topic, batches)| tokio::spawn(to_nats(client.clone(), topic, batches)))
                    .collect()
            }
            "rabbitmq" => {
                let (connection, mut running) = (self.rabbitmq().await?, Vec::new());
                for (_, topic, batches) in tasks {
                    running.push(tokio::spawn(to_rabbitmq(
                        connection.create_channel().await?,
                        topic,
                        batches,
                    )));
                }
                running
            }
            "redis" => tasks
                .map(|(server, topic, batches)| tokio::spawn(server.fill_redis(topic, batches)))
                .collect(),
            _ => {
                let client = http()?;
                tasks
                    .map(|(server, topic, batches)| tokio::spawn(server.fill_aws(client.clone(), topic, batches)))
                    .collect()
            }
        };
        try_join_all(tasks).await?.into_iter().collect()
    }

    async fn rabbitmq(&self) -> Result<Connection, Failure> {
        Ok(Connection::connect(&self.url(), ConnectionProperties::default()).await?)
    }

    async fn fill_redis(self, stream: String, batches: Batches) -> Result<(), Failure> {
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        let mut connection = redis::Client::open(self.url())?
            .get_multiplexed_async_connection_with_config(&config)
            .await?;
        for batch in batches {
            let mut commands = redis::pipe();
            for message in &batch {
                let command = commands.cmd("XADD").arg(&stream).arg("*").arg("key").arg(&message.key);
                command.arg("value").arg(&message.value[..]).arg(&message.headers()[..]);
            }
            commands.atomic().exec_async(&mut connection).await?;
        }
        Ok(())
    }

    async fn fill_aws(self, client: reqwest::Client, topic: String, batches: Batches) -> Result<(), Failure> {
        for batch in batches {
            if self.kind == "sns" {
                self.sns(&client, sns_form(&topic, &batch)).await?;
                continue;
            }
            let entries = batch.iter().map(|message| {
                let attribute =
                    |(name, text): (&str, &str)| (name.to_owned(), json!({"DataType": "String", "StringValue": text}));
                json!({
                    "Id": message.id,
                    "MessageBody": String::from_utf8_lossy(&message.value),
                    "MessageGroupId": message.key,
                    "MessageDeduplicationId": message.id,
                    "MessageAttributes": serde_json::Map::from_iter(message.headers().map(attribute)),
                })
            });
            let request = json!({"QueueUrl": self.queue_url(&topic), "Entries": entries.collect::<Vec<_>>()});
            self.sqs(&client, "SendMessageBatch", &request).await?;
        }
        Ok(())
    }

    fn queue_url(&self, queue: &str) -> String {
        format!("{}/000000000000/{queue}", self.url())
    }

    async fn sqs(&self, client: &reqwest::Client, action: &str, request: &Value) -> Result<Value, Failure> {
        let post = client
            .post(self.url())
            .header("x-amz-target", format!("AmazonSQS.{action}"));
        let post = post
            .header("content-type", "application/x-amz-json-1.0")
            .body(request.to_string());
        Ok(serde_json::from_slice(&post.send().await?.error_for_status()?.bytes().await?).unwrap_or_default())
    }

    async fn sns(&self, client: &reqwest::Client, form: String) -> Result<(), Failure> {
        // The server reads the service and the region from the signature, and does not verify it.
        let signature =
            "AWS4-HMAC-SHA256 Credential=a/20260101/eu-west-1/sns/aws4_request, SignedHeaders=host, Signature=0";
        let post = client.post(self.url()).header("authorization", signature);
        let post = post
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form);
        post.send().await?.error_for_status()?.bytes().await?;
        Ok(())
    }
}

pub fn http() -> reqwest::Result<reqwest::Client> {
    reqwest::Client::builder().no_proxy().build()
}

/// No text of a message has a character that a form must encode.
fn sns_form(topic: &str, batch: &[Message]) -> String {
    let mut form = format!("Action=PublishBatch&TopicArn=arn:aws:sns:eu-west-1:{ACCOUNT}:{topic}");
    for (number, message) in (1..).zip(batch) {
        let mut add = |name: &str, text: &str| {
            form.push_str(&format!("&PublishBatchRequestEntries.member.{number}.{name}={text}"));
        };
        add("Id", &message.id);
        add("Message", &String::from_utf8_lossy(&message.value));
        add("MessageGroupId", &message.key);
        add("MessageDeduplicationId", &message.id);
        for (number, (name, text)) in (1..).zip(message.headers()) {
            add(&format!("MessageAttributes.entry.{number}.Name"), name);
            add(&format!("MessageAttributes.entry.{number}.Value.DataType"), "String");
            add(&format!("MessageAttributes.entry.{number}.Value.StringValue"), text);
        }
    }
    form
}

async fn to_nats(client: async_nats::Client, subject: String, batches: Batches) -> Result<(), Failure> {
    for batch in batches {
        let requests = batch.into_iter().map(|message| {
            let mut headers = async_nats::HeaderMap::new();
            for (name, text) in message.headers().into_iter().chain([("Nats-Msg-Id", &*message.id)]) {
                headers.insert(name, async_nats::HeaderValue::from_lossy(text));
            }
            let request = async_nats::Request::new()
                .headers(headers)
                .payload(message.value.into());
            client.send_request(subject.clone(), request.timeout(None))
        });
        try_join_all(requests).await?;
    }
    Ok(())
}

async fn to_rabbitmq(channel: lapin::Channel, queue: String, batches: Batches) -> Result<(), Failure> {
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let options = BasicPublishOptions {
        mandatory: true,
        immediate: false,
    };
    for batch in batches {
        let mut confirms = Vec::new();
        for message in &batch {
            let mut headers = FieldTable::default();
            for (name, text) in message.headers() {
                headers.insert(name.into(), AMQPValue::LongString(text.into()));
            }
            let properties = BasicProperties::default().with_delivery_mode(2).with_headers(headers);
            let properties = properties.with_message_id(message.id.as_str().into());
            confirms.push(
                channel
                    .basic_publish("".into(), queue.as_str().into(), options, &message.value, properties)
                    .await?,
            );
        }
        try_join_all(confirms).await?;
    }
    Ok(())
}
