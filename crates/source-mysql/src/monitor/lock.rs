//! The server-wide lock (`GET_LOCK`) that lets only one instance of a pipeline read. A dedicated connection holds it.
//!
//! A connection holds the lock until it closes, and the server closes it after [`LOCK_IDLE_TIMEOUT`] without a request. So a
//! paused or disconnected process loses the lock to the next instance, and could keep sending events before it notices.
//! To prevent this, a batch goes to the relay only if the last check of the lock is so recent that the lock cannot have
//! expired.

use std::collections::BTreeSet;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tailpost_clients::mysql::MysqlClientError;
use tailpost_clients::mysql::client::MysqlClient;
use tailpost_core::report::{Diagnosis, Failure};
use tailpost_source::OwnershipError;
use tailpost_source::ownership::{IdentityLocks, LockHolder, RECHECK_DELAY};
use tailpost_source::start::{ReaderPast, ReaderProfile};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use crate::connection::server::quote_literal;
use crate::error::MysqlError;

/// The server closes the lock's connection after this much time without a request.
const LOCK_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two checks of the lock. Each check also keeps the lock's connection alive.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for one check of the lock. Together with the check interval, it stays below the server's idle timeout.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum age of the last lock check when a batch goes to the relay. The rest of the server's idle timeout is a safety
/// margin.
const MAX_CHECK_AGE: Duration = Duration::from_secs(8);

const TAKING: &str = "take the pipeline's lock";

/// A further lock beside the identity locks, which an instance without a checkpoint holds until it has chosen its start position.
/// If the instance ends before that, it has sent nothing, and its standby may make the first start.
const WITHOUT_POSITION: i64 = 0;

/// The named lock of one pipeline.
#[derive(Debug, Clone)]
pub(crate) struct PipelineLock {
    /// The same in every version of tailpost, so that an old and a new one never run together.
    name: String,
    identity_locks: IdentityLocks,
}

/// The time of the last successful lock check. It is taken before the query is sent, because the server's idle timeout
/// cannot start earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockVerifiedAt(Instant);

impl LockVerifiedAt {
    pub(crate) fn now() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn is_fresh(self) -> bool {
        self.0.elapsed() < MAX_CHECK_AGE
    }
}

impl PipelineLock {
    pub(crate) fn new(pipeline: &str, identity_locks: IdentityLocks) -> Self {
        // Hash the pipeline's name: a lock name may have at most 64 characters, and the pipeline's name alone can be
        // that long.
        let digest = Sha256::digest(pipeline.as_bytes());
        let digits = hex::encode(&digest[..16]);
        Self {
            name: format!("tailpost.{digits}"),
            identity_locks,
        }
    }

    pub(crate) fn for_pipeline(reader: &ReaderProfile) -> Self {
        Self::new(&reader.name, reader.identity_locks.clone())
    }

    /// Checks that the server allows `GET_LOCK`, using a lock name that no pipeline has.
    pub(crate) async fn check_named_locks_allowed(client: &mut MysqlClient) -> Result<(), MysqlError> {
        const NAME: &str = "CONCAT('tailpost.check.', CONNECTION_ID())";
        let statement = format!("SELECT GET_LOCK({NAME}, 0), RELEASE_LOCK({NAME})");
        client
            .query(TAKING, &statement)
            .await
            .map(drop)
            .map_err(add_remedy_if_lock_denied)
    }

    /// The error for a lock that another connection holds; `None` if the lock is free. Only behind the same pipeline is it
    /// a reason to stand by.
    pub(crate) async fn error_if_held_by_other(
        &self,
        client: &mut MysqlClient,
        reader: &ReaderProfile,
        past: ReaderPast,
    ) -> Result<Option<MysqlError>, MysqlError> {
        let mut found = self.query_holder(client).await?;
        if found.as_ref().is_some_and(|(_, holder)| holder.is_other_pipeline()) {
            sleep(RECHECK_DELAY).await;
            found = self.query_holder(client).await?;
        }
        Ok(found.map(|(connection, holder)| match holder {
            LockHolder::Unknown if !past.has_checkpoint => MysqlError::LockBusy { connection },
            LockHolder::Similar if !past.owns_similar_reader => MysqlError::LockBusy { connection },
            LockHolder::SamePipeline | LockHolder::Similar | LockHolder::Unknown => MysqlError::InUse { connection },
            LockHolder::OtherName | LockHolder::OtherScope => MysqlError::from(Box::new(OwnershipError::LockOfOther {
                name: reader.name.clone(),
                own: reader.patterns.clone(),
                connection,
            })),
        }))
    }

