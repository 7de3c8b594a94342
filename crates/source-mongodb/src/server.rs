//! A connection to a replica set or a sharded cluster, and the facts that its administrative commands give.

use std::sync::LazyLock;
use std::time::Duration;

use bson::oid::ObjectId;
use bson::{Bson, Document, Timestamp, doc};
use futures_util::{FutureExt, StreamExt};
use mongodb::Client;
use mongodb::options::{ClientOptions, CursorType, ServerAddress, Tls};
use mongodb::raw_batch_cursor::{RawBatch, RawBatchCursor};
use secrecy::ExposeSecret;
use tailpost_clients::password::fetch_mongodb_password;
use tailpost_clients::private_address::is_private_address;
use tailpost_config::MongodbDsn;
use tailpost_core::position::ClusterTime;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_source::progress::lost_answer::{RequestState, wait_until_answer_is_lost};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use super::MongodbError;

/// How long a connection, an election or a short command may take.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a finished reply may take to arrive. The driver does not show the arrival of its parts.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
/// The most documents in one reply. The server also ends a reply at 16 MiB.
pub(crate) const REPLY_DOCUMENTS: u32 = 2048;

#[derive(Debug, Clone)]
pub(crate) struct MongodbServer(Client);

/// The form of a cursor's replies after the first.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Replies {
    Documents,
    /// The server searches until it has `max` events, or until the oplog's end. There it waits up to `wait`.
    Events {
        max: u32,
        wait: Duration,
    },
}

/// A cursor that fails if its connection is mute. The driver has no time limit for a socket.
pub(crate) struct WatchedCursor {
    replies: RawBatchCursor,
    watch: CursorWatch,
}

struct CursorWatch {
    server: MongodbServer,
    action: &'static str,
    /// Marks the cursor's requests in the server's list of operations.
    comment: String,
    time_limit: Duration,
}

impl WatchedCursor {
    /// Cancel safe.
    pub(crate) async fn next_reply(&mut self) -> Result<Option<RawBatch>, MongodbError> {
        self.watch
            .wait_unless_mute(self.replies.next().map(Option::transpose))
            .await
    }

    pub(crate) fn set_transfer_time_limit(&mut self, limit: Duration) {
        self.watch.time_limit = limit;
    }
}

impl CursorWatch {
    async fn wait_unless_mute<T>(
        &self,
        reply: impl Future<Output = mongodb::error::Result<T>>,
    ) -> Result<T, MongodbError> {
        tokio::select! {
            biased; // an answer counts, even if it comes late
            reply = reply => reply.map_err(|error| MongodbError::from_driver(self.action, error)),
            () = wait_until_answer_is_lost(self.time_limit, || self.look_at_request()) => Err(MongodbError::Unavailable {
                action: self.action,
                reason: diagnosis!("the server was silent for {} s", self.time_limit.as_secs()), tried: Vec::new() }),
        }
    }

    /// A user needs no right to list its own operations.
    async fn look_at_request(&self) -> Result<RequestState, MongodbError> {
        let command = doc! {"aggregate": 1, "cursor": {}, "pipeline": [
            {"$currentOp": {"localOps": true}},
            {"$match": {"command.comment": &self.comment}},
        ]};
        let answer = self.server.run_command(self.action, "admin", command).await?;
        let operations = answer.get_document("cursor")?.get_array("firstBatch")?;
        let waits = |operation: &Document| operation.get_bool("waitingForLock").unwrap_or(false);
        Ok(RequestState::from_lock_waits(
            operations.iter().filter_map(Bson::as_document).map(waits),
        ))
    }
}

/// The primary's answer to `hello`.
#[derive(Debug, Clone)]
pub(crate) struct Topology {
    /// Sorted; empty for a sharded cluster.
    pub(crate) members: Vec<String>,
    /// Every write so far is before this time.
    pub(crate) end: ClusterTime,
    /// The election that the primary has won; `None` for a router.
    pub(crate) election: Option<ObjectId>,
}

impl Topology {
    pub(crate) fn is_sharded(&self) -> bool {
        self.members.is_empty()
    }
}

