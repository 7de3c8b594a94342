//! The path of your-outbox.md beside a poller, and production.md without a superuser, and the same two files on the next database.

use std::fs;

use super::guide::YOUR_OUTBOX;
use super::newcomer::{Newcomer, PASSWORD};
use super::page::{assert_shows, snippets};
use super::poller_records::{Shop, plain};

use crate::support::mysql::Flavor;
use crate::support::server::OwnServer;
use crate::support::{Bed, Db, EditText, over_each};

const PRODUCTION: &str = include_str!("../../../docs/production.md");
const COLUMNS: &str = ", sent_at timestamp NULL, created_at timestamp NOT NULL DEFAULT now()";
const TABLE: &str = "CREATE TABLE outbox (topic text, payload json)";

fn open_shop(bed: Bed) -> Shop {
    let user = Newcomer::in_bed(bed);
    user.bed.app().run(&Shop::table(COLUMNS));
    Shop::of(user)
}

pub(super) fn psql(user: &Newcomer) -> String {
    format!("psql -v ON_ERROR_STOP=1 -d '{}'", user.admin.door.url)
}

/// Leaves `pipeline.yaml` and `setup.sql` in the user's directory.
fn follow_the_guide(shop: &Shop) {
    let Shop { user, .. } = shop;
    shop.write(1..=300);
    shop.send(1..=300, plain);
    user.bed.app().run("UPDATE outbox SET sent_at = now()");
    let page = user.with_own_names(&YOUR_OUTBOX.edit("psql -d shop", &psql(user)));
    let [_, role, init, _, grant, _, run, ..] = snippets::<15>(&page);
    let export = init.lines().next().unwrap();
    if user.bed.db() == Db::Postgres {
        user.admin.join("app");
        let has_role = user
            .bed
            .admin()
            .text(&user.bed.fill("SELECT (to_regrole('<name>') IS NOT NULL)::text"));
        if has_role != "true" {
            user.admin.run(&role);
        }
        let said = user.run_in_shell(&format!("{init}\n{grant}"));
        assert!(
            said.contains("-f setup.sql") && !said.contains("GRANT SELECT"),
            "{said}"
        );
        user.admin.give_attributes_as_the_service(&user.read("setup.sql"));
    } else {
        user.create_role();
        user.admin.run(&user.bed.fill("GRANT SELECT ON outbox TO <name>"));
        user.run_in_shell(&init);
        user.run_printed_sql();
    }
    assert_shows(
        &user.run_in_shell(&init),
        "300 of the poller's 300 newest records come out the same ...",
    );
    shop.write(301..=420);
    assert_shows(
        &user.run_in_shell(&format!("{export}\n{run}")),
        "0 failures, ...\n... backfill complete rows=120 ...",
    );
    assert_eq!(user.bed.reader(&["events"]).all().len(), 420);
}

/// Copies the page's cleanup into the user's file, and runs that file.
fn go_to_production(user: &Newcomer) {
    let page = user.with_own_names(
        &PRODUCTION
            .edit("topic: orders", "topic: <name>")
            .edit("public.", "<schema>."),
    );
    let [pipeline, grant, check, ..] = snippets::<5>(&page);
    let keys = &pipeline[pipeline.find("  cleanup:").unwrap()..];
    let trial = user.read("pipeline.yaml");
    fs::write(user.path("orders.yaml"), [&trial, keys].concat()).unwrap();
    if user.bed.db() == Db::Postgres {
        user.bed.app().run(&grant);
    } else {
        user.admin.run(&grant);
    }
    let export = format!("export POSTGRES_DSN='{}'", user.dsn);
    user.run_in_shell(&format!("{export}\n{check}\ntailpost run orders.yaml"));
}

