//! Runs a child process and measures its time, CPU, memory and threads. The figures are the kernel's own, from `/proc`.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde::{Deserialize, Serialize};

use crate::error::{BenchError, Tried};

/// The sampling interval. Peak memory is a high-water mark, so only growth in the last interval can be missed.
const SAMPLE: Duration = Duration::from_millis(20);
/// A process that runs longer than this is considered hung, and is killed.
const LONGEST: Duration = Duration::from_secs(600);
/// Time for a clean stop after the time cap.
const GRACE: Duration = Duration::from_secs(15);

/// The resources that a process used.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Time from the start until the last record was in the topic, or until the exit if the process publishes nothing.
    pub seconds: f64,
    /// Time from the start to the exit.
    pub exit_seconds: f64,
    /// The start time in milliseconds since 1970, for comparison with the broker's timestamps.
    #[serde(skip)]
    pub started_ms: i64,
    /// User and system time of all its threads, in the kernel's ticks of 10 ms.
    pub cpu_seconds: f64,
    /// CPU time of all processes of the machine while this process ran.
    pub machine_cpu_seconds: f64,
    /// CPU time of the brokers meanwhile; `None` unless the row has its own brokers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_cpu_seconds: Option<f64>,
    pub peak_rss_bytes: u64,
    /// The highest number of threads at any time.
    pub threads: u64,
    /// Whether the run was stopped at the time cap.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub capped: bool,
    /// Number of delivered events; `None` if the row's number applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<u64>,
    /// Number of records that repeated an earlier one; `None` if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeats: Option<u64>,
    /// Time from the start to the first record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_record_seconds: Option<f64>,
    /// Time from the start until each topic had a record, or the whole time if a topic got none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_topics_seconds: Option<f64>,
}

impl Usage {
    /// Ends the measured time at the broker's timestamp of the last record.
    pub fn until(self, last_record_ms: i64) -> Self {
        Self {
            seconds: (last_record_ms - self.started_ms) as f64 / 1e3,
            ..self
        }
    }
}

/// Runs the command, which must succeed. Its output goes to a file, which an error quotes.
pub fn run(command: &mut Command, log: &Path) -> Result<Usage, BenchError> {
    run_capped(command, log, Duration::MAX)
}

/// Like [`run`], but stops the process after `cap`. Its exit status does not matter then.
pub fn run_capped(command: &mut Command, log: &Path, cap: Duration) -> Result<Usage, BenchError> {
    run_for_codes(command, log, cap, &[0])
}

/// Like [`run_capped`], but each of these exit codes is a success.
pub fn run_for_codes(command: &mut Command, log: &Path, cap: Duration, codes: &[i32]) -> Result<Usage, BenchError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let started_ms = now_ms();
    let started = Instant::now();
    let machine_before = machine_cpu_seconds();
    let mut child = start(command, log)?;
    let pid = pid(&child);
    let ended = AtomicBool::new(false);
    let (usage, peak) = thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = Usage::default();
            while !ended.load(Ordering::Acquire) {
                if let Some(now) = memory(pid) {
                    peak = Usage {
                        threads: now.threads.max(peak.threads),
                        capped: peak.capped,
                        ..now
                    };
                }
                if started.elapsed() > cap && !peak.capped {
                    peak.capped = kill_process(pid, Signal::TERM).is_ok();
                }
                if started.elapsed() > LONGEST.min(cap.saturating_add(GRACE)) {
                    // It may have ended meanwhile.
                    let _ = kill_process(pid, Signal::KILL);
                }
                thread::park_timeout(SAMPLE);
            }
            peak
        });
        // Do not reap the child yet: the kernel keeps its statistics only until then.
        let waited = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        let seconds = started.elapsed().as_secs_f64();
        let cpu_seconds = cpu_seconds(pid);
        let machine_seconds = machine_cpu_seconds() - machine_before;
        ended.store(true, Ordering::Release);
        sampler.thread().unpark();
        let peak = sampler.join().unwrap_or_default();
        let usage = waited
            .map_err(std::io::Error::from)
            .map(|_| (seconds, cpu_seconds, machine_seconds));
        (usage, peak)
    });
    let status = child.wait().tried(format!("wait for {program}"))?;
    let (seconds, cpu_seconds, machine_cpu_seconds) = usage.tried(format!("wait for {program}"))?;
    if !status.code().is_some_and(|code| codes.contains(&code)) && !peak.capped {
        return Err(failed(program, status, log));
    }
    Ok(Usage {
        seconds,
        exit_seconds: seconds,
        started_ms,
        cpu_seconds: cpu_seconds.unwrap_or_default(),
        machine_cpu_seconds,
        ..peak
    })
}

/// Milliseconds since 1970, as in the broker's timestamps.
pub fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

