//! A proxy in front of a broker. It produces responses that real brokers sometimes give, but that a test cannot
//! provoke:
//!
//! - The metadata lists no broker, as just after a whole cluster has restarted.
//! - Only the first metadata request of a connection is answered, as if the next answer came late.
//! - No partition has a leader, as during an election.
//! - A partition ends early, as on a new leader until its followers have fetched.
//! - The broker is of another release, or refuses each write for a cause that its metadata does not show.
//! - A topic is unknown or invalid, as while it is created.
//! - A batch is refused and the next one is accepted, as by a leader that opens the partition between the two.
//!
//! The proxy can also refuse connections or close them on large requests, withhold or delay requests, and record requests.
//!
//! The frame layout is from the Kafka documentation, "Protocol". Each frame begins with its length. A request continues
//! with the API key, the API version and the correlation id. A response continues with the correlation id and, from the
//! first flexible version on, with tagged fields, the throttle time and the API's own fields.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use crate::support::{DEADLINE, eventually};

pub const PRODUCE: i16 = 0;
const FETCH: i16 = 1;
pub const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;
pub const END_TXN: i16 = 26;
pub const DESCRIBE_CONFIGS: i16 = 32;
/// The first flexible versions.
const FLEXIBLE_PRODUCE: i16 = 9;
const FLEXIBLE_FETCH: i16 = 12;
const FLEXIBLE_METADATA: i16 = 9;
/// From these versions on, topics have an id: in Fetch instead of the name, in Metadata beside it.
const FETCH_BY_ID: i16 = 13;
const METADATA_WITH_ID: i16 = 10;
const LEADER_NOT_AVAILABLE: i16 = 5;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// The proxy lives as long as the process. Its threads end with their connections.
pub struct BrokerProxy {
    address: String,
    shared: Arc<Shared>,
}

type RecordedRequest = (i16, Vec<u8>);

#[derive(Default)]
struct Shared {
    target: Mutex<Option<String>>,
    names_none: AtomicBool,
    answers_metadata_once: AtomicBool,
    leads_none: AtomicBool,
    ends_early: AtomicBool,
    /// The topic whose next batch is refused.
    refuses_first: Mutex<Option<String>>,
    /// The topic and correlation id of the withheld batch. Its refusal is sent with the response to the next batch.
    refused: Mutex<Option<(String, [u8; 4])>>,
    request_limit: Mutex<Option<usize>>,
    metadata_version: Mutex<Option<i16>>,
    garbles_release: AtomicBool,
    newest_produce_version: Mutex<Option<i16>>,
    write_error: Mutex<Option<i16>>,
    topic_error: Mutex<Option<(String, i16)>>,
    /// Number of batches that are still to be withheld.
    withheld_batches: AtomicUsize,
    /// If set, only the requests for this topic's settings get an answer.
    only_settings_of: Mutex<Option<String>>,
    refuses_connections: AtomicBool,
    has_seen_batch: AtomicBool,
    /// After the first batch, a request that ends a transaction waits for this lock.
    commit_gate: Mutex<()>,
    has_commit_reached_gate: AtomicBool,
    /// The API key and the bytes of each request; `None` until they are recorded.
    requests: Mutex<Option<Vec<RecordedRequest>>>,
    /// Number of responses that were changed.
    changed: AtomicUsize,
    near: Mutex<Vec<TcpStream>>,
}

impl BrokerProxy {
    /// A proxy for a broker that is not running yet.
    pub fn new() -> Self {
        Self::at("127.0.0.1:0")
    }

