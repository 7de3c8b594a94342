//! The settings of a source that reads beside the running pipeline, and leaves nothing on the server.
//!
//! PostgreSQL is read through a temporary slot, and MySQL with a server id that only this visit uses.

use tailpost_base::config::{MongodbStart, MysqlStart, PostgresStart, SlotKind, SourceConfig};
use tailpost_base::model::position::{BinlogCoordinates, ClusterTime};

use crate::SourceError;
use crate::postgres::TemporaryPublication;

/// Where a visit begins in the log.
#[derive(Debug, Clone)]
pub enum TemporaryReaderStart {
    LogEnd,
    /// At a position that the caller gives. The log is there from the pipeline's checkpoint on.
    Checkpoint,
    /// At the oldest log that the slot for replays keeps.
    ReplaySlot,
    /// At the start of this binlog file.
    LogFile(String),
    /// At this time of an oplog.
    ClusterTime(ClusterTime),
}

/// The settings for a visit. `command` becomes a part of the temporary slot's name.
pub fn config_for_temporary_reader(
    mut source: SourceConfig,
    command: &str,
    start: &TemporaryReaderStart,
) -> SourceConfig {
    match &mut source {
        SourceConfig::Postgres(config) => {
            (config.slot_kind, config.start) = match start {
                TemporaryReaderStart::LogEnd => (SlotKind::Temporary, PostgresStart::Latest),
                TemporaryReaderStart::ReplaySlot => (
                    SlotKind::CopyOfReplay(config.replay_slot_name()),
                    PostgresStart::Earliest,
                ),
                TemporaryReaderStart::Checkpoint
                | TemporaryReaderStart::LogFile(_)
                | TemporaryReaderStart::ClusterTime(_) => {
                    (SlotKind::CopyOfMain(config.slot.clone()), PostgresStart::Earliest)
                }
            };
            config.slot = format!("tailpost_{command}_{:08x}", rand::random::<u32>());
            config.create = false;
            config.failover = false;
        }
        SourceConfig::Mysql(config) => {
            // Pick a large random server id, because people give small ids to their servers and pipelines.
            config.server_id = rand::random_range(u32::MAX / 2..u32::MAX);
            config.start = match start {
                TemporaryReaderStart::LogFile(file) => MysqlStart::File {
                    file: file.clone(),
                    position: BinlogCoordinates::FILE_START,
                },
                _ => MysqlStart::Latest,
            };
        }
        SourceConfig::Mongodb(config) => {
            config.start = match start {
                TemporaryReaderStart::ClusterTime(time) => MongodbStart::At(*time),
                _ => MongodbStart::Latest,
            };
        }
    }
    source
}

/// Lets a visit read the log before the pipeline's first start. The caller removes the publication, if there is one.
pub async fn create_temporary_publication(
    pipeline: &SourceConfig,
    visit: &mut SourceConfig,
) -> Result<Option<TemporaryPublication>, SourceError> {
    match (pipeline, visit) {
        (SourceConfig::Postgres(pipeline), SourceConfig::Postgres(visit)) => {
            Ok(Box::pin(TemporaryPublication::create_if_needed(pipeline, visit)).await?)
        }
        _ => Ok(None),
    }
}
