//! Plays Pub/Sub, and Google's three sources of tokens. It checks the rules that the emulator lacks.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::rsa::Rsa;
use openssl::sign::Verifier;
use serde_json::{Value, json};

use super::{pipeline, record};
use crate::support::faults::denial::ONE_ATTEMPT;
use crate::support::kafka::Record;
use crate::support::relay::Relay;
use crate::support::target::{Answer, Request, Target};
use crate::support::{Bed, DEAD_LETTERS};

/// An HTTP status, Google's code and a sentence.
pub type ServiceError = (u16, &'static str, &'static str);
pub const DENIED: ServiceError = (403, "PERMISSION_DENIED", "User not authorized to perform this action.");
/// The token that a workload has from its own platform.
pub const SUBJECT_TOKEN: &str = "token-of-the-workload";

static KEY: LazyLock<PKey<Private>> = LazyLock::new(|| PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap());

/// The state of the mock's topics, which decides how it answers a request for their settings or subscriptions.
#[derive(Default, Clone, Copy, PartialEq)]
pub enum MockTopic {
    /// The account may only publish. The topic has a subscription.
    #[default]
    Hidden,
    Missing,
    /// The topic has a retention. As at Google, a later subscription still gets none of its messages.
    Unsubscribed,
    Subscribed,
}

#[derive(Default)]
pub struct MockState {
    pub topic: MockTopic,
    /// The answer to the next look at the topic.
    pub look_error: Option<ServiceError>,
    /// The answer to each publish.
    pub error: Option<ServiceError>,
    /// The messages that were published while the topic had a subscription.
    pub messages: Vec<Record>,
    /// The number of messages in each accepted request.
    pub request_sizes: Vec<usize>,
    /// How many tokens there have been, and how many of the first are no longer valid.
    pub tokens: usize,
    pub revoked: usize,
    pub token_seconds: u64,
    pub refuses_tokens: bool,
    /// The rules that a request has broken. There must be none at the end.
    broken_rules: Vec<&'static str>,
}

pub struct PubsubMock {
    pub server: Target,
    state: Arc<Mutex<MockState>>,
}

pub fn error_answer((code, status, message): ServiceError) -> Answer {
    let body = json!({"error": {"code": code, "status": status, "message": message}});
    Answer::Full(code, String::new(), body.to_string())
}

fn ok(body: &Value) -> Answer {
    Answer::Full(200, String::new(), body.to_string())
}

impl PubsubMock {
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(MockState {
            token_seconds: 3600,
            ..MockState::default()
        }));
        let shared = Arc::clone(&state);
        let server = Target::new(move |request, _| {
            let state = &mut shared.lock().unwrap();
            match request.path.strip_prefix("/v1/projects/shop/topics/") {
                Some(path) => state.answer_for_topic(path, request),
                None if request.path.starts_with("/v1/projects/shop/subscriptions/") => {
                    ok(&json!({"enableMessageOrdering": true}))
                }
                None => state.issue_token(request),
            }
        });
        Self { server, state }
    }

    pub fn state(&self) -> MutexGuard<'_, MockState> {
        self.state.lock().unwrap()
    }

    /// A relay to the topic `orders`, with this server as its metadata server. `more` has more keys of the sink.
    pub fn relay(&self, bed: &Bed, more: &str) -> Relay {
        let keys = format!("project: shop, endpoint: '{}'{more}", self.server.url());
        let relay = bed.relay(&pipeline(("pubsub", keys), "orders", ONE_ATTEMPT, DEAD_LETTERS));
        relay.env("GCE_METADATA_HOST", &self.server.address().to_string())
    }

    pub fn service_account_file(&self) -> Value {
        json!({
            "type": "service_account",
            "client_email": "tailpost@shop.invalid",
            "private_key": String::from_utf8(KEY.private_key_to_pem_pkcs8().unwrap()).unwrap(),
            "token_uri": format!("{}/token", self.server.url()),
        })
    }

    pub fn workload_identity_file(&self, subject_token_file: &str) -> Value {
        json!({
            "type": "external_account",
            "audience": "pool",
            "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
            "token_url": format!("{}/exchange", self.server.url()),
            "credential_source": {"file": subject_token_file},
        })
    }
}

impl Drop for PubsubMock {
    fn drop(&mut self) {
        assert!(
            std::thread::panicking() || self.state().broken_rules.is_empty(),
            "{:?}",
            self.state().broken_rules
        );
    }
}

fn is_signed_by_the_account(form: &str) -> Option<bool> {
    let (signed, signature) = form.split_once("assertion=")?.1.rsplit_once('.')?;
    let mut verifier = Verifier::new(MessageDigest::sha256(), &KEY).ok()?;
    verifier
        .verify_oneshot(&BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?, signed.as_bytes())
        .ok()
}