pub(crate) fn to_timestamp(time: ClusterTime) -> Timestamp {
    Timestamp {
        time: time.seconds(),
        increment: time.counter(),
    }
}

pub(crate) fn to_cluster_time(time: Timestamp) -> ClusterTime {
    ClusterTime::new(time.time, time.increment)
}

/// The server chooses the type of a number by its size. A missing number is 0.
pub(crate) fn read_number(document: &Document, name: &str) -> f64 {
    match document.get(name) {
        Some(Bson::Int32(number)) => f64::from(*number),
        Some(Bson::Int64(number)) => *number as f64,
        Some(Bson::Double(number)) => *number,
        _ => 0.0,
    }
}

/// A DSN is often copied from an application. The driver would refuse these options, which it does not need.
fn remove_application_options(url: &str) -> String {
    const UNUSED: [&str; 6] = [
        "compressors",
        "zlibCompressionLevel",
        "socketTimeoutMS",
        "timeoutMS",
        "uuidRepresentation",
        "waitQueueTimeoutMS",
    ];
    let (servers, options) = url.split_once('?').unwrap_or((url, ""));
    let is_unused = |name: &str| UNUSED.iter().any(|unused| unused.eq_ignore_ascii_case(name));
    let kept = options
        .split('&')
        .filter(|option| !option.split('=').next().is_some_and(is_unused));
    match Vec::from_iter(kept).join("&") {
        none if none.is_empty() => servers.to_owned(),
        kept => format!("{servers}?{kept}"),
    }
}

/// `reason` lists the servers that the driver has tried. It drops the `seeds` of the DSN if the replica set does not name them.
fn add_remedy(reason: Diagnosis, tried: &[String], seeds: &[String]) -> Diagnosis {
    if reason.cause().contains("UnknownIssuer") {
        reason.with_remedy("name the CA's certificate with `tlsCAFile` in the DSN")
    } else if !tried.is_empty() && !seeds.iter().any(|seed| tried.contains(seed)) {
        diagnosis!("the DSN's server answers, but its replica set advertises other addresses, at which {reason}")
            .with_remedy(
                "make those addresses reachable. For a single member behind a forwarded port, as in Docker, add \
                 `directConnection=true` to the DSN",
            )
    } else {
        reason
    }
}

/// The driver's pools get a runtime that never ends. If they ended with the command's runtime, the tasks that close
/// cursors and sessions would panic at the exit.
fn create_client(options: ClientOptions) -> mongodb::error::Result<Client> {
    static DRIVER: LazyLock<std::io::Result<Runtime>> =
        LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build());
    let _entered = DRIVER.as_ref().map(Runtime::enter);
    Client::with_options(options)
}

/// MongoDB cannot negotiate TLS, so a DSN that says nothing about it gets clear text.
async fn refuse_public_hosts(hosts: &[ServerAddress]) -> Result<(), MongodbError> {
    for server in hosts {
        if let ServerAddress::Tcp { host, .. } = server
            && let Ok(mut addresses) = tokio::net::lookup_host((host.as_str(), 0)).await
            && addresses.any(|address| !is_private_address(address.ip()))
        {
            return Err(MongodbError::Dsn(format!(
                "the address of {server} is public, so it needs `tls=true`. `tls=false` permits clear text"
            )));
        }
    }
    Ok(())
}

