//! An administrator with only the rights that RDS, Cloud SQL and Azure give. Tests run set-ups and remedies as this user.

use regex::Regex;

use super::app::{App, Door};
use crate::support::{Bed, Db, TestBed, unique_name};

const PASSWORD: &str = "chief-pw";

/// No service gives SUPER, FILE or the right to change server variables.
const MYSQL_RIGHTS: &str = "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, ALTER, INDEX, REFERENCES, PROCESS, CREATE USER, \
                            REPLICATION SLAVE, REPLICATION CLIENT";

/// On PostgreSQL it has created the other roles, but has none of their rights.
pub struct ManagedAdmin {
    pub door: Door,
    name: String,
    superuser: Door,
}

impl ManagedAdmin {
    pub fn create(bed: &Bed) -> Self {
        Self::create_with(match bed {
            Bed::Postgres(bed) => Door::new(Db::Postgres, &bed.postgres.admin_url),
            Bed::Mysql(mysql) => Door::new(bed.db(), &mysql.database.mysql.admin_url),
            Bed::Mongodb(_) => panic!("MongoDB has no SQL"),
        })
    }

    /// An administrator who has joined the owners' roles, as docs/connect/postgres.md says.
    pub fn after_setup(bed: &TestBed) -> Self {
        let admin = Self::create_with(Door::new(Db::Postgres, &bed.postgres.admin_url));
        admin.join("repl, app");
        admin
    }

    /// Gives the administrator the privileges of these roles.
    pub fn join(&self, roles: &str) {
        self.run(&format!("GRANT {roles} TO {}", self.name));
    }

    fn create_with(superuser: Door) -> Self {
        let name = unique_name();
        let mut root = superuser.open().unwrap();
        if superuser.db == Db::Postgres {
            root.run(&format!(
                "CREATE ROLE {name} LOGIN CREATEROLE CREATEDB REPLICATION BYPASSRLS PASSWORD '{PASSWORD}'"
            ));
            if !is_before_postgres_16(&mut root) {
                let roles = root.text("SELECT string_agg(rolname, ', ') FROM pg_roles WHERE rolname IN ('app', 'repl', current_database())");
                root.run(&format!(
                    "GRANT {roles} TO {name} WITH ADMIN true, INHERIT false, SET false"
                ));
            }
        } else {
            root.run(&format!(
                "CREATE USER {name} IDENTIFIED BY '{PASSWORD}'; GRANT {MYSQL_RIGHTS} ON *.* TO {name} WITH GRANT OPTION"
            ));
        }
        let (scheme, rest) = superuser.url.split_once("://").unwrap();
        let url = format!("{scheme}://{name}:{PASSWORD}@{}", rest.split_once('@').unwrap().1);
        Self {
            door: Door::new(superuser.db, &url),
            name,
            superuser,
        }
    }

    pub fn run(&self, statements: &str) {
        self.door.open().unwrap().run(statements);
        self.give_attributes_as_the_service(statements);
    }

    /// Before PostgreSQL 16, only a superuser can give REPLICATION and BYPASSRLS. The services have changed their
    /// servers for that, which a test cannot do.
    pub fn give_attributes_as_the_service(&self, statements: &str) {
        let attribute = Regex::new(r#"ALTER ROLE "\w+" (REPLICATION|BYPASSRLS)"#).unwrap();
        for statement in attribute.find_iter(statements) {
            let mut root = self.superuser.open().unwrap();
            if is_before_postgres_16(&mut root) {
                root.run(statement.as_str());
            }
        }
    }
}

fn is_before_postgres_16(connection: &mut App) -> bool {
    connection.text("SHOW server_version_num").parse::<u32>().unwrap() < 160_000
}

impl Drop for ManagedAdmin {
    fn drop(&mut self) {
        let name = &self.name;
        let statements = match self.door.db {
            Db::Postgres => format!("REASSIGN OWNED BY {name} TO CURRENT_USER; DROP OWNED BY {name}; DROP ROLE {name}"),
            _ => format!("DROP USER {name}"),
        };
        let _ = self.superuser.open().and_then(|mut root| root.try_run(&statements));
    }
}