    pub fn at(address: &str) -> Self {
        let listener = TcpListener::bind(address).expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let shared = Arc::new(Shared::default());
        thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                for near in listener.incoming().flatten() {
                    let shared = Arc::clone(&shared);
                    // Ignore the error: the client notices a failed connection itself.
                    thread::spawn(move || join(&near, &shared).ok());
                }
            }
        });
        Self { address, shared }
    }

    pub fn forward_to(&self, target: &str) {
        *lock(&self.shared.target) = Some(target.to_owned());
    }

    /// The address for clients.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// From now on the metadata lists no broker. Connected clients have to reconnect.
    pub fn name_none(&self) {
        self.shared.names_none.store(true, Ordering::SeqCst);
        for near in lock(&self.shared.near).drain(..) {
            let _ = near.shutdown(Shutdown::Both);
        }
    }

    /// The metadata lists the brokers again.
    pub fn name_all(&self) {
        self.shared.names_none.store(false, Ordering::SeqCst);
    }

    /// From now on each connection gets an answer only to its first metadata request, and only after a second.
    pub fn answer_metadata_once(&self) {
        self.shared.answers_metadata_once.store(true, Ordering::SeqCst);
    }

    /// Sets whether the metadata shows all partitions without a leader.
    pub fn lead_none(&self, leads_none: bool) {
        self.shared.leads_none.store(leads_none, Ordering::SeqCst);
    }

    /// The next fetch response that has records shows its partition as empty: the partition ends at its start offset.
    pub fn end_early(&self) {
        self.shared.ends_early.store(true, Ordering::SeqCst);
    }

    /// Withholds the next batch for this topic from the broker, and refuses it once the following batch is written. Both
    /// batches must be for one partition.
    pub fn refuse_first(&self, topic: &str) {
        *lock(&self.shared.refuses_first) = Some(topic.to_owned());
    }

    /// Sets the highest `metadata.version` that the broker names; `None` for its own.
    pub fn claim_metadata_version(&self, version: Option<i16>) {
        *lock(&self.shared.metadata_version) = version;
    }

    /// Makes the feature that names the broker's release unreadable.
    pub fn garble_release(&self, garbles: bool) {
        self.shared.garbles_release.store(garbles, Ordering::SeqCst);
    }

    /// Sets the newest version of writes that the broker offers to new connections; `None` for its own.
    pub fn offer_writes_up_to(&self, version: Option<i16>) {
        *lock(&self.shared.newest_produce_version) = version;
    }

    /// Sets the error of this topic in the metadata; `None` for the broker's own answer.
    pub fn answer_lookups_with(&self, topic: &str, error: Option<i16>) {
        *lock(&self.shared.topic_error) = error.map(|error| (topic.to_owned(), error));
    }

    /// Sets the error in the answer to each write, which must be for one partition; `None` for the broker's own answer.
    pub fn answer_writes_with(&self, error: Option<i16>) {
        *lock(&self.shared.write_error) = error;
    }

    /// The number of connections that have reached the broker.
    pub fn connections(&self) -> usize {
        lock(&self.shared.near).len()
    }

    /// The recorded requests of this kind.
    pub fn requests(&self, api: i16) -> Vec<Vec<u8>> {
        let requests = lock(&self.shared.requests);
        requests
            .iter()
            .flatten()
            .filter(|(key, _)| *key == api)
            .map(|(_, frame)| frame.clone())
            .collect()
    }

    /// Closes a connection that sends a larger request, like a gateway with its own size limit.
    pub fn close_on_requests_over(&self, bytes: usize) {
        *lock(&self.shared.request_limit) = Some(bytes);
    }

    /// From now on no batch reaches the broker or gets an answer.
    pub fn withhold_batches(&self) {
        self.withhold_next_batches(usize::MAX);
    }

    /// This many batches do not reach the broker, and get no answer.
    pub fn withhold_next_batches(&self, count: usize) {
        self.shared.withheld_batches.store(count, Ordering::SeqCst);
    }

    /// Withholds each request for settings that does not name this topic. `None` lets all pass again.
    pub fn answer_only_settings_of(&self, topic: Option<String>) {
        *lock(&self.shared.only_settings_of) = topic;
    }

    /// Sets whether each new connection is closed at once, as by a broker at its limit of connections.
    pub fn refuse_connections(&self, refuses: bool) {
        self.shared.refuses_connections.store(refuses, Ordering::SeqCst);
    }

    /// Starts to record requests, and forgets the earlier ones.
    pub fn record_requests(&self) {
        *lock(&self.shared.requests) = Some(Vec::new());
    }

    /// The number of recorded requests of this kind that contain the text.
    pub fn count_requests(&self, api: i16, text: &str) -> usize {
        lock(&self.shared.requests)
            .iter()
            .flatten()
            .filter(|(key, frame)| *key == api && names(frame, text))
            .count()
    }

    /// Like [`Self::count_requests`], but with one count for each stretch between two requests of the kind `divider`.
    pub fn count_requests_between(&self, divider: i16, api: i16, text: &str) -> Vec<usize> {
        let requests = lock(&self.shared.requests);
        let stretches = requests
            .as_deref()
            .unwrap_or_default()
            .split(|(key, _)| *key == divider);
        let is_wanted = |(key, frame): &&RecordedRequest| *key == api && names(frame, text);
        stretches
            .map(|stretch| stretch.iter().filter(is_wanted).count())
            .collect()
    }

    /// Number of responses that were changed.
    pub fn changed(&self) -> usize {
        self.shared.changed.load(Ordering::SeqCst)
    }

    /// Calls `send`, and waits for the commit that follows the proxy's first batch. The broker gets that commit when
    /// the guard is dropped.
    pub fn delay_first_commit(&self, send: impl FnOnce()) -> MutexGuard<'_, ()> {
        let guard = lock(&self.shared.commit_gate);
        send();
        eventually(DEADLINE, "a commit waits in the proxy", || {
            self.shared.has_commit_reached_gate.load(Ordering::SeqCst)
        });
        guard
    }
}