/// The administrator may not join such a role, as on Neon.
#[test]
fn the_setup_and_production_guides_work_with_a_role_from_a_services_console() {
    let server = OwnServer::start("pg18", &[]);
    let shop = open_shop(Bed::on(Db::Postgres, &server));
    let Shop { user, .. } = &shop;
    let console = format!("CREATE ROLE <name> LOGIN REPLICATION PASSWORD '{PASSWORD}'");
    user.bed.admin().run(&user.bed.fill(&console));
    follow_the_guide(&shop);
    shop.write(421..=430);
    go_to_production(user);
    assert_eq!(user.bed.reader(&["events"]).all().len(), 430);
    let checked = user.run_in_shell(&format!("POSTGRES_DSN='{}' tailpost check orders.yaml", user.dsn));
    assert!(checked.contains("tailpost cannot leave its mark"), "{checked}");
}

fn carry_the_files(trial: Bed, next: Bed) {
    let (trial, next) = (open_shop(trial), open_shop(next));
    follow_the_guide(&trial);
    trial.write(421..=430);
    go_to_production(&trial.user);
    assert_eq!(trial.user.bed.reader(&["events"]).all().len(), 430);

    for file in ["pipeline.yaml", "setup.sql"] {
        // Each bed has its own role and topic. The pipeline keeps its name, and so the name of its publication.
        let own_name = regex::Regex::new(&format!(r"\b{}([^\w-])", trial.user.bed.name)).unwrap();
        let text = trial.user.read(file);
        fs::write(
            next.user.path(file),
            &*own_name.replace_all(&text, format!("{}$1", next.user.bed.name)),
        )
        .unwrap();
    }
    next.user.create_role();
    next.user.run_printed_sql();
    next.write(1..=5);
    go_to_production(&next.user);
    next.write(6..=10);
    next.user.run_in_shell(&format!(
        "export POSTGRES_DSN='{}'\ntailpost run orders.yaml",
        next.user.dsn
    ));
    assert_eq!(next.user.bed.reader(&["events"]).all().len(), 10);
}

#[test]
fn the_guides_files_from_postgres_18_set_up_an_older_server() {
    let server = OwnServer::start("pg18", &[]);
    carry_the_files(Bed::on(Db::Postgres, &server), Bed::new(Db::Postgres));
}

over_each!(the_guides_files_set_up_a_new_server: postgres, #[ignore] mysql, #[ignore] mariadb);
fn the_guides_files_set_up_a_new_server(db: Db) {
    let server = if db == Db::Postgres {
        OwnServer::start("pg18", &[])
    } else {
        OwnServer::of(db, "")
    };
    carry_the_files(Bed::new(db), Bed::on(db, &server));
}

over_each!(a_second_init_writes_the_same_script: postgres, mysql, #[ignore] mariadb);
fn a_second_init_writes_the_same_script(db: Db) {
    for (tables, options) in [(TABLE, &["--table", "outbox"][..]), ("SELECT 1", &["--new-outbox"])] {
        let user = Newcomer::with_tables(db, tables);
        user.init(options);
        let first = user.read("setup.sql");
        user.run_printed_sql();
        assert!(user.init(&[]).stderr.contains("needs no SQL"));
        let without_quotes = |sql: &str| sql.edit_if_present("`", "");
        assert_eq!(without_quotes(&user.read("setup.sql")), without_quotes(&first));
    }
}

#[test]
#[ignore = "make test-all"]
fn the_script_changes_the_binlog_format_only_for_an_administrator_who_may() {
    for (db, flavor) in [(Db::Mysql, Flavor::Mysql), (Db::Mariadb, Flavor::Mariadb)] {
        let server = OwnServer::mysql(flavor, "--binlog-format=MIXED");
        let user = Newcomer::in_bed(Bed::on(db, &server));
        user.create_role();
        user.init(&["--new-outbox"]);
        user.run_printed_sql();
        let mut root = user.bed.admin();
        assert_eq!(root.text("SELECT @@global.binlog_format"), "MIXED");
        root.run(user.read("setup.sql").trim());
        assert_eq!(root.text("SELECT @@global.binlog_format"), "ROW");
    }
}
