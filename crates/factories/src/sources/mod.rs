//! Chooses a pipeline's source. Only this file matches on the kind of database, and only it names the sources' modules.

mod connections;
mod dev_source;
mod grantee;
mod shown_position;
mod source_factory;
mod start;
mod store_lock;

use std::path::Path;
use std::sync::Arc;

pub use connections::Connections;
pub use dev_source::DevSource;
use futures_util::future::BoxFuture;
pub use grantee::insert_db_user_into_advice;
use jiff::Timestamp;
pub use shown_position::position_display_fields;
pub use source_factory::SourceFactory;
pub use start::{ConnectionEnd, SourceConnection, predict_start};
pub use store_lock::StoreLock;
use tailpost_backfill as backfill;
use tailpost_backfill::{RowSampler, Rows};
use tailpost_config::dsn::DatabaseDsn;
use tailpost_config::{Pipeline, SourceConfig};
use tailpost_core::report::finding::{Finding, FindingLevel};
use tailpost_delivered_rows as cleanup;
use tailpost_delivered_rows::{CleanupContext, MarksContext};
use tailpost_facts::PipelineHandles;
use tailpost_source::contract::{DatabaseDiscovery, LogPositions, Removal, StorageSizes, TemporaryReaders, TestEvents};
use tailpost_source::ownership::waiting_rows::OutboxWithRows;
use tailpost_source::{PositionOrTraces, SourceError};
use tailpost_source_mongodb::MongodbSource;
use tailpost_source_mongodb::discovery::MongodbDiscovery;
use tailpost_source_mysql::MysqlSource;
use tailpost_source_mysql::discovery::MysqlDiscovery;
use tailpost_source_postgres::PostgresSource;
use tailpost_source_postgres::dev_slot::{DevSlot, SlotDatabase};
use tailpost_source_postgres::discovery::PostgresDiscovery;
pub use tailpost_source_postgres::{
    ReplaySlot, ServerCapacity, Slot, TemporaryPublication, create_temporary_publication, inherit_last_event_end_lsn,
};
use tailpost_stores::delivered::DeliveryNotes;
use tailpost_table_access::SqlDatabase;
use tailpost_table_access::comparison::check_comparison;

/// All that each source adapter can do.
pub trait Database: Connections + LogPositions + TemporaryReaders + Removal + StorageSizes + TestEvents {}

impl Database for PostgresSource {}
impl Database for MysqlSource {}
impl Database for MongodbSource {}

pub fn of(config: &SourceConfig) -> Box<dyn Database> {
    match config {
        SourceConfig::Postgres(config) => Box::new(PostgresSource::new(config)),
        SourceConfig::Mysql(config) => Box::new(MysqlSource::new(config)),
        SourceConfig::Mongodb(config) => Box::new(MongodbSource::new(config)),
    }
}

fn rows_of(config: &SourceConfig) -> Box<dyn Rows> {
    match config {
        SourceConfig::Postgres(config) => Box::new(PostgresSource::new(config).into_rows()),
        SourceConfig::Mysql(config) => Box::new(MysqlSource::new(config).into_rows()),
        SourceConfig::Mongodb(config) => Box::new(MongodbSource::new(config)),
    }
}

/// Only an SQL database has a cleanup.
fn sql_of(config: &SourceConfig) -> Option<Arc<dyn SqlDatabase>> {
    match config {
        SourceConfig::Postgres(config) => Some(Arc::new(PostgresSource::new(config))),
        SourceConfig::Mysql(config) => Some(Arc::new(MysqlSource::new(config))),
        SourceConfig::Mongodb(_) => None,
    }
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
    Box::pin(async move { rows_of(config).open_sampler(config).await })
}

/// See [`Rows::survey_outboxes`].
pub fn survey_outboxes(
    config: &SourceConfig,
    since: Timestamp,
    awaits_prepared: bool,
) -> BoxFuture<'_, Result<Vec<OutboxWithRows>, SourceError>> {
    Box::pin(async move { rows_of(config).survey_outboxes(config, since, awaits_prepared).await })
}

/// Adds the lines of `tailpost check` about the old rows, a refill, the marks and the cleanup to those about the database.
/// `beginning` is `None` if the checkpoint could not be read.
pub fn check_rows<'a>(
    pipeline: &'a Pipeline,
    state_dir: &'a Path,
    beginning: Option<&'a PositionOrTraces>,
    findings: &'a mut Vec<Finding>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let rows = &*rows_of(&pipeline.source);
        let saved = beginning.and_then(|beginning| beginning.from.as_ref());
        let mut of_new_tables = backfill::check_new_tables(rows, pipeline, saved).await;
        // Only the checkpoint shows which tables are new. Failures stay, so that one run names all missing rights.
        of_new_tables.retain(|finding| beginning.is_some() || finding.verdict == FindingLevel::Bad);
        findings.extend(of_new_tables);
        findings.extend(backfill::check_refill(rows, pipeline, saved, findings).await);
        if let Some(marks) = marks_of(pipeline, state_dir) {
            findings.extend(cleanup::check_marks(&marks).await);
        }
        if let Some(database) = sql_of(&pipeline.source) {
            findings.extend(check_comparison(&*database, pipeline, saved).await);
            findings.extend(cleanup::check_cleanup(&*database, pipeline).await);
        }
    })
}

/// `None` if the pipeline has no marks.
pub fn marks_of(pipeline: &Pipeline, state_dir: &Path) -> Option<MarksContext> {
    MarksContext::new(sql_of(&pipeline.source)?, pipeline, state_dir)
}

/// `None` if the pipeline has no cleanup.
pub(crate) fn cleanup_with_notes(
    pipeline: &Pipeline,
    state_dir: &Path,
    handles: &Arc<PipelineHandles>,
    notes: &Arc<DeliveryNotes>,
) -> Option<CleanupContext> {
    CleanupContext::new(sql_of(&pipeline.source)?, pipeline, state_dir, handles, notes)
}

/// The cleanup for a command, with the endless task that reads its delivery records.
pub fn cleanup_of(
    pipeline: &Pipeline,
    state_dir: &Path,
    handles: &Arc<PipelineHandles>,
) -> Option<(CleanupContext, BoxFuture<'static, ()>)> {
    let (notes, keeping) = cleanup::open_delivery_notes(pipeline, state_dir, handles);
    Some((cleanup_with_notes(pipeline, state_dir, handles, &notes)?, keeping))
}
