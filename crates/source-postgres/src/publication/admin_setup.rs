//! The statements of a setup that concern the publication, and the remedies of `check` if they have not run.
//!
//! The pipeline's role gets the publication, because only the owner can leave the mark that reveals a lost slot.

use std::collections::BTreeSet;

use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_source::discovery::ServerSetup;

use super::PublicationCoverage;
use super::catalog::{GENERATED_COLUMNS, TableFacts, UNLOGGED};
use super::statements::{quote_each, quoted_table_names};
use crate::admin_sql::{BREAK, do_block};
use crate::connection::control::{ControlConnection, first_cell, quote_identifier, quote_literal};
use crate::error::PostgresError;

/// The publication's part of a setup. Each statement can run twice, and on another server.
pub(crate) struct PublicationSetup {
    /// The owners of the tables; empty if the pipeline selects only messages.
    pub(crate) owners: BTreeSet<String>,
    /// For an administrator.
    pub(crate) grant_create: Option<String>,
    /// For the tables' owner.
    pub(crate) set_logged: Vec<String>,
    pub(crate) create: String,
    /// For an administrator, after all other statements.
    pub(crate) hand_over: String,
    /// Whether this server needs the statements, because the pipeline's role cannot do their work itself.
    pub(crate) is_missing: bool,
}

impl PublicationSetup {
    /// Also adds the steps that SQL cannot do to `setup`.
    pub(crate) async fn plan(
        control: &ControlConnection,
        mut coverage: PublicationCoverage<'_>,
        (role, database_owner): (&str, &str),
        setup: &mut ServerSetup,
    ) -> Result<Self, PostgresError> {
        let mut set_logged = Vec::new();
        for table in &mut coverage.catalog.tables {
            if table.unlogged.take_if(|kind| kind == UNLOGGED).is_some() {
                let table = table.name.quoted();
                set_logged.push(format!(
                    "-- This locks the table while it is rewritten.\nALTER TABLE {table} SET LOGGED"
                ));
            }
        }
        // The children of a table join with it. On another server, they may have other names.
        let mut tables = coverage.tables_to_publish();
        tables.retain(|table| table.selected_own_or_ancestor_name(coverage.selector) == Some(&table.name));
        let owners = owners_of(&tables);
        let mut joined = owners.clone();
        joined.insert(role.to_owned());
        joined.extend(tables.is_empty().then(|| database_owner.to_owned()));
        Ok(Self {
            is_missing: needs_administrator(control, &coverage, setup).await?,
            grant_create: grant_create_to_owners(control, &owners).await?,
            create: create_block(&coverage, &tables),
            hand_over: hand_over_block(&coverage, &tables, role, &joined),
            set_logged,
            owners,
        })
    }
}

fn owners_of(tables: &[&TableFacts]) -> BTreeSet<String> {
    tables.iter().map(|table| table.owner.clone()).collect()
}

pub(crate) fn quote_roles(roles: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    Vec::from_iter(roles.into_iter().map(|role| quote_identifier(role.as_ref()))).join(", ")
}

/// `None` if the roles own the database. An earlier grant does not count, because the next server lacks it.
async fn grant_create_to_owners(
    control: &ControlConnection,
    owners: &BTreeSet<String>,
) -> Result<Option<String>, PostgresError> {
    const ACTION: &str = "find out who may create a publication";
    let sql = "SELECT ARRAY(SELECT owner FROM unnest($1::text[]) owner WHERE NOT pg_has_role(owner::name, datdba, 'USAGE')) \
               FROM pg_database WHERE datname = current_database()";
    let rows = control.query_rows(ACTION, sql, &[&Vec::from_iter(owners)]).await?;
    let lacking: Vec<String> = first_cell(&rows, ACTION)?;
    if lacking.is_empty() {
        return Ok(None);
    }
    grant_create(control, &quote_roles(lacking)).await.map(Some)
}

async fn grant_create(control: &ControlConnection, quoted_roles: &str) -> Result<String, PostgresError> {
    let database = quote_identifier(&control.query_database_name().await?);
    Ok(format!("GRANT CREATE ON DATABASE {database} TO {quoted_roles}"))
}

/// A missing handover does not count, because some services never allow it. `check` reports that.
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
    match coverage.publication_error() {
        Some(PostgresError::PublicationLacksTables { tables, .. }) if found.has_own_form => {
            setup.other_steps.push(diagnosis!(
                "the publication lacked {tables}, so send its present rows with `tailpost replay FILE --from rows \
                 --since TIME`"
            ));
            Ok(true)
        }
        error => {
            setup.other_steps.extend(error.map(|error| error.diagnosis()));
            Ok(false)
        }
    }
}

fn create_block(coverage: &PublicationCoverage<'_>, tables: &[&TableFacts]) -> String {
    let mut create = format!("CREATE PUBLICATION {}", quote_identifier(&coverage.config.publication));
    if !tables.is_empty() {
        // An older server refuses the option for generated columns, so only a table with such a column gets it.
        let has_generated = tables.iter().any(|table| table.has_generated_column);
        let options = coverage.publication_options(has_generated && coverage.version >= GENERATED_COLUMNS);
        let [tables, options] = [quote_each(tables), options].map(|list| list.join(&format!(",{BREAK}")));
        create = format!("{create}{BREAK}FOR TABLE {tables}{BREAK}WITH ({options})");
    }
    do_block(&format!(
        "BEGIN\n  {create};\nEXCEPTION WHEN duplicate_object THEN NULL;\nEND"
    ))
}

