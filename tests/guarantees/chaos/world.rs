//! The servers, the links between them and the relay, and how each fault is applied to them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use rustix::process::Signal;
use tailpost_core::position::{Checkpoint, Position};

use super::brokers::{CLUSTER_PARTITIONS, LinkedBroker, is_cluster_wanted, link_addresses, start_brokers};
use super::schedule::{Event, Fault};
use super::workload::Workload;
use super::{Mode, RejectionPolicy, holds};
use crate::support::beds::any::LogEnd;
use crate::support::beds::held_events::HOLD_ERROR;
use crate::support::cli::program;
use crate::support::faults::proxy::Proxy;
use crate::support::kafka::positions::Positions;
use crate::support::relay::{COMPARE_INTERVAL, Relay};
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db, EditText, eventually};

/// The log text of a shutdown that could not save its last position.
const NO_SPACE: &str = "No space left on device";
/// The topic's size limit.
pub const MAX_MESSAGE_BYTES: usize = 100_000;
/// The delay that a slow link adds to each chunk of at most 64 KiB.
const SLOW: Duration = Duration::from_millis(60);
/// How long a fault waits for events to be published.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check whether a fault or the run has ended.
pub const POLL: Duration = Duration::from_millis(20);

/// The servers, links and relay instances of a run.
pub struct World {
    // Declared before the servers, so that the instances are dropped first.
    /// One instance, or two that take over from each other.
    instances: Vec<Mutex<Instance>>,
    pub bed: Bed,
    mode: Mode,
    policy: RejectionPolicy,
    database_link: Proxy,
    database: OwnServer,
    brokers: Vec<LinkedBroker>,
    pub happened: Mutex<Happened>,
    /// Set when the run has failed for good and must end.
    over: AtomicBool,
}

/// A relay, and whether it is suspended.
pub struct Instance {
    pub relay: Relay,
    stopped: bool,
}

/// The facts of a run that the verdict needs.
#[derive(Debug, Default)]
pub struct Happened {
    pub faults: BTreeMap<Fault, u32>,
    /// Oldest first.
    pub rewinds: Vec<Rewind>,
    pub violations: Vec<String>,
}

/// The relay restarted at a position that it had already passed.
#[derive(Debug, Clone)]
pub struct Rewind {
    /// The rewind happened after this time, in milliseconds since 1970.
    pub after: i64,
    /// The rewind happened at this time or earlier.
    pub at: i64,
    /// At least this position was saved at the time of the rewind.
    pub saved: Option<Checkpoint>,
}

pub fn now_ms() -> i64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a clock after 1970");
    i64::try_from(now.as_millis()).expect("a time")
}

/// The binary of an older release; `None` if the run has only the tested binary.
pub fn released_program() -> Option<OsString> {
    std::env::var_os("TAILPOST_TEST_RELEASED").filter(|path| !path.is_empty())
}

