//! Java servers as targets of the HTTP sink. Each is the test's own process, which can be killed and restarted.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::http::{self, Answer};
use super::relay::free_address;
use super::{DEADLINE, eventually, variable};

/// The directory with Solr's configuration.
const SOLR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/servers/solr");

/// An in-memory store that is written to disk with each transaction.
const REPOSITORY: &str = r#"
@prefix rep: <http://www.openrdf.org/config/repository#> .
@prefix sr: <http://www.openrdf.org/config/repository/sail#> .
@prefix sail: <http://www.openrdf.org/config/sail#> .
@prefix ms: <http://www.openrdf.org/config/sail/memory#> .
[] a rep:Repository ;
   rep:repositoryID "catalog" ;
   rep:repositoryImpl [
       rep:repositoryType "openrdf:SailRepository" ;
       sr:sailImpl [ sail:sailType "openrdf:MemoryStore" ; ms:persist true ; ms:syncDelay 0 ]
   ] .
"#;

/// A start keeps two cores busy for some seconds, and takes much longer on a busy machine.
const START: Duration = DEADLINE.saturating_mul(3);

/// A Solr or RDF4J process, which is killed at the end.
pub struct JavaServer {
    arguments: Vec<OsString>,
    /// A path that answers 200 once the server is ready.
    ready: &'static str,
    pub address: SocketAddr,
    folder: TempDir,
    child: Option<Child>,
}

impl JavaServer {
    /// Solr with one core, `records`, configured by `tools/servers/solr`.
    pub fn solr() -> Self {
        let (folder, address) = place();
        let (home, core) = (folder.path().join("home"), Path::new("records"));
        fs::create_dir_all(home.join(core).join("conf")).expect("a directory");
        for file in [
            "solr.xml",
            "records/core.properties",
            "records/conf/schema.xml",
            "records/conf/solrconfig.xml",
        ] {
            fs::copy(Path::new(SOLR).join(file), home.join(file)).expect("copy Solr's home");
        }
        let jars = variable("TAILPOST_TEST_SOLR");
        let arguments = vec![
            format!("-Dsolr.log.dir={}", folder.path().display()).into(),
            "-cp".into(),
            format!("{jars}/*").into(),
            "org.eclipse.jetty.xml.XmlConfiguration".into(),
            format!("{SOLR}/jetty.xml").into(),
            format!("home={}", home.display()).into(),
            format!("port={}", address.port()).into(),
        ];
        Self::start_new(arguments, "/solr/records/select?q=*:*", address, folder)
    }

    /// RDF4J's server with one repository, `catalog`.
    pub fn rdf4j() -> Self {
        let (folder, address) = place();
        let jars = PathBuf::from(variable("TAILPOST_TEST_RDF4J"));
        let arguments = vec![
            format!("-Dorg.eclipse.rdf4j.appdata.basedir={}", folder.path().display()).into(),
            "-jar".into(),
            jar(&jars, "jetty-runner"),
            "--host".into(),
            address.ip().to_string().into(),
            "--port".into(),
            address.port().to_string().into(),
            "--path".into(),
            "/rdf4j-server".into(),
            jar(&jars, "rdf4j-http-server"),
        ];
        let server = Self::start_new(arguments, "/rdf4j-server/protocol", address, folder);
        let made = server.send("PUT", "/rdf4j-server/repositories/catalog", "text/turtle", REPOSITORY);
        assert_eq!(made.code, 204, "{}", made.body);
        server
    }

    fn start_new(arguments: Vec<OsString>, ready: &'static str, address: SocketAddr, folder: TempDir) -> Self {
        let mut server = Self {
            arguments,
            ready,
            address,
            folder,
            child: None,
        };
        server.start();
        server
    }

    /// Starts the server with the same address and data as before, and waits until it is ready.
    pub fn start(&mut self) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .expect("a log");
        let child = Command::new("java")
            // Use only the quick JIT compiler: most of this server's work is its start.
            .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx512m"])
            .args(&self.arguments)
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log twice"))
            .stderr(log)
            .spawn()
            .expect("start java");
        self.child = Some(child);
        eventually(START, "the server answers", || {
            http::get(self.address, self.ready).is_some_and(|answer| answer.code == 200)
        });
    }

    /// Kills the server, as in a crash.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("kill the server");
            child.wait().expect("its end");
        }
    }

    /// Sends a request.
    pub fn send(&self, method: &str, path: &str, content_type: &str, body: &str) -> Answer {
        http::send(self.address, method, path, content_type, body).expect("the server answers")
    }

    /// Sends a GET request and parses the response as JSON.
    pub fn json(&self, path: &str) -> Value {
        let answer = http::get(self.address, path).expect("the server answers");
        serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{error}: {}", answer.body))
    }

    fn log(&self) -> PathBuf {
        self.folder.path().join("log")
    }
}

fn place() -> (TempDir, SocketAddr) {
    (tempfile::tempdir().expect("a directory"), free_address())
}

/// The file in `folder` whose name begins with `name`.
fn jar(folder: &Path, name: &str) -> OsString {
    let mut files = fs::read_dir(folder).expect("the directory of the server's files");
    let file = files.find_map(|file| {
        let path = file.expect("a file").path();
        path.file_name()?.to_str()?.starts_with(name).then_some(path)
    });
    file.unwrap_or_else(|| panic!("{name} is not in {}", folder.display()))
        .into_os_string()
}

impl Drop for JavaServer {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
