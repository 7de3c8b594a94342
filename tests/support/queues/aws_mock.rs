//! Plays SQS and SNS for a role that may only send, and gives errors that no emulator gives. The codes and statuses are
//! those of botocore's models.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::aws::ACCOUNT;
use super::{pipeline, record};
use crate::support::faults::denial::ONE_ATTEMPT;
use crate::support::kafka::Record;
use crate::support::relay::Relay;
use crate::support::target::{Answer, Request, Target};
use crate::support::{Bed, DEAD_LETTERS};

/// A status, a code and a sentence.
pub type ServiceError = (u16, &'static str, &'static str);

#[derive(Default)]
struct MockState {
    error: Option<ServiceError>,
    messages: Vec<Record>,
}

pub struct AwsMock {
    service: &'static str,
    pub server: Target,
    state: Arc<Mutex<MockState>>,
}

impl AwsMock {
    pub fn start(service: &'static str) -> Self {
        let state = Arc::new(Mutex::new(MockState::default()));
        let (its_state, answer) = (Arc::clone(&state), if service == "sqs" { sqs } else { sns });
        let server = Target::new(move |request, _| {
            let (status, body) = answer(request, &mut its_state.lock().unwrap());
            Answer::Full(status, String::new(), body)
        });
        Self { service, server, state }
    }

    pub fn fail_with(&self, error: Option<ServiceError>) {
        self.state.lock().unwrap().error = error;
    }

    pub fn messages(&self) -> Vec<Record> {
        self.state.lock().unwrap().messages.clone()
    }

    pub fn pipeline(&self) -> String {
        let keys = format!(
            "region: eu-west-1, account: '{ACCOUNT}', endpoint: '{}'",
            self.server.url()
        );
        pipeline((self.service, keys), "orders.fifo", ONE_ATTEMPT, DEAD_LETTERS)
    }

    pub fn relay(&self, bed: &Bed) -> Relay {
        bed.relay(&self.pipeline())
            .env("AWS_ACCESS_KEY_ID", "a")
            .env("AWS_SECRET_ACCESS_KEY", "b")
    }
}

fn message(group: &str, body: &str) -> Record {
    Record {
        key: Some(group.into()),
        ..record("orders.fifo", body.as_bytes(), Vec::new())
    }
}

fn sqs(request: &Request, state: &mut MockState) -> (u16, String) {
    let hidden = (400, "QueueDoesNotExist", "no such queue, or no access to it");
    let sends = request.header("x-amz-target") == Some("AmazonSQS.SendMessageBatch");
    if let Some((status, code, text)) = if sends { state.error } else { Some(hidden) } {
        return (
            status,
            json!({"__type": format!("com.amazonaws.sqs#{code}"), "message": text}).to_string(),
        );
    }
    let mut taken = Vec::new();
    for entry in serde_json::from_slice::<Value>(&request.body).unwrap()["Entries"]
        .as_array()
        .unwrap()
    {
        let field = |name: &str| entry[name].as_str().unwrap();
        state
            .messages
            .push(message(field("MessageGroupId"), field("MessageBody")));
        taken.push(json!({"Id": entry["Id"]}));
    }
    (200, json!({"Successful": taken, "Failed": []}).to_string())
}

fn sns(request: &Request, state: &mut MockState) -> (u16, String) {
    let form = reqwest::Url::parse(&format!("form:?{}", request.text())).unwrap();
    let field = |name: &str| form.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value);
    let sends = field("Action").unwrap() == "PublishBatch";
    if let Some((status, code, text)) = if sends {
        state.error
    } else {
        Some((403, "AuthorizationError", "no"))
    } {
        let error = format!("<Type>Sender</Type><Code>{code}</Code><Message>{text}</Message>");
        return (status, format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>"));
    }
    let mut taken = String::new();
    for number in 1..=10 {
        let field = |name: &str| field(&format!("PublishBatchRequestEntries.member.{number}.{name}"));
        let Some(id) = field("Id") else { break };
        state
            .messages
            .push(message(&field("MessageGroupId").unwrap(), &field("Message").unwrap()));
        taken += &format!("<member><Id>{id}</Id></member>");
    }
    let result = format!("<PublishBatchResult><Successful>{taken}</Successful><Failed/></PublishBatchResult>");
    (200, format!("<PublishBatchResponse>{result}</PublishBatchResponse>"))
}
