//! The context of every measurement: the settings, the binary and the broker.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use tempfile::TempDir;

use crate::error::{BenchError, Tried};
use crate::event::Expected;
use crate::kafka::Broker;
use crate::pipeline::{Pipeline, Tailpost};
use crate::process::{Running, Usage};
use crate::servers::variable;
use crate::settings::Settings;

/// The context of every measurement.
pub struct Bench {
    pub settings: Settings,
    pub tailpost: Tailpost,
    /// The builds of [`Settings::other_builds`].
    pub other_builds: Vec<Tailpost>,
    pub broker: Broker,
    pub folder: TempDir,
    names: AtomicU64,
}

impl Bench {
    pub fn new(settings: Settings) -> Result<Self, BenchError> {
        let address = variable("TAILPOST_TEST_KAFKA")?;
        let folder = tempfile::tempdir().tried("make a directory")?;
        let build = |binary: &PathBuf| Tailpost {
            binary: binary.clone(),
            folder: folder.path().to_owned(),
            brokers: address.clone(),
        };
        Ok(Self {
            tailpost: build(&settings.tailpost),
            other_builds: settings.other_builds.iter().map(build).collect(),
            broker: Broker::connect(&address)?,
            settings,
            folder,
            names: AtomicU64::new(0),
        })
    }

    /// A name of letters and digits that is unique, also among other processes on the same servers.
    pub fn unique_name(&self) -> String {
        let number = self.names.fetch_add(1, Ordering::Relaxed);
        format!("b{}n{number}", std::process::id())
    }

    /// The file for a program's output, which is quoted if the program fails.
    pub fn log(&self, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}.log"))
    }

    /// Starts an instance with a new state directory, as a new container has.
    pub fn start_container(&self, pipelines: &[Pipeline]) -> Result<Running, BenchError> {
        let container = Tailpost {
            binary: self.tailpost.binary.clone(),
            folder: self.tailpost.folder.join(self.unique_name()),
            brokers: self.tailpost.brokers.clone(),
        };
        container.start(pipelines)
    }

    /// Drains once into new topics, then verifies their content. The verification is not timed.
    pub fn verified_drain(&self, pipelines: &[Pipeline], partitions: i32, all: &Expected) -> Result<Usage, BenchError> {
        let names = pipelines.iter().map(|pipeline| pipeline.topic.clone()).collect();
        let topics = self.broker.topics(names, partitions)?;
        let usage = self.tailpost.drain(pipelines)?;
        let mut last = 0;
        for topic in &topics.names {
            let verified = self.broker.verify(topic, all);
            if verified.is_err() {
                eprintln!("the log of the run that is wrong:\n{}", self.tailpost.log(pipelines));
            }
            last = verified?.max(last);
        }
        self.tailpost.clear(pipelines)?;
        Ok(usage.until(last))
    }
}
