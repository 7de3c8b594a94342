//! The servers of a run: their addresses, as `tools/servers.sh env` prints them, their programs, and an HTTP target.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use rustix::process::Pid;

use crate::error::{BenchError, Tried};

/// A variable that must be set.
pub fn variable(name: &str) -> Result<String, BenchError> {
    std::env::var(name).map_err(|_| BenchError::Variable { name: name.to_owned() })
}

/// The directory of a server's programs. `name` is the server's name in `tools/servers.sh`.
pub fn programs(name: &str) -> Result<PathBuf, BenchError> {
    tool(&["bin", name], &[]).map(PathBuf::from)
}

/// Runs `tools/servers.sh`, and returns its output.
fn tool(arguments: &[&str], variables: &[(&str, &str)]) -> Result<String, BenchError> {
    let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/servers.sh");
    let output = Command::new(tool)
        .args(arguments)
        .envs(variables.iter().copied())
        .output()
        .tried(tool)?;
    if !output.status.success() {
        return Err(BenchError::Program {
            program: format!("{tool} {}", arguments.join(" ")),
            status: output.status.to_string(),
            output: String::from_utf8_lossy(&output.stderr).into_owned(),
        });
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// A server for one group of rows. Dropping this kills the server and deletes its data.
pub struct OwnServer {
    name: String,
    /// The output of `tools/servers.sh env`.
    exports: String,
}

impl OwnServer {
    pub fn start(name: &str, variables: &[(&str, &str)]) -> Result<Self, BenchError> {
        let mut server = Self {
            name: name.to_owned(),
            exports: String::new(),
        };
        // An interrupted run may have left the server behind.
        tool(&["wipe", name], &[])?;
        tool(&["up", name], variables)?;
        server.exports = tool(&["env", name], &[])?;
        Ok(server)
    }

    pub fn address(&self) -> &str {
        let first = self.exports.lines().next();
        first.and_then(|line| line.rsplit('=').next()).unwrap_or_default()
    }

    /// `None` if the server is down.
    pub fn pid(&self) -> Result<Option<Pid>, BenchError> {
        let status = tool(&["status", &self.name], &[])?;
        let number = status.split_whitespace().skip_while(|word| *word != "pid").nth(1);
        Ok(number.and_then(|number| Pid::from_raw(number.parse().ok()?)))
    }

    pub fn variable(&self, name: &str) -> Result<String, BenchError> {
        let start = format!("export {name}=");
        let value = self.exports.lines().find_map(|line| line.strip_prefix(&start));
        value
            .map(|value| value.trim_matches('\'').to_owned())
            .ok_or_else(|| BenchError::Variable { name: name.to_owned() })
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        if let Err(error) = tool(&["wipe", &self.name], &[]) {
            eprintln!("server {} stays behind: {error}", self.name);
        }
    }
}

/// The parts of `scheme://user:password@host:port/database`.
#[derive(Debug, Clone)]
pub struct Address {
    pub user: String,
    pub password: String,
    pub host: String,
    pub port: String,
    scheme: String,
}

impl Address {
    pub fn parse(url: &str) -> Result<Self, BenchError> {
        let parts = || {
            let (scheme, rest) = url.split_once("://")?;
            let (account, rest) = rest.split_once('@')?;
            let (user, password) = account.split_once(':')?;
            let (host, port) = rest.split('/').next()?.split_once(':')?;
            Some(Self {
                user: user.to_owned(),
                password: password.to_owned(),
                host: host.to_owned(),
                port: port.to_owned(),
                scheme: scheme.to_owned(),
            })
        };
        parts().ok_or_else(|| BenchError::Address { url: url.to_owned() })
    }

    /// The URL of this database on the server.
    pub fn url(&self, database: &str) -> String {
        let Self {
            scheme,
            user,
            password,
            host,
            port,
        } = self;
        format!("{scheme}://{user}:{password}@{host}:{port}/{database}")
    }
}

/// Starts an HTTP server, and returns its address. It ends with this process. `status_for` gets each request's body.
pub fn start_http_target(
    status_for: impl Fn(Vec<u8>) -> &'static str + Clone + Send + 'static,
) -> Result<String, BenchError> {
    let listener = TcpListener::bind("127.0.0.1:0").tried("listen")?;
    let address = listener.local_addr().tried("ask for the port")?.to_string();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let status_for = status_for.clone();
            thread::spawn(move || answer_requests(&stream, status_for));
        }
    });
    Ok(address)
}

fn answer_requests(mut stream: &TcpStream, status_for: impl Fn(Vec<u8>) -> &'static str) -> std::io::Result<()> {
    let (mut reader, mut line, mut length) = (BufReader::new(stream), String::new(), 0);
    while reader.read_line(&mut line)? > 0 {
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap_or(0);
        } else if line == "\r\n" {
            let mut body = vec![0; std::mem::take(&mut length)];
            reader.read_exact(&mut body)?;
            stream.write_all(format!("HTTP/1.1 {}\r\ncontent-length: 0\r\n\r\n", status_for(body)).as_bytes())?;
        }
        line.clear();
    }
    Ok(())
}
