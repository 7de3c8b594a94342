//! MongoDB's side of the contract.

use std::time::SystemTime;

use async_trait::async_trait;
use tailpost_base::config::test_file::{TestRow, TestTable};
use tailpost_base::config::{MongodbSourceConfig, MongodbStart, SourceConfig};
use tailpost_base::model::event::Change;
use tailpost_base::model::position::{ClusterTime, DatabaseKind, FirstRun, Position};
use tailpost_base::model::report::finding::Finding;
use tailpost_base::status::OutboxSize;

use super::start::{find_replay_start, resolve_given_time};
use super::{MongodbServer, collections, preflight, stream_oplog, test_events};
use crate::contract::{
    Database, DatabaseLeftovers, DocumentStore, FirstStart, GivenPosition, GivenPositionError, OwnershipEvidence,
    ReplayableLog, Source, StreamRequest, TemporaryReaderStart,
};
use crate::select::ChangeSelector;
use crate::{LogChannel, LogEnd, PipelineIdentity, PositionOrMarks, SourceError};

#[async_trait]
impl Source for MongodbSourceConfig {
    async fn stream(&self, request: StreamRequest<'_>, log: &mut LogChannel) -> Result<(), SourceError> {
        stream_oplog(self, request, log).await
    }

    fn select_test_events(&self, _is_mariadb: bool) -> (DatabaseKind, ChangeSelector) {
        (DatabaseKind::Mongodb, ChangeSelector::for_mongodb(self))
    }

    fn as_document_store(&self) -> Option<&dyn DocumentStore> {
        Some(self)
    }
}

impl DocumentStore for MongodbSourceConfig {
    fn build_test_change(&self, collection: (&str, &str), table: &TestTable, row: &TestRow) -> Result<Change, String> {
        test_events::build_change(self, collection, table, row)
    }
}

#[async_trait]
impl Database for MongodbSourceConfig {
    async fn check_setup(
        &self,
        identity: &PipelineIdentity,
        _first_start: Option<FirstStart<'_>>,
        beginning: Option<&PositionOrMarks>,
    ) -> Vec<Finding> {
        preflight::check_mongodb_setup(self, identity, beginning).await
    }

    async fn query_log_end(&self) -> Result<LogEnd, SourceError> {
        let server = MongodbServer::connect(&self.dsn).await?;
        Ok(LogEnd::Oplog(server.query_topology().await?.end))
    }

    async fn fetch_outbox_sizes(&self) -> Result<Vec<OutboxSize>, SourceError> {
        Ok(collections::fetch_outbox_sizes(self).await?)
    }

    async fn resolve_position(&self, given: GivenPosition) -> Result<Position, GivenPositionError> {
        let GivenPosition::Oplog(time) = given else {
            return Err(GivenPositionError::OtherLog {
                found: "an LSN or a place in a binlog",
                database: GivenPositionError::MONGODB,
                expected: "--cluster-time",
            });
        };
        let position = resolve_given_time(self, time).await.map_err(SourceError::from)?;
        Ok(Position::Mongodb(Box::new(position)))
    }

    fn require_own_position(&self, position: &Position) -> Result<(), GivenPositionError> {
        GivenPositionError::unless_position_is_of(GivenPositionError::MONGODB, position)
    }

    async fn find_replayable_log(
        &self,
        since: SystemTime,
        _checkpoint: &Position,
        _run: &FirstRun,
    ) -> Result<ReplayableLog, SourceError> {
        // An entry gets its cluster time a moment before the time of its event.
        let seconds = since
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs()
            .saturating_sub(60);
        let wanted = ClusterTime::new(u32::try_from(seconds.max(1)).unwrap_or(u32::MAX), 0);
        let start = find_replay_start(self, wanted).await?;
        Ok(ReplayableLog {
            start: TemporaryReaderStart::ClusterTime(start),
            begins_us: start.epoch_micros(),
            cause: "the oplog begins there".to_owned(),
        })
    }

    fn to_temporary_reader(&self, _command: &str, start: &TemporaryReaderStart) -> SourceConfig {
        let start = match start {
            TemporaryReaderStart::ClusterTime(time) => MongodbStart::At(*time),
            TemporaryReaderStart::GivenStart => self.start,
            _ => MongodbStart::Latest,
        };
        SourceConfig::Mongodb(Box::new(Self { start, ..self.clone() }))
    }

    async fn find_objects_to_remove(&self, evidence: OwnershipEvidence<'_>) -> Result<DatabaseLeftovers, SourceError> {
        preflight::find_objects_to_remove(self, evidence).await
    }
}