impl World {
    /// Starts the servers and a relay, and waits until the relay streams.
    pub fn new(db: Db, mode: Mode, policy: RejectionPolicy) -> Self {
        let (brokers, database) = thread::scope(|scope| {
            let broker = scope.spawn(start_brokers);
            let database = OwnServer::of(db, "");
            (broker.join().expect("a broker"), database)
        });
        let bed = Bed::with(db, Some(&database), Some(&brokers[0].server));
        let partitions = if is_cluster_wanted() { CLUSTER_PARTITIONS } else { 4 };
        let limit = MAX_MESSAGE_BYTES.to_string();
        bed.kafka
            .create_topic(&bed.events(), partitions, &[("max.message.bytes", &limit)]);
        if mode.is_shared() {
            // The verdict needs every saved position, and Kafka would compact them after ten minutes.
            let settings = [("cleanup.policy", "compact"), ("min.compaction.lag.ms", "604800000")];
            bed.kafka.create_topic(&bed.topic("positions"), 1, &settings);
        }
        if db == Db::Postgres {
            bed.app().run(
                "CREATE TABLE outbox (number bigserial PRIMARY KEY, id text, aggregate_type text, aggregate_id text, \
                 event_type text, topic text, payload json)",
            );
        }
        let direct = address_of(&bed);
        let database_link = Proxy::start(&direct);
        let pipeline = bed
            .fill(&mode.pipeline(db, policy))
            .edit(&direct, &database_link.address())
            .edit(&bed.kafka.brokers, &link_addresses(&brokers));
        let instances = (0..if mode.is_shared() { 2 } else { 1 }).map(|at| {
            let mut relay = bed
                .relay(&pipeline)
                .with_holds()
                .env(COMPARE_INTERVAL, "2000")
                .env("TAILPOST_LOG", "info,tailpost_relay=debug");
            // Errors caused by a full disk.
            relay.expect_error("the checkpoint cannot be saved");
            relay.expect_error(NO_SPACE);
            // Caused by a message that the broker refuses: the producer fails, and the next producer sends its records
            // again.
            relay.expect_error("unable to satisfy gap-less guarantee");
            if policy == RejectionPolicy::Hold {
                relay.expect_error(HOLD_ERROR);
            }
            if mode.is_shared() {
                // librdkafka's own errors for a failed transaction or a fenced producer.
                for text in ["TXNERR", "ADDPARTS", "FATAL", "GETPID"] {
                    relay.expect_error(&format!("librdkafka: {text}"));
                }
            }
            // With an older release, the instance is upgraded at its first restart.
            relay.program = released_program().unwrap_or_else(program);
            relay.start();
            relay.program = program();
            if at == 0 {
                relay.wait_ready();
            }
            Mutex::new(Instance { relay, stopped: false })
        });
        Self {
            instances: instances.collect(),
            bed,
            mode,
            policy,
            database_link,
            database,
            brokers,
            happened: Mutex::default(),
            over: AtomicBool::new(false),
        }
    }

