//! The control connection: an ordinary SQL connection for queries about the server, the slot and the publication.

use std::sync::Arc;
use std::time::Duration;
use tailpost_facts::RetainedLog;

use bytes::Bytes;
use futures_util::TryStreamExt;
use rustls::ClientConfig;
use tailpost_clients::abandoned_query::DEFAULT_LOCK_TIMEOUT;
use tailpost_clients::postgres::client::{PostgresClient, limit_waits_sql};
use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::postgres::login::{ConnectionKind, SettingScope, disable_timeouts_sql};
use tailpost_clients::postgres::{PostgresClientError, login};
use tailpost_config::PostgresDsn;
use tailpost_core::position::Lsn;
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_source::progress::lost_answer::{MUTE_AFTER, RequestState, wait_until_answer_is_lost};
use tokio::time::{sleep, timeout};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, SimpleQueryMessage};

use crate::error::PostgresError;

/// The first version that can synchronise slots to standbys, as `server_version_num`.
pub(crate) const SLOTS_FOLLOW: u32 = 170_000;
/// The line in the comment of each publication that tailpost has created. Servers store it, so it may never change.
pub(crate) const CREATION_LINE: &str = "created by tailpost";

/// Precedes statements that the start cannot do without. They wait for a migration, and no writer waits behind them.
pub(crate) const WAIT_FOR_LOCKS: &str = "SET LOCAL lock_timeout = 0";

/// The time limit for queries of settings and catalogs.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// An ordinary connection to one of the DSN's servers.
#[derive(Debug)]
pub struct ControlConnection {
    client: PostgresClient,
    /// `server_version_num`, such as 170012.
    version: u32,
}

/// A replication slot's row in `pg_replication_slots`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlotFacts {
    pub(crate) plugin: Option<String>,
    pub(crate) database: Option<String>,
    pub(crate) active_pid: Option<i32>,
    pub(crate) confirmed: Option<Lsn>,
    /// The oldest LSN that the server keeps for the slot.
    pub(crate) restart: Option<Lsn>,
    pub(crate) wal_status: Option<String>,
    /// `safe_wal_size`; `None` without a limit, and for a lost slot.
    pub(crate) left_bytes: Option<u64>,
    /// `max_slot_wal_keep_size`.
    pub(crate) limit_bytes: Option<u64>,
    pub(crate) invalidation_reason: Option<String>,
    pub(crate) two_phase: bool,
    pub(crate) temporary: bool,
    /// Whether standbys may synchronise this slot (PostgreSQL 17 and later).
    pub(crate) failover: bool,
    /// Whether the slot was synchronised from a primary. The server is then a standby or a former standby.
    pub(crate) synced: bool,
    /// The age, in transactions, of the slot's `catalog_xmin`. Younger catalog rows may be invisible to the slot.
    pub(crate) catalog_xmin_age: Option<i32>,
    /// When these facts were read, in microseconds since 1970 by the server's clock.
    pub(crate) seen_us: i64,
}

impl SlotFacts {
    /// `end` is the end of the server's log.
    pub(crate) fn to_retained_log(&self, name: &str, end: Lsn) -> RetainedLog {
        RetainedLog::Slot {
            slot: name.to_owned(),
            bytes: self.restart.map(|restart| end.0.saturating_sub(restart.0)),
            wal_status: self.wal_status.clone(),
            left_bytes: self.invalidation_cause().map_or(self.left_bytes, |_| Some(0)),
            limit_bytes: self.limit_bytes,
            low_seconds: 0.0,
        }
    }

    /// The reason why the server invalidated the slot; `None` if the slot is valid.
    pub(crate) fn invalidation_cause(&self) -> Option<String> {
        match (&self.invalidation_reason, self.wal_status.as_deref()) {
            (Some(reason), _) => Some(reason.clone()),
            (None, Some("lost")) => Some("wal_status is lost".to_owned()),
            _ => None,
        }
    }
}

/// Whether this `wal_status` means that the slot is lost or about to be lost.
pub(crate) fn is_slot_lost_or_at_risk(wal_status: &str) -> bool {
    matches!(wal_status, "unreserved" | "lost")
}

/// The state of the walsender, the server process that sends the replication stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WalsenderState {
    Gone,
    /// The walsender is reading and decoding the log.
    AtWork,
    /// The walsender is waiting for tailpost or for new log.
    Waits,
    /// The walsender is blocked by a lock or by standbys. Reconnecting would not help.
    HeldBack(Diagnosis),
}