    /// The id of the connection that holds the lock, and whose it is; `None` if the lock is free.
    pub(crate) async fn query_holder(
        &self,
        client: &mut MysqlClient,
    ) -> Result<Option<(String, LockHolder)>, MysqlError> {
        let holder = format!("IS_USED_LOCK({})", quote_literal(&self.name));
        let identity_locks = self
            .identity_locks
            .locks_to_query()
            .map(|number| format!(", IS_USED_LOCK({})", identity_lock_name_sql(number, &holder)));
        let statement = format!("SELECT {holder}{}", identity_locks.collect::<String>());
        let rows = client.query("check the pipeline's lock", &statement).await?;
        let mut cells = rows.into_iter().flatten();
        let connection = cells.next().flatten();
        let held: BTreeSet<i64> = self
            .identity_locks
            .locks_to_query()
            .zip(cells)
            .filter_map(|(number, user)| user.map(|_| number))
            .collect();
        Ok(connection.map(|connection| (connection, self.identity_locks.identify_holder(&held))))
    }

    async fn has_holder_with_position(&self, client: &mut MysqlClient) -> Result<bool, MysqlError> {
        let holder = format!("IS_USED_LOCK({})", quote_literal(&self.name));
        let sign = identity_lock_name_sql(WITHOUT_POSITION, &holder);
        query_lock_condition(client, &format!("IS_FREE_LOCK({sign}) AND {holder} IS NOT NULL")).await
    }

    /// Whether this connection still holds the lock.
    async fn is_held(&self, client: &mut MysqlClient) -> Result<bool, MysqlError> {
        let name = quote_literal(&self.name);
        query_lock_condition(client, &format!("IS_USED_LOCK({name}) = CONNECTION_ID()")).await
    }
}

async fn query_lock_condition(client: &mut MysqlClient, condition: &str) -> Result<bool, MysqlError> {
    let rows = client
        .query("check the pipeline's lock", &format!("SELECT {condition}"))
        .await?;
    Ok(rows.first().and_then(|row| row.first()).and_then(Option::as_deref) == Some("1"))
}

/// The connection that takes and holds the pipeline's lock.
#[derive(Debug)]
pub(crate) struct LockConnection {
    lock: PipelineLock,
    /// The lock's connection. Other statements may use it between lock checks, and they also keep it alive.
    pub(crate) client: MysqlClient,
    /// `tailpost check` never takes the lock.
    is_held: bool,
    seen: LockVerifiedAt,
    timer: Interval,
}

impl LockConnection {
    pub(crate) fn new(reader: &ReaderProfile, client: MysqlClient) -> Self {
        let mut timer = interval(CHECK_INTERVAL);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            lock: PipelineLock::for_pipeline(reader),
            client,
            is_held: false,
            seen: LockVerifiedAt::now(),
            timer,
        }
    }

    /// Takes the lock, which is held as long as the connection stays active.
    ///
    /// # Errors
    /// The error of [`PipelineLock::error_if_held_by_other`] if another connection holds the lock.
    pub(crate) async fn acquire(&mut self, reader: &ReaderProfile, past: ReaderPast) -> Result<(), MysqlError> {
        let (lock, client) = (&self.lock, &mut self.client);
        let timeout = format!("SET SESSION wait_timeout = {}", LOCK_IDLE_TIMEOUT.as_secs());
        client
            .query(
                "set wait_timeout for the connection that holds the pipeline's lock",
                &timeout,
            )
            .await?;
        let seen = LockVerifiedAt::now();
        let name = quote_literal(&lock.name);
        // The identity locks come first, so that nobody sees the pipeline's lock without them. Wait up to one second for the lock, because our
        // own previous connection may still be closing.
        let identity_locks = lock
            .identity_locks
            .locks_to_hold()
            .chain((!past.has_checkpoint).then_some(WITHOUT_POSITION))
            .map(|number| format!("GET_LOCK({}, 0)", identity_lock_name_sql(number, "CONNECTION_ID()")));
        let identity_locks = format!("SELECT {}", identity_locks.collect::<Vec<_>>().join(", "));
        client
            .query(TAKING, &identity_locks)
            .await
            .map_err(add_remedy_if_lock_denied)?;
        let statement = format!("SELECT GET_LOCK({name}, 1)");
        let rows = client
            .query(TAKING, &statement)
            .await
            .map_err(add_remedy_if_lock_denied)?;
        if rows.first().and_then(|row| row.first()).and_then(Option::as_deref) != Some("1") {
            let busy = lock.error_if_held_by_other(client, reader, past).await?;
            if matches!(busy, Some(MysqlError::InUse { .. }))
                && (past.has_checkpoint || lock.has_holder_with_position(client).await?)
            {
                reader.note_run_of_other_instance();
            }
            return Err(busy.unwrap_or(MysqlError::InUse {
                connection: "?".to_owned(),
            }));
        }
        (self.is_held, self.seen) = (true, seen);
        Ok(())
    }

    pub(crate) fn last_verified_at(&self) -> LockVerifiedAt {
        self.seen
    }

    /// Shows the standby instances that this instance has a position, and may send events.
    pub(crate) async fn announce_position(&mut self) -> Result<(), MysqlError> {
        let sign = identity_lock_name_sql(WITHOUT_POSITION, "CONNECTION_ID()");
        self.client
            .query(TAKING, &format!("SELECT RELEASE_LOCK({sign})"))
            .await?;
        Ok(())
    }

    /// Waits until the next lock check is due. Cancel safe.
    ///
    /// # Errors
    /// Fails if the server closed the connection, which releases the lock.
    pub(crate) async fn wait_until_check_due(&mut self) -> Result<(), MysqlError> {
        tokio::select! {
            biased; // notice a closed connection before querying it
            error = self.client.wait_for_disconnect() => Err(lock_lost_error(error.diagnosis())),
            _ = self.timer.tick() => Ok(()),
        }
    }

    /// Checks that this connection still holds the lock. Not cancel safe: the answer must be read.
    ///
    /// # Errors
    /// Returns [`MysqlError::LockLost`] if the lock is lost or the server does not answer.
    pub(crate) async fn verify_held(&mut self) -> Result<LockVerifiedAt, MysqlError> {
        let seen = LockVerifiedAt::now();
        match timeout(CHECK_TIMEOUT, self.lock.is_held(&mut self.client)).await {
            Ok(Ok(true)) => {
                self.seen = seen;
                Ok(seen)
            }
            Ok(Ok(false)) => Err(lock_lost_error("the server gave the lock to another connection".into())),
            Ok(Err(error)) => Err(lock_lost_error(error.diagnosis())),
            Err(_) => Err(lock_lost_error(server_timeout_message().into())),
        }
    }

    /// Keeps the lock alive while it awaits another future.
    ///
    /// # Errors
    /// Returns [`MysqlError::LockLost`] if the lock is lost in the meantime.
    pub(crate) async fn keep_alive_during<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, MysqlError> {
        if !self.is_held {
            return Ok(wait.await);
        }
        tokio::pin!(wait);
        loop {
            tokio::select! {
                biased; // return a ready result without another lock check
                value = &mut wait => return Ok(value),
                due = self.wait_until_check_due() => due?,
            }
            self.verify_held().await?;
        }
    }
}

