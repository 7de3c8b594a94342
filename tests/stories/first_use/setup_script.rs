//! PostgreSQL's `setup.sql` is short, runs without a superuser, and leaves nobody a further privilege.

use std::fs;

use super::newcomer::Newcomer;
use super::next_database::psql;
use super::page::snippets;
use crate::support::cli::tailpost_in;
use crate::support::faults::remedy::between;
use crate::support::server::OwnServer;
use crate::support::{Bed, Db, EditText, over_each};

const TABLE: &str = "CREATE TABLE outbox (topic text, payload json)";
const EVENT: &str = "INSERT INTO outbox VALUES ('t', '1')";

fn ask(user: &Newcomer, query: &str) -> String {
    user.bed.admin().text(&user.bed.fill(query))
}

/// All that the handover grants for a moment.
fn privileges(user: &Newcomer) -> String {
    let admin = user.admin.door.open().unwrap().text("SELECT current_user::text");
    ask(
        user,
        &format!(
            "SELECT concat(has_database_privilege('<name>', '<name>', 'CREATE'), \
             ARRAY(SELECT m FROM pg_auth_members m WHERE member = '{admin}'::regrole ORDER BY roleid, grantor))"
        ),
    )
}

#[test]
fn the_script_for_a_plain_table_can_be_read_at_a_glance() {
    let user = Newcomer::with_tables(Db::Postgres, TABLE);
    // An owner without CREATE and a long name make the longest script.
    user.bed
        .admin()
        .run(&user.bed.fill("ALTER DATABASE <name> OWNER TO postgres"));
    user.init(&["--name", &"n".repeat(54)]);
    let script = user.read("setup.sql");
    let (sections, handover) = script.split_once("\n-- 3. ").unwrap();
    let (before, wal_level) = sections.rsplit_once("DO $$ BEGIN\n  IF current_setting").unwrap();
    let (_, owners_section) = wal_level.split_once("END $$;\n").unwrap();
    assert!(
        before.lines().count() + owners_section.lines().count() <= 25,
        "{script}"
    );
    assert!(script.lines().all(|line| line.len() <= 100), "{script}");
    assert!(before.contains("\nGRANT CREATE ON DATABASE"), "{script}");
    assert_eq!(handover.matches("DO $").count(), 1, "{script}");
    // That keyword crashes a server with an older version of Supabase's library.
    assert!(!script.to_uppercase().contains(" TO CURRENT_USER"), "{script}");
}

#[test]
fn the_sections_run_as_their_roles_and_the_handover_leaves_no_privilege() {
    let page = include_str!("../../../docs/connect/postgres.md");
    let server = OwnServer::start("pg18", &[]);
    for bed in [Bed::new(Db::Postgres), Bed::on(Db::Postgres, &server)] {
        let user = Newcomer::in_bed(bed);
        user.create_role();
        user.bed.app().run(TABLE);
        // The administrator owns the database, and the table's owner may not create a publication yet.
        let admin = user.admin.door.open().unwrap().text("SELECT current_user::text");
        let harden = format!(
            "ALTER DATABASE <name> OWNER TO {admin}; REVOKE ALL ON DATABASE <name> FROM PUBLIC, app; \
             GRANT CONNECT ON DATABASE <name> TO <name>, app, repl"
        );
        user.bed.admin().run(&user.bed.fill(&harden));
        user.init(&[]);
        user.bed
            .admin()
            .run(&user.bed.fill("REVOKE CONNECT ON DATABASE <name> FROM <name>"));
        let before = privileges(&user);
        let [sections, ..] = snippets::<4>(page);
        let as_owner = format!("psql -d '{}'", user.bed.door.url);
        let sections = sections
            .edit("psql -d shop -U admin", &psql(&user))
            .edit("psql -d shop -U app", &as_owner);
        user.run_in_shell(&sections);
        user.admin.give_attributes_as_the_service(&user.read("setup.sql"));
        assert_eq!(
            ask(&user, "SELECT pubowner::regrole::text FROM pg_publication"),
            user.bed.name
        );
        assert_eq!(privileges(&user), before);
        assert_eq!(user.first_record(&[], EVENT)["value"], 1);
        assert_eq!(privileges(&user), before);
    }
}

