//! One connection to one Redis server: the login, commands and transactions.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use futures_util::future::BoxFuture;
use redis::{Cmd, Pipeline, Value};
use rustls::ClientConfig;
use secrecy::{ExposeSecret, SecretString};
use tailpost_config::{HostPort, RedisDurability};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;
use tailpost_core::report::plural::{agree, count_of};
use tokio::time::timeout;

use super::failure::RedisFailure;
use super::info::ServerInfo;
use super::sentinels::Sentinels;
use super::socket::RedisSocket;
use super::wire::{PackedCommands, PackedReply};

/// How long the server waits for its replicas or its disk.
const DURABILITY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a write waits for replicas that `wait_for_replicas` does not demand.
const CATCHING_UP_MS: u64 = 2000;
const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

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

/// A cancelled call makes the connection unusable.
#[derive(Debug)]
pub struct RedisConnection {
    pub address: HostPort,
    socket: RedisSocket,
    /// The sentinels that have named this server as the primary.
    pub(super) sentinels: Option<Arc<Sentinels>>,
}

impl RedisConnection {
    pub(super) async fn connect(address: &HostPort, login: RedisLogin<'_>) -> Result<Self, RedisFailure> {
        let unreached = |why: String| {
            DeliveryError::unavailable(
                diagnosis!("cannot connect to Redis {address} ({why}), expected a connection")
                    .with_remedy("start the server, or correct `url` and `tls` of the sink"),
            )
        };
        let connecting = async {
            let socket = RedisSocket::connect(address, login.tls).await;
            let mut connection = Self {
                address: address.clone(),
                sentinels: None,
                socket: socket.map_err(|error| unreached(error.to_string()))?,
            };
            connection.log_in(login).await?;
            Ok(connection)
        };
        let connected = timeout(login.timeout, Box::pin(connecting)).await;
        connected.unwrap_or_else(|_| Err(unreached(format!("no answer within {:?}", login.timeout)).into()))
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
            self.run_commands(&commands)
                .await
                .map_err(RedisFailure::treat_generic_err_as_config_error)?;
        }
        // Shows a missing password now. A user may lack the permission for PING.
        self.run_command_if_allowed(&redis::cmd("PING")).await.map(drop)
    }

    pub fn is_open(&mut self) -> bool {
        self.socket.is_open()
    }

    /// Sends the commands together, and returns their answers.
    ///
    /// # Errors
    /// The first command that failed, or a broken connection.
    pub fn run_commands<'a>(&'a mut self, commands: &'a Pipeline) -> BoxFuture<'a, Result<Vec<Value>, RedisFailure>> {
        Box::pin(async move {
            let sent = self
                .socket
                .send(&commands.get_packed_pipeline()[..], commands.len())
                .await;
            sent.map_err(|error| self.broken_connection_error(error))?;
            let mut answers = Vec::new();
            let received = self
                .socket
                .receive_pending_replies(|answer| answers.push(answer.decode()))
                .await;
            received.map_err(|error| self.broken_connection_error(error))?;
            let answers: Result<Vec<Value>, _> = answers.into_iter().collect();
            let answers = answers.map_err(|error| self.broken_connection_error(error))?;
            match answers.iter().find_map(|answer| self.failure_from_reply(answer)) {
                Some(failure) => Err(failure),
                None => Ok(answers),
            }
        })
    }

    pub async fn run_command(&mut self, command: &Cmd) -> Result<Value, RedisFailure> {
        let mut commands = Pipeline::new();
        commands.add_command(command.clone());
        Ok(self.run_commands(&commands).await?.pop().unwrap_or_default())
    }

    /// Like [`Self::run_command`], but returns `None` if the user may not run the command, or the server does not have it.
    pub async fn run_command_if_allowed(&mut self, command: &Cmd) -> Result<Option<Value>, RedisFailure> {
        match self.run_command(command).await {
            Err(failure)
                if matches!(failure.code.as_deref(), Some("NOPERM" | "ERR")) && !failure.is_max_clients_error() =>
            {
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }

    /// `None` without sentinels.
    pub async fn count_replicas_known_to_sentinels(&mut self) -> Option<u64> {
        self.sentinels.as_ref()?.count_all_replicas(&self.address).await
    }

    /// One section of `INFO`; empty if the user may not read it.
    pub async fn fetch_info(&mut self, section: &str) -> Result<ServerInfo, RedisFailure> {
        let answer = self.run_command_if_allowed(redis::cmd("INFO").arg(section)).await?;
        Ok(ServerInfo(answer.as_ref().and_then(reply_text).unwrap_or_default()))
    }

    /// A setting of the server; `None` if the server does not show it, as many managed services do not.
    pub async fn fetch_setting(&mut self, name: &str) -> Result<Option<String>, RedisFailure> {
        let answer = self
            .run_command_if_allowed(redis::cmd("CONFIG").arg("GET").arg(name))
            .await?;
        Ok(answer.and_then(|answer| reply_text(answer.as_sequence()?.get(1)?)))
    }

    /// Runs the commands that `write` adds in one `MULTI`. Returns the answer of each, which can be an error although
    /// the other commands took effect. Returns `None` if a watched key has changed.
    ///
    /// # Errors
    /// The server refused the transaction, or its outcome is unknown.
    pub async fn run_transaction(
        &mut self,
        write: impl FnOnce(&mut Pipeline),
    ) -> Result<Option<Vec<Value>>, RedisFailure> {
        let mut commands = Pipeline::new();
        write(commands.cmd("MULTI"));
        commands.cmd("EXEC");
        Ok(match self.run_commands(&commands).await?.pop() {
            Some(Value::Array(answers)) => Some(answers),
            _ => None,
        })
    }

    /// Adds commands to a transaction, and does not wait for the server. The first call opens the transaction, and
    /// only [`Self::execute_queued_transaction`] may end it.
    pub async fn queue_in_transaction(&mut self, commands: &PackedCommands) -> Result<(), RedisFailure> {
        self.send_transaction_chunk(commands, None).await
    }

    /// The number of commands in the open transaction.
    pub fn queued_command_count(&self) -> usize {
        self.socket.pending_reply_count().saturating_sub(1)
    }

    /// Runs the queued commands and `last` in one `MULTI`. Returns the commands that failed, by their index; the other
    /// commands took effect. Returns `None` if a watched key has changed.
    ///
    /// # Errors
    /// The server refused the transaction, or its outcome is unknown.
    pub async fn execute_queued_transaction(
        &mut self,
        last: &PackedCommands,
    ) -> Result<Option<Vec<(usize, RedisFailure)>>, RedisFailure> {
        self.send_transaction_chunk(last, Some(EXEC)).await?;
        // `MULTI` and `EXEC` have answers of their own.
        let commands = self.socket.pending_reply_count() - 2;
        // The first error says why the server refuses the transaction. Without such an error, `EXEC` decides.
        let mut deciding: Option<PackedReply> = None;
        let receiving = self.socket.receive_pending_replies(|answer| {
            if deciding.as_ref().is_none_or(|earlier| !earlier.has_error) {
                deciding = Some(answer);
            }
        });
        receiving.await.map_err(|error| self.broken_connection_error(error))?;
        let Some(answer) = deciding.filter(|answer| answer.has_error || answer.list_len() != Some(commands)) else {
            return Ok(Some(Vec::new()));
        };
        match answer.decode().map_err(|error| self.broken_connection_error(error))? {
            Value::Nil => Ok(None),
            Value::ServerError(error) => Err(RedisFailure::from_server_error(&self.address, &error)),
            Value::Array(answers) if answers.len() == commands => {
                let failure = |(index, answer)| Some((index, self.failure_from_reply(answer)?));
                Ok(Some(answers.iter().enumerate().filter_map(failure).collect()))
            }
            _ => Err(self.broken_connection_error("the server does not answer for each command of a transaction")),
        }
    }

    async fn send_transaction_chunk(
        &mut self,
        commands: &PackedCommands,
        end: Option<&[u8]>,
    ) -> Result<(), RedisFailure> {
        let start = (self.socket.pending_reply_count() == 0).then_some(MULTI);
        let count = commands.count() + usize::from(start.is_some()) + usize::from(end.is_some());
        let bytes = start
            .unwrap_or_default()
            .chain(commands.bytes())
            .chain(end.unwrap_or_default());
        self.socket
            .send(bytes, count)
            .await
            .map_err(|error| self.broken_connection_error(error))
    }

    fn broken_connection_error(&self, why: impl Display) -> RedisFailure {
        let address = &self.address;
        DeliveryError::unavailable(format!(
            "the connection to Redis {address} broke ({why}); tailpost connects again"
        ))
        .into()
    }

    /// Waits until this connection's writes have arrived where `wait` asks, and would outlast a planned failover.
    pub fn wait_for_durability(&mut self, wait: RedisDurability) -> BoxFuture<'_, Result<(), RedisFailure>> {
        Box::pin(async move {
            if let Some(sentinels) = self.sentinels.clone() {
                // A failover may begin right after the sentinels have answered, so the replicas must have the writes
                // first.
                let info = self.wait_for_connected_replicas(&sentinels).await?;
                let is_on_all_replicas = sentinels.check_write_survives_failover(&self.address, &info).await?;
                self.wait_for_replicas_and_fsync(wait).await?;
                sentinels.track_write_replication(&self.address, &info, is_on_all_replicas, wait);
                return Ok(());
            }
            self.wait_for_replicas_and_fsync(wait).await
        })
    }

    /// A user who never had the rights for this does not wait, and `check` warns of that.
    async fn wait_for_connected_replicas(&mut self, sentinels: &Sentinels) -> Result<ServerInfo, RedisFailure> {
        let info = self.fetch_info("replication").await?;
        let connected = info.connected_replicas().unwrap_or(0);
        sentinels.fail_if_permission_lost(&self.address, "INFO", !info.was_info_command_denied())?;
        if connected == 0 {
            return Ok(info);
        }
        let answer = self
            .run_command_if_allowed(redis::cmd("WAIT").arg(connected).arg(CATCHING_UP_MS))
            .await?;
        sentinels.fail_if_permission_lost(&self.address, "WAIT", answer.is_some())?;
        if let Some(Value::Int(copies)) = answer
            && copies < connected as i64
        {
            return Err(RedisFailure::too_few_replicas(DeliveryError::unavailable(
                diagnosis!(
                    "{copies} of {replicas} of Redis {} have the last write",
                    self.address,
                    replicas = count_of(connected, "replicas")
                )
                .with_remedy("let the slow replica catch up, or stop it"),
            )));
        }
        Ok(info)
    }

    async fn wait_for_replicas_and_fsync(&mut self, wait: RedisDurability) -> Result<(), RedisFailure> {
        let (wanted, millis) = (i64::from(wait.replicas), DURABILITY_TIMEOUT.as_secs() * 1000);
        let answer = match (wait.fsync, wanted) {
            (false, 0) => return Ok(()),
            (false, _) => self.run_command(redis::cmd("WAIT").arg(wanted).arg(millis)).await,
            (true, _) => {
                self.run_command(redis::cmd("WAITAOF").arg(1).arg(wanted).arg(millis))
                    .await
            }
        };
        let address = &self.address;
        let text = match answer.map_err(RedisFailure::treat_generic_err_as_config_error)? {
            Value::Int(replicas) if replicas >= wanted => return Ok(()),
            Value::Int(replicas) => format!(
                "{replicas} of Redis {address} {have} the last write",
                replicas = count_of(replicas, "replicas"),
                have = agree(replicas, "has", "have")
            ),
            Value::Array(counts) => match counts[..] {
                [Value::Int(1), Value::Int(replicas)] if replicas >= wanted => return Ok(()),
                [Value::Int(1), Value::Int(replicas)] => {
                    format!(
                        "{replicas} of Redis {address} {have} synced the last write",
                        replicas = count_of(replicas, "replicas"),
                        have = agree(replicas, "has", "have")
                    )
                }
                _ => format!("neither Redis {address} nor a replica has synced the last write"),
            },
            _ => format!("Redis {address} does not say how many replicas have the last write"),
        };
        let error = DeliveryError::unavailable(
            diagnosis!(
                "{text} after {DURABILITY_TIMEOUT:?}, expected {replicas}",
                replicas = count_of(wanted, "replicas")
            )
            .with_remedy("start the replicas, check their disks, or lower `wait_for_replicas`"),
        );
        Err(RedisFailure::too_few_replicas(error))
    }

    /// The failure that an answer stands for, if it is an error.
    pub fn failure_from_reply(&self, answer: &Value) -> Option<RedisFailure> {
        match answer {
            Value::ServerError(error) => Some(RedisFailure::from_server_error(&self.address, error)),
            _ => None,
        }
    }
}

/// The text of an answer; `None` for nil and for an answer of another type.
pub fn reply_text(answer: &Value) -> Option<String> {
    match answer {
        Value::BulkString(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Value::SimpleString(text) => Some(text.clone()),
        _ => None,
    }
}
