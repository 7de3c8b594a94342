//! One connection to one Redis server, and the meaning of the server's errors.

use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, Pipeline, RedisConnectionInfo, RedisResult, ServerError, Value};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use secrecy::{ExposeSecret, SecretString};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::config::{HostPort, RedisWait};
use crate::model::delivery::{DeliveryError, DeliveryErrorKind, RecordFault};

/// How long the server waits for its replicas or its disk.
const WAIT: Duration = Duration::from_secs(10);
/// Keeps an idle connection alive in routers and load balancers.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Why a command or a connection failed.
#[derive(Debug, Clone)]
pub(crate) struct RedisFailure {
    pub(crate) error: DeliveryError,
    /// The first word of the server's error, such as `OOM`; `None` if the server did not answer with an error.
    pub(crate) code: Option<String>,
}

impl From<DeliveryError> for RedisFailure {
    fn from(error: DeliveryError) -> Self {
        Self { error, code: None }
    }
}

impl From<RedisFailure> for DeliveryError {
    fn from(failure: RedisFailure) -> Self {
        failure.error
    }
}

/// How to open a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct RedisLogin<'a> {
    pub(super) tls: Option<&'a Arc<ClientConfig>>,
    pub(super) username: Option<&'a str>,
    pub(super) password: Option<&'a SecretString>,
    /// The database's number; empty for the default.
    pub(super) database: &'a str,
    pub(super) timeout: Duration,
}

#[derive(Debug)]
pub(crate) struct RedisConnection {
    pub(crate) address: HostPort,
    commands: MultiplexedConnection,
    /// The task that reads and writes the socket. It ends when the server closes the connection.
    driver: AbortOnDropHandle<()>,
}

impl RedisConnection {
    pub(super) async fn connect(address: &HostPort, login: RedisLogin<'_>) -> Result<Self, RedisFailure> {
        let unreached = |why: String| {
            DeliveryError::unavailable(format!(
                "cannot connect to Redis {address} ({why}), expected a connection: start the server, or correct `url` \
                 and `tls` of the sink"
            ))
        };
        let connecting = async {
            let opened = Self::open(address, login.tls).await;
            let mut connection = opened.map_err(|error| unreached(error.to_string()))?;
            connection.log_in(login).await?;
            Ok(connection)
        };
        let connected = timeout(login.timeout, Box::pin(connecting)).await;
        connected.unwrap_or_else(|_| Err(unreached(format!("no answer within {:?}", login.timeout)).into()))
    }

    async fn open(address: &HostPort, tls: Option<&Arc<ClientConfig>>) -> RedisResult<Self> {
        let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let Some(tls) = tls else {
            return Self::over(address, stream).await;
        };
        let name = ServerName::try_from(address.host.clone()).map_err(std::io::Error::other)?;
        let stream = TlsConnector::from(Arc::clone(tls)).connect(name, stream).await?;
        Self::over(address, stream).await
    }

