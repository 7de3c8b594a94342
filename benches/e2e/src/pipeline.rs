//! Writes pipeline files and runs the binary. The benchmark knows only the binary's command line and files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::error::{BenchError, Tried};
use crate::process::{self, Running, Usage};

/// The parts of a pipeline file that differ between measurements.
#[derive(Debug, Clone)]
pub struct Pipeline {
    pub name: String,
    /// Its `source`, as YAML in one line.
    pub source: String,
    pub topic: String,
    /// More keys for its processor, each written as `, key: value`.
    pub processor: String,
    pub delivery: Delivery,
    /// Its sink as YAML in one line; `None` for Kafka.
    pub sink: Option<String>,
    /// One more key of `spec`, as YAML in one line.
    pub more: String,
}

/// The delivery guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    AtLeastOnce,
    ExactlyOnce,
}

/// A Kafka sink as YAML in one line. `more` has more keys, each written as `, key: value`.
pub fn kafka_sink(brokers: &str, delivery: Delivery, more: &str) -> String {
    let exactly_once = delivery == Delivery::ExactlyOnce;
    format!("{{type: kafka, config: {{id: kafka, brokers: '{brokers}', exactly_once: {exactly_once}{more}}}}}")
}

impl Pipeline {
    fn text(&self, brokers: &str) -> String {
        let Self {
            name,
            source,
            topic,
            processor,
            delivery,
            sink,
            more,
        } = self;
        let kafka = kafka_sink(brokers, *delivery, "");
        let sink = sink.as_ref().unwrap_or(&kafka);
        format!(
            "apiVersion: tailpost/v1\n\
             kind: Pipeline\n\
             metadata: {{name: {name}}}\n\
             spec:\n\
             \x20 source: {source}\n\
             \x20 processors: [{{type: outbox, topic: '{topic}', raw_payload: true{processor}}}]\n\
             \x20 sinks: [{sink}]\n\
             \x20 {more}\n"
        )
    }
}

/// The binary, and a directory for the files of its runs.
pub struct Tailpost {
    pub binary: PathBuf,
    pub folder: PathBuf,
    pub brokers: String,
}

impl Tailpost {
    /// Runs the pipelines in one process, without a checkpoint, to the end of the log. Measures from process start to
    /// exit.
    pub fn drain(&self, pipelines: &[Pipeline]) -> Result<Usage, BenchError> {
        self.drain_capped(pipelines, Duration::MAX)
    }

    /// Like [`Self::drain`], but stops the process after `cap`.
    pub fn drain_capped(&self, pipelines: &[Pipeline], cap: Duration) -> Result<Usage, BenchError> {
        let run = self.prepare(pipelines)?;
        process::run_capped(&mut self.command(&run, &["--once"]), &run.join("log"), cap)
    }

    /// Like [`Self::drain`], but the process must exit with this code.
    pub fn drain_with_exit_code(&self, pipelines: &[Pipeline], code: i32) -> Result<Usage, BenchError> {
        let run = self.prepare(pipelines)?;
        process::run_for_codes(
            &mut self.command(&run, &["--once"]),
            &run.join("log"),
            Duration::MAX,
            &[code],
        )
    }

    /// Gives up the rows that were hidden from the log.
    pub fn accept_gap(&self, pipelines: &[Pipeline]) -> Result<Usage, BenchError> {
        // The first run finds the gap, and fails.
        let _ = self.drain(pipelines);
        let run = self.prepare(pipelines)?;
        process::run(&mut self.command(&run, &["--once", "--accept-gap"]), &run.join("log"))
    }

    /// Like [`Self::drain`], with one more variable in the environment.
    pub fn drain_with_variable(&self, pipelines: &[Pipeline], name: &str, value: &str) -> Result<Usage, BenchError> {
        let run = self.prepare(pipelines)?;
        process::run(self.command(&run, &["--once"]).env(name, value), &run.join("log"))
    }

    /// The log output of the run of these pipelines.
    pub fn log(&self, pipelines: &[Pipeline]) -> String {
        fs::read_to_string(self.run_folder(pipelines).join("log")).unwrap_or_default()
    }

    /// Deletes the files of the run of these pipelines.
    pub fn clear(&self, pipelines: &[Pipeline]) -> Result<(), BenchError> {
        fs::remove_dir_all(self.run_folder(pipelines)).tried("remove a run's directory")
    }

    fn run_folder(&self, pipelines: &[Pipeline]) -> PathBuf {
        let name = pipelines.first().map_or("none", |pipeline| &pipeline.name);
        self.folder.join(name)
    }

    /// Starts the pipelines in one process, which runs until it is stopped.
    pub fn start(&self, pipelines: &[Pipeline]) -> Result<Running, BenchError> {
        let run = self.prepare(pipelines)?;
        Running::start(&mut self.command(&run, &[]), &run.join("log"))
    }

    /// The name of the binary's file, which tells builds apart.
    pub fn name(&self) -> String {
        self.binary.file_name().unwrap_or_default().display().to_string()
    }

    pub fn version(&self) -> Result<String, BenchError> {
        let output = Command::new(&self.binary)
            .arg("--version")
            .output()
            .tried("ask for tailpost's version")?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// The size of the unstripped binary.
    pub fn size(&self) -> Result<u64, BenchError> {
        Ok(fs::metadata(&self.binary).tried("look at the binary")?.len())
    }

    /// Creates the directory of a run, with the pipeline files in `pipelines`.
    fn prepare(&self, pipelines: &[Pipeline]) -> Result<PathBuf, BenchError> {
        let run = self.run_folder(pipelines);
        let files = run.join("pipelines");
        fs::create_dir_all(&files).tried(format!("make {}", files.display()))?;
        for pipeline in pipelines {
            let file = files.join(format!("{}.yaml", pipeline.name));
            fs::write(&file, pipeline.text(&self.brokers)).tried(format!("write {}", file.display()))?;
        }
        Ok(run)
    }

    fn command(&self, run: &Path, more: &[&str]) -> Command {
        let mut command = clean_command(&self.binary, run);
        command
            .arg("run")
            .arg(run.join("pipelines"))
            .arg("--state-dir")
            .arg(run.join("state"));
        command.args(["--http", "off"]).args(more);
        command
    }
}

/// A command without an environment, so that only the files configure the run.
pub fn clean_command(binary: &Path, folder: &Path) -> Command {
    let mut command = Command::new(binary);
    command.env_clear().current_dir(folder);
    // Made-up credentials for the SQS and SNS servers, and no search for others.
    command.envs([
        ("AWS_ACCESS_KEY_ID", "a"),
        ("AWS_SECRET_ACCESS_KEY", "b"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ]);
    command
}