fn start(command: &mut Command, log: &Path) -> Result<Child, BenchError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = fs::File::create(log).tried(format!("make {}", log.display()))?;
    let errors = output.try_clone().tried("a second handle of the log")?;
    command.stdin(Stdio::null()).stdout(output).stderr(errors);
    command.spawn().tried(format!("start {program}"))
}

fn failed(program: String, status: std::process::ExitStatus, log: &Path) -> BenchError {
    let output = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = output.lines().collect();
    let status = match status.signal() {
        Some(signal) => format!("signal {signal}"),
        None => status.to_string(),
    };
    BenchError::Program {
        program,
        status,
        output: lines[lines.len().saturating_sub(20)..].join("\n"),
    }
}

/// A process that gets no CPU time until this value is dropped.
pub struct Frozen(Pid);

impl Frozen {
    pub fn new(pid: Pid) -> Result<Self, BenchError> {
        kill_process(pid, Signal::STOP)
            .map_err(std::io::Error::from)
            .tried("freeze a process")?;
        Ok(Self(pid))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // It may have ended meanwhile.
        let _ = kill_process(self.0, Signal::CONT);
    }
}

/// A process that runs until it is stopped. Dropping this kills the process.
pub struct Running {
    child: Child,
    pid: Pid,
    program: String,
    log: std::path::PathBuf,
}

impl Running {
    pub fn start(command: &mut Command, log: &Path) -> Result<Self, BenchError> {
        let child = start(command, log)?;
        Ok(Self {
            pid: pid(&child),
            child,
            program: command.get_program().to_string_lossy().into_owned(),
            log: log.to_owned(),
        })
    }

    /// CPU, peak memory and threads so far. The time fields are not set.
    ///
    /// # Errors
    /// The process has exited.
    pub fn usage(&mut self) -> Result<Usage, BenchError> {
        if let Some(status) = self.child.try_wait().tried("look at a child")? {
            return Err(failed(self.program.clone(), status, &self.log));
        }
        let memory = memory(self.pid).unwrap_or_default();
        Ok(Usage {
            cpu_seconds: cpu_seconds(self.pid).unwrap_or_default(),
            ..memory
        })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// The current resident memory, in bytes.
    pub fn resident(&self) -> u64 {
        let status = status_file(self.pid).unwrap_or_default();
        field(&status, "VmRSS:").unwrap_or_default() * 1024
    }

    pub fn ask_to_stop(&self) {
        // The process may already have exited, which the status shows.
        let _ = kill_process(self.pid, Signal::TERM);
    }

    /// Asks the process to stop, and waits for its exit.
    pub fn stop(mut self) -> Result<(), BenchError> {
        self.ask_to_stop();
        let status = self.child.wait().tried("wait for a child")?;
        if status.success() {
            return Ok(());
        }
        Err(failed(self.program.clone(), status, &self.log))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // After `stop` there is nothing left to kill.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn pid(child: &Child) -> Pid {
    Pid::from_child(child)
}

fn status_file(pid: Pid) -> Option<String> {
    fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()
}

fn field(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Peak memory and the current number of threads; `None` for a process that is exiting.
fn memory(pid: Pid) -> Option<Usage> {
    let status = status_file(pid)?;
    Some(Usage {
        peak_rss_bytes: field(&status, "VmHWM:")? * 1024,
        threads: field(&status, "Threads:")?,
        ..Usage::default()
    })
}

fn cpu_seconds(pid: Pid) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The second field, a name in parentheses, may have blanks. User and system time are the 14th and 15th.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let ticks: u64 = fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?;
    Some(seconds(ticks))
}

/// Measures the CPU time of the brokers' processes.
#[derive(Debug, Clone, Default)]
pub struct BrokerProcesses(pub Vec<Pid>);

impl BrokerProcesses {
    /// Returns a function that gives the CPU seconds since this call, or `None` if no process is known.
    pub fn start_cpu_clock(&self) -> impl Fn() -> Option<f64> {
        let total = || self.0.iter().filter_map(|pid| cpu_seconds(*pid)).reduce(|a, b| a + b);
        let before = total();
        move || Some(total()? - before?)
    }
}

pub fn print_usage(row: &str, size: u64, usage: &Usage) {
    eprintln!(
        "{row}: {size}: {:.2} s, CPU {:.2} s, peak {:.1} MB, {} threads",
        usage.seconds,
        usage.cpu_seconds,
        usage.peak_rss_bytes as f64 / 1e6,
        usage.threads
    );
}

/// Returns the number of cores, which all processes share.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Busy time of all cores since boot. Time stolen by a hypervisor counts as busy, because no process here could use it.
pub fn machine_cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    // user, nice, system, idle, iowait, irq, softirq, steal. Guest time is included in the first two.
    let fields = stat
        .lines()
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .skip(1)
        .take(8);
    let busy = fields.enumerate().filter(|(at, _)| !matches!(at, 3 | 4));
    seconds(busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum())
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}