#[test]
fn the_script_publishes_a_recreated_table_and_leaves_the_role_no_further_privilege() {
    let user = Newcomer::with_tables(Db::Postgres, TABLE);
    user.admin.join("app");
    let before = privileges(&user);
    user.set_up(&[]);
    // The pipeline warns of each change of its publication.
    let revision = ask(&user, "SELECT xmin::text FROM pg_publication");
    user.bed.app().run(&format!("DROP TABLE outbox; {TABLE}"));
    let said = user.run_in_shell(&format!("{} -f setup.sql", psql(&user)));
    assert!(said.contains("--from rows"), "{said}");
    assert_eq!(
        ask(&user, "SELECT tablename::text FROM pg_publication_tables"),
        "outbox"
    );
    assert_eq!(ask(&user, "SELECT xmin::text FROM pg_publication"), revision);
    assert_eq!(privileges(&user), before);
}

#[test]
#[ignore = "make test-all"]
fn a_script_from_a_laptop_names_the_console_step_on_rds_and_locks_no_administrator_out() {
    let mut server = OwnServer::start("pg15", &[("OPTS", "-c wal_level=replica")]);
    let user = Newcomer::in_bed(Bed::on(Db::Postgres, &server));
    user.create_role();
    user.bed.app().run(TABLE);
    user.init(&[]);
    let mut root = user.bed.admin();
    root.run(&user.bed.fill("CREATE ROLE rds_replication; CREATE ROLE rds_iam"));
    let run_section = |number: u8, psql: &str| {
        let next = number + 1;
        user.run_in_shell(&format!(
            "sed -n '/^-- {number}\\./,/^-- {next}\\./p' setup.sql | {psql}"
        ))
    };
    let said = run_section(1, &psql(&user));
    assert!(said.contains("To do: ") && said.contains("console"), "{said}");
    root.run(&user.bed.fill("GRANT rds_iam TO <name>, app"));
    run_section(2, &format!("psql -d '{}'", user.bed.door.url));
    run_section(3, &psql(&user));
    let is_member = "SELECT (pg_has_role('rds_iam', 'MEMBER'), pg_has_role(pubowner, 'rds_replication', 'MEMBER'))::text FROM pg_publication";
    assert_eq!(user.admin.door.open().unwrap().text(is_member), "(f,t)");

    let superuser = server.addresses().in_database(&user.bed.name).admin_url;
    user.run_in_shell(&format!("psql -d '{superuser}' -f setup.sql"));
    assert_eq!(
        root.text("SELECT setting FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf'"),
        "logical"
    );

    server.restart_with("");
    let relay = user.set_up(&[]);
    user.bed.app().run(&format!("DROP TABLE outbox; {TABLE}"));
    let remedy = between(&relay.checked(1, &[]), "with the privileges of ", ". Rows written").unwrap();
    let (roles, statement) = remedy.split_once(", run ").unwrap();
    user.admin.join(roles);
    user.admin.run(statement);
    relay.checked(0, &[]);
}

#[test]
#[ignore = "make test-all"]
fn init_replaces_the_script_of_an_earlier_version_and_its_command_runs_the_new_one() {
    let user = Newcomer::with_tables(Db::Postgres, TABLE);
    let heading = "-- From `tailpost init`. Run this as an administrator, in the application's database.\n";
    fs::write(user.path("setup.sql"), heading).unwrap();
    let said = user.init(&[]).stderr;
    let command = said.lines().find(|line| line.starts_with("  psql ")).unwrap();
    user.run_in_shell(&format!("PGUSER=postgres PGPASSWORD=postgres-pw {command}"));
    assert!(user.init(&[]).stderr.contains("needs no SQL"));
}

