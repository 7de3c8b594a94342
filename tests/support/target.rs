//! An HTTP server that answers each request as the test says, and records all requests.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use super::{DEADLINE, eventually};
use crate::support::EditText;

/// A received request.
#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// Names are in lower case. The values of a repeated header are joined by commas.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("a body of text")
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// How the server answers a request.
#[derive(Debug, Clone)]
pub enum Answer {
    Status(u16),
    /// A status, header lines and a body.
    Full(u16, String, String),
    /// The connection is closed without a response.
    Cut,
    /// A status, and only half of the announced body.
    Broken(u16),
    /// No response until [`Target::let_go`] is called.
    Hold,
}

type Behaviour = dyn Fn(&Request, usize) -> Answer + Send + Sync;

/// A test's own HTTP server.
pub struct Target {
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    behaviour: Mutex<Arc<Behaviour>>,
    requests: Mutex<Vec<Request>>,
    probe_status: Mutex<Option<u16>>,
    /// A header line for each response.
    connection_header: Mutex<&'static str>,
    held: Mutex<bool>,
    changed: Condvar,
    closed: AtomicBool,
}

impl Target {
    /// `behaviour` gets each request and the number of earlier requests.
    pub fn new(behaviour: impl Fn(&Request, usize) -> Answer + Send + Sync + 'static) -> Self {
        Self::at(SocketAddr::from(([127, 0, 0, 1], 0)), behaviour)
    }

    /// Like `new`, at this address, which must be free.
    pub fn at(address: SocketAddr, behaviour: impl Fn(&Request, usize) -> Answer + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind(address).expect("a port");
        let address = listener.local_addr().expect("an address");
        let shared = Arc::new(Shared {
            behaviour: Mutex::new(Arc::new(behaviour)),
            requests: Mutex::default(),
            probe_status: Mutex::new(Some(405)),
            held: Mutex::new(true),
            changed: Condvar::new(),
            connection_header: Mutex::new(""),
            closed: AtomicBool::new(false),
        });
        let accepting = Arc::clone(&shared);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if accepting.closed.load(Ordering::Acquire) {
                    return;
                }
                let shared = Arc::clone(&accepting);
                thread::spawn(move || while serve(&stream, &shared).is_some() {});
            }
        });
        Self { address, shared }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A pipeline that sends a bed's outbox events here. `more` has more keys of the sink, each after a comma.
    pub fn pipeline(&self, more: &str) -> String {
        super::queues::pipeline(("http", format!("url: '{}'", self.url())), "", more, "")
            .edit("default_topic: '', ", "")
    }

    /// Replaces the behaviour for later requests.
    pub fn behave(&self, behaviour: impl Fn(&Request, usize) -> Answer + Send + Sync + 'static) {
        *self.shared.behaviour.lock().unwrap() = Arc::new(behaviour);
    }

    pub fn switch_off_keep_alive(&self) {
        *self.shared.connection_header.lock().unwrap() = "connection: close\r\n";
    }

    /// Sets the answer to OPTIONS requests, which are not recorded. `None` closes the connection.
    pub fn answer_probes(&self, status: Option<u16>) {
        *self.shared.probe_status.lock().unwrap() = status;
    }

    /// Answers the held requests with 200.
    pub fn let_go(&self) {
        *self.shared.held.lock().unwrap() = false;
        self.shared.changed.notify_all();
    }

    /// All requests so far, in the order in which they came.
    pub fn requests(&self) -> Vec<Request> {
        self.shared.requests.lock().unwrap().clone()
    }

    /// Waits until `count` requests have arrived.
    pub fn wait(&self, count: usize) -> Vec<Request> {
        eventually(DEADLINE, &format!("{count} requests"), || {
            self.shared.requests.lock().unwrap().len() >= count
        });
        self.requests()
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.let_go();
        // Wake the accepting thread, so that it sees the flag.
        let _ = TcpStream::connect(self.address);
    }
}

/// Serves one request; `None` if the connection has ended.
fn serve(mut stream: &TcpStream, shared: &Shared) -> Option<()> {
    let request = read(stream)?;
    let connection = *shared.connection_header.lock().unwrap();
    if request.method == "OPTIONS" {
        let status = (*shared.probe_status.lock().unwrap())?;
        return write!(
            stream,
            "HTTP/1.1 {status} Some Reason\r\n{connection}content-length: 0\r\n\r\n"
        )
        .ok();
    }
    let count = {
        let mut requests = shared.requests.lock().unwrap();
        requests.push(request.clone());
        requests.len() - 1
    };
    let behaviour = Arc::clone(&shared.behaviour.lock().unwrap());
    let answer = behaviour(&request, count);
    let (code, headers, body, promised) = match answer {
        Answer::Status(code) => (code, String::new(), String::new(), 0),
        Answer::Full(code, headers, body) => {
            let length = body.len();
            (code, headers, body, length)
        }
        Answer::Broken(code) => (code, String::new(), "half".to_owned(), 100),
        Answer::Hold => {
            let held = shared.held.lock().unwrap();
            drop(shared.changed.wait_while(held, |held| *held).unwrap());
            (200, String::new(), String::new(), 0)
        }
        Answer::Cut => {
            let _ = stream.shutdown(Shutdown::Both);
            return None;
        }
    };
    let head = format!("HTTP/1.1 {code} Some Reason\r\n{connection}content-length: {promised}\r\n{headers}\r\n{body}");
    stream.write_all(head.as_bytes()).ok()?;
    if promised > body.len() {
        let _ = stream.shutdown(Shutdown::Both);
        return None;
    }
    Some(())
}

fn read(stream: &TcpStream) -> Option<Request> {
    // The buffer cannot swallow the next request: a client sends it only after the response.
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let mut words = line.split_whitespace();
    let (method, path) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut headers: BTreeMap<String, String> = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok().filter(|_| line.ends_with('\n'))?;
        let Some((name, value)) = line.trim_end().split_once(':') else {
            break;
        };
        let value = value.trim();
        headers
            .entry(name.to_ascii_lowercase())
            .and_modify(|before| {
                before.push(',');
                before.push_str(value);
            })
            .or_insert_with(|| value.to_owned());
    }
    let length: usize = headers
        .get("content-length")
        .map_or(0, |length| length.parse().expect("a length"));
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some(Request {
        method,
        path,
        headers,
        body,
    })
}
