//! [`MongodbSource`] implements the contract of a source.

use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use tailpost_config::test_file::{TestRow, TestTable};
use tailpost_config::{MongodbSourceConfig, MongodbStart, SourceConfig};
use tailpost_core::event::Change;
use tailpost_core::position::{Checkpoint, ClusterTime, DatabaseKind, FirstRun, Position};
use tailpost_core::report::finding::Finding;
use tailpost_facts::{OutboxSize, RetainedLog};
use tailpost_source::contract::{
    DatabaseLeftovers, DocumentStore, GivenPosition, GivenPositionError, LogPositions, OwnershipEvidence, Removal,
    ReplayableLog, SetupCheck, SetupRequest, Source, StorageSizes, TemporaryReaderStart, TemporaryReaders, TestEvents,
};
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::ReaderProfile;
use tailpost_source::{LogEnd, SourceError};

use super::session::OplogServer;
use super::start::{find_replay_start, resolve_given_time};
use super::{MongodbServer, collections, preflight, test_events};

/// The adapter for MongoDB.
#[derive(Debug)]
pub struct MongodbSource {
    pub(crate) config: Arc<MongodbSourceConfig>,
}

impl MongodbSource {
    pub fn new(config: &MongodbSourceConfig) -> Self {
        Self {
            config: Arc::new(config.clone()),
        }
    }
}

impl Source for MongodbSource {
    type Server = OplogServer;

    fn connect<'a>(&'a self, reader: &'a Arc<ReaderProfile>) -> BoxFuture<'a, Result<OplogServer, SourceError>> {
        Box::pin(async move { Ok(OplogServer::connect(&self.config, reader).await?) })
    }
}

impl DocumentStore for MongodbSource {
    fn build_test_change(&self, collection: (&str, &str), table: &TestTable, row: &TestRow) -> Result<Change, String> {
        test_events::build_change(&self.config, collection, table, row)
    }
}

impl SetupCheck for MongodbSource {
    const LOG_SUBJECT: &'static str = "start";

    fn check_setup<'a>(&'a self, request: SetupRequest<'a, OplogServer>) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(preflight::check_mongodb_setup(&self.config, request))
    }
}

impl LogPositions for MongodbSource {
    fn query_log_end(&self) -> BoxFuture<'_, Result<LogEnd, SourceError>> {
        Box::pin(async move {
            let server = MongodbServer::connect(&self.config.dsn).await?;
            Ok(LogEnd::Oplog(server.query_topology().await?.end))
        })
    }

    fn resolve_position(&self, given: GivenPosition) -> BoxFuture<'_, Result<Position, GivenPositionError>> {
        Box::pin(async move {
            let GivenPosition::Oplog(time) = given else {
                return Err(GivenPositionError::OtherLog {
                    found: "an LSN or a place in a binlog",
                    database: GivenPositionError::MONGODB,
                    expected: "--cluster-time",
                });
            };
            let position = resolve_given_time(&self.config, time)
                .await
                .map_err(SourceError::from)?;
            Ok(Position::Mongodb(Box::new(position)))
        })
    }

    fn require_own_position(&self, position: &Position) -> Result<(), GivenPositionError> {
        GivenPositionError::unless_position_is_of(GivenPositionError::MONGODB, position)
    }
}

impl TemporaryReaders for MongodbSource {
    fn find_replayable_log<'a>(
        &'a self,
        since: SystemTime,
        _checkpoint: &'a Checkpoint,
        _run: &'a FirstRun,
    ) -> BoxFuture<'a, Result<ReplayableLog, SourceError>> {
        Box::pin(async move {
            // An entry gets its cluster time a moment before the time of its event.
            let seconds = since
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs()
                .saturating_sub(60);
            let wanted = ClusterTime::new(u32::try_from(seconds.max(1)).unwrap_or(u32::MAX), 0);
            let start = find_replay_start(&self.config, wanted).await?;
            Ok(ReplayableLog {
                start: TemporaryReaderStart::ClusterTime(start),
                begins_us: start.epoch_micros(),
                cause: "the oplog begins there".to_owned(),
            })
        })
    }

    fn to_temporary_reader(&self, _command: &str, start: &TemporaryReaderStart) -> SourceConfig {
        let start = match start {
            TemporaryReaderStart::ClusterTime(time) => MongodbStart::At(*time),
            TemporaryReaderStart::GivenStart => self.config.start,
            _ => MongodbStart::Latest,
        };
        SourceConfig::Mongodb(Box::new(MongodbSourceConfig {
            start,
            ..self.config.as_ref().clone()
        }))
    }
}

impl Removal for MongodbSource {
    fn find_objects_to_remove<'a>(
        &'a self,
        evidence: OwnershipEvidence<'a>,
    ) -> BoxFuture<'a, Result<DatabaseLeftovers, SourceError>> {
        // The server keeps nothing of its readers. Only the checkpoint's store shows whether the pipeline runs.
        let unchecked = "whether open transactions have written events";
        Box::pin(std::future::ready(Ok(DatabaseLeftovers {
            may_hold_events: true,
            risk: evidence.describe_deselected_patterns(),
            unchecked: Vec::from_iter(evidence.saved.map(|_| unchecked.to_owned())),
            ..DatabaseLeftovers::default()
        })))
    }
}

impl StorageSizes for MongodbSource {
    fn fetch_outbox_sizes(&self) -> BoxFuture<'_, Result<Vec<OutboxSize>, SourceError>> {
        Box::pin(async move { Ok(collections::fetch_outbox_sizes(&self.config).await?) })
    }

    fn query_retained_log<'a>(
        &'a self,
        saved: Option<&'a Position>,
    ) -> BoxFuture<'a, Result<Option<RetainedLog>, SourceError>> {
        Box::pin(async move { Ok(crate::stream::connect_and_query_retained_log(&self.config, saved).await?) })
    }
}

impl TestEvents for MongodbSource {
    fn select_test_events(&self) -> (DatabaseKind, ChangeSelector) {
        (DatabaseKind::Mongodb, ChangeSelector::for_mongodb(&self.config))
    }

    fn as_document_store(&self) -> Option<&dyn DocumentStore> {
        Some(self)
    }
}
