//! A test's own emulator of Pub/Sub, and Google's Python client for it.

use std::process::Command;

use serde_json::Value;

use super::faulty_front::FaultyFront;
use super::pubsub_mock::error_answer;
use super::{Queue, record};
use crate::support::kafka::Record;
use crate::support::server::OwnServer;

const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools");

pub struct PubsubEmulator {
    server: OwnServer,
    front: FaultyFront,
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

impl PubsubEmulator {
    pub fn start() -> Self {
        let server = OwnServer::start("pubsub", &[]);
        let address = server.variable("TAILPOST_TEST_PUBSUB");
        Self {
            front: FaultyFront::start(address, || error_answer((429, "RESOURCE_EXHAUSTED", "Quota exceeded"))),
            server,
        }
    }

    /// Runs `tools/servers/pubsub-client.py`.
    pub fn client(&self, arguments: &[&str]) -> String {
        let programs = output_of(Command::new(format!("{TOOLS}/servers.sh")).args(["bin", "pubsub"]));
        let mut python = Command::new(format!("{}/python", programs.trim()));
        output_of(
            python
                .env_clear()
                .arg(format!("{TOOLS}/servers/pubsub-client.py"))
                .arg(&self.front.emulator)
                .args(arguments),
        )
    }
}

impl Queue for PubsubEmulator {
    fn server(&self) -> &OwnServer {
        &self.server
    }

    fn sink(&self) -> (&'static str, String) {
        ("pubsub", "project: shop".to_owned())
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        vec![("PUBSUB_EMULATOR_HOST", self.front.address())]
    }

    fn create(&self, name: &str) -> String {
        self.client(&["topic", name]);
        self.client(&["subscribe", name]);
        name.to_owned()
    }

    /// A record's key is the message's ordering key.
    fn read(&self, topic: &str) -> Vec<Record> {
        let to_record = |line| {
            let message: Value = serde_json::from_str(line).unwrap();
            let bytes = |text: &Value| text.as_str().map(|text| text.as_bytes().to_vec());
            let attributes = message["attributes"].as_object().unwrap().iter();
            let headers = attributes.map(|(name, value)| (name.clone(), bytes(value))).collect();
            let data: Vec<u8> = serde_json::from_value(message["data"].clone()).unwrap();
            Record {
                key: bytes(&message["key"]),
                ..record(topic, &data, headers)
            }
        };
        self.client(&["read", topic]).lines().map(to_record).collect()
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
        false
    }

    /// Base64 adds a third.
    fn too_large(&self) -> usize {
        7_600_000
    }

    fn load(&self) -> u64 {
        1000
    }
}
