//! Runs the snippets of docs/your-outbox.md and docs/application.md.

use serde_json::Value;

use super::newcomer::{Newcomer, summary};
use crate::support::beds::app::Door;
use crate::support::relay::free_address;
use crate::support::{Bed, DEADLINE, Db, EditText, cli, over_each};

const YOUR_OUTBOX: &str = include_str!("../../docs/your-outbox.md");
const APPLICATION: &str = include_str!("../../docs/application.md");
const ORDERS: &str = "CREATE TABLE orders (id int PRIMARY KEY, status text)";

/// All code blocks of a page. A new block fails the test until the test names it.
pub(super) fn snippets<const N: usize>(page: &str) -> [String; N] {
    let blocks = page.split("```").skip(1).step_by(2);
    let blocks: Vec<_> = blocks
        .map(|block| block.split_once('\n').unwrap().1.trim().to_owned())
        .collect();
    blocks.try_into().unwrap()
}

/// Replaces the page's addresses, role and database by the test's own.
pub(super) fn with_own_names(page: &str, user: &Newcomer) -> String {
    let page = page
        .edit_if_present("postgres://tailpost:choose-one@localhost:5432/shop", &user.dsn)
        .edit_if_present("mysql://tailpost:choose-one@localhost:3306/shop", &user.dsn)
        .edit_if_present("localhost:9092", "<brokers>")
        .edit_if_present("shop-", &format!("{}-", user.bed.name.replace('_', "-")))
        .edit_if_present("shop", "<name>");
    let role = regex::Regex::new(r#"((?:ROLE|USER|TO) "?)tailpost"#).unwrap();
    user.bed.fill(&role.replace_all(&page, "$1<name>"))
}

/// In the script, `tailpost run` ends at the end of the log.
pub(super) fn run_in_shell(user: &Newcomer, script: &str) {
    let script = script.edit_if_present(
        "tailpost run",
        &format!("tailpost run --once --http {}", free_address()),
    );
    assert_cmd::Command::new("sh")
        .args(["-ec", &format!("tailpost() {{ \"$PROGRAM\" \"$@\"; }}\n{script}")])
        .env("PROGRAM", cli::program())
        .current_dir(user.folder.path())
        .timeout(DEADLINE)
        .assert()
        .success();
}

over_each!(following_the_outbox_setup_guide_delivers_a_record_to_kafka: postgres, #[ignore] mysql, #[ignore] mariadb);
fn following_the_outbox_setup_guide_delivers_a_record_to_kafka(db: Db) {
    let user = Newcomer::without_role(db);
    let [table, role, init, file, sql, run, event, mysql_role, mysql_init] =
        snippets(&with_own_names(YOUR_OUTBOX, &user));
    let mysql_table = table
        .edit(
            "uuid PRIMARY KEY DEFAULT gen_random_uuid()",
            "char(36) DEFAULT (uuid()) PRIMARY KEY",
        )
        .edit("bigint GENERATED ALWAYS AS IDENTITY", "serial")
        .edit("jsonb", "json")
        .edit("timestamptz", "timestamp");
    let (table, role, init) = if db == Db::Postgres {
        (table, role, init)
    } else {
        (mysql_table, mysql_role, mysql_init)
    };
    user.bed.app().run(&table);
    user.bed.admin().run(&role);
    run_in_shell(&user, &init);
    if db == Db::Postgres {
        let derived_names = regex::Regex::new(r"tailpost_\w+|outbox-[0-9a-f]{8}").unwrap();
        let masked = |text: &str| derived_names.replace_all(text, "NAME").into_owned();
        let parse = |text: &str| serde_yaml::from_str::<Value>(&masked(text)).unwrap();
        assert_eq!(parse(&user.read("pipeline.yaml")), parse(&file));
        let printed = user
            .read("setup.sql")
            .edit_if_present(", publish_generated_columns = stored", "");
        assert_eq!(masked(printed.split_once('\n').unwrap().1.trim()), masked(&sql));
    } else {
        let sql = user.read("setup.sql");
        assert!(
            sql.contains("reveals the statements") && sql.contains("\n-- GRANT PROCESS ON *.* TO "),
            "{sql}"
        );
    }
    user.run_printed_sql();
    if user.read("pipeline.yaml").starts_with("# Draft") {
        run_in_shell(&user, &init);
    }
    let run = format!("{}\n{run}", init.lines().next().unwrap());
    run_in_shell(&user, &run);
    user.bed.app().run(&event);
    run_in_shell(&user, &run);
    let mut reader = user.bed.reader(&["events"]);
    let record = &reader.exactly(1)[0];
    assert_eq!(
        (record.key_text(), record.value_text()),
        (Some("42"), Some(r#"{"total": 99}"#))
    );
}

over_each!(the_outbox_created_by_init_delivers_a_valid_event_and_rejects_invalid_writes:
    postgres, mysql, #[ignore] mariadb);
fn the_outbox_created_by_init_delivers_a_valid_event_and_rejects_invalid_writes(db: Db) {
    const PAYLOAD: &str = r#"'{"total": 99.00}'"#;
    let user = Newcomer::with_tables(db, ORDERS);
    let [call, insert, ..] = snippets::<8>(APPLICATION);
    let emit = if db == Db::Postgres { call } else { insert };
    let record = user.first_record(&[], &[emit.edit("COMMIT", "ROLLBACK"), emit.clone()].concat());
    assert_eq!(summary(&record), "outbox.event.Order 42 Paid");
    assert_eq!(record["headers"]["tenant"], "eu");
    assert!(user.read("records").contains(PAYLOAD.trim_matches('\'')));
    let large = format!("'\"{}\"'", "x".repeat(990_000));
    for (good, bad) in [
        (PAYLOAD, "'{,}'"),
        (PAYLOAD, "NULL"),
        (PAYLOAD, &large),
        ("'Order'", "'Shop::Order'"),
        ("'42'", "''"),
        (r#"'{"tenant": "eu"}'"#, "'[]'"),
    ] {
        assert!(user.bed.app().try_run(&emit.edit(good, bad)).is_err(), "{bad:.20}");
    }
    assert!(user.init(&["--new-outbox"]).stderr.contains("needs no SQL"));
}

#[test]
fn only_a_role_with_the_documented_grant_can_write_outbox_events() {
    const EMIT: &str = "SELECT outbox.emit('Order', '1', 'Paid', '{}')";
    const BYPASS: &str = "SELECT pg_logical_emit_message(true, 'outbox', '{}')";
    let user = Newcomer::with_tables(Db::Postgres, ORDERS);
    let [_, _, grant, revoke, ..] = snippets::<8>(&with_own_names(APPLICATION, &user));
    user.bed.admin().run(
        &user
            .bed
            .fill("ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO <name>"),
    );
    user.set_up(&[]);
    let mut other = Door::new(Db::Postgres, &user.dsn).open().unwrap();
    user.bed
        .admin()
        .run(&user.bed.fill("GRANT USAGE ON SCHEMA outbox TO <name>"));
    assert!(other.try_run(EMIT).is_err());
    user.bed.admin().run(&grant.edit("billing", &user.bed.name));
    other.run(EMIT);
    user.bed.app().run(BYPASS);
    user.bed.admin().run(&revoke);
    assert!(user.bed.app().try_run(BYPASS).is_err());
    user.bed.app().run(EMIT);
}

over_each!(the_documented_inbox_table_rejects_duplicate_ids_case_sensitively: postgres, mysql, #[ignore] mariadb);
fn the_documented_inbox_table_rejects_duplicate_ids_case_sensitively(db: Db) {
    let [.., table, insert, mysql_table, mysql_insert] = snippets::<8>(APPLICATION);
    let ids = ["aB", "Ab", "aB"];
    match Bed::new(db) {
        Bed::Postgres(bed) => {
            bed.run(&table);
            assert_eq!(ids.map(|id| bed.app().execute(&insert, &[&id]).unwrap()), [1, 1, 0]);
        }
        Bed::Mysql(bed) => {
            bed.run(&mysql_table);
            let results = ids.map(|id| bed.app().exec_drop(mysql_insert.as_str(), (id,)));
            assert!(matches!(results, [Ok(()), Ok(()), Err(mysql_async::Error::Server(error))] if error.code == 1062));
        }
        Bed::Mongodb(_) => panic!("this test needs SQL"),
    }
}
