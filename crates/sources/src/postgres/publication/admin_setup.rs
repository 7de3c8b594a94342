//! The part of an administrator's setup that concerns the publication.
//!
//! The pipeline's role gets the publication, because only the owner can leave the mark that reveals a lost slot.

use tailpost_base::config;

use super::PublicationCoverage;
use super::catalog::{GENERATED_COLUMNS, TableFacts, UNLOGGED};
use super::statements::{PUBLISH_GENERATED_COLUMNS, quote_each, quoted_table_names};
use crate::discovery::ServerSetup;
use crate::postgres::admin_sql::{in_one_line, print_to_do, with_rights_of_owners};
use crate::postgres::connection::control::{ControlConnection, quote_identifier, quote_literal};
use crate::postgres::error::PostgresError;
use crate::select::ChangeSelector;

/// Steps in PL/pgSQL that need the rights of owners, and can run twice.
#[derive(Default)]
pub(in crate::postgres) struct OwnerSteps {
    pub(in crate::postgres) steps: Vec<String>,
    pub(in crate::postgres) quoted_tables: Vec<String>,
    /// Whether this server lacks one of the steps.
    pub(in crate::postgres) is_missing: bool,
}

pub(in crate::postgres) async fn plan_publication_setup(
    control: &ControlConnection,
    config: &config::PostgresSourceConfig,
    role: &str,
    plan: &mut OwnerSteps,
    setup: &mut ServerSetup,
) -> Result<(), PostgresError> {
    let selector = ChangeSelector::for_postgres(config);
    let mut coverage = PublicationCoverage::read(control, config, &selector).await?;
    for table in &mut coverage.catalog.tables {
        if table.unlogged.take_if(|kind| kind == UNLOGGED).is_some() {
            plan.is_missing = true;
            plan.steps.push(format!(
                "-- This locks the table while it is rewritten.\nALTER TABLE {} SET LOGGED",
                table.name.quoted()
            ));
        }
    }
    plan.is_missing |= needs_administrator(control, &coverage, setup).await?;
    plan.quoted_tables = quote_each(&coverage.tables_to_publish());
    plan.steps.extend(publication_steps(&coverage, role));
    Ok(())
}

/// Also adds the steps that SQL cannot do to `setup`.
async fn needs_administrator(
    control: &ControlConnection,
    coverage: &PublicationCoverage<'_>,
    setup: &mut ServerSetup,
) -> Result<bool, PostgresError> {
    let Some(found) = &coverage.publication else {
        return match check_can_create_publication(control, coverage).await {
            Err(PostgresError::MayNotPublish { .. }) => Ok(true),
            checked => checked.map(|()| false),
        };
    };
    let has_own_form = found.via_root && !(found.all_tables || found.updates || found.deletes);
    match coverage.publication_error() {
        Some(PostgresError::PublicationLacksTables { tables, .. }) if has_own_form => {
            setup.other_steps.push(replay_advice(&tables));
            Ok(true)
        }
        error => {
            setup.other_steps.extend(error.map(|error| error.to_string()));
            Ok(has_own_form && !found.is_ours && !control.is_in_recovery().await?)
        }
    }
}

fn replay_advice(tables: &str) -> String {
    format!(
        "the publication lacked {tables}, so send its present rows with `tailpost replay FILE --from rows --since TIME`"
    )
}

/// Leaves to the pipeline all that its role may do, because the pipeline also sends the present rows of an added table.
fn publication_steps(coverage: &PublicationCoverage<'_>, role: &str) -> Vec<String> {
    let (name, alter) = (
        quote_literal(&coverage.config.publication),
        coverage.alter_statement_prefix(),
    );
    let (quoted_role, role) = (quote_identifier(role), quote_literal(role));
    let tables = coverage.tables_to_publish();
    let id = |table: &TableFacts| format!("{}::regclass", quote_literal(&table.name.quoted()));
    let owns = |table| {
        format!(
            "(SELECT pg_has_role({role}, relowner, 'USAGE') FROM pg_class WHERE oid = {})",
            id(table)
        )
    };
    let owns_all = String::from_iter(tables.iter().flat_map(|table| ["\n  AND ".to_owned(), owns(table)]));
    let may_create = format!("has_database_privilege({role}, current_database(), 'CREATE')");
    let publication = format!("SELECT FROM pg_publication p WHERE pubname = {name}");
    let create = coverage.create_publication_sql_for_version(GENERATED_COLUMNS - 1);
    let mut steps = vec![format!(
        "
-- Create the publication, unless the role can do that itself.
IF NOT EXISTS ({publication})
  AND NOT ({may_create}{owns_all}) THEN
  {create};
  IF current_setting('server_version_num')::int >= {GENERATED_COLUMNS} THEN {alter} SET ({PUBLISH_GENERATED_COLUMNS}); END IF;
END IF"
    )];
    steps.extend(tables.iter().map(|table| {
        format!(
            "
-- A table that was dropped and created again is no longer in the publication.
IF EXISTS ({publication} AND pubviaroot AND NOT (puballtables OR pubupdate OR pubdelete)
  AND p.oid NOT IN (SELECT prpubid FROM pg_publication_rel WHERE prrelid = {}))
  AND NOT {} THEN
  {alter} ADD TABLE ONLY {};
  {};
END IF",
            id(table),
            owns(table),
            table.name.quoted(),
            print_to_do(&replay_advice(&table.name.quoted()))
        )
    }));
    steps.push(format!(
        "
-- Hand the publication over. Its new owner needs CREATE for that moment.
IF EXISTS ({publication} AND NOT puballtables AND pg_get_userbyid(pubowner) <> {role}) THEN
  DECLARE had_right bool := {may_create}; BEGIN
    IF NOT had_right THEN EXECUTE format('GRANT CREATE ON DATABASE %I TO %I', current_database(), {role}); END IF;
    {alter} OWNER TO {quoted_role};
    IF NOT had_right THEN EXECUTE format('REVOKE CREATE ON DATABASE %I FROM %I', current_database(), {role}); END IF;
  END;
END IF"
    ));
    steps
}

/// Checks that a first start can create the publication.
pub(super) async fn check_can_create_publication(
    control: &ControlConnection,
    coverage: &PublicationCoverage<'_>,
) -> Result<(), PostgresError> {
    let create = coverage.create_publication_sql()?;
    let mut foreign = coverage.tables_to_publish();
    foreign.retain(|table| !table.owned);
    let can_create = control.has_create_privilege_on_database().await?;
    if can_create && foreign.is_empty() {
        return Ok(());
    }
    let role = coverage.config.dsn.config.get_user().unwrap_or_default();
    let quoted_role = quote_identifier(role);
    let right = format!(
        "CREATE ON DATABASE {}",
        quote_identifier(&control.query_database_name().await?)
    );
    let mut steps = Vec::from_iter((!can_create).then(|| format!("GRANT {right} TO {quoted_role}")));
    let what = if foreign.is_empty() {
        "has no CREATE privilege on this database".to_owned()
    } else {
        steps.extend([
            create,
            format!("{} OWNER TO {quoted_role}", coverage.alter_statement_prefix()),
        ]);
        steps.extend((!can_create).then(|| format!("REVOKE {right} FROM {quoted_role}")));
        format!("is not the owner of {}", quoted_table_names(&foreign))
    };
    Err(PostgresError::MayNotPublish {
        publication: coverage.config.publication.clone(),
        what,
        statement: in_one_line(&with_rights_of_owners(role, &quote_each(&foreign), &steps)),
    })
}
