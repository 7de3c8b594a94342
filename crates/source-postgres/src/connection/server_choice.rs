//! Chooses one of the DSN's servers. Streaming and commands that take a position choose alike, so they use the same
//! log.
//!
//! Standbys are tried last, unless the DSN asks for one. A slot that is missing on a standby, or on a replaced primary
//! with an older timeline, does not count as lost.

use std::collections::VecDeque;
use std::sync::Arc;

use rustls::ClientConfig;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::endpoint::{PostgresEndpoint, session_attrs_to_try};
use tailpost_clients::tls;
use tailpost_config as config;
use tailpost_core::position::Lsn;
use tailpost_core::report::{Failure, RecoveryAction, log_failure};
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;

use super::client::ReplicationClient;
use super::control::{ControlConnection, SlotFacts, check_target_session_attrs, column_value, first_cell};
use super::managed;
use crate::OLDEST_VERSION;
use crate::error::PostgresError;
use crate::pgoutput::encoding::Encoding;
use crate::publication::age::check_publication_predates_slot;
use crate::start::setup::ClusterFacts;
use crate::start::timeline::TimelineHistory;
use crate::start::wal_level;
use crate::stream::starter::ReplicationStarter;

/// The state of a search for a usable server among those in the DSN.
pub(crate) struct UsableServerSearch {
    config: Arc<config::PostgresSourceConfig>,
    tls: Arc<ClientConfig>,
    /// The DSN has more than one server.
    several: bool,
    /// The DSN has more than one server, and does not ask for a standby.
    prefers_primary: bool,
    needs_sender: bool,
    untried: VecDeque<CandidateServer>,
    /// The error to report if no server is usable.
    failure: Option<PostgresError>,
}

/// A server to try, and the role (such as primary or standby) that it must have in this round.
struct CandidateServer {
    endpoint: PostgresEndpoint,
    attributes: TargetSessionAttrs,
}

/// A server that passed the checks, with an open connection to it.
pub(crate) struct ConnectedServer {
    pub(crate) starter: ReplicationStarter,
    pub(crate) control: ControlConnection,
    pub(crate) in_recovery: bool,
    pub(crate) database: String,
    pub(crate) slot: Option<SlotFacts>,
}

impl ConnectedServer {
    pub(crate) async fn query(
        config: &Arc<config::PostgresSourceConfig>,
        endpoint: &PostgresEndpoint,
        tls: &Arc<ClientConfig>,
        control: ControlConnection,
        server: ClusterFacts,
        in_recovery: bool,
    ) -> Result<Self, PostgresError> {
        Ok(Self {
            starter: ReplicationStarter {
                config: Arc::clone(config),
                endpoint: endpoint.clone(),
                tls: Arc::clone(tls),
                server,
                encoding: Encoding::from_name(&control.query_setting("server_encoding").await?),
                identity_locks: None,
            },
            database: control.query_database_name().await?,
            slot: control.query_slot(&config.slot).await?,
            control,
            in_recovery,
        })
    }

    /// Returns the error that a stream at `from` would meet, because the publication is newer than the slot's rows.
    pub(crate) async fn find_rows_before_publication(&self, from: Lsn) -> Result<Option<PostgresError>, PostgresError> {
        let connect = self.starter.connect();
        check_publication_predates_slot(&self.control, connect, &self.starter.config, from).await
    }
}

type ServerAndSender = (ConnectedServer, Result<ReplicationClient, PostgresError>);

impl UsableServerSearch {
    pub(crate) fn new(config: &Arc<config::PostgresSourceConfig>) -> Result<Self, PostgresError> {
        let endpoints = PostgresEndpoint::list_from_dsn(&config.dsn);
        let round = |attributes| {
            endpoints
                .iter()
                .cloned()
                .map(move |endpoint| CandidateServer { endpoint, attributes })
        };
        Ok(Self {
            config: Arc::clone(config),
            tls: tls::client_config(&config.dsn.ssl, tls::LIBPQ)?,
            several: endpoints.len() > 1,
            prefers_primary: endpoints.len() > 1 && prefers_primary(&config.dsn),
            untried: session_attrs_to_try(&config.dsn).into_iter().flat_map(round).collect(),
            needs_sender: true,
            failure: None,
        })
    }