async fn wait_with_time_limit<T>(
    action: &'static str,
    query: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, PostgresError> {
    match timeout(QUERY_TIMEOUT, query).await {
        Ok(result) => result.map_err(|error| PostgresError::from_control_error(action, error)),
        Err(_) => Err(PostgresError::Silent { silence: QUERY_TIMEOUT }),
    }
}

impl ControlConnection {
    /// # Errors
    /// The server is unreachable, which is retried, or refuses the log-in, which needs an operator.
    pub(crate) async fn connect(
        dsn: &PostgresDsn,
        endpoint: &PostgresEndpoint,
        tls: &Arc<ClientConfig>,
    ) -> Result<Self, PostgresError> {
        let backend = login::connect(dsn, endpoint, tls, ConnectionKind::Ordinary).await?;
        let server = (dsn.clone(), endpoint.clone(), Arc::clone(tls));
        let client = PostgresClient::take_over(backend, server, DEFAULT_LOCK_TIMEOUT);
        let client = wait_with_time_limit("set up the SQL connection to PostgreSQL", client).await?;
        let mut control = Self { client, version: 0 };
        if !control.is_behind_pooler() {
            control.disable_jit_and_timeouts().await?;
        }
        control.version = control.query_setting("server_version_num").await?.parse().unwrap_or(0);
        Ok(control)
    }

    /// Changes the session's settings to suit our statements. No other client may share the session.
    pub(crate) async fn disable_jit_and_timeouts(&self) -> Result<(), PostgresError> {
        // PostgreSQL overestimates the cost of recursive catalog queries, so JIT compilation would take longer than the
        // query.
        let statements = format!(
            "SET jit = off; {}; {}",
            disable_timeouts_sql(SettingScope::Session),
            limit_waits_sql(SettingScope::Session, DEFAULT_LOCK_TIMEOUT)
        );
        wait_with_time_limit(
            "disable the role's timeouts for this connection",
            self.client.run(|client| client.batch_execute(&statements)),
        )
        .await
    }

    /// Whether a pooler stands between us and the server.
    pub(crate) fn is_behind_pooler(&self) -> bool {
        self.client.is_pooled
    }

    /// Waits until the connection has ended, with the server's reason if it gave one. Cancel safe.
    pub(crate) async fn wait_until_closed(&mut self) -> Option<tokio_postgres::Error> {
        self.client.wait_until_closed().await
    }

    pub(crate) async fn query_rows(
        &self,
        action: &'static str,
        sql: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, PostgresError> {
        wait_with_time_limit(action, self.client.run(|client| client.query(sql, parameters))).await
    }

    /// Like [`Self::query_rows`], but in one round trip instead of three, because the caller names the types. Use it for
    /// the queries that an idle pipeline repeats.
    pub(crate) async fn query_typed_rows(
        &self,
        action: &'static str,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, PostgresError> {
        wait_with_time_limit(action, self.client.run(|client| client.query_typed(sql, parameters))).await
    }

    /// Finds the statements by their text, because a pooler hides the server's process.
    async fn look_at_request(&self, statements: &str) -> Result<RequestState, PostgresError> {
        const ACTION: &str = "ask whether the server still runs a statement";
        if self.client.activity.has_read_since_last_call() {
            return Ok(RequestState::Advances);
        }
        let sql = "SELECT wait_event_type FROM pg_stat_activity WHERE usename = session_user AND pid <> pg_backend_pid() \
                   AND wait_event_type IS DISTINCT FROM 'Client' AND starts_with($1, query)";
        let (dsn, endpoint, tls) = self.client.server();
        let second = Self::connect(dsn, endpoint, tls).await?;
        let sessions = second
            .query_typed_rows(ACTION, sql, &[(&statements, Type::TEXT)])
            .await?;
        let waits = |session: &Row| session.try_get::<_, &str>(0).is_ok_and(|kind| kind == "Lock");
        Ok(RequestState::from_lock_waits(sessions.iter().map(waits)))
    }

    /// Waits for the `answer` to these statements. Closes the connection if it is mute.
    async fn wait_unless_mute<'a, F: Future>(
        &'a self,
        statements: &str,
        answer: impl FnOnce(&'a Client) -> F,
    ) -> Result<F::Output, PostgresError> {
        tokio::select! {
            biased; // an answer counts, even if it comes late
            answer = self.client.run(answer) => Ok(answer),
            () = wait_until_answer_is_lost(MUTE_AFTER, || self.look_at_request(statements)) => {
                self.client.close();
                Err(PostgresError::Silent { silence: MUTE_AFTER })
            }
        }
    }

    /// Runs statements without a client-side timeout.
    pub(crate) async fn execute(&self, action: &'static str, statements: &str) -> Result<(), PostgresError> {
        let result = self
            .wait_unless_mute(statements, |client| client.batch_execute(statements))
            .await?;
        result.map_err(|error| PostgresError::from_control_error(action, error))
    }

    /// Runs statements without a client-side timeout, and passes on each row as it arrives, as text. Returns the number
    /// of rows that the last statement affected.
    pub(crate) async fn for_each_row(
        &self,
        action: &'static str,
        statements: &str,
        take: &mut (dyn FnMut(Vec<Option<Bytes>>) + Send),
    ) -> Result<u64, PostgresError> {
        let reading = async |client: &Client| {
            let mut answers = std::pin::pin!(client.simple_query_raw(statements).await?);
            let mut affected = 0;
            while let Some(answer) = answers.try_next().await? {
                match answer {
                    SimpleQueryMessage::Row(row) => {
                        let cell = |at| Ok(row.try_get(at)?.map(|text| Bytes::copy_from_slice(text.as_bytes())));
                        take((0..row.len()).map(cell).collect::<Result<_, tokio_postgres::Error>>()?);
                    }
                    SimpleQueryMessage::CommandComplete(count) => affected = count,
                    _ => {}
                }
            }
            Ok(affected)
        };
        self.wait_unless_mute(statements, reading)
            .await?
            .map_err(|error| PostgresError::from_control_error(action, error))
    }

    /// `max_slot_wal_keep_size` in bytes; `None` if there is no limit.
    pub(crate) async fn query_slot_wal_limit(&self) -> Result<Option<u64>, PostgresError> {
        const ACTION: &str = "read max_slot_wal_keep_size";
        let sql = "SELECT pg_size_bytes(current_setting('max_slot_wal_keep_size'))";
        let bytes: i64 = first_cell(&self.query_rows(ACTION, sql, &[]).await?, ACTION)?;
        Ok(u64::try_from(bytes).ok())
    }

    /// Whether our role may create publications in this database.
    pub(crate) async fn has_create_privilege_on_database(&self) -> Result<bool, PostgresError> {
        const ACTION: &str = "check whether the role may create publications";
        let sql = "SELECT has_database_privilege(current_database(), 'CREATE')";
        first_cell(&self.query_rows(ACTION, sql, &[]).await?, ACTION)
    }

    pub(crate) async fn query_setting(&self, name: &str) -> Result<String, PostgresError> {
        let rows = self
            .query_rows("read a server setting", "SELECT current_setting($1)", &[&name])
            .await?;
        first_cell(&rows, "read a server setting")
    }

    /// The server's version as `server_version_num`, such as 170012.
    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    pub(crate) async fn is_in_recovery(&self) -> Result<bool, PostgresError> {
        first_cell(
            &self
                .query_rows(
                    "check whether the server is a standby",
                    "SELECT pg_is_in_recovery()",
                    &[],
                )
                .await?,
            "check whether the server is a standby",
        )
    }

    pub(crate) async fn query_database_name(&self) -> Result<String, PostgresError> {
        first_cell(
            &self
                .query_rows(
                    "read the name of the current database",
                    "SELECT current_database()::text",
                    &[],
                )
                .await?,
            "read the name of the current database",
        )
    }

    /// The end of what the server may stream: flushed on a primary, replayed on a standby.
    pub(crate) async fn query_log_end(&self) -> Result<Lsn, PostgresError> {
        const ACTION: &str = "read the end position of the server's log";
        let rows = self
            .query_typed_rows(
                ACTION,
                "SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END)::text",
                &[],
            )
            .await?;
        parse_lsn(first_cell(&rows, ACTION)?, ACTION)
    }

    /// Waits for the end of a streamed transaction. The server streams it a moment before other sessions can see its changes.
    pub(crate) async fn wait_until_visible(&self, xid: u32) -> Result<(), PostgresError> {
        const ACTION: &str = "wait for the end of a transaction";
        const COMMIT_POLL: Duration = Duration::from_millis(10);
        let sql = "SELECT EXISTS (SELECT FROM pg_locks WHERE transactionid::text = $1)";
        while first_cell(&self.query_rows(ACTION, sql, &[&xid.to_string()]).await?, ACTION)? {
            sleep(COMMIT_POLL).await;
        }
        Ok(())
    }

    /// Reads the state of the walsender with this `pid`. The process must belong to our own role.
    pub(crate) async fn query_walsender(&self, pid: i32) -> Result<WalsenderState, PostgresError> {
        const ACTION: &str = "read the state of the walsender process from pg_stat_activity";
        let sql = "SELECT wait_event_type, wait_event FROM pg_stat_activity WHERE pid = $1";
        let rows = self.query_typed_rows(ACTION, sql, &[(&pid, Type::INT4)]).await?;
        let Some(row) = rows.first() else {
            return Ok(WalsenderState::Gone);
        };
        let kind: Option<String> = column_value(row, 0, ACTION)?;
        let event: Option<String> = column_value(row, 1, ACTION)?;
        Ok(match (kind.as_deref(), event.as_deref()) {
            (_, Some("WaitForStandbyConfirmation")) => WalsenderState::HeldBack(
                diagnosis!(
                    "the server sends no changes until the standbys in synchronized_standby_slots ({}) have received \
                     them",
                    self.query_setting("synchronized_standby_slots").await?
                )
                .with_remedy("start these standbys, or remove them from that setting"),
            ),
            (Some("Lock"), event) => WalsenderState::HeldBack(
                diagnosis!(
                    "the server's walsender process {pid} waits for a lock ({})",
                    event.unwrap_or_default()
                )
                .with_remedy(format!(
                    "find the process that holds the lock with pg_blocking_pids({pid}), and end it"
                )),
            ),
            (Some("Client" | "Activity"), _) => WalsenderState::Waits,
            _ => WalsenderState::AtWork,
        })
    }

    pub(crate) async fn query_slot(&self, name: &str) -> Result<Option<SlotFacts>, PostgresError> {
        const ACTION: &str = "read the replication slot";
        let since_17 = if self.version >= SLOTS_FOLLOW {
            "invalidation_reason::text, failover, synced"
        } else {
            "NULL::text, false, false"
        };
        let sql = format!(
            "SELECT plugin::text, database::text, active_pid, confirmed_flush_lsn::text, wal_status, two_phase, temporary, \
             age(catalog_xmin), {since_17}, restart_lsn::text, (extract(epoch FROM clock_timestamp()) * 1e6)::int8, \
             safe_wal_size, pg_size_bytes(current_setting('max_slot_wal_keep_size')) \
             FROM pg_replication_slots WHERE slot_name = $1"
        );
        let rows = self.query_typed_rows(ACTION, &sql, &[(&name, Type::TEXT)]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let confirmed: Option<String> = column_value(row, 3, ACTION)?;
        let restart: Option<String> = column_value(row, 11, ACTION)?;
        Ok(Some(SlotFacts {
            plugin: column_value(row, 0, ACTION)?,
            database: column_value(row, 1, ACTION)?,
            active_pid: column_value(row, 2, ACTION)?,
            confirmed: confirmed.map(|text| parse_lsn(text, ACTION)).transpose()?,
            restart: restart.map(|text| parse_lsn(text, ACTION)).transpose()?,
            wal_status: column_value(row, 4, ACTION)?,
            left_bytes: column_value::<Option<i64>>(row, 13, ACTION)?.map(|left| u64::try_from(left).unwrap_or(0)),
            limit_bytes: u64::try_from(column_value::<i64>(row, 14, ACTION)?).ok(),
            two_phase: column_value(row, 5, ACTION)?,
            temporary: column_value(row, 6, ACTION)?,
            catalog_xmin_age: column_value(row, 7, ACTION)?,
            invalidation_reason: column_value(row, 8, ACTION)?,
            failover: column_value(row, 9, ACTION)?,
            synced: column_value(row, 10, ACTION)?,
            seen_us: column_value(row, 12, ACTION)?,
        }))
    }

    /// Runs the statement that creates a publication. Returns `false` if another pipeline or instance created it first.
    pub(crate) async fn create_publication_if_absent(
        &self,
        name: &str,
        statement: &str,
    ) -> Result<bool, PostgresError> {
        // Otherwise the commit would hang while a synchronous standby is away. The statements are one transaction.
        let comment = format!("COMMENT ON PUBLICATION {} IS '{CREATION_LINE}'", quote_identifier(name));
        let statements = format!("{WAIT_FOR_LOCKS}; {statement}; {comment}; SET LOCAL synchronous_commit = local");
        match self
            .wait_unless_mute(&statements, |client| client.batch_execute(&statements))
            .await?
        {
            Ok(()) => Ok(true),
            // The server reports a unique violation if our statement waited for a concurrent CREATE PUBLICATION.
            Err(error)
                if matches!(
                    error.code(),
                    Some(&SqlState::DUPLICATE_OBJECT | &SqlState::UNIQUE_VIOLATION)
                ) =>
            {
                Ok(false)
            }
            Err(error) => Err(PostgresError::from_control_error(
                format!("create publication `{name}` ({statement})"),
                error,
            )),
        }
    }

    /// Creates the slot and returns the LSN from which it has all changes. With `failover`, standbys may synchronise
    /// the slot if the server supports that.
    ///
    /// # Errors
    /// [`PostgresError::SlotCreatedMeanwhile`] if another instance created the slot first.
    pub(crate) async fn create_slot(&self, name: &str, failover: bool) -> Result<Lsn, PostgresError> {
        const ACTION: &str = "create the replication slot";
        // A slot created on a standby cannot be synchronised to other standbys.
        let failover = failover && self.version >= SLOTS_FOLLOW && !self.is_in_recovery().await?;
        let statements = format!(
            "{}; {}; SELECT lsn::text FROM pg_create_logical_replication_slot({}, 'pgoutput'{})",
            disable_timeouts_sql(SettingScope::Transaction),
            limit_waits_sql(SettingScope::Transaction, Duration::ZERO),
            quote_literal(name),
            if failover { ", false, false, true" } else { "" }
        );
        // No timeout applies here, because the server waits until all currently open transactions end.
        let answers = self
            .wait_unless_mute(&statements, |client| client.simple_query(&statements))
            .await?
            .map_err(|error| match error.code() {
                Some(code) if *code == SqlState::DUPLICATE_OBJECT => {
                    PostgresError::SlotCreatedMeanwhile { slot: name.to_owned() }
                }
                _ => PostgresError::from_control_error(ACTION, error),
            })?;
        let consistent_point = answers.iter().rev().find_map(|answer| match answer {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?,
            _ => None,
        });
        parse_lsn(consistent_point.ok_or_else(|| no_row_error(ACTION))?.to_owned(), ACTION)
    }

    /// Drops the slot only if it is still unusable. Another instance may have replaced it with a good slot since our
    /// check.
    pub(crate) async fn drop_slot_if_unusable(&self, name: &str) -> Result<(), PostgresError> {
        let useless = if self.version >= SLOTS_FOLLOW {
            "(wal_status = 'lost' OR invalidation_reason IS NOT NULL OR synced AND temporary)"
        } else {
            "wal_status = 'lost'"
        };
        let sql = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1 AND {useless}"
        );
        self.query_rows("drop the replication slot", &sql, &[&name])
            .await
            .map(drop)
    }
}

/// Checks that the server is a primary or a standby, as `target_session_attrs` requires.
pub(crate) fn check_target_session_attrs(wanted: TargetSessionAttrs, in_recovery: bool) -> Result<(), PostgresError> {
    let (found, expected) = match (wanted, in_recovery) {
        (TargetSessionAttrs::ReadWrite, true) => ("a standby", "read-write"),
        (TargetSessionAttrs::ReadOnly, false) => ("a primary", "read-only"),
        _ => return Ok(()),
    };
    Err(PostgresError::SessionAttributes {
        found: found.to_owned(),
        expected,
    })
}

/// Quotes `name` as an SQL identifier.
pub(crate) fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes `text` as an SQL string literal.
pub(crate) fn quote_literal(text: &str) -> String {
    postgres_protocol::escape::escape_literal(text)
}

pub(crate) fn first_cell<T: for<'a> tokio_postgres::types::FromSql<'a>>(
    rows: &[Row],
    action: &'static str,
) -> Result<T, PostgresError> {
    let row = rows.first().ok_or_else(|| no_row_error(action))?;
    column_value(row, 0, action)
}

pub(crate) fn column_value<'a, T: tokio_postgres::types::FromSql<'a>>(
    row: &'a Row,
    index: usize,
    action: &'static str,
) -> Result<T, PostgresError> {
    row.try_get(index)
        .map_err(|error| PostgresError::from_control_error(action, error))
}

pub(crate) fn parse_lsn(text: String, action: &'static str) -> Result<Lsn, PostgresError> {
    text.parse().map_err(|error| PostgresError::Control {
        action: action.to_owned(),
        source: Box::new(error),
    })
}

fn no_row_error(action: &'static str) -> PostgresError {
    PostgresError::Client(PostgresClientError::Unexpected {
        found: format!("no row for the query to {action}"),
        expected: "one row",
    })
}