/// The SQL for the name of an identity lock. A named lock has one holder, so the name includes the connection's id.
fn identity_lock_name_sql(number: i64, connection: &str) -> String {
    format!("CONCAT('tailpost.{number:016x}.', COALESCE({connection}, 0))")
}

/// Adds a remedy to the error if a cluster denies GET_LOCK. The message text is matched, because Percona uses only the
/// generic code 1105.
fn add_remedy_if_lock_denied(error: impl Into<MysqlError>) -> MysqlError {
    match error.into() {
        MysqlError::Client(MysqlClientError::Server { source, .. }) if source.message.contains("GET_LOCK") => {
            MysqlError::LockDenied {
                remedy: if source.message.contains("pxc_strict_mode") {
                    "set pxc_strict_mode = MASTER on this node of the Percona XtraDB Cluster, or read an \
                         asynchronous replica of the cluster"
                } else {
                    "upgrade the server, or read an asynchronous replica of the cluster"
                },
                message: source.message,
            }
        }
        error => error,
    }
}

fn lock_lost_error(reason: Diagnosis) -> MysqlError {
    MysqlError::LockLost { reason }
}

pub(crate) fn server_timeout_message() -> String {
    format!("the server did not answer for {} s", CHECK_TIMEOUT.as_secs())
}

#[cfg(test)]
mod tests {
    use tailpost_clients::mysql::packet::MysqlServerError;
    use tailpost_core::report::RecoveryAction;

    use super::*;

    /// These servers cannot be started in the tests; the errors are those that their users report.
    #[test]
    fn a_lock_denied_by_a_cluster_halts_with_a_remedy() {
        let denied = |code, message: &str| {
            let (state, message) = ("HY000".to_owned(), message.to_owned());
            add_remedy_if_lock_denied(MysqlError::from_server_error(
                "take the lock",
                MysqlServerError { code, state, message },
            ))
        };
        for (code, message, remedy) in [
            (
                1105,
                "Percona-XtraDB-Cluster prohibits use of GET_LOCK with pxc_strict_mode = ENFORCING",
                "pxc_strict_mode = MASTER",
            ),
            (
                1235,
                "This version of MariaDB doesn't yet support 'GET_LOCK in cluster (WSREP_ON=ON)'",
                "upgrade the server",
            ),
        ] {
            let error = denied(code, message);
            assert!(error.diagnosis().line().contains(remedy), "{error}");
            assert_eq!(error.recovery_action(), RecoveryAction::Halt);
        }
        assert_eq!(
            denied(1053, "Server shutdown in progress").recovery_action(),
            RecoveryAction::Retry
        );
    }
}
