//! Starts, watches and stops the demo's child processes.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::error::DemoError;
use super::wait;

/// The number of log lines that the demo shows when a child process fails.
const SHOWN_LINES: usize = 12;
/// How long a child process gets to exit before the demo kills it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A child process of the demo. Dropping this value stops the process if it still runs.
#[derive(Debug)]
pub(super) struct ChildProcess {
    /// A description of the process, for error messages.
    what: &'static str,
    child: Child,
    log: PathBuf,
    farewell: StopMethod,
}

/// How to stop a child process that still runs when it is dropped. A process that does not exit in time is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopMethod {
    Kill,
    /// Wait for the process to exit: it finishes soon, and killing it would leave its children behind.
    Wait,
    /// First send the process the signal with this name, such as `QUIT`.
    Signal(&'static str),
}

impl ChildProcess {
    /// Starts a child process and appends its output to `log`. The child gets its own process group, so that Ctrl-C
    /// reaches only the demo, which then stops everything in order.
    pub(super) fn start(
        what: &'static str,
        command: &mut Command,
        log: PathBuf,
        farewell: StopMethod,
    ) -> Result<Self, DemoError> {
        let program = PathBuf::from(command.get_program());
        let failed = |source| DemoError::Spawn {
            program: program.clone(),
            source,
        };
        let out = File::options().create(true).append(true).open(&log).map_err(failed)?;
        let err = out.try_clone().map_err(failed)?;
        command.stdin(Stdio::null()).stdout(out).stderr(err).process_group(0);
        let child = command.spawn().map_err(failed)?;
        Ok(Self {
            what,
            child,
            log,
            farewell,
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns an error if the process has already exited.
    pub(super) fn require_still_running(&mut self) -> Result<(), DemoError> {
        match self.poll_exit_status()? {
            None => Ok(()),
            Some(status) => Err(self.exit_error(status)),
        }
    }

    /// Waits up to `limit` for the process to exit, and fails unless it exits successfully.
    pub(super) async fn wait_for_success(&mut self, what: &'static str, limit: Duration) -> Result<(), DemoError> {
        let status = wait::poll_until_some(what, limit, async || self.poll_exit_status()).await;
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(self.exit_error(status)),
            Err(error) => Err(self.add_log_tail_to_timeout_error(error)),
        }
    }

    /// Sends the process a signal, given by a name such as `TERM`.
    pub(super) fn send_signal(&self, name: &str) -> Result<(), DemoError> {
        // Use the shell's `kill`, because Rust's standard library can only send SIGKILL.
        let sent = Command::new("sh")
            .args(["-c", "kill -s \"$0\" \"$1\"", name, &self.pid().to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        sent.map(drop).map_err(|source| DemoError::Io {
            action: "send a signal to a process of the demo",
            source,
        })
    }

    /// Kills the process with SIGKILL to simulate a crash, and waits until it is gone.
    pub(super) fn kill(&mut self) -> Result<(), DemoError> {
        let killed = self.child.kill().and_then(|()| self.child.wait());
        killed.map(drop).map_err(|source| DemoError::Io {
            action: "kill a process of the demo",
            source,
        })
    }

    /// Adds the last lines of the process's log to a timeout error. Other errors are returned unchanged.
    pub(super) fn add_log_tail_to_timeout_error(&self, error: DemoError) -> DemoError {
        match error {
            DemoError::Deadline { what, limit, .. } => DemoError::Deadline {
                what,
                limit,
                log: read_log_tail(self.what, &self.log),
            },
            other => other,
        }
    }

    fn poll_exit_status(&mut self) -> Result<Option<ExitStatus>, DemoError> {
        self.child.try_wait().map_err(|source| DemoError::Io {
            action: "check whether a process of the demo still runs",
            source,
        })
    }

    fn exit_error(&self, status: ExitStatus) -> DemoError {
        DemoError::Ended {
            what: self.what,
            status: status.to_string(),
            log: read_log_tail(self.what, &self.log),
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if !matches!(self.child.try_wait(), Ok(None)) {
            return; // Another process may have the same pid by now.
        }
        let started = Instant::now();
        let timeout = match self.farewell {
            StopMethod::Kill => Duration::ZERO,
            StopMethod::Wait => EXIT_TIMEOUT,
            StopMethod::Signal(name) => self.send_signal(name).map_or(Duration::ZERO, |()| EXIT_TIMEOUT),
        };
        while let Ok(None) = self.child.try_wait() {
            if started.elapsed() >= timeout {
                let _ = self.child.kill();
                let _ = self.child.wait();
                return;
            }
            thread::sleep(wait::POLL_INTERVAL);
        }
    }
}

/// Formats the last lines of a process's log for an error message, because the log is deleted with the demo's
/// directory.
fn read_log_tail(what: &str, log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    if lines.is_empty() {
        return String::new();
    }
    let shown = lines.get(lines.len().saturating_sub(SHOWN_LINES)..).unwrap_or_default();
    format!(". The last log lines of {what}:\n  {}", shown.join("\n  "))
}
