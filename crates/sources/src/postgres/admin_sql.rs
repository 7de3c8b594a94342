//! Builds SQL for an administrator who may be no superuser.
//!
//! RDS, Cloud SQL and Azure give their administrator CREATEROLE, but no rights on the objects of other roles. tailpost
//! knows neither who runs the SQL nor on which server, so the SQL looks at the catalog itself.

use super::connection::control::quote_literal;

pub(super) const IS_ON_RDS: &str = "to_regrole('rds_iam') IS NOT NULL";

/// Wraps PL/pgSQL into one statement.
pub(super) fn do_block(body: &str) -> String {
    // A table's name may contain the tag.
    let mut tag = "$do$".to_owned();
    while body.contains(&tag) {
        tag.insert(1, '_');
    }
    format!("DO {tag} {body} {tag}")
}

/// Runs PL/pgSQL `steps` with the rights of `role`, and of the owners of the database, the tables and their schemas.
///
/// The administrator stays a member of these roles, so later remedies can be plain SQL. On RDS it leaves them again. If it
/// may not join a role, only a step that needs this role fails.
pub(super) fn with_rights_of_owners(role: &str, quoted_tables: &[String], steps: &[String]) -> String {
    let (role, steps) = (quote_literal(role), steps.join(";\n"));
    let tables = Vec::from_iter(quoted_tables.iter().map(|table| quote_literal(table))).join(", ");
    // A cast to `regclass` would need a right on the schema already.
    let table_owners = if tables.is_empty() {
        String::new()
    } else {
        format!(
            "\n  UNION SELECT unnest(ARRAY[relowner, nspowner]) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace\
             \n  WHERE ARRAY[nspname, relname]::text[] IN (SELECT parse_ident(unnest(ARRAY[{tables}])))"
        )
    };
    do_block(&format!(
        "DECLARE r regrole; owners oid[] := ARRAY(SELECT oid FROM pg_roles WHERE NOT (pg_has_role(oid, 'USAGE') OR rolsuper OR rolname ~ '^pg_')
  AND (rolname = {role} OR oid IN (SELECT datdba FROM pg_database WHERE datname = current_database(){table_owners})));
BEGIN
-- An administrator who is no superuser becomes a member of the owners' roles.
FOREACH r IN ARRAY owners LOOP BEGIN EXECUTE format('GRANT %s TO CURRENT_USER', r);
EXCEPTION WHEN others THEN RAISE WARNING '%', SQLERRM; END; END LOOP;

{steps};

-- On RDS, it could no longer log in with a password once one of these roles uses IAM.
FOR r IN SELECT o FROM unnest(owners) o WHERE pg_has_role(o, 'USAGE') AND {IS_ON_RDS}
LOOP EXECUTE format('REVOKE %s FROM CURRENT_USER', r); END LOOP;
END"
    ))
}

/// The form of a statement for a remedy.
pub(super) fn in_one_line(statement: &str) -> String {
    let lines = statement.lines().map(str::trim);
    Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with("--"))).join(" ")
}

/// PL/pgSQL that prints a step for which SQL is not enough.
pub(super) fn print_to_do(text: &str) -> String {
    format!("RAISE WARNING 'To do: %', {}", quote_literal(text))
}