    async fn over(
        address: &HostPort,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> RedisResult<Self> {
        let info = RedisConnectionInfo::default().set_skip_set_lib_name();
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let (commands, driver) = MultiplexedConnection::new_with_config(&info, stream, config).await?;
        Ok(Self {
            address: address.clone(),
            commands,
            driver: AbortOnDropHandle::new(tokio::spawn(driver)),
        })
    }

    async fn log_in(&mut self, login: RedisLogin<'_>) -> Result<(), RedisFailure> {
        let mut commands = Pipeline::new();
        if login.username.is_some() || login.password.is_some() {
            let password = login.password.map_or("", ExposeSecret::expose_secret);
            commands.cmd("AUTH").arg(login.username).arg(password);
        }
        if !["", "0"].contains(&login.database) {
            commands.cmd("SELECT").arg(login.database);
        }
        if !commands.is_empty() {
            self.run(&commands).await.map_err(RedisFailure::of_settings)?;
        }
        // Shows a missing password now. A user may lack the permission for PING.
        self.ask_if_allowed(&redis::cmd("PING")).await.map(drop)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.driver.is_finished()
    }

    /// Sends the commands together, and returns their answers.
    ///
    /// # Errors
    /// The first command that failed, or a broken connection.
    pub(crate) async fn run(&mut self, commands: &Pipeline) -> Result<Vec<Value>, RedisFailure> {
        let answers = self.commands.send_packed_commands(commands, 0, commands.len()).await;
        let answers = answers.map_err(|error| {
            let address = &self.address;
            DeliveryError::unavailable(format!(
                "the connection to Redis {address} broke ({error}); tailpost connects again"
            ))
        })?;
        match answers.iter().find_map(|answer| self.failure_in(answer)) {
            Some(failure) => Err(failure),
            None => Ok(answers),
        }
    }

    pub(crate) async fn ask(&mut self, command: &Cmd) -> Result<Value, RedisFailure> {
        let mut commands = Pipeline::new();
        commands.add_command(command.clone());
        Ok(self.run(&commands).await?.pop().unwrap_or_default())
    }

    /// Like [`Self::ask`], but returns `None` if the user may not run the command, or the server does not have it.
    pub(crate) async fn ask_if_allowed(&mut self, command: &Cmd) -> Result<Option<Value>, RedisFailure> {
        match self.ask(command).await {
            Err(failure) if matches!(failure.code.as_deref(), Some("NOPERM" | "ERR")) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// A setting of the server; `None` if the server does not show it, as many managed services do not.
    pub(crate) async fn setting(&mut self, name: &str) -> Result<Option<String>, RedisFailure> {
        let answer = self.ask_if_allowed(redis::cmd("CONFIG").arg("GET").arg(name)).await?;
        Ok(answer.and_then(|answer| text_of(answer.as_sequence()?.get(1)?)))
    }

    /// Runs the commands that `write` adds in one `MULTI`. Returns the answer of each, which can be an error although
    /// the other commands took effect. Returns `None` if a watched key has changed.
    ///
    /// # Errors
    /// The server refused the transaction, or its outcome is unknown.
    pub(crate) async fn transaction(
        &mut self,
        write: impl FnOnce(&mut Pipeline),
    ) -> Result<Option<Vec<Value>>, RedisFailure> {
        let mut commands = Pipeline::new();
        write(commands.cmd("MULTI"));
        commands.cmd("EXEC");
        Ok(match self.run(&commands).await?.pop() {
            Some(Value::Array(answers)) => Some(answers),
            _ => None,
        })
    }

    /// Waits until this connection's writes have arrived where `wait` asks.
    pub(crate) async fn wait(&mut self, wait: RedisWait) -> Result<(), RedisFailure> {
        let (wanted, millis) = (i64::from(wait.replicas), WAIT.as_secs() * 1000);
        let answer = match (wait.fsync, wanted) {
            (false, 0) => return Ok(()),
            (false, _) => self.ask(redis::cmd("WAIT").arg(wanted).arg(millis)).await,
            (true, _) => self.ask(redis::cmd("WAITAOF").arg(1).arg(wanted).arg(millis)).await,
        };
        let address = &self.address;
        let text = match answer.map_err(RedisFailure::of_settings)? {
            Value::Int(replicas) if replicas >= wanted => return Ok(()),
            Value::Int(replicas) => format!("{replicas} replicas of Redis {address} have the last write"),
            Value::Array(counts) => match counts[..] {
                [Value::Int(1), Value::Int(replicas)] if replicas >= wanted => return Ok(()),
                [Value::Int(1), Value::Int(replicas)] => {
                    format!("{replicas} replicas of Redis {address} have synced the last write")
                }
                _ => format!("neither Redis {address} nor a replica has synced the last write"),
            },
            _ => format!("Redis {address} does not say how many replicas have the last write"),
        };
        let error = DeliveryError::unavailable(format!(
            "{text} after {WAIT:?}, expected {wanted} replicas: start the replicas, check their disks, or lower \
             `wait_for_replicas`"
        ));
        let code = Some("NOREPLICAS".to_owned());
        Err(RedisFailure { error, code })
    }

    /// The failure that an answer stands for, if it is an error.
    pub(crate) fn failure_in(&self, answer: &Value) -> Option<RedisFailure> {
        match answer {
            Value::ServerError(error) => Some(RedisFailure::of_server(&self.address, error)),
            _ => None,
        }
    }
}

impl RedisFailure {
    fn of_server(address: &HostPort, error: &ServerError) -> Self {
        use DeliveryErrorKind::{Record, Refused, Unavailable};
        let (code, details) = (error.code(), error.details().unwrap_or_default());
        // The server repeats the arguments of an unknown command, which can be a payload or a password.
        let details = details.split(", with args").next().unwrap_or_default();
        let (kind, advice) = match code {
            "NOAUTH" | "WRONGPASS" => (Refused, "a login: correct `username` and `password` of the sink"),
            "NOPERM" => (
                Refused,
                "a permission: allow the user that command or key with ACL SETUSER",
            ),
            "WRONGTYPE" => (
                Record(RecordFault::Refused),
                "a key of tailpost's own type: delete or rename the key",
            ),
            "OOM" => (Unavailable, "free memory: trim the streams, or raise `maxmemory`"),
            "NOREPLICAS" => (
                Unavailable,
                "enough replicas: start them, or lower `min-replicas-to-write`",
            ),
            "MISCONF" => (Unavailable, "a working disk: make room on the server's disk"),
            "READONLY" => (
                Unavailable,
                "the primary: wait for the fail-over, or correct `url` of the sink",
            ),
            "MOVED" | "ASK" | "CROSSSLOT" => (
                Unavailable,
                "the key's own node: wait until the slot has moved, and make sure that the sink has `cluster: true`",
            ),
            _ => (Unavailable, "no error: check the server; tailpost tries again"),
        };
        let text = format!("Redis {address} answers `{code} {details}`, expected {advice}");
        Self {
            error: DeliveryError { kind, text },
            code: Some(code.to_owned()),
        }
    }

    /// For a command that only the sink's settings shape: a plain error then means that they do not fit the server.
    fn of_settings(mut self) -> Self {
        if self.code.as_deref() == Some("ERR") && !self.error.text.contains("replica instances") {
            let answer = self.error.text.split("`, expected ").next().unwrap_or_default();
            let text =
                format!("{answer}`, expected settings that fit the server: correct the sink's `url` or other keys");
            self.error = DeliveryError::refused(text);
            self.code = Some("SETTINGS".to_owned());
        }
        self
    }
}

/// The text of an answer; `None` for nil and for an answer of another type.
pub(crate) fn text_of(answer: &Value) -> Option<String> {
    match answer {
        Value::BulkString(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Value::SimpleString(text) => Some(text.clone()),
        _ => None,
    }
}