impl Shared {
    /// Returns the responses to send instead of this one.
    fn change(&self, api: i16, version: i16, frame: &[u8]) -> Vec<Vec<u8>> {
        let mut refusal = None;
        let mut answer = Answer {
            bytes: frame.to_vec(),
            at: 0,
        };
        let is_changed = match api {
            METADATA if version >= FLEXIBLE_METADATA => {
                let without_brokers = self.names_none.load(Ordering::SeqCst) && answer.without_brokers();
                let leaderless = self.leads_none.load(Ordering::SeqCst) && answer.leaderless(version);
                if let Some((topic, error)) = &*lock(&self.topic_error)
                    && let Some(name_at) = answer
                        .bytes
                        .windows(topic.len())
                        .position(|bytes| bytes == topic.as_bytes())
                {
                    // The error comes before the name and its length.
                    answer.at = name_at - 3;
                    answer.put(&error.to_be_bytes());
                }
                without_brokers || leaderless
            }
            FETCH if version >= FLEXIBLE_FETCH && self.ends_early.load(Ordering::SeqCst) => {
                let is_changed = answer.ends_early(version);
                self.ends_early.fetch_and(!is_changed, Ordering::SeqCst);
                is_changed
            }
            API_VERSIONS => {
                const FEATURE: &[u8] = b"metadata.version";
                // The feature's name, or the key of Produce, is followed by the lowest and the highest version.
                let feature_at = frame
                    .windows(FEATURE.len())
                    .position(|bytes| bytes == FEATURE)
                    .map(|at| at + FEATURE.len());
                if let Some(at) = feature_at.filter(|_| self.garbles_release.load(Ordering::SeqCst)) {
                    // The name is then no UTF-8, which only tailpost's own client minds.
                    answer.at = at - 1;
                    answer.put(&[0xff]);
                }
                let produce_at = (frame[4..6] == [0, 0]).then_some(if version < 3 { 12 } else { 9 });
                let changes = [
                    feature_at.zip(*lock(&self.metadata_version)),
                    produce_at.zip(*lock(&self.newest_produce_version)),
                ];
                for (at, highest) in changes.into_iter().flatten() {
                    answer.at = at + 2;
                    answer.put(&highest.to_be_bytes());
                }
                false
            }
            PRODUCE if version >= FLEXIBLE_PRODUCE => {
                if let Some((error, correlation)) = lock(&self.write_error).zip(correlation(frame, 0)) {
                    return vec![answer.refusing(correlation, error)];
                }
                let refused = lock(&self.refused).take_if(|(topic, _)| names(frame, topic));
                refusal = refused.map(|(_, correlation)| answer.refusing(correlation, NOT_LEADER_OR_FOLLOWER));
                refusal.is_some()
            }
            _ => false,
        };
        self.changed.fetch_add(usize::from(is_changed), Ordering::SeqCst);
        refusal.into_iter().chain([answer.bytes]).collect()
    }

