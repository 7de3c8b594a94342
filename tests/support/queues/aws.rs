//! A test's own server for SQS (ElasticMQ) or SNS (moto).

use serde_json::{Value, json};

use super::faulty_front::FaultyFront;
use super::{Queue, record, wait_for};
use crate::support::kafka::Record;
use crate::support::server::OwnServer;
use crate::support::target::Answer;

/// moto's account.
pub const ACCOUNT: &str = "123456789012";

pub struct Aws {
    /// `sqs` or `sns`.
    service: &'static str,
    server: OwnServer,
    front: FaultyFront,
}

impl Aws {
    pub fn start(service: &'static str) -> Self {
        let server = OwnServer::start(service, &[]);
        let address = server.variable(&format!("TAILPOST_TEST_{}", service.to_uppercase()));
        let throttled = match service {
            "sqs" => r#"{"__type": "com.amazonaws.sqs#RequestThrottled", "message": "slow down"}"#,
            _ => "<ErrorResponse><Error><Type>Sender</Type><Code>Throttled</Code></Error></ErrorResponse>",
        };
        Self {
            service,
            front: FaultyFront::start(address, move || Answer::Full(400, String::new(), throttled.to_owned())),
            server,
        }
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.front.address())
    }

    /// Sends a request whose signature only names the service, and returns the answer.
    pub fn post(&self, service: &str, path: &str, headers: &[(&str, &str)], body: String) -> String {
        let signature = format!(
            "AWS4-HMAC-SHA256 Credential=test/20260101/eu-west-1/{service}/aws4_request, SignedHeaders=host, Signature=0"
        );
        wait_for(async {
            let client = reqwest::Client::builder().no_proxy().build().unwrap();
            let mut request = client
                .post(format!("http://{}{path}", self.front.emulator))
                .header("authorization", signature);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let answer = request.body(body).send().await.unwrap();
            let (status, text) = (answer.status(), answer.text().await.unwrap());
            assert!(status.is_success(), "{status}: {text}");
            text
        })
    }

    /// Calls a service that takes forms, such as SNS or IAM.
    pub fn form(&self, service: &str, form: String) -> String {
        self.post(
            service,
            "/",
            &[("content-type", "application/x-www-form-urlencoded")],
            form,
        )
    }

    fn sqs(&self, action: &str, request: &Value) -> Value {
        let target = format!("AmazonSQS.{action}");
        let headers = [
            ("content-type", "application/x-amz-json-1.0"),
            ("x-amz-target", &target),
        ];
        serde_json::from_str(&self.post("sqs", "/", &headers, request.to_string())).unwrap()
    }

    /// Creates a queue, which is FIFO if its name says so. For SNS it subscribes to a topic of the same name.
    pub fn create_named(&self, name: &str) {
        let is_fifo = name.ends_with(".fifo");
        let attributes = if is_fifo {
            json!({"FifoQueue": "true"})
        } else {
            json!({})
        };
        self.sqs("CreateQueue", &json!({"QueueName": name, "Attributes": attributes}));
        if self.service == "sns" {
            let fifo = if is_fifo {
                "&Attributes.entry.1.key=FifoTopic&Attributes.entry.1.value=true"
            } else {
                ""
            };
            self.form("sns", format!("Action=CreateTopic&Name={name}{fifo}"));
            self.form(
                "sns",
                format!(
                    "Action=Subscribe&Protocol=sqs&TopicArn=arn:aws:sns:eu-west-1:{ACCOUNT}:{name}\
                 &Endpoint=arn:aws:sqs:eu-west-1:{ACCOUNT}:{name}\
                 &Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true"
                ),
            );
        }
    }
}

impl Queue for Aws {
    fn server(&self) -> &OwnServer {
        &self.server
    }

    fn sink(&self) -> (&'static str, String) {
        let account = if self.service == "sns" {
            format!(", account: '{ACCOUNT}'")
        } else {
            String::new()
        };
        (
            self.service,
            format!("region: eu-west-1, endpoint: '{}'{account}", self.endpoint()),
        )
    }

    fn create(&self, name: &str) -> String {
        let name = format!("{name}.fifo");
        self.create_named(&name);
        name
    }

    /// A message's group and deduplication id become the headers `@group` and `@id`.
    fn read(&self, topic: &str) -> Vec<Record> {
        let url = self.sqs("GetQueueUrl", &json!({"QueueName": topic}))["QueueUrl"].take();
        let request = json!({"QueueUrl": url, "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"], "AttributeNames": ["All"]});
        let mut records = Vec::new();
        loop {
            let answer = self.sqs("ReceiveMessage", &request);
            let Some(messages) = answer["Messages"].as_array().filter(|messages| !messages.is_empty()) else {
                return records;
            };
            let bytes = |text: &Value| text.as_str().map(|text| text.as_bytes().to_vec());
            for message in messages {
                let attributes = message["MessageAttributes"].as_object().into_iter().flatten();
                let attributes = attributes.map(|(name, value)| (name.clone(), bytes(&value["StringValue"])));
                let own = [("@group", "MessageGroupId"), ("@id", "MessageDeduplicationId")];
                let own = own.map(|(name, attribute)| (name.to_owned(), bytes(&message["Attributes"][attribute])));
                records.push(record(
                    topic,
                    &bytes(&message["Body"]).unwrap(),
                    attributes.chain(own).collect(),
                ));
            }
            let receipts = messages.iter().enumerate();
            let receipts =
                receipts.map(|(id, message)| json!({"Id": id.to_string(), "ReceiptHandle": message["ReceiptHandle"]}));
            self.sqs(
                "DeleteMessageBatch",
                &json!({"QueueUrl": url, "Entries": receipts.collect::<Vec<_>>()}),
            );
        }
    }

    fn refuse(&self, _: &str, refuses: bool) -> &'static str {
        self.front.refuse(refuses)
    }

    fn crash(&self) {
        self.front.crash();
    }

    fn restart(&self) {
        self.front.restart();
    }

    fn drops_repeats(&self) -> bool {
        true
    }

    fn load(&self) -> u64 {
        if self.service == "sns" { 200 } else { 1000 }
    }
}
