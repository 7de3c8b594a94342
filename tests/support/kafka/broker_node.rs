//! Brokers that `tools/servers.sh` does not offer: one with a create-topic policy, and a cluster of two.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::relay::free_address;
use crate::support::{DEADLINE, eventually};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const CLUSTER_ID: &str = "dGFpbHBvc3QtY2x1c3Rlcg";

/// The directory with the broker's and the Java client's classes.
pub fn folder_of_jars() -> String {
    let output = Command::new(format!("{ROOT}/tools/servers.sh"))
        .args(["bin", "kafka"])
        .output();
    String::from_utf8_lossy(&output.expect("tools/servers.sh can be run").stdout)
        .trim()
        .to_owned()
}

/// A broker's process, which is killed at the end.
pub struct BrokerNode {
    address: SocketAddr,
    controller: SocketAddr,
    class_path: String,
    folder: TempDir,
    child: Option<Child>,
}

impl BrokerNode {
    /// A single broker with the policy of `SegmentPolicy.java`.
    pub fn with_policy() -> Self {
        let node = Self::prepare(
            None,
            "create.topic.policy.class.name=SegmentPolicy\ntransaction.state.log.replication.factor=1",
        );
        // The runtime has the compiler's module, even where `javac` is not installed.
        let source = format!("{ROOT}/tests/support/kafka/SegmentPolicy.java");
        node.run(&[
            "-cp",
            &node.class_path,
            "com.sun.tools.javac.Main",
            "-proc:none",
            "-d",
            ".",
            &source,
        ]);
        node.first_start()
    }

    /// Two brokers. The first is also the controller, so the cluster works without the second.
    pub fn pair() -> [Self; 2] {
        let settings = "transaction.state.log.replication.factor=2";
        let first = Self::prepare(None, settings);
        let second = Self::prepare(Some(first.controller), settings);
        [first, second].map(Self::first_start)
    }

    /// `joins` is the controller of another node; `None` makes this node the controller.
    fn prepare(joins: Option<SocketAddr>, settings: &str) -> Self {
        let jars = folder_of_jars();
        let (address, controller) = (free_address(), joins.unwrap_or_else(free_address));
        let role = match joins {
            None => format!(
                "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://{address},CONTROLLER://{controller}"
            ),
            Some(_) => format!("process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://{address}"),
        };
        let node = Self {
            address,
            controller,
            class_path: format!("{jars}/*:."),
            folder: tempfile::tempdir().expect("a directory"),
            child: None,
        };
        let properties = format!(
            "{role}\ncontroller.quorum.voters=1@{controller}\ncontroller.listener.names=CONTROLLER\nlog.dirs=data\n\
             transaction.state.log.num.partitions=1\ntransaction.state.log.min.isr=1\nlog.cleaner.dedupe.buffer.size=8388608\n\
             {settings}\n"
        );
        fs::write(node.folder.path().join("server.properties"), properties).expect("write the settings");
        node
    }

    /// Formats the data directory and starts the broker. Formatting already loads the policy's class.
    fn first_start(mut self) -> Self {
        let format = [
            "kafka.tools.StorageTool",
            "format",
            "-c",
            "server.properties",
            "-t",
            CLUSTER_ID,
        ];
        self.run(&[&["-cp", &self.class_path], &format[..]].concat());
        self.start();
        self
    }

    pub fn brokers(&self) -> String {
        self.address.to_string()
    }

    /// Starts the broker, and waits until it accepts clients.
    pub fn start(&mut self) {
        let child = self
            .java(&["-cp", &self.class_path, "kafka.Kafka", "server.properties"])
            .spawn();
        self.child = Some(child.expect("start java"));
        eventually(DEADLINE * 3, "the broker has started", || {
            self.log().contains("Kafka Server started")
        });
    }

    /// Stops the broker cleanly, so that it hands its partitions over first.
    pub fn stop(&mut self) {
        let child = self.child.as_mut().expect("a running broker");
        kill_process(Pid::from_child(child), Signal::TERM).expect("signal the broker");
        eventually(DEADLINE * 3, "the broker has stopped", || {
            child.try_wait().expect("its state").is_some()
        });
        self.child = None;
    }

    fn run(&self, arguments: &[&str]) {
        let status = self.java(arguments).status().expect("run java");
        assert!(status.success(), "java {arguments:?}");
    }

    fn java(&self, arguments: &[&str]) -> Command {
        let log = File::create(self.log_file()).expect("a log");
        let mut command = Command::new("java");
        command
            .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx256m"])
            .args(arguments)
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log twice"))
            .stderr(log);
        command
    }

    fn log_file(&self) -> PathBuf {
        self.folder.path().join("log")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }
}

impl Drop for BrokerNode {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(15)..].join("\n"));
        }
    }
}
