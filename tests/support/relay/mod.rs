//! Runs the real binary as a child process, and reads its log and its HTTP endpoints.

pub mod event_position;
pub mod runs;

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tailpost_core::position::{Checkpoint, MysqlPosition, Position, PostgresPosition};
use tailpost_stores::dead_letters::{DeadLetterStore, LetterQuery, ListedDeadLetter, SelectedLetters};
use tempfile::TempDir;

use super::cli::{ANSWER_TIME, Ended, program, tailpost, tailpost_in};
use super::http::Answer;
use super::{DEADLINE, EditText, eventually, found, http, reaches};

const FAILPOINT: &str = "TAILPOST_FAILPOINT";
const ADDED_FILE: &str = "\n  checkpoint: {type: file} # added";
const ADDED_HALT: &str = "\n  refill: false # added";
const ADDED_POLICIES: &str = "\n  errors: {invalid: halt, unroutable: halt, rejected: halt} # added";
/// The variable with the milliseconds between two comparisons of the outboxes with the log. Only a build for tests reads it.
pub const COMPARE_INTERVAL: &str = "TAILPOST_TEST_COMPARE_MS";

/// A relay with one pipeline file and one state directory. A run lasts from a start of its process to the exit, and
/// there can be many runs. The process is killed at the end.
pub struct Relay {
    /// The binary of the next run.
    pub program: OsString,
    pipeline: String,
    folder: Arc<TempDir>,
    arguments: Vec<OsString>,
    environment: Vec<(String, String)>,
    http: SocketAddr,
    child: Option<(Child, JoinHandle<()>)>,
    log: Arc<Mutex<Vec<String>>>,
    /// Index of the first log line of the current run.
    run: usize,
    expected_errors: Vec<String>,
    secrets: Vec<String>,
    /// See [`Self::with_file_and_halts`].
    states_defaults: bool,
    halts_at_bad_events: bool,
}

/// Gives each Kafka sink the producer that TAILPOST_TEST_PRODUCER names, unless the test chooses one.
fn with_tested_producer(pipeline: &str) -> String {
    match std::env::var("TAILPOST_TEST_PRODUCER") {
        Ok(producer) if !producer.is_empty() && !pipeline.contains("producer:") => {
            let place = regex::Regex::new(r"(?:[{,]\s*|(\n +))brokers:").unwrap();
            let add = |found: &regex::Captures<'_>| {
                let separator = found.get(1).map_or(", ", |line_start| line_start.as_str());
                format!(
                    "{}producer: {producer}{separator}brokers:",
                    found[0].trim_end_matches("brokers:")
                )
            };
            place.replace_all(pipeline, add).into_owned()
        }
        _ => pipeline.to_owned(),
    }
}