    pub fn instances(&self) -> impl Iterator<Item = MutexGuard<'_, Instance>> {
        let instances = self.instances.iter();
        instances.map(|instance| instance.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn instance(&self, which: usize) -> MutexGuard<'_, Instance> {
        let instance = &self.instances[which % self.instances.len()];
        instance.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The relay's last saved position. If the checkpoint is in Kafka, the broker must be up.
    pub fn saved(&self) -> Option<Checkpoint> {
        if self.mode.is_shared() {
            Positions::of(&self.bed).saved(&self.bed.name).ok().flatten()
        } else {
            self.instance(0).relay.position()
        }
    }

    /// Whether the relay is done with the log up to `end`.
    pub fn is_done(&self, end: &LogEnd) -> bool {
        match (&self.bed, end) {
            (Bed::Mysql(_), LogEnd::Mysql(end)) => match self.saved() {
                Some(Checkpoint {
                    position: Position::Mysql(saved),
                    ..
                }) => end.are_in(&saved.base),
                _ => false,
            },
            (bed, end) => bed.is_done(&self.instance(0).relay, end),
        }
    }

    pub fn happened(&self) -> MutexGuard<'_, Happened> {
        self.happened.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Records a violation, and prints it at once, because a later failure can hide it.
    pub fn violation(&self, text: String) {
        println!("chaos: violation: {text}");
        self.happened().violations.push(text);
    }

    /// Records a violation and ends the run.
    pub fn give_up(&self, text: String) {
        self.violation(text);
        self.over.store(true, Ordering::Relaxed);
    }

    /// Waits for this long, or until the run ends.
    pub fn pass(&self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end && !self.is_over() {
            thread::sleep(POLL.min(time));
        }
    }

    /// Waits until the relay publishes.
    fn wait_in_motion(&self) {
        let mut before = u64::MAX;
        let end = Instant::now() + TIMEOUT;
        while !self.is_over() && Instant::now() < end {
            let published: u64 = self.instances().map(|instance| instance.relay.published()).sum();
            if published > before {
                return;
            }
            before = published;
            thread::sleep(POLL);
        }
    }

    /// Injects a fault, and then repairs it.
    pub fn suffer(&self, event: &Event, workload: &Workload) {
        if event.in_motion {
            self.wait_in_motion();
        }
        let count = {
            let mut happened = self.happened();
            let count = happened.faults.entry(event.fault).or_default();
            *count += 1;
            *count
        };
        let lasts = event.lasts;
        // Each kind of fault goes round the brokers, and begins with another one.
        let broker = &self.brokers[(event.fault as usize + count as usize) % self.brokers.len()];
        match event.fault {
            Fault::KillRelay => self.kill_relay(event.which, lasts),
            Fault::RestartRelay => self.restart_relay(event.which),
            Fault::StopRelay => self.stop_relay(event.which, lasts),
            Fault::SecondInstance => self.start_second(),
            Fault::KillBroker => self.down_for(&broker.server, OwnServer::kill, lasts),
            Fault::RestartBroker => self.down_for(&broker.server, OwnServer::down, lasts),
            Fault::KillDatabase => self.down_for(&self.database, OwnServer::kill, lasts),
            Fault::RestartDatabase => self.down_for(&self.database, OwnServer::down, lasts),
            Fault::StopBroker => self.stop_server(&broker.server, lasts),
            Fault::StopDatabase => self.stop_server(&self.database, lasts),
            Fault::CutDatabaseLink => self.disturb(&self.database_link, Proxy::cut, lasts),
            Fault::CutBrokerLink => self.disturb(&broker.link, Proxy::cut, lasts),
            Fault::HalfOpenDatabaseLink => self.disturb(&self.database_link, Proxy::half_open, lasts),
            Fault::HalfOpenBrokerLink => self.disturb(&broker.link, Proxy::half_open, lasts),
            Fault::SlowDatabaseLink => self.disturb(&self.database_link, slow, lasts),
            Fault::SlowBrokerLink => self.disturb(&broker.link, slow, lasts),
            Fault::FillDisk => self.fill_disk(lasts),
            Fault::HugeTransaction => workload.write_huge(),
            Fault::AlterTable => workload.alter(count),
            Fault::OversizedMessage => match self.policy {
                RejectionPolicy::Hold => holds::hold_a_key(self, workload, lasts),
                RejectionPolicy::Skip => workload.write_oversized_to_skip(),
            },
        }
    }

    fn kill_relay(&self, which: usize, away: Duration) {
        {
            let mut instance = self.instance(which);
            if !instance.is_alive() {
                return;
            }
            instance.relay.sigkill();
            self.rewind(&instance);
        }
        self.pass(away);
        self.instance(which).relay.start();
    }

    fn restart_relay(&self, which: usize) {
        let mut instance = self.instance(which);
        if !instance.is_alive() {
            return;
        }
        instance.relay.sigterm();
        let code = instance.relay.wait_exit(DEADLINE);
        // If the disk is full, the last position cannot be saved, and the relay logs that.
        if code != 0 && instance.relay.count_log(NO_SPACE) == 0 {
            let log = instance.relay.log();
            let end = log.lines().rev().take(10).collect::<Vec<_>>();
            let end: String = end.into_iter().rev().map(|line| format!("\n{line}")).collect();
            self.violation(format!("SIGTERM was answered by exit code {code}:{end}"));
        }
        self.rewind(&instance);
        instance.relay.start();
    }

    fn rewind(&self, instance: &Instance) {
        // With a shared checkpoint, the instance that continues logs the rewind itself.
        if !self.mode.is_shared() {
            let now = now_ms();
            self.happened().rewinds.push(Rewind {
                after: now,
                at: now,
                saved: instance.relay.position(),
            });
        }
    }

    fn stop_relay(&self, which: usize, lasts: Duration) {
        {
            let mut instance = self.instance(which);
            if !instance.is_alive() {
                return;
            }
            instance.relay.freeze();
            instance.stopped = true;
        }
        self.pass(lasts);
        let mut instance = self.instance(which);
        instance.stopped = false;
        instance.relay.signal(Signal::CONT);
    }

    /// Starts a second process while the first holds the state directory. The second must exit at once.
    fn start_second(&self) {
        let mut instance = self.instance(0);
        if !instance.is_alive() {
            return;
        }
        // The relay logs this once it has locked the directory.
        instance.relay.wait_log("heckpoint");
        let mut second = instance.relay.twin();
        second.expect_error("already runs with the state directory");
        second.start();
        let code = second.wait_exit(DEADLINE);
        if code != 1 || second.count_log("already runs with the state directory") != 1 {
            self.violation(format!("a second process ended with {code} and\n{}", second.log()));
        }
    }

    fn down_for(&self, server: &OwnServer, end: fn(&OwnServer), lasts: Duration) {
        end(server);
        self.pass(lasts);
        server.up();
    }

    fn stop_server(&self, server: &OwnServer, lasts: Duration) {
        let frozen = server.freeze();
        self.pass(lasts);
        frozen.thaw();
    }

    fn disturb(&self, link: &Proxy, how: fn(&Proxy), lasts: Duration) {
        how(link);
        self.pass(lasts);
        link.heal();
    }

    /// Simulates a full disk: the temporary file of a save becomes a link to `/dev/full`. This needs no privileges and
    /// leaves nothing behind.
    fn fill_disk(&self, lasts: Duration) {
        let begun = {
            let file = self.instance(0).relay.checkpoint_file();
            file.with_extension("json.new")
        };
        self.fill(&begun);
        self.pass(lasts);
        // The link is still there: a save that opened it failed before the rename.
        fs::remove_file(&begun).expect("remove the full file");
    }

    fn fill(&self, begun: &Path) {
        eventually(DEADLINE, "no save under way", || {
            // Do not replace the file between its creation and its rename: the link would become the checkpoint.
            let mut instance = self.instance(0);
            let running = if instance.stopped {
                None
            } else {
                instance.relay.running_pid()
            };
            if let Some(pid) = running {
                instance.relay.freeze();
                eventually(DEADLINE, "the process stands still", || stands_still(pid));
            }
            let made = !begun.exists() && symlink("/dev/full", begun).is_ok();
            if running.is_some() {
                instance.relay.signal(Signal::CONT);
            }
            made
        });
    }
}

impl Instance {
    /// Whether the relay was started and has not exited.
    pub fn is_alive(&mut self) -> bool {
        self.relay.runs()
    }

    /// Whether the relay exited by itself.
    pub fn gave_up(&mut self) -> bool {
        self.relay.running_pid().is_some() && !self.relay.runs()
    }
}

fn slow(link: &Proxy) {
    link.slow(SLOW);
}

/// Whether all threads of the process are suspended.
fn stands_still(pid: i32) -> bool {
    let Ok(tasks) = fs::read_dir(PathBuf::from(format!("/proc/{pid}/task"))) else {
        return true;
    };
    tasks.flatten().all(|task| {
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        // The state follows the name, which ends with the last bracket. A thread that has ended has none.
        let state = stat
            .rsplit_once(')')
            .and_then(|(_, rest)| rest.split_whitespace().next());
        matches!(state, None | Some("T" | "Z" | "X"))
    })
}

/// The server's address in the relay's DSN.
fn address_of(bed: &Bed) -> String {
    let url = match bed {
        Bed::Postgres(bed) => &bed.postgres.url,
        Bed::Mysql(bed) => &bed.database.mysql.url,
        Bed::Mongodb(_) => panic!("this test needs SQL"),
    };
    let (_, rest) = url.rsplit_once('@').expect("a URL with a user");
    rest.split(['/', '?']).next().unwrap_or(rest).to_owned()
}
