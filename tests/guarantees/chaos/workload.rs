//! The application: connections that commit numbered messages and record which commits succeeded.

use std::iter;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use rand::distr::Alphanumeric;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::schedule::HUGE;
use super::world::MAX_MESSAGE_BYTES;
use crate::support::beds::app::{App, AppError, Door};
use crate::support::load::{Committed, Written, event};
use crate::support::{Db, Event};

/// Number of connections that write all the time. Each key belongs to one connection, so its commit order is known.
const WRITERS: u64 = 4;
const KEYS: u64 = 50;
const OTHER_KEYS: u64 = 1000;
/// Number of ordinary messages in the transaction of an oversized message.
const COMPANY: u64 = 2000;
/// Messages in one statement of a large transaction.
const STATEMENT: usize = 1000;
/// Maximum number of messages in most transactions, and in one transaction out of twenty.
const SMALL: u64 = 12;
const LARGE: u64 = 400;
/// The longest pause between two transactions of a connection.
const PAUSE_MS: u64 = 80;
/// The pause between two attempts to connect to an unreachable server.
const AWAY: Duration = Duration::from_millis(50);

/// The application of a run.
pub struct Workload {
    door: Door,
    seed: u64,
    stop: AtomicBool,
    is_resting: AtomicBool,
    committed: AtomicU64,
    /// The messages of the additional connections, which write one transaction each.
    others: Mutex<Vec<Written>>,
}

/// The threads of the running writers.
pub struct Writing<'scope>(Vec<ScopedJoinHandle<'scope, Written>>);

impl Workload {
    pub fn new(door: &Door, seed: u64) -> Self {
        Self {
            door: door.clone(),
            seed,
            stop: AtomicBool::new(false),
            is_resting: AtomicBool::new(false),
            committed: AtomicU64::new(0),
            others: Mutex::default(),
        }
    }

    pub fn start<'scope>(&'scope self, scope: &'scope thread::Scope<'scope, '_>) -> Writing<'scope> {
        Writing(
            (0..WRITERS)
                .map(|connection| scope.spawn(move || self.write(connection)))
                .collect(),
        )
    }

