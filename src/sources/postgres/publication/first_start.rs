//! The part of an administrator's setup that concerns the publication.

use super::catalog::UNLOGGED;
use super::{PublicationCoverage, check_can_create};
use crate::config;
use crate::sources::discovery::ServerSetup;
use crate::sources::postgres::connection::control::ControlConnection;
use crate::sources::postgres::error::PostgresError;
use crate::sources::select::ChangeSelector;

/// Adds no statement for a publication that the first start can create.
pub(in crate::sources::postgres) async fn plan_publication(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
    setup: &mut ServerSetup,
) -> Result<(), PostgresError> {
    let selector = ChangeSelector::for_postgres(config);
    let mut survey = PublicationCoverage::read(control, config, &selector).await?;
    for table in &mut survey.catalog.tables {
        if table.unlogged.take_if(|kind| kind == UNLOGGED).is_some() {
            setup.statements.push(format!(
                "-- This locks the table while it is rewritten.\nALTER TABLE {} SET LOGGED",
                table.name.quoted()
            ));
        }
    }
    if survey.publication.is_some() {
        setup
            .other_steps
            .extend(survey.publication_error().map(|error| error.to_string()));
        return Ok(());
    }
    match check_can_create(control, &survey).await {
        Err(PostgresError::MayNotPublish { .. }) => setup.statements.push(survey.create_statement()?),
        checked => checked?,
    }
    Ok(())
}
