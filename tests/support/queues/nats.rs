//! A test's own NATS server.

use async_nats::jetstream::{self, consumer, stream};
use async_nats::{Client, Message};
use futures_util::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Queue, record, wait_for};
use crate::support::kafka::Record;
use crate::support::relay::free_address;
use crate::support::server::OwnServer;
use crate::support::{DEADLINE, EditText, eventually, found};

pub struct Nats(OwnServer);

impl Nats {
    /// `settings` are lines of the server's configuration file.
    pub fn start(settings: &str) -> Self {
        Self(OwnServer::start("nats", &[("OPTS", settings)]))
    }

    /// Three servers with these settings, which can keep three replicas of a stream.
    pub fn cluster(settings: &str) -> [Self; 3] {
        // In about one start of twenty, the elected leader of NATS 2.10 does not accept one server as a place for replicas,
        // and waiting does not help.
        found(DEADLINE * 5, "a cluster that uses its three servers", || {
            let servers = Self::start_three(settings);
            servers[0].can_place_three_replicas().then_some(servers)
        })
    }

    fn can_place_three_replicas(&self) -> bool {
        const NO_SUITABLE_PEERS: u32 = 10005;
        let probe = json!({"name": "probe", "num_replicas": 3});
        found(DEADLINE, "an answer of the cluster's leader", || {
            let answer = self.ask("STREAM.CREATE.probe", &probe);
            let is_created = answer["config"].is_object();
            (is_created || answer["error"]["err_code"] == NO_SUITABLE_PEERS).then_some(is_created)
        })
    }

    fn start_three(settings: &str) -> [Self; 3] {
        let addresses = [(); 3].map(|()| free_address());
        let routes = addresses.map(|address| format!("nats://{address}"));
        addresses.map(|address| {
            let cluster = format!("cluster {{ name: c, listen: \"{address}\", routes: {routes:?} }}");
            Self::start(&format!("server_name: n{}\n{cluster}\n{settings}", address.port()))
        })
    }

    /// Makes the running server use other settings.
    pub fn replace_in_settings(&self, old: &str, new: &str) {
        let file = self.0.variable("TAILPOST_TEST_NATS_SETTINGS");
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().edit(old, new)).unwrap();
        kill_process(Pid::from_raw(self.0.pids().unwrap()[0]).unwrap(), Signal::HUP).unwrap();
    }

    /// Creates a stream for the subject of its name. `settings` are those of the server's API.
    pub fn create_with(&self, name: &str, mut settings: Value) {
        settings["name"] = name.into();
        // A busy cluster may not answer at once.
        eventually(DEADLINE, "the stream is created", || {
            self.ask(&format!("STREAM.CREATE.{name}"), &settings)["config"].is_object()
        });
    }

    /// Calls the API of JetStream. Returns null if it does not answer.
    pub fn ask(&self, subject: &str, request: &Value) -> Value {
        let answer = wait_for(async {
            self.client()
                .await
                .request(format!("$JS.API.{subject}"), request.to_string().into())
                .await
        });
        answer.map_or(Value::Null, |answer| serde_json::from_slice(&answer.payload).unwrap())
    }

    pub fn subscribe(&self, subject: &'static str) -> async_nats::Subscriber {
        wait_for(async {
            let client = self.client().await;
            let subscriber = client.subscribe(subject).await.unwrap();
            // An answer shows that the server has the subscription.
            client.request("nobody", "".into()).await.unwrap_err();
            subscriber
        })
    }

    pub fn address(&self) -> String {
        self.0.variable("TAILPOST_TEST_NATS")
    }

    pub async fn client(&self) -> Client {
        let admin = async_nats::ConnectOptions::with_user_and_password("admin".to_owned(), "admin".to_owned());
        match async_nats::connect(self.address()).await {
            Ok(client) => client,
            Err(_) => admin.connect(self.address()).await.unwrap(),
        }
    }
}

/// The sink's keys for the user of [`users`].
pub const AS_RELAY: &str = ", username: relay, password: s3cret";

/// Settings with the test's own user, and with a user who may publish only to these subjects.
pub fn users(subjects: &[&str]) -> String {
    let relay =
        format!("user: relay, password: s3cret, permissions: {{publish: {subjects:?}, subscribe: \"_INBOX.>\"}}");
    format!("authorization {{ users: [{{user: admin, password: admin}}, {{{relay}}}] }}")
}

pub fn record_of(message: &Message) -> Record {
    let headers = message.headers.iter().flat_map(|headers| headers.iter());
    let headers = headers.map(|(name, values)| (name.to_string(), Some(values[0].as_str().as_bytes().to_vec())));
    record(&message.subject, &message.payload, headers.collect())
}

impl Queue for Nats {
    fn server(&self) -> &OwnServer {
        &self.0
    }

    fn sink(&self) -> (&'static str, String) {
        ("nats", format!("url: 'nats://{}'", self.address()))
    }

    /// The stream has the subject's name.
    fn create(&self, name: &str) -> String {
        let config = stream::Config {
            name: name.to_owned(),
            subjects: vec![name.to_owned(), format!("{name}.>")],
            duplicate_window: std::time::Duration::from_secs(3600),
            discard: stream::DiscardPolicy::New,
            allow_rollup: true,
            ..stream::Config::default()
        };
        wait_for(async { jetstream::new(self.client().await).create_stream(config).await.unwrap() });
        name.to_owned()
    }

    fn read(&self, topic: &str) -> Vec<Record> {
        wait_for(async {
            let stream = jetstream::new(self.client().await).get_stream(topic).await.unwrap();
            let count = usize::try_from(stream.cached_info().state.messages).unwrap();
            let reader = stream
                .create_consumer(consumer::pull::OrderedConfig::default())
                .await
                .unwrap();
            let messages = reader.messages().await.unwrap().take(count);
            messages.map(|message| record_of(&message.unwrap())).collect().await
        })
    }

    /// The stream must have a message: a limit of 0 means none.
    fn refuse(&self, topic: &str, refuses: bool) -> &'static str {
        wait_for(async {
            let jetstream = jetstream::new(self.client().await);
            let mut info = jetstream.get_stream(topic).await.unwrap().cached_info().clone();
            info.config.max_messages = if refuses {
                i64::try_from(info.state.messages).unwrap()
            } else {
                -1
            };
            jetstream.update_stream(info.config).await.unwrap();
        });
        "maximum messages exceeded"
    }

    fn drops_repeats(&self) -> bool {
        true
    }
}