over_each!(init_takes_a_name_with_a_quote_and_prints_no_escape_character: #[ignore] postgres, #[ignore] mysql);
fn init_takes_a_name_with_a_quote_and_prints_no_escape_character(db: Db) {
    let quote = if db == Db::Postgres { "\"" } else { "`" };
    let name = format!("out{quote}box\u{1b}[2J");
    let quoted = format!("{quote}{}{quote}", name.edit(quote, &quote.repeat(2)));
    let user = Newcomer::with_tables(db, &TABLE.edit("outbox", &quoted));
    for table in [&name, &quoted] {
        let ended = tailpost_in(&[], ["init", &user.dsn, "--to", "stdout", "--table", table]);
        assert!(!(ended.stdout + &ended.stderr).contains('\u{1b}'), "{}", ended.stderr);
        let record = user.first_record(&["--table", table], &EVENT.edit("outbox", &quoted));
        assert_eq!(record["value"], 1);
        fs::remove_file(user.path("records")).unwrap();
        user.bed.app().run(&format!("DELETE FROM {quoted}"));
    }
}

#[test]
fn a_superusers_script_leaves_only_the_emit_function_unless_the_database_has_another_slot() {
    const BYPASS: &str = "SELECT pg_logical_emit_message(true, 'outbox', '{}')";
    const TO_DO: &str = "To do: every role can write events";
    let user = Newcomer::with_tables(Db::Postgres, "SELECT 1");
    user.set_up(&["--new-outbox", "--topic", "t"]);
    let Bed::Postgres(bed) = &user.bed else { unreachable!() };
    let as_superuser = format!("psql -d '{}'", bed.postgres.admin_url);
    let run = |psql: &str| user.run_in_shell(&format!("sed -n '/^-- 3\\./,$p' setup.sql | {psql} -v ON_ERROR_STOP=1"));
    assert!(run(&psql(&user)).contains(TO_DO));
    ask(
        &user,
        "SELECT pg_create_logical_replication_slot('<name>_other', 'pgoutput')::text",
    );
    assert!(run(&as_superuser).contains(TO_DO));
    user.bed.app().run(BYPASS);

    ask(&user, "SELECT pg_drop_replication_slot('<name>_other')::text");
    for psql in [as_superuser, psql(&user)] {
        assert!(!run(&psql).contains(TO_DO));
    }
    // The function's owner keeps the privilege, because the function needs it.
    user.bed.app().run("SELECT outbox.emit('Order', '42', 'Placed', '{}')");
    assert!(user.admin.door.open().unwrap().try_run(BYPASS).is_err());
    user.bed
        .admin()
        .run(&user.bed.fill(&format!("SET ROLE <name>; {BYPASS}")));
}

#[test]
fn the_script_of_a_message_outbox_creates_the_slot_last_so_that_earlier_events_arrive() {
    let user = Newcomer::with_tables(Db::Postgres, "SELECT 1");
    let mut relay = user.set_up(&["--new-outbox", "--topic", "t"]);
    let script = user.read("setup.sql");
    let (_, last) = script.split_once("\n-- 4. ").unwrap();
    assert!(
        last.contains("max_slot_wal_keep_size") && last.contains("pg_drop_replication_slot"),
        "{last}"
    );
    let slots = "SELECT count(*)::text FROM pg_replication_slots WHERE database = current_database()";
    assert_eq!(ask(&user, slots), "1");
    user.bed.drop_log();
    // A migration has written in its transaction.
    user.bed.admin().run(&format!("CREATE TABLE migrated (); -- {last}"));
    assert_eq!(ask(&user, slots), "0");
    for _ in 0..2 {
        user.bed.admin().run(&format!("-- {last}"));
    }
    user.bed.app().run("SELECT outbox.emit('Order', '42', 'Placed', '{}')");
    assert!(
        !user
            .init(&["--new-outbox", "--topic", "t"])
            .stderr
            .contains("earlier pipeline")
    );
    relay.run_once();
    relay.assert_no_own_warning();
    assert_eq!(user.records().len(), 1);
    assert_eq!(relay.command(&["remove"], &["--yes"]).code, 0);
    assert_eq!(ask(&user, slots), "0");
}