fn find_broken_rule(request: &Request, messages: &[Value]) -> Option<&'static str> {
    let attributes = || messages.iter().filter_map(|message| message["attributes"].as_object());
    let key = |message: &Value| message["orderingKey"].as_str().unwrap_or_default().to_owned();
    let is_bad = |(name, value): (&String, &Value)| {
        !(1..=256).contains(&name.len())
            || name.to_lowercase().starts_with("goog")
                && !["googclient_traceparent", "googclient_tracestate"].contains(&&**name)
            || value.as_str().unwrap().len() > 1024
    };
    let rules = [
        (request.body.len() > 10_000_000, "the request's size"),
        (!(1..=1000).contains(&messages.len()), "the number of messages"),
        (
            messages.iter().any(|message| key(message) != key(&messages[0])),
            "one ordering key in a request",
        ),
        (
            messages.iter().any(|message| key(message).len() > 1024),
            "the ordering key's size",
        ),
        (attributes().any(|all| all.len() > 100), "the number of attributes"),
        (attributes().flatten().any(is_bad), "an attribute's name or size"),
    ];
    rules
        .into_iter()
        .find_map(|(is_broken, rule)| is_broken.then_some(rule))
}

impl MockState {
    fn issue_token(&mut self, request: &Request) -> Answer {
        let is_proven = match &*request.path {
            "/token" => is_signed_by_the_account(request.text()) == Some(true),
            "/exchange" => request.text().contains(SUBJECT_TOKEN),
            path => path.starts_with("/computeMetadata/v1/") && request.header("metadata-flavor") == Some("Google"),
        };
        if !is_proven || self.refuses_tokens {
            return Answer::Full(
                400,
                String::new(),
                json!({"error": "invalid_grant", "error_description": "not now"}).to_string(),
            );
        }
        self.tokens += 1;
        ok(
            &json!({"access_token": format!("secret-{}", self.tokens), "expires_in": self.token_seconds, "token_type": "Bearer"}),
        )
    }

    fn answer_for_topic(&mut self, path: &str, request: &Request) -> Answer {
        let token = request
            .header("authorization")
            .and_then(|value| value.strip_prefix("Bearer secret-")?.parse().ok());
        if !token.is_some_and(|token| (self.revoked + 1..=self.tokens).contains(&token)) {
            return error_answer((
                401,
                "UNAUTHENTICATED",
                "Request had invalid authentication credentials.",
            ));
        }
        match (path.split_once(':'), self.error) {
            _ if self.topic == MockTopic::Missing => {
                error_answer((404, "NOT_FOUND", "Resource not found (resource=orders)."))
            }
            (None, _) if self.topic != MockTopic::Hidden => self.describe_topic(path),
            (Some((_, "testIamPermissions")), Some(DENIED)) => ok(&json!({})),
            (Some((_, "testIamPermissions")), _) => ok(&json!({"permissions": ["pubsub.topics.publish"]})),
            (Some((_, "publish")), Some(error)) => error_answer(error),
            (Some((topic, "publish")), None) => self.publish(topic, request),
            _ => error_answer(DENIED),
        }
    }

    fn describe_topic(&mut self, path: &str) -> Answer {
        match (self.look_error.take(), path.ends_with("/subscriptions"), self.topic) {
            (Some(error), ..) => error_answer(error),
            (_, false, _) => ok(&json!({"messageRetentionDuration": "86400s"})),
            (_, true, MockTopic::Subscribed) => ok(&json!({"subscriptions": ["projects/shop/subscriptions/reader"]})),
            (_, true, _) => ok(&json!({})),
        }
    }

    /// The topic's schema forbids the value `"bad"`. A record's key is the ordering key.
    fn publish(&mut self, topic: &str, request: &Request) -> Answer {
        let body: Value = serde_json::from_slice(&request.body).unwrap();
        let messages = body["messages"].as_array().unwrap();
        self.broken_rules.extend(find_broken_rule(request, messages));
        let bytes = |text: &Value| text.as_str().map(|text| text.as_bytes().to_vec());
        let records = Vec::from_iter(messages.iter().map(|message| {
            let attributes = message["attributes"].as_object().unwrap().iter();
            let headers = attributes.map(|(name, value)| (name.clone(), bytes(value))).collect();
            let data = BASE64_STANDARD.decode(message["data"].as_str().unwrap()).unwrap();
            Record {
                key: bytes(&message["orderingKey"]),
                ..record(topic, &data, headers)
            }
        }));
        if records.iter().any(|record| record.value.as_deref() == Some(b"\"bad\"")) {
            let details = json!([{"metadata": {"revisionInfo": "expected an object"}}]);
            let message = "Invalid data in message: Message failed schema validation.";
            let error = json!({"status": "INVALID_ARGUMENT", "message": message, "details": details});
            return Answer::Full(400, String::new(), json!({"error": error}).to_string());
        }
        if self.topic != MockTopic::Unsubscribed {
            self.messages.extend(records);
        }
        self.request_sizes.push(messages.len());
        ok(&json!({"messageIds": vec!["1"; messages.len()]}))
    }
}
