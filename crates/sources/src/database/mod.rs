//! Chooses a pipeline's source. Only this file matches on the kind of database, and only it names the sources' modules.

mod dev_source;
mod grantee;
mod shown_position;
mod source_factory;

use std::path::Path;
use std::sync::Arc;

pub use dev_source::DevSource;
use futures_util::future::BoxFuture;
pub use grantee::insert_db_user_into_advice;
pub use shown_position::position_display_fields;
pub use source_factory::SourceFactory;
use tailpost_config::dsn::DatabaseDsn;
use tailpost_config::{Pipeline, SourceConfig};
use tailpost_core::report::finding::{Finding, FindingLevel};
use tailpost_core::status::PipelineStatus;

use crate::cleanup::{self, CleanupContext};
use crate::contract::Source;
pub use crate::contract::{
    Database, DatabaseDiscovery, DatabaseLeftovers, DatabaseRemovalStep, FirstStart, GivenPosition, GivenPositionError,
    NeighbourPipeline, OwnershipEvidence, ReplayableLog, RowSampler, TemporaryReaderStart,
};
use crate::mongodb::discovery::MongodbDiscovery;
use crate::mysql::discovery::MysqlDiscovery;
use crate::postgres::dev_slot::{DevSlot, SlotDatabase};
use crate::postgres::discovery::PostgresDiscovery;
pub use crate::postgres::{
    ReplaySlot, Slot, TemporaryPublication, create_temporary_publication, inherit_last_event_end_lsn,
};
use crate::{PositionOrMarks, SourceError, backfill};

pub(crate) fn source_of(config: &SourceConfig) -> &dyn Source {
    match config {
        SourceConfig::Postgres(config) => &**config,
        SourceConfig::Mysql(config) => &**config,
        SourceConfig::Mongodb(config) => &**config,
    }
}

pub fn of(config: &SourceConfig) -> &dyn Database {
    source_of(config)
}

/// Only PostgreSQL has a slot and a publication, so they are no part of the contract.
pub fn slot_of(config: &SourceConfig) -> Option<Slot<'_>> {
    match config {
        SourceConfig::Postgres(config) => Some(Slot(config)),
        SourceConfig::Mysql(_) | SourceConfig::Mongodb(_) => None,
    }
}

/// Adapts the settings of a temporary reader to `run --dev`, and returns the slot that it needs.
fn prepare_dev_reader(real: &SourceConfig, reader: &mut SourceConfig) -> Option<DevSlot> {
    match reader {
        SourceConfig::Postgres(reader) => return Some(DevSlot::new(slot_of(real)?.0, reader)),
        // The binlog is the whole server's, and a login must work while the database does not exist.
        SourceConfig::Mysql(reader) => reader.dsn.database = None,
        SourceConfig::Mongodb(_) => {}
    }
    None
}

pub fn discover(dsn: &DatabaseDsn) -> BoxFuture<'_, Result<Box<dyn DatabaseDiscovery>, SourceError>> {
    Box::pin(async move {
        Ok::<Box<dyn DatabaseDiscovery>, _>(match dsn {
            DatabaseDsn::Postgres(dsn) => Box::new(Box::pin(PostgresDiscovery::connect(dsn)).await?),
            DatabaseDsn::Mysql(dsn) => Box::new(Box::pin(MysqlDiscovery::connect(dsn)).await?),
            DatabaseDsn::Mongodb(dsn) => Box::new(Box::pin(MongodbDiscovery::connect(dsn)).await?),
        })
    })
}

pub fn open_row_sampler(config: &SourceConfig) -> BoxFuture<'_, Result<Box<dyn RowSampler + '_>, SourceError>> {
    source_of(config).open_sampler(config)
}

/// Adds the lines of `tailpost check` about the old rows, a refill and the clean-up to those about the database.
/// `beginning` is `None` if the checkpoint could not be read.
pub fn check_rows<'a>(
    pipeline: &'a Pipeline,
    beginning: Option<&'a PositionOrMarks>,
    findings: &'a mut Vec<Finding>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let rows = source_of(&pipeline.source);
        let saved = beginning.and_then(|beginning| beginning.from.as_ref());
        let mut of_new_tables = backfill::check_new_tables(rows, pipeline, saved).await;
        // Only the checkpoint shows which tables are new. Failures stay, so that one run names all missing rights.
        of_new_tables.retain(|finding| beginning.is_some() || finding.verdict == FindingLevel::Bad);
        findings.extend(of_new_tables);
        findings.extend(backfill::check_refill(rows, pipeline, saved, findings).await);
        if let Some(database) = rows.to_sql() {
            findings.extend(cleanup::check_cleanup(&*database, pipeline).await);
        }
    })
}

impl CleanupContext {
    /// Also returns the endless task that keeps the notes. `None` if the pipeline has no clean-up.
    pub fn new(
        pipeline: &Pipeline,
        state_dir: &Path,
        status: &Arc<PipelineStatus>,
    ) -> Option<(Self, BoxFuture<'static, ()>)> {
        Self::for_database(source_of(&pipeline.source).to_sql()?, pipeline, state_dir, status)
    }
}