/// The block names the administrator through `format`. Supabase's library before version 3.2.3 crashes the server if a
/// role is granted to the keyword CURRENT_USER.
///
/// A role that the administrator has already joined is left out, because the REVOKE would end that membership too.
fn hand_over_block(
    coverage: &PublicationCoverage<'_>,
    tables: &[&TableFacts],
    role: &str,
    joined: &BTreeSet<String>,
) -> String {
    let (name, alter) = (
        quote_literal(&coverage.config.publication),
        coverage.alter_statement_prefix(),
    );
    let (quoted_role, role) = (quote_identifier(role), quote_literal(role));
    let joined = Vec::from_iter(joined.iter().map(|role| quote_literal(role))).join(&format!(",{BREAK}"));
    let add_tables = String::from_iter(tables.iter().map(|table| {
        let table = table.name.quoted();
        format!(
            "
  -- A recreated table has left the publication. To add it again also needs both owners.
  IF NOT EXISTS (SELECT FROM pg_publication_rel{BREAK}WHERE prpubid = pub.oid{BREAK}AND prrelid = {}::regclass) THEN
    {alter}{BREAK}ADD TABLE {table};
    RAISE WARNING 'To do: send its present rows with tailpost replay --from rows --since TIME';
  END IF;",
            quote_literal(&table)
        )
    }));
    do_block(&format!(
        "DECLARE
  pub pg_publication := (SELECT p FROM pg_publication p{BREAK}WHERE pubname = {name});
  member text := CASE WHEN current_setting('server_version_num')::int < 160000
    THEN 'MEMBER' ELSE 'SET' END;
  roles text := (SELECT string_agg(quote_ident(rolname), ', ') FROM pg_roles
    WHERE rolname IN ({joined})
      AND NOT (rolsuper OR pg_has_role(oid, 'USAGE') OR pg_has_role(oid, member)));
  lacks_create bool :=
    NOT has_database_privilege({role},{BREAK}current_database(), 'CREATE');
BEGIN
  IF pub.puballtables THEN RETURN; END IF;
  IF roles IS NOT NULL THEN EXECUTE format('GRANT %s TO %I', roles, current_user); END IF;
  IF lacks_create THEN
    EXECUTE format('GRANT CREATE ON DATABASE %I TO %I',{BREAK}current_database(),{BREAK}{role});
  END IF;
  {alter}{BREAK}OWNER TO {quoted_role};{add_tables}
  IF lacks_create THEN
    EXECUTE format('REVOKE CREATE ON DATABASE %I FROM %I',{BREAK}current_database(),{BREAK}{role});
  END IF;
  IF roles IS NOT NULL THEN EXECUTE format('REVOKE %s FROM %I', roles, current_user); END IF;
EXCEPTION WHEN OTHERS THEN
  RAISE WARNING 'The handover was left out (%). tailpost check says what is missing.', SQLERRM;
END"
    ))
}

/// Checks that a first start can create the publication.
pub(super) async fn check_can_create_publication(
    control: &ControlConnection,
    coverage: &PublicationCoverage<'_>,
) -> Result<(), PostgresError> {
    let create = coverage.create_publication_sql()?;
    let mut foreign = coverage.tables_to_publish();
    foreign.retain(|table| !table.owned);
    let as_administrator = |grant| format!("as an administrator, run {grant}");
    let (what, remedy) = if !foreign.is_empty() {
        let owners = owners_of(&coverage.tables_to_publish());
        let as_owner = format!("as the owner {}, run {create}", quote_roles(&owners));
        let remedy = match grant_create_to_owners(control, &owners).await? {
            Some(grant) => format!("{}. Then, {as_owner}", as_administrator(grant)),
            None => as_owner,
        };
        (format!("is not the owner of {}", quoted_table_names(&foreign)), remedy)
    } else if control.has_create_privilege_on_database().await? {
        return Ok(());
    } else {
        (
            "has no CREATE privilege on this database".to_owned(),
            as_administrator(grant_create(control, &coverage.quoted_role()).await?),
        )
    };
    Err(PostgresError::MayNotPublish {
        publication: coverage.config.publication.clone(),
        what,
        remedy,
    })
}

impl PublicationCoverage<'_> {
    fn quoted_role(&self) -> String {
        quote_identifier(self.config.dsn.config.get_user().unwrap_or_default())
    }

    /// `None` if tailpost owns the publication, or would not alter it anyway.
    pub(crate) fn missing_handover_warning(&self) -> Option<Diagnosis> {
        let found = self.publication.as_ref()?;
        (self.config.create && found.has_own_form && !found.is_ours).then(|| {
            diagnosis!(
                "`{}` belongs to {}, so tailpost cannot leave its mark there. If the slot and the checkpoint are both \
                 lost, the next start looks like a first start, and misses events",
                self.config.publication,
                quote_identifier(&found.owner)
            )
            .with_remedy(format!(
                "keep the checkpoint on a disk or in a store that lasts. To hand the publication over, use the last \
                 section of `tailpost init --sql`, or as a superuser, run {} OWNER TO {}",
                self.alter_statement_prefix(),
                self.quoted_role()
            ))
        })
    }
}
