//! A publication for one `run --dev`, or for one `tailpost tail` while the pipeline has not yet created or completed its own.
//!
//! The pipeline's own publication is left alone, because its content decides which rows a later start copies.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tailpost_config as config;
use tailpost_core::report::{Failure, log_failure};
use tailpost_source::select::ChangeSelector;

use super::check_can_create_publication;
use super::coverage::{CaptureGap, PublicationCoverage};
use super::journal::AdoptionJournal;
use crate::connection::control::{ControlConnection, WAIT_FOR_LOCKS, first_cell};
use crate::connection::server_choice::UsableServerSearch;
use crate::error::PostgresError;

const ACTION: &str = "manage the temporary publication";

/// The publications of killed commands. The name has the pid of the session that created the publication.
const ABANDONED: &str = "
SELECT ARRAY(SELECT pubname::text FROM pg_publication
    WHERE pubname ~ '^tailpost_(tail|dev)_[0-9a-f]{8}_[0-9]+$' AND pg_has_role(pubowner, 'USAGE') AND NOT pg_is_in_recovery()
    AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid::text = split_part(pubname, '_', 4))
    AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE temporary AND starts_with(pubname, slot_name)))";

pub struct TemporaryPublication {
    config: Arc<config::PostgresSourceConfig>,
    /// Shows to other commands that the publication is in use, also before its slot exists.
    _session: ControlConnection,
}

impl TemporaryPublication {
    /// Creates a publication, and names it in `visit`. Returns `None` if a start of `pipeline` would leave its own
    /// publication as it is.
    pub(crate) async fn create_if_needed(
        pipeline: &config::PostgresSourceConfig,
        visit: &mut config::PostgresSourceConfig,
    ) -> Result<Option<Self>, PostgresError> {
        if !pipeline.create {
            return Ok(None);
        }
        let control = connect(&Arc::new(visit.clone())).await?;
        drop_abandoned_publications(&control).await?;
        let selector = ChangeSelector::for_postgres(pipeline);
        let coverage = PublicationCoverage::read(&control, pipeline, &selector).await?;
        if coverage.publication.is_some() && coverage.addable_tables().is_empty() {
            return Ok(None);
        }
        for gap in coverage.find_uncaptured_tables() {
            if let CaptureGap::Fault(error) = gap {
                return Err(error);
            }
        }
        check_can_create_publication(&control, &coverage).await?;
        name_publication_after_session(&control, visit).await?;
        let statement = PublicationCoverage::read(&control, visit, &selector)
            .await?
            .create_publication_sql()?;
        control
            .create_publication_if_absent(&visit.publication, &statement)
            .await?;
        tracing::info!(
            publication = visit.publication,
            "a publication was created for this command, and is dropped at its end"
        );
        Ok(Some(Self {
            config: Arc::new(visit.clone()),
            _session: control,
        }))
    }

    /// Uses a new connection, because the first one may be lost by now.
    pub fn remove(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let name = &self.config.publication;
            let dropping = async { drop_publication(&connect(&self.config).await?, name).await };
            if let Err(error) = dropping.await {
                log_failure!(
                    warn,
                    error = error.diagnosis().with_remedy(format!("run DROP PUBLICATION {name}")),
                    "a publication stays behind"
                );
            }
        })
    }
}

/// Creates the publication of `run --dev`, and names it in `reader`. With `is_empty`, the stream adds each table with its rows.
pub(crate) async fn create_dev_publication(
    control: &ControlConnection,
    reader: &mut config::PostgresSourceConfig,
    is_empty: bool,
) -> Result<(), PostgresError> {
    drop_abandoned_publications(control).await?;
    name_publication_after_session(control, reader).await?;
    let selector = ChangeSelector::for_postgres(reader);
    let coverage = PublicationCoverage::read(control, reader, &selector).await?;
    match check_can_create_publication(control, &coverage).await {
        Err(PostgresError::MayNotPublish { what, .. }) => return Err(PostgresError::DevMayNotPublish { what }),
        checked => checked?,
    }
    let name = &reader.publication;
    let statement = if is_empty {
        format!("CREATE PUBLICATION {name}")
    } else {
        coverage.create_publication_sql()?
    };
    control.create_publication_if_absent(name, &statement).await.map(drop)
}

/// Takes all tables out of the publication of `run --dev`, so that the next stream adds them again, with their rows.
pub(crate) async fn empty_dev_publication(control: &ControlConnection, name: &str) -> Result<(), PostgresError> {
    let sql = "SELECT string_agg('ONLY ' || prrelid::regclass, ', ') FROM pg_publication_rel \
               JOIN pg_publication p ON p.oid = prpubid WHERE pubname = $1";
    let tables: Option<String> = first_cell(&control.query_rows(ACTION, sql, &[&name]).await?, ACTION)?;
    let mut journal = AdoptionJournal::read(control, name).await?;
    journal.pending.clear();
    let drop_tables = tables.map(|tables| format!("; {WAIT_FOR_LOCKS}; ALTER PUBLICATION {name} DROP TABLE {tables}"));
    control
        .execute(
            ACTION,
            &(journal.comment_statement(name) + &drop_tables.unwrap_or_default()),
        )
        .await
}

async fn drop_abandoned_publications(control: &ControlConnection) -> Result<(), PostgresError> {
    for name in first_cell::<Vec<String>>(&control.query_rows(ACTION, ABANDONED, &[]).await?, ACTION)? {
        drop_publication(control, &name).await?;
    }
    Ok(())
}

async fn name_publication_after_session(
    control: &ControlConnection,
    reader: &mut config::PostgresSourceConfig,
) -> Result<(), PostgresError> {
    let rows = control.query_rows(ACTION, "SELECT pg_backend_pid()", &[]).await?;
    reader.publication = format!("{}_{}", reader.slot, first_cell::<i32>(&rows, ACTION)?);
    Ok(())
}

async fn connect(config: &Arc<config::PostgresSourceConfig>) -> Result<ControlConnection, PostgresError> {
    let (reached, _) = Box::pin(UsableServerSearch::new(config)?.connect_to_next()).await?;
    Ok(reached.control)
}

pub(crate) async fn drop_publication(control: &ControlConnection, name: &str) -> Result<(), PostgresError> {
    let statements = format!("DROP PUBLICATION IF EXISTS {name}; SET LOCAL synchronous_commit = local");
    control.execute(ACTION, &statements).await
}
