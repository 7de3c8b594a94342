//! Runs `tailpost verify` while the test goes on.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::cli::program;
use super::relay::Relay;
use super::{DEADLINE, eventually, found};

/// `tailpost verify --json`. The process is killed at the end.
pub struct RunningVerify {
    child: Child,
    output: TempDir,
    /// The most resident memory that [`Self::wait_for_report`] has seen.
    pub peak_bytes: u64,
}

impl RunningVerify {
    pub fn start(relay: &Relay, options: &[&str]) -> Self {
        let output = tempfile::tempdir().expect("a directory");
        let file = |name| File::create(output.path().join(name)).expect("a file");
        let child = Command::new(program())
            .args(["verify", "--json", "--state-dir"])
            .args([relay.state_dir(), relay.pipeline_file()])
            .args(options)
            .env_remove("TAILPOST_LOG")
            .stdout(file("stdout"))
            .stderr(file("stderr"))
            .spawn()
            .expect("start tailpost");
        Self {
            child,
            output,
            peak_bytes: 0,
        }
    }

    /// Starts a rehearsal, and waits until it sees new events.
    pub fn follow(relay: &Relay, options: &[&str]) -> Self {
        let mut running = Self::start(relay, &[&["--follow"], options].concat());
        eventually(DEADLINE, "the rehearsal has begun", || {
            let has_ended = running.child.try_wait().expect("its state").is_some();
            let log = running.read("stderr");
            let has_begun = log.contains("comparing the events");
            assert!(has_begun || !has_ended, "{log}");
            has_begun
        });
        running
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("signal tailpost");
    }

    /// Checks the exit code, and returns the report.
    #[track_caller]
    pub fn wait_for_report(&mut self, code: i32, deadline: Duration) -> Value {
        let status = found(deadline, "verify has ended", || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
            let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
            self.peak_bytes = kib.map_or(self.peak_bytes, |kib| kib.parse::<u64>().expect("a number") * 1024);
            self.child.try_wait().expect("its state")
        });
        let report: Value = serde_json::from_str(&self.read("stdout")).unwrap_or_default();
        assert!(
            status.code() == Some(code) && report.is_object(),
            "{status}: {report}\n{}",
            self.read("stderr")
        );
        report
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.output.path().join(name)).expect("the output")
    }
}

impl Drop for RunningVerify {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Asserts that a rehearsal has listed exactly these differences, each as a part of the record and a text of its remedy.
#[track_caller]
pub fn assert_differences(report: &Value, expected: &[(&str, &str)]) {
    let listed = report["differences"].as_array().expect("a list");
    let is_met = |(listed, (part, key)): (&Value, &(&str, &str))| {
        listed["part"] == *part && listed["remedy"].to_string().contains(key)
    };
    assert!(
        listed.len() == expected.len() && listed.iter().zip(expected).all(is_met),
        "{report}"
    );
}