impl Relay {
    pub fn new(pipeline: &str, text: &str) -> Self {
        let folder = Arc::new(tempfile::tempdir().expect("a directory"));
        fs::write(folder.path().join("pipeline.yaml"), with_tested_producer(text)).expect("write the pipeline file");
        Self {
            program: program(),
            pipeline: pipeline.to_owned(),
            folder,
            arguments: Vec::new(),
            // No search for credentials may ask a real metadata service. A host with a space makes no URL.
            environment: [("AWS_EC2_METADATA_DISABLED", "true"), ("GCE_METADATA_HOST", "no host")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .to_vec(),
            http: free_address(),
            child: None,
            log: Arc::default(),
            run: 0,
            expected_errors: Vec::new(),
            secrets: Vec::new(),
            states_defaults: false,
            halts_at_bad_events: false,
        }
    }

    /// Like `new`, for the tests that read the checkpoint file or stage a halt. Unless the text decides, it gets
    /// `checkpoint: {type: file}`, `refill: false` and the error policy `halt`. `guarantees/no_disk` and `guarantees/holds` test the
    /// defaults of these.
    pub fn with_file_and_halts(pipeline: &str, text: &str) -> Self {
        let mut relay = Self::new(pipeline, text);
        (relay.states_defaults, relay.halts_at_bad_events) = (true, true);
        relay.rewrite(text);
        relay
    }

    /// Leaves a bad event to the default policy, which holds its key.
    pub fn with_holds(mut self) -> Self {
        self.halts_at_bad_events = false;
        let text = fs::read_to_string(self.pipeline_file()).expect("the pipeline file");
        self.rewrite(&text);
        self
    }

    fn complete(&self, text: &str) -> String {
        // A test may have read the completed file, and added its own settings.
        let mut text = with_tested_producer(text)
            .edit_if_present(ADDED_FILE, "")
            .edit_if_present(ADDED_HALT, "")
            .edit_if_present(ADDED_POLICIES, "");
        let has = |key: &str| regex::Regex::new(&format!("(?m)^[^#]*{key}")).unwrap().is_match(&text);
        if self.states_defaults && text.contains("\nspec:\n  ") {
            let has_file = has("type: kafka") && !has("checkpoint:") && !has("exactly_once: true");
            let halts = has("tailpost/v1") && !has("refill:");
            let lacks_policies =
                self.halts_at_bad_events && has("tailpost/v1") && !has("errors:") && !has("dead_letter:");
            text.truncate(text.trim_end().len());
            text += if lacks_policies { ADDED_POLICIES } else { "" };
            text += if has_file { ADDED_FILE } else { "" };
            text += if halts { ADDED_HALT } else { "" };
            text += "\n";
        }
        text
    }

    /// A second relay with the same pipeline file and state directory, not started yet.
    pub fn twin(&self) -> Self {
        Self {
            program: self.program.clone(),
            pipeline: self.pipeline.clone(),
            folder: Arc::clone(&self.folder),
            arguments: self.arguments.clone(),
            environment: self.environment.clone(),
            http: free_address(),
            child: None,
            log: Arc::default(),
            run: 0,
            expected_errors: Vec::new(),
            secrets: self.secrets.clone(),
            states_defaults: self.states_defaults,
            halts_at_bad_events: self.halts_at_bad_events,
        }
    }

    /// Registers a text that must not appear in the log of any run.
    pub fn keep_secret(&mut self, text: &str) {
        self.secrets.push(text.to_owned());
    }

    pub fn pipeline_file(&self) -> PathBuf {
        self.folder.path().join("pipeline.yaml")
    }

    pub fn checkpoint_file(&self) -> PathBuf {
        self.state_dir().join(format!("{}.json", self.pipeline))
    }

    /// Sets an environment variable for the child process.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Makes the following runs kill themselves at a failpoint such as `after_save:2`; `None` turns this off.
    ///
    /// # Panics
    /// If the binary was built without failpoints.
    pub fn arm(&mut self, failpoint: Option<&str>) {
        const { assert!(cfg!(feature = "failpoints"), "built without the feature `failpoints`") };
        self.environment.retain(|(name, _)| name != FAILPOINT);
        let armed = failpoint.map(|failpoint| (FAILPOINT.to_owned(), failpoint.to_owned()));
        self.environment.extend(armed);
    }

    /// Replaces the pipeline file for the next run.
    pub fn rewrite(&mut self, text: &str) {
        fs::write(self.folder.path().join("pipeline.yaml"), self.complete(text)).expect("write the pipeline file");
    }

    /// Replaces the pipeline file with an empty directory, which [`Self::write_file`] fills.
    pub fn with_folder(self) -> Self {
        fs::remove_file(self.pipeline_file()).expect("remove the pipeline file");
        fs::create_dir(self.pipeline_file()).expect("create the directory");
        self
    }

    /// Writes `NAME.yaml` into the directory in one step, as Kubernetes does.
    pub fn write_file(&self, name: &str, text: &str) {
        let new = self.pipeline_file().join(".new");
        fs::write(&new, self.complete(text)).expect("write a pipeline file");
        fs::rename(&new, new.with_file_name(format!("{name}.yaml"))).expect("rename a pipeline file");
    }

    pub fn state_dir(&self) -> PathBuf {
        self.folder.path().join("state")
    }

    /// The dead letters in this file of the state directory.
    pub fn letters(&self, file: &str) -> Vec<ListedDeadLetter> {
        let store = DeadLetterStore::open_existing(&self.state_dir().join(file)).expect("a file of dead letters");
        let query = LetterQuery {
            needs_values: true,
            ..LetterQuery::all_of(None)
        };
        let mut all = SelectedLetters::from_file(store, &query).expect("read the dead letters");
        all.load().map(Result::unwrap).collect()
    }

    /// The saved position, as it is in the checkpoint file.
    pub fn checkpoint(&self) -> Option<Value> {
        let text = fs::read(self.checkpoint_file()).ok()?;
        Some(serde_json::from_slice(&text).expect("a checkpoint is JSON"))
    }

    /// The parsed saved position; `None` before the first save.
    pub fn position(&self) -> Option<Checkpoint> {
        let position = self.checkpoint()?["position"].take();
        Some(serde_json::from_value(position).expect("a position"))
    }

    /// Like [`Self::position`], but asks `tailpost position show` if there is no checkpoint file.
    pub fn position_in_any_store(&self) -> Option<Checkpoint> {
        self.position().or_else(|| {
            let shown = self.command(&["position", "show"], &["--json"]).stdout;
            let position = serde_json::from_str::<Value>(&shown).ok()?["position"].take();
            serde_json::from_value(position).expect("a position")
        })
    }

    /// The saved position, which must be from PostgreSQL.
    pub fn saved(&self) -> Option<PostgresPosition> {
        match self.position()? {
            Checkpoint {
                position: Position::Postgres(position),
                ..
            } => Some(position),
            other => panic!("{other} is of another database"),
        }
    }

    /// The saved position, which must be from MySQL or MariaDB.
    pub fn saved_mysql(&self) -> Option<MysqlPosition> {
        match self.position_in_any_store()? {
            Checkpoint {
                position: Position::Mysql(position),
                ..
            } => Some(*position),
            other => panic!("{other} is of another database"),
        }
    }

    /// Allows ERROR lines that contain this text. Any other ERROR line fails the test at its end.
    pub fn expect_error(&mut self, text: &str) {
        self.expected_errors.push(text.to_owned());
    }

    pub fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Starts a run with more arguments, such as `--once`.
    pub fn start_with(&mut self, arguments: &[&str]) {
        assert!(self.child.is_none(), "it runs already");
        self.run = self.log.lock().unwrap().len();
        let mut child = Command::new(&self.program)
            .arg("run")
            .arg(self.folder.path().join("pipeline.yaml"))
            .arg("--state-dir")
            .arg(self.state_dir())
            .args(["--http", &self.http.to_string()])
            .args(&self.arguments)
            .args(arguments)
            .current_dir(self.folder.path())
            .env_remove("TAILPOST_LOG")
            .env_remove(FAILPOINT)
            .env_remove("INVOCATION_ID")
            .env(ANSWER_TIME, "0")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start tailpost");
        let lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
        let log = Arc::clone(&self.log);
        let reader = thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                log.lock().unwrap().push(line);
            }
        });
        self.child = Some((child, reader));
    }

    pub fn pid(&self) -> i32 {
        let (child, _) = self.child.as_ref().expect("it runs");
        child.id().try_into().expect("a pid")
    }

    /// `None` if the process is not running.
    pub fn running_pid(&self) -> Option<i32> {
        self.child.is_some().then(|| self.pid())
    }

    /// The log of the current run.
    pub fn log(&self) -> String {
        self.log.lock().unwrap()[self.run..].join("\n")
    }

    /// Counts the log lines of all runs that meet the condition.
    pub fn count_lines(&self, condition: impl Fn(&str) -> bool) -> usize {
        let log = self.log.lock().unwrap();
        log.iter().filter(|line| condition(line)).count()
    }

    /// Counts the log lines of the current run that contain the text.
    pub fn count_log(&self, text: &str) -> usize {
        self.log().lines().filter(|line| line.contains(text)).count()
    }

    /// Asserts that the current run has logged no warning. The test needs a database server of its own.
    pub fn assert_no_warning(&self) {
        assert_eq!(self.count_log("WARN"), 0, "{}", self.log());
    }

    /// Like [`Self::assert_no_warning`], but allows the warnings that other tests can cause on a shared server.
    /// A new slot waits for their transactions, and the binlog has their statements.
    pub fn assert_no_own_warning(&self) {
        const FROM_OTHER_TESTS: [&str; 2] = [
            "the creation of the replication slot waits",
            "a change was written to the binlog as a statement",
        ];
        let log = self.log();
        let mut warnings = log.lines().filter(|line| line.contains("WARN"));
        let is_foreign = |line: &str| FROM_OTHER_TESTS.iter().any(|text| line.contains(text));
        assert!(warnings.all(is_foreign), "{log}");
    }

    /// Starts a run that must fail permanently: exit code 1, no restart, and one ERROR line that repeats none of its
    /// parts. Returns that line.
    pub fn fails(&mut self) -> String {
        self.start();
        let code = self.wait_exit(DEADLINE);
        let log = self.log();
        assert_eq!(code, 1, "{log}");
        assert!(!log.contains("is reconnecting"), "{log}");
        let errors: Vec<&str> = log.lines().filter(|line| is_error(line)).collect();
        let [line] = errors[..] else {
            panic!("expected one line of error:\n{log}")
        };
        let parts: Vec<&str> = line.split(": ").collect();
        for (at, part) in parts.iter().enumerate() {
            assert!(!parts[at + 1..].contains(part), "`{part}` is said twice: {line}");
        }
        self.expect_error(line);
        line.to_owned()
    }

    /// Waits until a log line of the current run contains the text, and returns that line.
    pub fn wait_log(&mut self, text: &str) -> String {
        let what = format!("a log line with `{text}`");
        let (log, run) = (Arc::clone(&self.log), self.run);
        let search = move || {
            log.lock().unwrap()[run..]
                .iter()
                .find(|line| line.contains(text))
                .cloned()
        };
        found(DEADLINE, &what, || {
            let line = search();
            // Search once more after the exit: the line may be the last one that the process wrote.
            line.or_else(|| (!self.runs()).then(|| search().unwrap_or_else(|| panic!("it ended without {what}"))))
        })
    }

    /// Waits until `/readyz` says 200.
    pub fn wait_ready(&mut self) {
        eventually(DEADLINE, "/readyz 200", || {
            assert!(self.runs(), "it ended before it was ready");
            self.get("/readyz").is_some_and(|answer| answer.code == 200)
        });
    }

    /// Waits until the pipeline is ready or has halted. Returns the error line of a halt.
    pub fn wait_ready_or_halted(&mut self) -> Option<String> {
        self.wait_ready_or_halted_or("a text that no log has")
    }

    /// Like `wait_ready_or_halted`, but also ends with a log line that has this text, and returns it.
    pub fn wait_ready_or_halted_or(&mut self, text: &str) -> Option<String> {
        // A killed pipeline can leave a Kafka transaction open, and another one then waits a minute for its time-out.
        found(3 * DEADLINE, "/readyz 200, or a halt", || {
            if !self.runs() {
                return Some(Some(self.wait_halted(&[])));
            }
            let line = self.log().lines().find(|line| line.contains(text)).map(str::to_owned);
            (line.is_some() || self.get("/readyz").is_some_and(|answer| answer.code == 200)).then_some(line)
        })
    }

    /// Ends the current run, if there is one, and allows a halt that it came to by itself.
    pub fn end_anyhow(&mut self, by_kill: bool) {
        let Some((child, _)) = &mut self.child else { return };
        match (child.try_wait().expect("look at tailpost"), by_kill) {
            (Some(_), _) => {}
            (None, true) => self.signal(Signal::KILL),
            (None, false) => self.sigterm(),
        }
        self.wait_end(DEADLINE);
        let log = self.log();
        let halts = log
            .lines()
            .filter(|line| line.contains("pipeline failed and has stopped"));
        self.expected_errors.extend(halts.map(str::to_owned));
    }

    /// Waits until `/readyz` says 503 with this text among its reasons.
    pub fn wait_not_ready(&mut self, reason: &str) {
        eventually(DEADLINE, &format!("/readyz 503 with `{reason}`"), || {
            self.get("/readyz")
                .is_some_and(|answer| answer.code == 503 && answer.body.contains(reason))
        });
    }

    /// Waits until `/readyz`, `alert check` and one ERROR line report a table that is not captured, with these texts.
    pub fn wait_not_captured(&mut self, texts: &[&str]) -> String {
        let has_all = |line: &&str| texts.iter().all(|text| line.contains(text));
        self.expect_error("not captured");
        self.wait_not_ready(texts[0]);
        // The report can vanish for a moment while the pipeline starts.
        eventually(DEADLINE, "the alert `not_captured`", || {
            let alerts = tailpost(["alert", "check", "--fail-on-alert", "--http", &self.http()]);
            let alert = alerts.stdout.lines().find(has_all);
            alerts.code != 0
                && alert.is_some_and(|line| line.contains("not_captured"))
                && self.metric("tailpost_not_captured", &[]) > 0.0
        });
        found(DEADLINE, &format!("an ERROR line with {texts:?}"), || {
            self.log()
                .lines()
                .filter(|line| is_error(line))
                .find(has_all)
                .map(str::to_owned)
        })
    }

    /// Waits until `alert check` reports this alert, and returns its line.
    pub fn wait_alert(&mut self, name: &str) -> String {
        found(DEADLINE, &format!("the alert `{name}`"), || {
            assert!(self.runs(), "it ended before the alert `{name}`");
            let alerts = tailpost(["alert", "check", "--http", &self.http()]).stdout;
            alerts
                .lines()
                .find(|line| line.contains(&format!(": {name}: ")))
                .map(str::to_owned)
        })
    }

    /// Starts the relay and waits until it is ready.
    pub fn start_ready(&mut self) {
        self.start();
        self.wait_ready();
    }

    /// Runs the relay to the end of the log, and checks the exit code. It is 1 if the run has stored dead letters.
    pub fn run_once(&mut self) {
        self.run_once_with(&[]);
    }

    pub fn run_once_with(&mut self, arguments: &[&str]) {
        const STORED: &str = "the run has stored";
        self.start_with(&[&["--once"], arguments].concat());
        let code = self.wait_exit(DEADLINE);
        self.expect_error(STORED);
        assert_eq!(code, i32::from(self.count_log(STORED) > 0), "{}", self.log());
    }

    /// Stops the relay with SIGTERM, and checks the exit code.
    pub fn stop(&mut self) {
        self.sigterm();
        assert_eq!(self.wait_exit(DEADLINE), 0);
    }

    /// Runs a command of the binary on the pipeline file and the state directory.
    pub fn command(&self, words: &[&str], options: &[&str]) -> Ended {
        let (file, state_dir) = (self.pipeline_file(), self.state_dir());
        let places = [file.to_str().unwrap(), "--state-dir", state_dir.to_str().unwrap()];
        tailpost_in(&self.environment, [words, &places, options].concat())
    }

    /// Checks that `tailpost check` ends with this code and prints these texts. Returns its output.
    pub fn checked(&self, code: i32, texts: &[&str]) -> String {
        let ended = self.command(&["check"], &[]);
        assert_eq!(ended.code, code, "{}{}", ended.stdout, ended.stderr);
        for text in texts {
            assert!(ended.stdout.contains(text), "no {text:?} in {}", ended.stdout);
        }
        ended.stdout
    }

    /// Puts the dead letters into a table, and runs a command that logs in only there. `config` has the store's keys.
    pub fn read_state_table(mut self, kind: &str, config: &str) -> Ended {
        let file = fs::read_to_string(self.pipeline_file()).expect("the pipeline file");
        self.rewrite(&format!(
            "{file}  dead_letter: {{type: {kind}, config: {{{config}}}}}\n"
        ));
        self.command(&["dlq", "list"], &[])
    }

    /// The address of the HTTP endpoints.
    pub fn http(&self) -> String {
        self.http.to_string()
    }

    /// Sends a GET request to an endpoint; `None` if the relay does not answer.
    pub fn get(&self, path: &str) -> Option<Answer> {
        http::get(self.http, path)
    }

    pub fn status(&self) -> Value {
        let answer = self.get("/status").expect("/status answers");
        serde_json::from_str(&answer.body).expect("/status is JSON")
    }

    /// All metrics at one moment.
    pub fn metrics(&self) -> Option<Metrics> {
        self.get("/metrics").map(|answer| Metrics(answer.body))
    }

    /// The sum of a metric's samples that have these labels; 0 if there are none, or if the relay does not answer.
    pub fn metric(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        self.metrics().map_or(0.0, |metrics| metrics.sum(name, labels))
    }

    pub fn published(&self) -> u64 {
        self.metric("tailpost_events_published_total", &[]) as u64
    }

    /// Waits until the current run has published `count` events, and checks that every event is accounted for.
    pub fn wait_published(&mut self, count: u64) {
        reaches(count, "published", || {
            assert!(self.runs(), "it ended before {count} were published");
            self.published()
        });
        self.metrics().expect("/metrics answers").assert_accounted();
    }

    pub fn skipped(&self, reason: &str) -> u64 {
        self.metric("tailpost_events_skipped_total", &[("reason", reason)]) as u64
    }

    pub fn dead_lettered(&self, reason: &str) -> u64 {
        self.metric("tailpost_events_dead_lettered_total", &[("reason", reason)]) as u64
    }

    /// Waits until the current run has received this many events and none is in flight, and checks that every event is
    /// accounted for.
    pub fn wait_settled(&mut self, received: u64) {
        eventually(DEADLINE, &format!("{received} received and settled"), || {
            assert!(self.runs(), "it ended before {received} were settled");
            self.metrics().is_some_and(|metrics| {
                metrics.assert_accounted();
                // A binlog also has the rows of other tests' tables.
                let foreign = metrics.sum("tailpost_events_skipped_total", &[("reason", "unlisted_table")]);
                (metrics.sum("tailpost_events_received_total", &[]) - foreign) as u64 >= received
                    && metrics.sum("tailpost_in_flight_events", &[]) == 0.0
            })
        });
    }

    /// The peak resident memory of the current run, in bytes.
    pub fn peak_rss(&self) -> u64 {
        self.memory("VmHWM:")
    }

    /// The file-backed resident memory, in bytes. This is the program's code, which is large in a development build.
    pub fn resident_code(&self) -> u64 {
        self.memory("RssFile:")
    }

    /// Counts the threads of the process that have this name.
    pub fn threads(&self, name: &str) -> usize {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid())).expect("it runs");
        // A thread may end while the list is read.
        let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
        names.filter(|found| found.trim_end() == name).count()
    }

    fn memory(&self, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kib: u64 = line
            .and_then(|line| line.trim().strip_suffix(" kB"))
            .and_then(|kib| kib.parse().ok())
            .unwrap_or_else(|| panic!("{name} in kB"));
        kib * 1024
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.pid()).expect("a pid"), signal).expect("signal tailpost");
    }

    /// Returns false if the process has ended. [`Self::runs`] stays true a little longer, until the log is read.
    pub fn signal_unless_ended(&mut self, signal: Signal) -> bool {
        let (child, _) = self.child.as_mut().expect("it was started");
        let has_ended = child.try_wait().expect("look at tailpost").is_some();
        if !has_ended {
            self.signal(signal);
        }
        !has_ended
    }

    /// Stops the process until it gets SIGCONT.
    pub fn freeze(&mut self) {
        // A freeze can begin during a save. The save's time limit then passes, and the process rightly reports that.
        self.expect_error("the checkpoint cannot be saved");
        self.signal(Signal::STOP);
    }

    /// Sends SIGTERM once the process handles that signal. Right after the start, the signal would simply kill it.
    pub fn sigterm(&self) {
        eventually(DEADLINE, "it listens for SIGTERM, or has ended", || {
            self.catches(Signal::TERM).unwrap_or(true)
        });
        self.signal(Signal::TERM);
    }

    /// Whether the process handles this signal; `None` if it has exited or is exiting.
    fn catches(&self, signal: Signal) -> Option<bool> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).ok()?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        let caught = u64::from_str_radix(caught.trim(), 16).ok()?;
        let has_memory = status.lines().any(|line| line.starts_with("VmRSS:"));
        has_memory.then_some(caught >> (signal.as_raw() - 1) & 1 == 1)
    }

    /// Kills the process, and waits until it and its sockets are gone.
    pub fn sigkill(&mut self) {
        let (mut child, reader) = self.child.take().expect("it runs");
        child.kill().expect("kill tailpost");
        child.wait().expect("wait for tailpost");
        reader.join().expect("the log's reader");
    }

    /// Waits until the process has exited by itself, and returns the exit code.
    pub fn wait_exit(&mut self, deadline: Duration) -> i32 {
        let status = self.wait_end(deadline);
        status.code().unwrap_or_else(|| panic!("it ended by {status}"))
    }

    /// Waits until a failpoint has killed the process.
    pub fn wait_killed(&mut self) {
        let status = self.wait_end(DEADLINE);
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "it ended by {status}");
    }

    /// Waits until `condition` holds. The deadline starts again if the relay has published events in the meantime, so a
    /// slow machine fails no long backfill.
    pub fn wait_while_publishing(&mut self, deadline: Duration, what: &str, condition: impl Fn(&mut Self) -> bool) {
        /// The wait has an end, because the relay could be sending the same events in a loop.
        const MAX_WAIT: Duration = Duration::from_mins(30);
        let (mut end, mut published) = (Instant::now() + deadline, 0);
        eventually(MAX_WAIT, what, || {
            if Instant::now() >= end {
                let before = std::mem::replace(&mut published, self.published());
                assert!(
                    published > before || condition(self),
                    "within {} s there was no published event, and not: {what}",
                    deadline.as_secs()
                );
                end = Instant::now() + deadline;
            }
            condition(self)
        });
    }

    fn wait_end(&mut self, deadline: Duration) -> ExitStatus {
        self.wait_while_publishing(deadline, "tailpost ended", |relay| {
            let is_holding = relay
                .unexpected_errors()
                .iter()
                .any(|line| line.contains("holds its key"));
            assert!(
                !is_holding,
                "an event is held, and only the policy `halt` would end the process"
            );
            !relay.runs()
        });
        let (mut child, reader) = self.child.take().expect("it was started");
        let status = child.wait().expect("wait for tailpost");
        reader.join().expect("the log's reader");
        status
    }

    /// Waits until the process has exited with a failure that needs a person: code 1, and one ERROR line with these
    /// texts.
    pub fn wait_halted(&mut self, texts: &[&str]) -> String {
        let code = self.wait_exit(DEADLINE);
        let log = self.log();
        let errors = log.lines().filter(|line| is_error(line));
        // The look at the catalog may see the halt's cause first.
        let (warnings, errors): (Vec<&str>, Vec<&str>) =
            errors.partition(|line| line.contains("not captured: ") && !line.contains("pipeline failed"));
        self.expected_errors.extend(warnings.into_iter().map(str::to_owned));
        assert!(code == 1 && errors.len() == 1, "it ended with {code} and\n{log}");
        for text in texts {
            assert!(errors[0].contains(text), "`{text}` is not in\n{}", errors[0]);
        }
        self.expected_errors.push(errors[0].to_owned());
        errors[0].to_owned()
    }

    pub fn runs(&mut self) -> bool {
        match &mut self.child {
            Some((child, reader)) => {
                // The log is read to its end before the process counts as ended.
                child.try_wait().expect("look at tailpost").is_none() || !reader.is_finished()
            }
            None => false,
        }
    }

    fn unexpected_errors(&self) -> Vec<String> {
        let log = self.log.lock().unwrap();
        log.iter()
            .filter(|line| is_error(line))
            .filter(|line| !self.expected_errors.iter().any(|text| line.contains(text)))
            .cloned()
            .collect()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some((child, _)) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if thread::panicking() {
            eprintln!("--- log of {}\n{}", self.pipeline, self.log.lock().unwrap().join("\n"));
            return;
        }
        let log = self.log.lock().unwrap();
        let told = |line: &&String| self.secrets.iter().any(|secret| line.contains(secret));
        assert_eq!(log.iter().find(told), None, "a secret is in the log");
        drop(log);
        let errors = self.unexpected_errors();
        assert!(
            errors.is_empty(),
            "errors that the test does not expect:\n{}",
            errors.join("\n")
        );
    }
}