    /// Whether this request is withheld from the broker.
    fn withholds(&self, api: i16, correlation: [u8; 4], frame: &[u8]) -> bool {
        if api == DESCRIBE_CONFIGS {
            return lock(&self.only_settings_of)
                .as_ref()
                .is_some_and(|topic| !names(frame, topic));
        }
        let topic = match api {
            PRODUCE => lock(&self.refuses_first).take_if(|topic| names(frame, topic)),
            _ => None,
        };
        let count_down = || {
            let left = &self.withheld_batches;
            left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
        };
        let withholds = topic.is_some() || (api == PRODUCE && count_down().is_ok());
        if let Some(topic) = topic {
            *lock(&self.refused) = Some((topic, correlation));
        }
        withholds
    }
}

fn names(frame: &[u8], topic: &str) -> bool {
    frame.windows(topic.len()).any(|bytes| bytes == topic.as_bytes())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn join(near: &TcpStream, shared: &Arc<Shared>) -> io::Result<()> {
    if shared.refuses_connections.load(Ordering::SeqCst) {
        return Ok(());
    }
    let target = lock(&shared.target).clone();
    let far = TcpStream::connect(target.ok_or(io::ErrorKind::NotConnected)?)?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    lock(&shared.near).push(near.try_clone()?);
    // The API key and version of each unanswered request, by correlation id.
    let asked = Arc::new(Mutex::new(HashMap::new()));
    let back = thread::spawn({
        let (asked, shared) = (Arc::clone(&asked), Arc::clone(shared));
        let (far, near) = (far.try_clone()?, near.try_clone()?);
        move || {
            let _ = carry(&far, &near, |frame| {
                let (api, version) = lock(&asked).remove(&correlation(frame, 0)?)?;
                Some(shared.change(api, version, frame))
            });
        }
    });
    let mut metadata_requests = 0;
    let _ = carry(near, &far, |frame| {
        let api = frame.get(..2)?.try_into().ok().map(i16::from_be_bytes)?;
        let version = frame.get(2..4)?.try_into().ok().map(i16::from_be_bytes)?;
        let correlation = correlation(frame, 4)?;
        if lock(&shared.request_limit).is_some_and(|limit| frame.len() > limit) {
            let _ = near.shutdown(Shutdown::Both);
            let _ = far.shutdown(Shutdown::Both);
            return Some(Vec::new());
        }
        if let Some(requests) = &mut *lock(&shared.requests) {
            requests.push((api, frame.to_vec()));
        }
        if shared.has_seen_batch.fetch_or(api == PRODUCE, Ordering::SeqCst) && api == END_TXN {
            shared.has_commit_reached_gate.store(true, Ordering::SeqCst);
            drop(lock(&shared.commit_gate));
        }
        metadata_requests += usize::from(api == METADATA);
        let is_slow = shared.answers_metadata_once.load(Ordering::SeqCst);
        if is_slow && metadata_requests > 1 || shared.withholds(api, correlation, frame) {
            return Some(Vec::new());
        }
        if is_slow && api == METADATA {
            thread::sleep(Duration::from_secs(1));
        }
        if [PRODUCE, FETCH, METADATA, API_VERSIONS].contains(&api) {
            lock(&asked).insert(correlation, (api, version));
        }
        None
    });
    let _ = back.join();
    Ok(())
}

/// Forwards frames until one side closes. `change` may replace a frame with any number of frames.
fn carry(
    mut from: &TcpStream,
    mut to: &TcpStream,
    mut change: impl FnMut(&[u8]) -> Option<Vec<Vec<u8>>>,
) -> io::Result<()> {
    let ended = loop {
        let mut length = [0; 4];
        if let Err(error) = from.read_exact(&mut length) {
            break Err(error);
        }
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        if let Err(error) = from.read_exact(&mut frame) {
            break Err(error);
        }
        let frames = change(&frame).unwrap_or_else(|| vec![frame]);
        let length = |frame: &Vec<u8>| u32::try_from(frame.len()).expect("a frame").to_be_bytes();
        let bytes: Vec<u8> = frames
            .iter()
            .flat_map(|frame| [&length(frame)[..], frame].concat())
            .collect();
        if let Err(error) = to.write_all(&bytes) {
            break Err(error);
        }
    };
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
    ended
}

fn correlation(frame: &[u8], at: usize) -> Option<[u8; 4]> {
    frame.get(at..at + 4)?.try_into().ok()
}

/// A response and the read offset in it.
struct Answer {
    bytes: Vec<u8>,
    at: usize,
}

impl Answer {
    /// Removes all brokers. Returns whether the response lists topics, since a client may also ask for brokers only.
    fn without_brokers(&mut self) -> bool {
        self.head();
        let begin = self.at;
        self.brokers();
        self.bytes.splice(begin..self.at, [1]);
        self.at = begin + 1;
        self.cluster();
        self.varint() > 1
    }

    /// Removes the leader of each partition.
    fn leaderless(&mut self, version: i16) -> bool {
        self.at = 0;
        self.head();
        self.brokers();
        self.cluster();
        let topics = self.count();
        for _ in 0..topics {
            self.at += 2; // error
            self.text(); // name
            self.at += if version >= METADATA_WITH_ID { 16 } else { 0 };
            self.at += 1; // is internal
            for _ in 0..self.count() {
                self.put(&LEADER_NOT_AVAILABLE.to_be_bytes());
                self.at += 4; // index
                self.put(&(-1_i32).to_be_bytes());
                self.at += 4; // the leader's epoch
                for _ in ["replicas", "in sync", "offline"] {
                    self.at += 4 * self.count();
                }
                self.tags();
            }
            self.at += 4; // authorized operations
            self.tags();
        }
        topics > 0
    }

    /// Changes the first partition that has records so that it ends at its start offset.
    fn ends_early(&mut self, version: i16) -> bool {
        self.head();
        self.at += 2 + 4; // error, session
        for _ in 0..self.count() {
            if version >= FETCH_BY_ID {
                self.at += 16;
            } else {
                self.text();
            }
            for _ in 0..self.count() {
                self.at += 4 + 2; // index, error
                let ends = self.at;
                self.at += 8 + 8; // high watermark, last stable offset
                let begin: [u8; 8] = self.bytes[self.at..self.at + 8].try_into().expect("8 bytes");
                self.at += 8;
                for _ in 0..self.count() {
                    self.at += 8 + 8; // an aborted transaction
                    self.tags();
                }
                self.at += 4; // preferred read replica
                let records = self.at;
                let length = self.count();
                self.at += length;
                if length > 0 {
                    self.bytes.splice(records..self.at, [1]);
                    self.at = ends;
                    self.put(&begin);
                    self.put(&begin);
                    return true;
                }
                self.tags();
            }
            self.tags();
        }
        false
    }

    /// Turns a copy of this response into the refusal of a batch for the same partition.
    fn refusing(&self, correlation: [u8; 4], error: i16) -> Vec<u8> {
        let mut refusal = Self {
            bytes: self.bytes.clone(),
            at: 0,
        };
        refusal.put(&correlation);
        refusal.tags();
        assert_eq!(refusal.count(), 1, "topics");
        refusal.text(); // name
        assert_eq!(refusal.count(), 1, "partitions");
        refusal.at += 4; // index
        refusal.put(&error.to_be_bytes());
        refusal.put(&(-1_i64).to_be_bytes()); // base offset
        refusal.bytes
    }

    /// Skips the correlation id, the tagged fields and the throttle time.
    fn head(&mut self) {
        self.at += 4;
        self.tags();
        self.at += 4;
    }

    fn brokers(&mut self) {
        for _ in 0..self.count() {
            self.at += 4; // node id
            self.text(); // host
            self.at += 4; // port
            self.text(); // rack
            self.tags();
        }
    }

    /// Skips the cluster id and the controller id.
    fn cluster(&mut self) {
        self.text();
        self.at += 4;
    }

    fn put(&mut self, bytes: &[u8]) {
        self.bytes[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }

    /// Skips a nullable compact string.
    fn text(&mut self) {
        self.at += self.count();
    }

    fn tags(&mut self) {
        for _ in 0..self.varint() {
            self.varint();
            self.at += self.varint();
        }
    }

    /// Reads the length of a compact array, string or bytes. The wire has the length plus one, or 0 for null.
    fn count(&mut self) -> usize {
        self.varint().saturating_sub(1)
    }

    fn varint(&mut self) -> usize {
        let mut value = 0;
        for shift in (0..).step_by(7) {
            let byte = self.bytes[self.at];
            self.at += 1;
            value |= usize::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                break;
            }
        }
        value
    }
}
