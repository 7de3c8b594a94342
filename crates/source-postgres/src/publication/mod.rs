//! Creates the publication if it is missing and `create` allows that, and compares it with the tables that the pipeline
//! selects.
//!
//! A selected table that is not in the publication would lose events silently. tailpost adds such a table to its own
//! publication. With any other publication, the start fails, and a running pipeline becomes not ready.

pub(crate) mod admin_setup;
pub(crate) mod adoption;
pub(crate) mod age;
pub(crate) mod catalog;
mod coverage;
pub(crate) mod journal;
pub(crate) mod moments;
pub(crate) mod readers;
pub(crate) mod remembered;
mod revision;
mod statements;
pub(crate) mod temporary;

use tailpost_backfill::ExistingRowsDecision;
use tailpost_config as config;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::{Failure, diagnosis};
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::WantedStart;

use self::admin_setup::check_can_create_publication;
pub(crate) use self::catalog::query_catalog_fingerprint;
use self::coverage::CaptureGap;
pub(crate) use self::coverage::PublicationCoverage;
use super::connection::control::{ControlConnection, WAIT_FOR_LOCKS};
use super::error::PostgresError;

/// Creates the publication if it is missing, and refuses a start that would miss a selected table.
///
/// `again` says that this process was connected before. The publication must be created before the slot: the server
/// looks it up as of the LSN being decoded, and does not find a newer publication.
pub(crate) async fn ensure_publication<'a>(
    control: &ControlConnection,
    config: &'a config::PostgresSourceConfig,
    selector: &'a ChangeSelector,
    wanted: &WantedStart,
    again: bool,
) -> Result<PublicationCoverage<'a>, PostgresError> {
    let name = &config.publication;
    let mut coverage = PublicationCoverage::read(control, config, selector).await?;
    let is_first = wanted.has_no_past();
    let first_start = is_first || wanted.is_recovery();
    // `--accept-gap` must be able to release a renamed outbox, whose old name then matches no table.
    let may_lack_table = !is_first && wanted.may_skip_unusable_events && coverage.publication.is_some();
    // A temporary slot means `tailpost tail`, which only watches and so cannot lose events.
    if first_start && !may_lack_table && !again && !config.slot_kind.is_temporary() {
        for gap in coverage.find_uncaptured_tables() {
            if let CaptureGap::Fault(error) = gap {
                return Err(error);
            }
        }
    }
    if !again
        && !config.slot_kind.is_temporary()
        && let Some(refusal) = coverage.selected_table_findings().refusal
    {
        return Err(PostgresError::UnfitOutbox(refusal));
    }
    if coverage.publication.is_none() {
        let statement = coverage.create_publication_sql()?;
        // A replay copies the slot of a pipeline that has run, and creates nothing whatever the file allows.
        let is_replay = config.slot_kind.original().is_some();
        if !config.create && !is_replay {
            return Err(PostgresError::PublicationMissing {
                publication: name.clone(),
                remedy: statement,
            });
        }
        if !first_start || is_replay {
            return Err(PostgresError::PublicationLost {
                publication: name.clone(),
                remedy: statement,
            });
        }
        // Another instance may create the publication first. Either way, it is checked below.
        let created = control.create_publication_if_absent(name, &statement).await;
        if created.is_err() {
            // Unlike the server's refusal, this error has a remedy.
            check_can_create_publication(control, &coverage).await?;
        }
        if created? {
            tracing::info!(publication = name, statement, "publication created");
        }
        coverage = PublicationCoverage::read(control, config, selector).await?;
    }
    if let Some(statement) = coverage
        .generated_columns_statement()
        .filter(|_| coverage.may_alter_publication())
    {
        control.execute("publish the generated columns", &statement).await?;
        tracing::info!(
            statement,
            "publication changed, so that the server accepts the application's updates"
        );
        coverage = PublicationCoverage::read(control, config, selector).await?;
    }
    match coverage.publication_error() {
        // After a reconnect, keep streaming the other tables. The pipeline reports that it is not ready.
        Some(PostgresError::PublicationLacksTables { .. }) if again => Ok(coverage),
        Some(error) => Err(error),
        None => Ok(coverage),
    }
}

/// Adds the missing tables whose rows a backfill sends, or the pipeline file skips. The others are left to an adoption.
pub(crate) async fn add_tables_needing_no_copy(
    control: &ControlConnection,
    coverage: &PublicationCoverage<'_>,
    old_rows: &ExistingRowsDecision,
) -> Result<(), PostgresError> {
    let mut tables = coverage.addable_tables();
    tables.retain(|table| {
        table
            .selected_own_or_ancestor_name(coverage.selector)
            .is_some_and(|name| old_rows.is_backfilled_or_skipped(&name.schema, &name.name))
    });
    for table in &tables {
        let statements = format!("{WAIT_FOR_LOCKS}; {}", coverage.add_table_statement(table));
        control.execute("add the table to the publication", &statements).await?;
        tracing::info!(table = %table.name, "a new table was added to the publication");
    }
    if !tables.is_empty() {
        let relations: Vec<u32> = tables.iter().map(|table| table.oid).collect();
        adoption::wait_for_writers_then_invalidate_cache(control, &coverage.config.publication, &relations).await?;
    }
    Ok(())
}

/// The lines of `tailpost check` about the publication and the tables.
pub(crate) async fn check_publication(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
    is_first_start: bool,
) -> Result<Vec<Finding>, PostgresError> {
    const SUBJECT: &str = "publication";
    let name = &config.publication;
    let selector = ChangeSelector::for_postgres(config);
    let coverage = PublicationCoverage::read(control, config, &selector).await?;
    let addable = coverage.addable_tables();
    let mut findings = vec![match (&coverage.publication, coverage.publication_error()) {
        (None, _) if !config.create => Finding::bad(
            SUBJECT,
            match coverage.create_publication_sql() {
                Ok(statement) => diagnosis!("`{name}` does not exist, and the pipeline file has `create: false`")
                    .with_remedy(format!("before you create the slot, run {statement}")),
                Err(error) => error.diagnosis(),
            },
        ),
        (None, _) if !is_first_start => {
            let lost = coverage
                .create_publication_sql()
                .map(|remedy| PostgresError::PublicationLost {
                    publication: name.clone(),
                    remedy,
                });
            Finding::bad(SUBJECT, lost.unwrap_or_else(|error| error).diagnosis())
        }
        (None, _) => match check_can_create_publication(control, &coverage).await {
            Ok(()) => Finding::good(
                SUBJECT,
                format!("`{name}` does not exist; tailpost creates it at the pipeline's first start"),
            ),
            Err(error) => Finding::bad(SUBJECT, error.diagnosis()),
        },
        (Some(_), Some(error)) => Finding::bad(SUBJECT, error.diagnosis()),
        (Some(_), None) if addable.is_empty() => {
            Finding::good(SUBJECT, format!("`{name}` has all tables that the pipeline lists"))
        }
        (Some(_), None) => Finding::warning(
            SUBJECT,
            format!(
                "`{name}` does not include {} yet; tailpost adds the missing tables when it runs",
                statements::quoted_table_names(&addable)
            ),
        ),
    }];
    let handover = coverage.missing_handover_warning();
    findings.extend(handover.map(|text| Finding::warning(SUBJECT, text)));
    if selector.selects_any_table() && config.create && coverage.publication.as_ref().is_none_or(|found| found.is_ours)
    {
        findings.push(Finding::good(
            "new tables",
            "are added with their rows within 10 seconds, if the DSN's role owns them",
        ));
    }
    findings.extend(coverage.selected_table_findings().into_findings(is_first_start));
    Ok(findings)
}
