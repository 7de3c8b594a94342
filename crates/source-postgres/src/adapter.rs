//! [`PostgresSource`] implements the contract of a source.

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_config::syntax::quantity::format_duration;
use tailpost_config::{MysqlStart, PostgresSourceConfig, PostgresStart, SlotKind, SourceConfig};
use tailpost_core::position::{
    Checkpoint, DatabaseKind, FirstRun, LogPosition, Position, PostgresPosition, RetentionWindow,
};
use tailpost_core::report::finding::Finding;
use tailpost_facts::{OutboxSize, RetainedLog, SourceHandle};
use tailpost_source::contract::{
    DatabaseLeftovers, GivenPosition, GivenPositionError, LogPositions, OwnershipEvidence, Removal, ReplayableLog,
    SetupCheck, SetupRequest, Source, StorageSizes, TemporaryReaderStart, TemporaryReaders, TestEvents,
};
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::ReaderProfile;
use tailpost_source::{LogEnd, SourceError};
use tailpost_table_access::{SqlDatabase, SqlRows, TableConnection, connect_and_query_log_end};

use super::connection::control::quote_identifier;
use super::monitor::outbox_size;
use super::start::first_start::alert_while_slot_is_missing;
use super::start::log_end::{ReadableLog, query_readable_lsn_range};
use super::start::session::WalServer;
use super::table_access::PostgresTableConnection;
use super::{leftovers, monitor, preflight};

/// The adapter for PostgreSQL.
#[derive(Debug)]
pub struct PostgresSource {
    config: Arc<PostgresSourceConfig>,
}

impl PostgresSource {
    pub fn new(config: &PostgresSourceConfig) -> Self {
        Self {
            config: Arc::new(config.clone()),
        }
    }

    pub fn into_rows(self) -> SqlRows {
        SqlRows(Arc::new(self))
    }
}

impl Source for PostgresSource {
    type Server = WalServer;

    fn connect<'a>(&'a self, reader: &'a Arc<ReaderProfile>) -> BoxFuture<'a, Result<WalServer, SourceError>> {
        Box::pin(async move { Ok(WalServer::connect(&self.config, reader).await?) })
    }

    fn watch_first_start<'a, T: Send + 'a>(
        &'a self,
        starting: BoxFuture<'a, Result<T, SourceError>>,
        source_handle: &'a SourceHandle,
    ) -> BoxFuture<'a, Result<T, SourceError>> {
        Box::pin(alert_while_slot_is_missing(&self.config, source_handle, starting))
    }
}

#[async_trait]
impl SqlDatabase for PostgresSource {
    async fn connect_to_tables(&self) -> Result<TableConnection, SourceError> {
        Ok(Box::new(PostgresTableConnection::connect(&self.config).await?))
    }
}

impl SetupCheck for PostgresSource {
    const LOG_SUBJECT: &'static str = "slot";

    fn check_setup<'a>(&'a self, request: SetupRequest<'a, WalServer>) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(preflight::check_postgres_setup(&self.config, request))
    }

    fn query_account(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { self.config.dsn.config.get_user().map(quote_identifier) })
    }
}

impl LogPositions for PostgresSource {
    fn query_log_end(&self) -> BoxFuture<'_, Result<LogEnd, SourceError>> {
        Box::pin(connect_and_query_log_end(self))
    }

    fn resolve_position(&self, given: GivenPosition) -> BoxFuture<'_, Result<Position, GivenPositionError>> {
        Box::pin(async move {
            let GivenPosition::Wal(lsn) = given else {
                let found = match given {
                    GivenPosition::Binlog(MysqlStart::Gtid(_)) => "--gtid",
                    GivenPosition::Oplog(_) => "a cluster time",
                    _ => "--file",
                };
                return Err(GivenPositionError::OtherLog {
                    found,
                    database: GivenPositionError::POSTGRES,
                    expected: "--lsn",
                });
            };
            let ReadableLog { start, end } = query_readable_lsn_range(&self.config)
                .await
                .map_err(SourceError::from)?;
            if lsn > end.base {
                return Err(GivenPositionError::BeyondLog { lsn, end: end.base });
            }
            let slot = self.config.slot.clone();
            match start {
                None => Err(GivenPositionError::NoSlot { lsn, slot }),
                Some(start) if lsn < start => Err(GivenPositionError::BeforeSlot { lsn, slot, start }),
                Some(_) => Ok(Position::Postgres(PostgresPosition {
                    base: lsn,
                    // All events before the given LSN count as published.
                    last_event_end: lsn,
                    ..end
                })),
            }
        })
    }

    fn require_own_position(&self, position: &Position) -> Result<(), GivenPositionError> {
        GivenPositionError::unless_position_is_of(GivenPositionError::POSTGRES, position)
    }
}

impl TemporaryReaders for PostgresSource {
    fn keeps_log_before_checkpoint(&self) -> bool {
        self.config.replay_keep.is_some()
    }