impl MongodbServer {
    /// Returns after a login.
    pub(crate) async fn connect(dsn: &MongodbDsn) -> Result<Self, MongodbError> {
        let failed = |error| MongodbError::from_driver("connect to MongoDB", error);
        let url = remove_application_options(dsn.url.expose_secret());
        let parsing = Box::pin(ClientOptions::parse(url).into_future());
        let mut options = parsing.await.map_err(failed)?;
        if let (Some(password), Some(credential)) = (fetch_mongodb_password(dsn).await?, &mut options.credential) {
            credential.password = Some(password);
        }
        options.app_name.get_or_insert_with(|| "tailpost".to_owned());
        options.server_selection_timeout.get_or_insert(SERVER_TIMEOUT / 2);
        // The application's DSN may ask for many idle connections, or for too few.
        (options.min_pool_size, options.max_pool_size) = (None, None);
        // Otherwise the driver trusts only a list of its own.
        if let Some(Tls::Enabled(tls)) = &mut options.tls
            && tls.ca_file_path.is_none()
        {
            tls.ca_file_path = openssl_probe::probe().cert_file;
        }
        if options.tls.is_none() {
            refuse_public_hosts(&options.hosts).await?;
        }
        let seeds = Vec::from_iter(options.hosts.iter().map(ToString::to_string));
        let server = Self(create_client(options).map_err(failed)?);
        match server
            .run_command("connect to MongoDB", "admin", doc! {"ping": 1})
            .await
        {
            Err(MongodbError::Unavailable { action, reason, tried }) => Err(MongodbError::Unavailable {
                action,
                reason: add_remedy(reason, &tried, &seeds),
                tried,
            }),
            Err(MongodbError::Login { answer, .. }) => Err(MongodbError::Login {
                answer,
                may_renew: dsn.auth.is_some(),
            }),
            pinged => pinged.map(|_| server),
        }
    }

    /// Runs a short command on the primary.
    pub(crate) async fn run_command(
        &self,
        action: &'static str,
        database: &str,
        command: Document,
    ) -> Result<Document, MongodbError> {
        let database = self.0.database(database);
        match timeout(SERVER_TIMEOUT, database.run_command(command).into_future()).await {
            Ok(answer) => answer.map_err(|error| MongodbError::from_driver(action, error)),
            Err(_) => Err(MongodbError::Unavailable {
                action,
                reason: diagnosis!("the server did not answer within {} s", SERVER_TIMEOUT.as_secs()),
                tried: Vec::new(),
            }),
        }
    }

    /// Opens the cursor of a query or a change stream on the primary, whichever member the DSN prefers.
    pub(crate) async fn open_cursor(
        &self,
        action: &'static str,
        database: &str,
        mut command: Document,
        replies: Replies,
    ) -> Result<WatchedCursor, MongodbError> {
        let watch = CursorWatch {
            server: self.clone(),
            action,
            comment: format!("tailpost {}", ObjectId::new()),
            time_limit: TRANSFER_TIMEOUT,
        };
        command.insert("comment", &watch.comment);
        let database = self.0.database(database);
        let opening = database
            .run_cursor_command(command)
            .comment(Bson::String(watch.comment.clone()));
        let opening = match replies {
            Replies::Documents => opening.batch_size(REPLY_DOCUMENTS),
            Replies::Events { max, wait } => opening
                .batch_size(max)
                .cursor_type(CursorType::TailableAwait)
                .max_time(wait),
        };
        // Without the trait object, the compiler gives up on the depth of the driver's future.
        let replies = watch.wait_unless_mute(opening.batch().boxed()).await?;
        Ok(WatchedCursor { replies, watch })
    }

    /// Fails when the server no longer answers. Run this beside a request that has no time limit.
    pub(crate) async fn ping_until_failure(&self) -> MongodbError {
        loop {
            sleep(SERVER_TIMEOUT).await;
            if let Err(error) = self.query_topology().await {
                return error;
            }
        }
    }

    pub(crate) async fn query_topology(&self) -> Result<Topology, MongodbError> {
        const ACTION: &str = "ask for the server's state";
        let hello = self.run_command(ACTION, "admin", doc! {"hello": 1}).await?;
        let hosts = ["hosts", "passives"]
            .into_iter()
            .flat_map(|list| hello.get_array(list))
            .flatten();
        let mut members = Vec::from_iter(hosts.filter_map(Bson::as_str).map(str::to_owned));
        members.sort();
        let Ok(last) = hello.get_timestamp("operationTime") else {
            let has_log = ["setName", "isreplicaset", "msg"]
                .iter()
                .any(|sign| hello.contains_key(sign));
            let reason = "it is still starting, or nobody has run rs.initiate()".to_owned();
            return Err(if has_log {
                MongodbError::Unavailable {
                    action: ACTION,
                    reason: reason.into(),
                    tried: Vec::new(),
                }
            } else {
                MongodbError::NoReplicaSet
            });
        };
        Ok(Topology {
            members,
            end: to_cluster_time(last).next(),
            election: hello.get_object_id("electionId").ok(),
        })
    }
}