    /// Connects to the next usable server.
    ///
    /// # Errors
    /// No server is left, or a server failed in a way that trying another cannot fix.
    pub(crate) async fn connect_to_next(&mut self) -> Result<(ConnectedServer, ReplicationClient), PostgresError> {
        let (reached, client) = self.find_next().await?;
        Ok((reached, client?))
    }

    /// Like [`Self::connect_to_next`], but needs no free WAL sender on a primary. The pipeline's stream may have the last.
    pub(crate) async fn connect_for_queries(mut self) -> Result<ConnectedServer, PostgresError> {
        self.needs_sender = false;
        Ok(self.find_next().await?.0)
    }

    async fn find_next(&mut self) -> Result<ServerAndSender, PostgresError> {
        while let Some(candidate) = self.untried.pop_front() {
            match Box::pin(self.connect_and_inspect(&candidate)).await {
                Ok(reached) => return Ok(reached),
                Err(error) => self.skip_server(error)?,
            }
        }
        Err(self
            .failure
            .take()
            .unwrap_or(PostgresError::Client(PostgresClientError::Closed)))
    }

    /// Records the error of one server. Returns the error if no other server may be tried.
    pub(crate) fn skip_server(&mut self, error: PostgresError) -> Result<(), PostgresError> {
        if !(self.several && error.may_succeed_on_another_server()) {
            return Err(error);
        }
        log_failure!(
            debug,
            error = error,
            "cannot use this PostgreSQL server; trying the next server in the DSN"
        );
        // Prefer a temporary error, so that the pipeline retries whatever is wrong with the other servers.
        // A slot that must be dropped says more than a later server's error.
        let names_stale_slot = matches!(self.failure, Some(PostgresError::SlotOfFormerPrimary { .. }));
        if self.failure.is_none() || error.recovery_action() == RecoveryAction::Retry && !names_stale_slot {
            self.failure = Some(error);
        }
        Ok(())
    }

    /// Connects to a server, checks its settings, and reads its identity and the slot's state.
    async fn connect_and_inspect(&self, candidate: &CandidateServer) -> Result<ServerAndSender, PostgresError> {
        let config = &self.config;
        let CandidateServer { endpoint, attributes } = candidate;
        let control = ControlConnection::connect(&config.dsn, endpoint, &self.tls).await?;
        let in_recovery = control.is_in_recovery().await?;
        check_target_session_attrs(*attributes, in_recovery)?;
        if control.version() < OLDEST_VERSION {
            return Err(PostgresError::Version {
                found: control.query_setting("server_version").await?,
            });
        }
        wal_level::require_logical_decoding(&control, in_recovery)
            .await
            .map_err(|error| {
                if in_recovery {
                    error.into_retryable_if_standby_specific(endpoint.address())
                } else {
                    error
                }
            })?;
        // Test the right to replicate by connecting, because managed services grant it in their own ways.
        let (server, client) = match ReplicationClient::connect(&config.dsn, endpoint, &self.tls).await {
            Ok(mut client) => (identify_system(&mut client).await?, Ok(client)),
            Err(error) if !self.needs_sender && !in_recovery && lacks_free_sender(&error) => {
                (identify_primary_by_sql(&control).await?, Err(error))
            }
            Err(error) => return Err(managed::add_hosting_remedy(&control, error).await),
        };
        let reached = ConnectedServer::query(config, endpoint, &self.tls, control, server, in_recovery).await?;
        match &reached.slot {
            None if self.several && in_recovery => {
                return Err(PostgresError::SlotNotOnStandby {
                    slot: config.slot.clone(),
                    address: endpoint.address(),
                });
            }
            Some(slot) if slot.synced && in_recovery => {
                return Err(PostgresError::SlotOfPrimary {
                    slot: config.slot.clone(),
                    address: endpoint.address(),
                });
            }
            Some(slot)
                if in_recovery && is_slot_of_former_primary(slot, &reached.starter.server, self.prefers_primary) =>
            {
                return Err(PostgresError::SlotOfFormerPrimary {
                    slot: config.slot.clone(),
                    address: endpoint.address(),
                });
            }
            _ => {}
        }
        Ok((reached, client))
    }
}

