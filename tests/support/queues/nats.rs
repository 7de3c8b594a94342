//! A test's own NATS server.

use async_nats::jetstream::{self, consumer, stream};
use async_nats::{Client, Message};
use futures_util::StreamExt;

use super::{Queue, record, wait_for};
use crate::support::kafka::Record;
use crate::support::server::OwnServer;

pub struct Nats(OwnServer);

impl Nats {
    /// `settings` are lines of the server's configuration file.
    pub fn start(settings: &str) -> Self {
        Self(OwnServer::start("nats", &[("OPTS", settings)]))
    }

    pub fn address(&self) -> String {
        self.0.variable("TAILPOST_TEST_NATS")
    }

    pub async fn client(&self) -> Client {
        async_nats::connect(self.address()).await.unwrap()
    }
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