fn is_error(line: &str) -> bool {
    line.split_whitespace().nth(1) == Some("ERROR")
        || line.contains("\"level\":\"ERROR\"")
        || line.contains("panicked at")
}

/// The text of `/metrics`.
pub struct Metrics(String);

impl Metrics {
    pub fn sum(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let samples = self.0.lines().filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            let (found, text) = series.split_once('{').unwrap_or((series, ""));
            let matches = labels
                .iter()
                .all(|(name, value)| text.contains(&format!("{name}=\"{value}\"")));
            (found == name && matches).then(|| value.parse::<f64>().expect("a number"))
        });
        samples.sum()
    }

    /// Asserts that received = published + skipped + dead-lettered + in flight.
    pub fn assert_accounted(&self) {
        let received = self.sum("tailpost_events_received_total", &[]);
        let parts = [
            "tailpost_events_published_total",
            "tailpost_events_skipped_total",
            "tailpost_events_dead_lettered_total",
            "tailpost_in_flight_events",
        ];
        let settled: f64 = parts.iter().map(|name| self.sum(name, &[])).sum();
        assert_eq!(received, settled, "received, and the sum of the rest, in\n{}", self.0);
    }
}

/// An unused address. Its port is below the range for outgoing connections, and no running test has got it.
pub fn free_address() -> SocketAddr {
    loop {
        let offset = (super::machine::next_number("ports") % 9_000) as u16;
        let address = SocketAddr::from(([127, 0, 0, 1], 10_000 + offset));
        // The probe must not listen: a child that another test is starting holds a copy of the socket for a moment.
        let probe = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
        probe.set_reuse_address(true).expect("a socket option");
        if probe.bind(&address.into()).is_ok() {
            return address;
        }
    }
}
