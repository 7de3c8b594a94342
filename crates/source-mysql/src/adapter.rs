//! [`MysqlSource`] implements the contract of a source.

use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tailpost_clients::mysql::account::query_user_at_host;
use tailpost_config::{MysqlSourceConfig, MysqlStart, SourceConfig};
use tailpost_core::position::{BinlogCoordinates, Checkpoint, DatabaseKind, FirstRun, Position};
use tailpost_core::report::finding::Finding;
use tailpost_facts::{OutboxSize, RetainedLog};
use tailpost_source::contract::{
    DatabaseLeftovers, GivenPosition, GivenPositionError, LogPositions, OwnershipEvidence, Removal, ReplayableLog,
    SetupCheck, SetupRequest, Source, StorageSizes, TemporaryReaderStart, TemporaryReaders, TestEvents,
};
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::ReaderProfile;
use tailpost_source::{LogEnd, SourceError};
use tailpost_table_access::{SqlDatabase, SqlRows, TableConnection, connect_and_query_log_end};

use super::monitor::{outbox_size, retention};
use super::start::given_position::{find_binlog_file_at_time, resolve_start_position};
use super::start::session::BinlogServer;
use super::table_access::MysqlTableConnection;
use super::{leftovers, preflight};

/// The adapter for MySQL and MariaDB.
#[derive(Debug)]
pub struct MysqlSource {
    config: Arc<MysqlSourceConfig>,
}

impl MysqlSource {
    pub fn new(config: &MysqlSourceConfig) -> Self {
        Self {
            config: Arc::new(config.clone()),
        }
    }

    pub fn into_rows(self) -> SqlRows {
        SqlRows(Arc::new(self))
    }
}

impl Source for MysqlSource {
    type Server = BinlogServer;

    fn connect<'a>(&'a self, reader: &'a Arc<ReaderProfile>) -> BoxFuture<'a, Result<BinlogServer, SourceError>> {
        Box::pin(async move { Ok(BinlogServer::connect(&self.config, reader).await?) })
    }
}

#[async_trait]
impl SqlDatabase for MysqlSource {
    async fn connect_to_tables(&self) -> Result<TableConnection, SourceError> {
        Ok(Box::new(MysqlTableConnection::connect(&self.config).await?))
    }
}

impl SetupCheck for MysqlSource {
    const LOG_SUBJECT: &'static str = "binlog";

    fn check_setup<'a>(&'a self, request: SetupRequest<'a, BinlogServer>) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(preflight::check_mysql_setup(&self.config, request))
    }

    fn query_account(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(query_user_at_host(&self.config.dsn))
    }
}

impl LogPositions for MysqlSource {
    fn query_log_end(&self) -> BoxFuture<'_, Result<LogEnd, SourceError>> {
        Box::pin(connect_and_query_log_end(self))
    }

    fn resolve_position(&self, given: GivenPosition) -> BoxFuture<'_, Result<Position, GivenPositionError>> {
        Box::pin(async move {
            let found = match given {
                GivenPosition::Binlog(start) => {
                    let position = resolve_start_position(&self.config, start)
                        .await
                        .map_err(SourceError::from)?;
                    return Ok(Position::Mysql(Box::new(position)));
                }
                GivenPosition::Wal(_) => "--lsn",
                GivenPosition::Oplog(_) => "a cluster time",
            };
            Err(GivenPositionError::OtherLog {
                found,
                database: GivenPositionError::MYSQL,
                expected: "--gtid, or --file and --pos",
            })
        })
    }

    fn require_own_position(&self, position: &Position) -> Result<(), GivenPositionError> {
        GivenPositionError::unless_position_is_of(GivenPositionError::MYSQL, position)
    }
}

impl TemporaryReaders for MysqlSource {
    fn find_replayable_log<'a>(
        &'a self,
        since: SystemTime,
        _checkpoint: &'a Checkpoint,
        _run: &'a FirstRun,
    ) -> BoxFuture<'a, Result<ReplayableLog, SourceError>> {
        Box::pin(async move {
            let (file, created) = find_binlog_file_at_time(&self.config, since).await?;
            Ok(ReplayableLog {
                start: TemporaryReaderStart::LogFile(file),
                begins_us: created.as_microsecond(),
                cause: "the binlog begins there".to_owned(),
            })
        })
    }

    fn to_temporary_reader(&self, _command: &str, start: &TemporaryReaderStart) -> SourceConfig {
        SourceConfig::Mysql(Box::new(MysqlSourceConfig {
            // People give small ids to their servers and pipelines.
            server_id: rand::random_range(u32::MAX / 2..u32::MAX),
            start: match start {
                TemporaryReaderStart::LogFile(file) => MysqlStart::File {
                    file: file.clone(),
                    position: BinlogCoordinates::FILE_START,
                },
                TemporaryReaderStart::GivenStart => self.config.start.clone(),
                _ => MysqlStart::Latest,
            },
            ..self.config.as_ref().clone()
        }))
    }
}

impl Removal for MysqlSource {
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

impl StorageSizes for MysqlSource {
    fn fetch_outbox_sizes(&self) -> BoxFuture<'_, Result<Vec<OutboxSize>, SourceError>> {
        Box::pin(async move { Ok(outbox_size::fetch_outbox_sizes(&self.config).await?) })
    }

    fn query_retained_log<'a>(
        &'a self,
        saved: Option<&'a Position>,
    ) -> BoxFuture<'a, Result<Option<RetainedLog>, SourceError>> {
        Box::pin(async move { Ok(retention::connect_and_query_retained_log(&self.config, saved).await?) })
    }
}

impl TestEvents for MysqlSource {
    fn select_test_events(&self) -> (DatabaseKind, ChangeSelector) {
        (DatabaseKind::Mysql, ChangeSelector::for_mysql(&self.config))
    }
}