    /// Number of messages whose commit the server reported as successful.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// Stops writing, and stops waiting for an unreachable server.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// While the writers rest, a long wait for a slow relay does not add to its backlog.
    pub fn set_resting(&self, is_resting: bool) {
        self.is_resting.store(is_resting, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Stops the writers, and returns the committed messages.
    pub fn finish(&self, writing: Writing<'_>) -> Committed {
        self.stop();
        let writers = writing.0.into_iter().map(|writer| writer.join().expect("a writer"));
        Committed::by(writers.chain(self.others.lock().unwrap().iter().cloned()).collect())
    }

    fn write(&self, connection: u64) -> Written {
        let mut random = StdRng::seed_from_u64(self.seed.wrapping_mul(1009).wrapping_add(connection));
        let mut written = Written::default();
        let mut app = None;
        while !self.is_stopped() {
            if self.is_resting.load(Ordering::Relaxed) {
                thread::sleep(AWAY);
                continue;
            }
            let max = if random.random_ratio(1, 20) { LARGE } else { SMALL };
            let numbers = written.committed..written.committed + random.random_range(1..=max);
            let messages = |random: &mut StdRng, numbers: std::ops::Range<u64>| -> Vec<Event> {
                let key = |random: &mut StdRng| random.random_range(0..KEYS);
                numbers
                    .map(|number| event(connection, key(random), Some(number)))
                    .collect()
            };
            let transaction = Transaction {
                messages: vec![messages(&mut random, numbers.clone())],
                undone: random.random_ratio(1, 5).then(|| event(connection, 0, None)),
                // PostgreSQL has both: messages in the log, and rows of an outbox table.
                rows: self.door.db != Db::Postgres || connection % 2 == 1,
            };
            match self.commit_at_last(&mut app, &transaction) {
                Outcome::Committed => {}
                Outcome::Unknown => written.unknown.push(numbers.clone()),
                Outcome::Abandoned => break,
            }
            written.committed = numbers.end;
            thread::sleep(Duration::from_millis(random.random_range(0..PAUSE_MS)));
        }
        written
    }

    /// Writes a huge transaction.
    pub fn write_huge(&self) {
        self.write_as_another(HUGE, OTHER_KEYS, |_| {});
    }

    /// Writes an oversized message that must not arrive, in the middle of other messages.
    pub fn write_oversized_to_skip(&self) {
        self.write_as_another(COMPANY, OTHER_KEYS, |messages| {
            messages.insert(messages.len() / 2, vec![self.made_oversized(event(0, 0, None))]);
        });
    }

    /// Writes an oversized message that must arrive, between earlier and later messages of its key.
    pub fn write_oversized_to_hold(&self) -> Outcome {
        self.write_as_another(COMPANY, KEYS, |messages| {
            let middle = messages.len() / 2;
            messages[middle][0] = self.made_oversized(messages[middle][0].clone());
        })
    }

    /// Makes the message too large for the topic, even when it is compressed.
    fn made_oversized(&self, mut event: Event) -> Event {
        let mut random = StdRng::seed_from_u64(self.seed);
        let noise = String::from_iter((0..2 * MAX_MESSAGE_BYTES).map(|_| char::from(random.sample(Alphanumeric))));
        let payload = event.payload.as_mut().expect("a payload");
        payload.insert_str(1, &format!("\"noise\": \"{noise}\", "));
        event
    }

    /// Writes `count` messages in one transaction on a new connection. `change` gets the messages of each statement first.
    fn write_as_another(&self, count: u64, keys: u64, change: impl FnOnce(&mut Vec<Vec<Event>>)) -> Outcome {
        let at = {
            let mut others = self.others.lock().unwrap();
            others.push(Written::default());
            others.len() - 1
        };
        let connection = WRITERS + at as u64;
        let parts = (0..count).step_by(STATEMENT).map(|first| {
            let numbers = first..count.min(first + STATEMENT as u64);
            let messages = numbers.map(|number| event(connection, number % keys, Some(number)));
            messages.collect()
        });
        let mut messages: Vec<Vec<Event>> = parts.collect();
        change(&mut messages);
        let transaction = Transaction {
            messages,
            undone: None,
            rows: self.door.db != Db::Postgres,
        };
        let outcome = self.commit_at_last(&mut None, &transaction);
        let unknown = match outcome {
            Outcome::Committed => Vec::new(),
            Outcome::Unknown => iter::once(0..count).collect(),
            Outcome::Abandoned => return outcome,
        };
        self.others.lock().unwrap()[at] = Written {
            committed: count,
            unknown,
        };
        outcome
    }

    /// Adds a column to the outbox table.
    pub fn alter(&self, column: u32) {
        let statement = format!("ALTER TABLE outbox ADD COLUMN later{column} VARCHAR(20)");
        let Some(mut app) = self.open() else { return };
        // The server may die during the statement. Either outcome is fine.
        let _ = app.try_run(&statement);
    }

    /// Connects, and retries until that succeeds; `None` if the workload is stopped first.
    fn open(&self) -> Option<App> {
        while !self.is_stopped() {
            match self.door.open() {
                Ok(app) => return Some(app),
                Err(_) => thread::sleep(AWAY),
            }
        }
        None
    }

    /// Commits a transaction. Reconnects and retries as long as it is certain that nothing was committed.
    fn commit_at_last(&self, app: &mut Option<App>, transaction: &Transaction) -> Outcome {
        loop {
            if app.is_none() {
                *app = self.open();
            }
            let Some(open) = app else { return Outcome::Abandoned };
            match transaction.commit(open) {
                Ok(()) => {
                    self.committed.fetch_add(transaction.count(), Ordering::Relaxed);
                    return Outcome::Committed;
                }
                Err(at) => {
                    *app = None;
                    if at == At::Commit {
                        return Outcome::Unknown;
                    }
                    thread::sleep(AWAY);
                }
            }
        }
    }
}

/// The outcome of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    /// The connection was lost during the COMMIT.
    Unknown,
    /// Not committed, and no longer retried.
    Abandoned,
}

/// Where a transaction failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum At {
    BeforeCommit,
    Commit,
}

struct Transaction {
    /// One inner list for each statement.
    messages: Vec<Vec<Event>>,
    /// An event that is written first and then rolled back.
    undone: Option<Event>,
    rows: bool,
}

impl Transaction {
    fn count(&self) -> u64 {
        self.messages.iter().map(|messages| messages.len() as u64).sum()
    }

    fn commit(&self, app: &mut App) -> Result<(), At> {
        self.write(app).map_err(|_| At::BeforeCommit)?;
        app.try_run("COMMIT").map_err(|_| At::Commit)
    }

    fn write(&self, app: &mut App) -> Result<(), AppError> {
        let emit = if self.rows { App::insert_all } else { App::emit_all };
        app.try_run("BEGIN")?;
        if let Some(undone) = &self.undone {
            app.try_run("SAVEPOINT before_it")?;
            emit(app, std::slice::from_ref(undone))?;
            app.try_run("ROLLBACK TO SAVEPOINT before_it")?;
        }
        for messages in &self.messages {
            emit(app, messages)?;
        }
        Ok(())
    }
}