    fn find_replayable_log<'a>(
        &'a self,
        _since: SystemTime,
        checkpoint: &'a Checkpoint,
        run: &'a FirstRun,
    ) -> BoxFuture<'a, Result<ReplayableLog, SourceError>> {
        Box::pin(async move {
            let keep = self.config.replay_keep.unwrap_or_default();
            let now_us = Timestamp::now().as_microsecond();
            let previous = checkpoint
                .reader_identity()
                .and_then(|read_by| read_by.retention.kept_log);
            let span = RetentionWindow::from_previous_and_retention_time(previous, keep, now_us);
            Ok(ReplayableLog {
                start: TemporaryReaderStart::ReplaySlot,
                begins_us: span.retention_start_us(now_us).max(run.commit_time_lower_bound_us()),
                cause: format!(
                    "the slot for replays has no older log (`replay.keep` is {})",
                    format_duration(keep)
                ),
            })
        })
    }

    /// `command` becomes a part of the temporary slot's name.
    fn to_temporary_reader(&self, command: &str, start: &TemporaryReaderStart) -> SourceConfig {
        let (slot_kind, start) = match start {
            TemporaryReaderStart::LogEnd => (SlotKind::Temporary, PostgresStart::Latest),
            TemporaryReaderStart::ReplaySlot => (
                SlotKind::CopyOfReplay(self.config.replay_slot_name()),
                PostgresStart::Earliest,
            ),
            _ => (SlotKind::CopyOfMain(self.config.slot.clone()), PostgresStart::Earliest),
        };
        SourceConfig::Postgres(Box::new(PostgresSourceConfig {
            slot_kind,
            start,
            slot: format!("tailpost_{command}_{:08x}", rand::random::<u32>()),
            create: false,
            failover: false,
            ..self.config.as_ref().clone()
        }))
    }
}

impl Removal for PostgresSource {
    fn find_objects_to_remove<'a>(
        &'a self,
        evidence: OwnershipEvidence<'a>,
    ) -> BoxFuture<'a, Result<DatabaseLeftovers, SourceError>> {
        Box::pin(async move { Ok(leftovers::find_objects_to_remove(&self.config, evidence).await?) })
    }

    fn is_database_dropped(&self) -> BoxFuture<'_, bool> {
        Box::pin(leftovers::is_database_dropped(&self.config))
    }
}

impl StorageSizes for PostgresSource {
    fn fetch_outbox_sizes(&self) -> BoxFuture<'_, Result<Vec<OutboxSize>, SourceError>> {
        Box::pin(async move { Ok(outbox_size::fetch_outbox_sizes(&self.config).await?) })
    }

    fn query_retained_log<'a>(
        &'a self,
        _saved: Option<&'a Position>,
    ) -> BoxFuture<'a, Result<Option<RetainedLog>, SourceError>> {
        Box::pin(async move { Ok(monitor::connect_and_query_retained_log(&self.config).await?) })
    }
}

impl TestEvents for PostgresSource {
    fn select_test_events(&self) -> (DatabaseKind, ChangeSelector) {
        (DatabaseKind::Postgres, ChangeSelector::for_postgres(&self.config))
    }
}

/// Keeps the end of the last published event from the old checkpoint, if that is in the same log and before the new
/// position. After a PostgreSQL failover, the new server's log must reach that event.
pub fn inherit_last_event_end_lsn(position: Position, saved: Option<&Position>) -> Position {
    let Position::Postgres(mut position) = position else {
        return position;
    };
    if let Some(saved) = saved
        && let LogPosition::Postgres(saved) = saved.log_position()
        && (saved.system_identifier, saved.timeline) == (position.system_identifier, position.timeline)
    {
        position.last_event_end = position.last_event_end.min(saved.last_event_end);
    }
    Position::Postgres(position)
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::Lsn;

    use super::*;

    fn at(timeline: u32, base: u64, last_event_end: u64) -> PostgresPosition {
        PostgresPosition {
            system_identifier: 7,
            timeline,
            base: Lsn(base),
            partial: None,
            last_event_end: Lsn(last_event_end),
            landmark: None,
        }
    }

    #[test]
    fn setting_a_position_keeps_the_saved_last_event_lsn_if_it_is_earlier_and_of_the_same_server() {
        let last_event = |saved: Option<Position>| match inherit_last_event_end_lsn(
            Position::Postgres(at(1, 100, 100)),
            saved.as_ref(),
        ) {
            Position::Postgres(position) => (position.base.0, position.last_event_end.0),
            position => panic!("{position}"),
        };
        let saved = |position| Some(Position::Postgres(position));
        assert_eq!(last_event(saved(at(1, 90, 60))), (100, 60));
        assert_eq!(last_event(saved(at(1, 200, 150))), (100, 100));
        assert_eq!(last_event(saved(at(2, 90, 60))), (100, 100));
        assert_eq!(last_event(None), (100, 100));
    }
}