fn prefers_primary(dsn: &config::PostgresDsn) -> bool {
    session_attrs_to_try(dsn).first() == Some(&TargetSessionAttrs::ReadWrite)
}

/// Judges a standby's own slot. Only a primary can create a failover slot. Without that mark, any slot may be from before
/// a promotion. Reading it would leave the slot on today's primary behind, which then keeps the log for ever.
fn is_slot_of_former_primary(slot: &SlotFacts, server: &ClusterFacts, prefers_primary: bool) -> bool {
    slot.failover || prefers_primary && server.timeline > 1
}

fn lacks_free_sender(error: &PostgresError) -> bool {
    matches!(error, PostgresError::Client(PostgresClientError::Server { source, .. })
        if source.code == SqlState::TOO_MANY_CONNECTIONS.code())
}

async fn identify_primary_by_sql(control: &ControlConnection) -> Result<ClusterFacts, PostgresError> {
    const ACTION: &str = "identify the server";
    let sql = "SELECT system_identifier, ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int4 \
               FROM pg_control_system()";
    let rows = control.query_rows(ACTION, sql, &[]).await?;
    let system_identifier = first_cell::<i64>(&rows, ACTION)?.cast_unsigned();
    let timeline = column_value::<i32>(&rows[0], 1, ACTION)?.cast_unsigned();
    let history = (timeline <= 1).then(TimelineHistory::default);
    Ok(ClusterFacts {
        system_identifier,
        timeline,
        log_end: control.query_log_end().await?,
        history: history.ok_or_else(|| "the server has no free WAL sender".to_owned()),
    })
}

pub(crate) async fn identify_system(client: &mut ReplicationClient) -> Result<ClusterFacts, PostgresError> {
    let rows = client.query("IDENTIFY_SYSTEM").await?;
    let row = rows.first().map(Vec::as_slice).unwrap_or_default();
    let cell = |index: usize| row.get(index).and_then(Option::as_deref);
    let facts = cell(0)
        .and_then(|text| text.parse().ok())
        .zip(cell(1).and_then(|text| text.parse().ok()));
    match facts.zip(cell(2).and_then(|text| text.parse().ok())) {
        Some(((system_identifier, timeline), log_end)) => Ok(ClusterFacts {
            system_identifier,
            timeline,
            log_end,
            history: query_timeline_history(client, timeline).await?,
        }),
        None => Err(PostgresError::Client(PostgresClientError::Unexpected {
            found: "an invalid reply to IDENTIFY_SYSTEM".to_owned(),
            expected: "the system identifier, the timeline and the log position",
        })),
    }
}

/// Reads the server's timeline history. A failure (the inner error) matters only if the checkpoint is from another
/// timeline.
async fn query_timeline_history(
    client: &mut ReplicationClient,
    timeline: u32,
) -> Result<Result<TimelineHistory, String>, PostgresError> {
    if timeline <= 1 {
        return Ok(Ok(TimelineHistory::default()));
    }
    match client.query(&format!("TIMELINE_HISTORY {timeline}")).await {
        // The row holds the history file's name and then its content.
        Ok(rows) => Ok(
            match rows.into_iter().next().and_then(|row| row.into_iter().nth(1).flatten()) {
                Some(content) => TimelineHistory::parse(&content, timeline),
                None => Err("the server returned no timeline history".to_owned()),
            },
        ),
        Err(PostgresError::Client(PostgresClientError::Server { source, .. })) => Ok(Err(source.to_string())),
        Err(error) => Err(error),
    }
}
