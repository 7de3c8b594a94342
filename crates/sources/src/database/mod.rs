//! The operations that differ from one database to another. The layers above call these, and not a source's own module.

mod grantee;
mod shown_position;
mod source_factory;

use std::sync::Arc;
use std::time::SystemTime;

pub use crate::contract::given_position::{
    GivenPosition, GivenPositionError, inherit_last_event_end_lsn, require_same_database_kind, resolve_given_position,
};
pub use crate::contract::leftovers;
pub use crate::contract::temporary_reader::{
    TemporaryReaderStart, config_for_temporary_reader, create_temporary_publication,
};
pub use grantee::insert_db_user_into_advice;
use jiff::Timestamp;
pub use shown_position::position_display_fields;
pub use source_factory::SourceFactory;
use tailpost_base::config::SourceConfig;
use tailpost_base::config::syntax::quantity::format_duration;
use tailpost_base::model::position::{ClusterTime, FirstRun, Position, RetentionWindow};
use tailpost_base::model::report::finding::Finding;
use tailpost_base::status::{OutboxSize, PipelineStatus};

pub use super::mysql::FirstStart;
pub use super::postgres::{ReplaySlot, TemporaryPublication};
use super::{PipelineIdentity, PositionOrMarks, SourceError, mongodb, mysql, postgres};

/// The findings of `tailpost check` about the database. `first_start` is `None` if the pipeline has a checkpoint.
pub async fn check_source_setup(
    source: &SourceConfig,
    identity: &PipelineIdentity,
    first_start: Option<FirstStart<'_>>,
    beginning: Option<&PositionOrMarks>,
) -> Vec<Finding> {
    match source {
        SourceConfig::Postgres(config) => postgres::check_postgres_setup(config, identity, beginning).await,
        SourceConfig::Mysql(config) => mysql::check_mysql_setup(config, identity, first_start, beginning).await,
        SourceConfig::Mongodb(config) => mongodb::check_mongodb_setup(config, identity, beginning).await,
    }
}

pub async fn fetch_outbox_sizes(source: &SourceConfig) -> Result<Vec<OutboxSize>, SourceError> {
    Ok(match source {
        SourceConfig::Postgres(config) => Box::pin(postgres::fetch_outbox_sizes(config)).await?,
        SourceConfig::Mysql(config) => Box::pin(mysql::fetch_outbox_sizes(config)).await?,
        SourceConfig::Mongodb(config) => Box::pin(mongodb::fetch_outbox_sizes(config)).await?,
    })
}

/// Whether the pipeline selects events that are only in the log, and in no table.
pub fn selects_log_messages(source: &SourceConfig) -> bool {
    match source {
        SourceConfig::Postgres(config) => !config.outbox.prefixes.is_empty(),
        SourceConfig::Mysql(_) | SourceConfig::Mongodb(_) => false,
    }
}

/// Whether the server keeps log from before the checkpoint.
pub fn keeps_log_before_checkpoint(source: &SourceConfig) -> bool {
    match source {
        SourceConfig::Postgres(config) => config.replay_keep.is_some(),
        SourceConfig::Mysql(_) | SourceConfig::Mongodb(_) => true,
    }
}

/// The slot that keeps the log for replays; `None` if the pipeline has no such slot.
pub fn configured_replay_slot(source: &SourceConfig, status: &Arc<PipelineStatus>) -> Option<ReplaySlot> {
    match source {
        SourceConfig::Postgres(config) => Some(ReplaySlot {
            keep: config.replay_keep?,
            config: Arc::new(config.as_ref().clone()),
            status: Arc::clone(status),
        }),
        SourceConfig::Mysql(_) | SourceConfig::Mongodb(_) => None,
    }
}

/// The log that a replay can read.
pub struct ReplayableLog {
    pub start: TemporaryReaderStart,
    /// The time at `start`, in microseconds since 1970.
    pub begins_us: i64,
    /// Why the log reaches no further back.
    pub cause: String,
}

/// Finds the log from the time `since` on, or as much of it as the server has kept.
pub async fn find_replayable_log(
    source: &SourceConfig,
    since: SystemTime,
    checkpoint: &Position,
    run: &FirstRun,
) -> Result<ReplayableLog, SourceError> {
    match source {
        SourceConfig::Postgres(config) => {
            let keep = config.replay_keep.unwrap_or_default();
            let now_us = Timestamp::now().as_microsecond();
            let span = RetentionWindow::from_previous_and_retention_time(
                checkpoint
                    .reader_identity()
                    .and_then(|read_by| read_by.history.kept_log),
                keep,
                now_us,
            );
            Ok(ReplayableLog {
                start: TemporaryReaderStart::ReplaySlot,
                begins_us: span.retention_start_us(now_us).max(run.commit_time_lower_bound_us()),
                cause: format!(
                    "the slot for replays has no older log (`replay.keep` is {})",
                    format_duration(keep)
                ),
            })
        }
        SourceConfig::Mysql(config) => {
            let (file, created) = mysql::find_binlog_file_at_time(config, since).await?;
            Ok(ReplayableLog {
                start: TemporaryReaderStart::LogFile(file),
                begins_us: created.as_microsecond(),
                cause: "the binlog begins there".to_owned(),
            })
        }
        SourceConfig::Mongodb(config) => {
            // An entry gets its cluster time a moment before the time of its event.
            let seconds = since
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs()
                .saturating_sub(60);
            let wanted = ClusterTime::new(u32::try_from(seconds.max(1)).unwrap_or(u32::MAX), 0);
            let start = Box::pin(mongodb::find_replay_start(config, wanted)).await?;
            Ok(ReplayableLog {
                start: TemporaryReaderStart::ClusterTime(start),
                begins_us: start.epoch_micros(),
                cause: "the oplog begins there".to_owned(),
            })
        }
    }
}
