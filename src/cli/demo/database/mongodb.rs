//! Starts the demo's private MongoDB replica set, and runs the statements of its script.

use std::path::{Path, PathBuf};
use std::process::Command;

use mongodb::bson::{Document, doc};
use mongodb::{Client, ClientSession};
use tailpost_config::dsn::percent_encode;
use tailpost_core::position::{ClusterTime, LogCoordinates};

use super::programs::{RequiredServerPrograms, ServerInstallation, capture_stdout, folders_in_path_variable};
use super::{DATABASE, START_TIMEOUT, server_command};
use crate::cli::demo::error::DemoError;
use crate::cli::demo::folder::DemoFolder;
use crate::cli::demo::process::{ChildProcess, StopMethod};
use crate::cli::demo::wait;

pub(super) const CONFIRMED: &str = "MongoDB keeps no position for its readers, so there is nothing to confirm.";

pub(super) static WANTED: RequiredServerPrograms = RequiredServerPrograms {
    name: "MongoDB",
    programs: "mongod",
    variable: "TAILPOST_MONGODB_BIN",
    install: "install MongoDB's server package, or run `tools/servers.sh bin mongodb`",
    oldest: (7, 0),
    candidates: folders_in_path_variable,
    at: |folder| {
        let folder = folder.canonicalize().ok()?;
        let said = capture_stdout(Command::new(folder.join("mongod")).arg("--version"))?;
        let version = said.strip_prefix("db version v")?.lines().next()?.to_owned();
        Some(ServerInstallation { folder, version })
    },
};

/// Returns the process and its Unix socket. The server opens no TCP port.
pub(super) fn start_server(
    programs: &ServerInstallation,
    folder: &DemoFolder,
) -> Result<(ChildProcess, PathBuf), DemoError> {
    let socket = folder.path().join("mongodb.sock");
    let mut mongod = server_command(&programs.folder.join("mongod"), folder, &["MONGO"]);
    mongod.args([
        "--replSet=demo",
        "--dbpath=.",
        "--nounixsocket",
        "--wiredTigerCacheSizeGB=0.25",
    ]);
    mongod.arg("--bind_ip").arg(&socket);
    let process = ChildProcess::start(
        WANTED.name,
        &mut mongod,
        folder.path().join("mongod.log"),
        StopMethod::Kill,
    )?;
    Ok((process, socket))
}

pub(super) fn dsn(socket: &Path) -> String {
    let socket = percent_encode(&socket.to_string_lossy());
    format!("mongodb://{socket}/{DATABASE}?directConnection=true")
}

pub(super) async fn connect(socket: &Path) -> Result<Box<ClientSession>, DemoError> {
    let connecting = async {
        let client = Client::with_uri_str(format!("{}&serverSelectionTimeoutMS=500", dsn(socket))).await?;
        client.database("admin").run_command(doc! {"ping": 1}).await?;
        client.start_session().await.map(Box::new)
    };
    Box::pin(connecting).await.map_err(error_mapper("connect"))
}

/// Makes the server a replica set with one member.
pub(super) async fn initiate(session: &ClientSession, socket: &Path) -> Result<(), DemoError> {
    let config = doc! {"_id": "demo", "members": [{"_id": 0, "host": socket.to_string_lossy().as_ref()}]};
    ask(session, doc! {"replSetInitiate": config}).await?;
    wait::poll_until_some("MongoDB to elect its primary", START_TIMEOUT, async || {
        let hello = ask(session, doc! {"hello": 1}).await?;
        Ok(hello
            .get_bool("isWritablePrimary")
            .ok()
            .filter(|is_primary| *is_primary))
    })
    .await
    .map(drop)
}

/// Runs the few statements of MongoDB's shell that the script has. Each ends with `;`.
pub(super) async fn execute(session: &mut ClientSession, action: &'static str, script: &str) -> Result<(), DemoError> {
    for statement in script.split_terminator(';').map(str::trim) {
        let done = match statement {
            "session.startTransaction()" => session.start_transaction().await,
            "session.commitTransaction()" => session.commit_transaction().await,
            "session.abortTransaction()" => session.abort_transaction().await,
            _ => {
                let json = statement.trim_start_matches("db.runCommand(").trim_end_matches(')');
                let command: Document = serde_json::from_str(json).map_err(error_mapper(action))?;
                let database = session.client().database(DATABASE);
                database.run_command(command).session(&mut *session).await.map(drop)
            }
        };
        done.map_err(error_mapper(action))?;
    }
    Ok(())
}

pub(super) async fn is_relay_streaming(session: &ClientSession) -> Result<bool, DemoError> {
    let running = ask(session, doc! {"currentOp": 1, "appName": "tailpost", "op": "getmore"}).await?;
    Ok(running.get_array("inprog").is_ok_and(|running| !running.is_empty()))
}

pub(super) async fn fetch_log_end(session: &ClientSession) -> Result<LogCoordinates, DemoError> {
    let hello = ask(session, doc! {"hello": 1}).await?;
    let last = hello.get_timestamp("operationTime").map_err(error_mapper(ASK))?;
    Ok(ClusterTime::new(last.time, last.increment).next().into())
}

const ASK: &str = "run an administrator's command";

async fn ask(session: &ClientSession, command: Document) -> Result<Document, DemoError> {
    let admin = session.client().database("admin");
    admin.run_command(command).await.map_err(error_mapper(ASK))
}

fn error_mapper<E: std::error::Error + Send + Sync + 'static>(action: &'static str) -> impl Fn(E) -> DemoError {
    move |source| DemoError::Mongodb {
        action,
        source: Box::new(source),
    }
}
