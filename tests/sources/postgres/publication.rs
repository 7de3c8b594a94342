//! The PostgreSQL publication must cover the tables that the pipeline lists. Anything that it leaves out is reported.

use postgres::Client;
use serde_json::Value;

use crate::support::beds::managed_admin::ManagedAdmin;
use crate::support::server::OwnServer;
use crate::support::{DEADLINE, EditText, OUTBOX, TestBed, eventually, unique_name, variable};

/// Runs the statements that an error gives as its remedy.
fn follow(bed: &TestBed, error: &str) {
    let (_, statements) = error.split_once("ALTER PUBLICATION").unwrap();
    let (statements, _) = statements.split_once(". Rows written before").unwrap();
    alter_publication(bed, statements);
}

fn alter_publication(bed: &TestBed, rest: &str) {
    // On a managed service, no publication belongs to a superuser.
    bed.admin()
        .batch_execute(&bed.fill("ALTER PUBLICATION <publication> OWNER TO app"))
        .unwrap();
    ManagedAdmin::after_setup(bed).run(&format!("ALTER PUBLICATION{rest}"));
}

fn version_of(app: &mut Client) -> i32 {
    app.query_one("SELECT current_setting('server_version_num')::int", &[])
        .unwrap()
        .get(0)
}

fn values(bed: &TestBed, count: usize) -> Vec<String> {
    let mut reader = bed.reader(&["events"]);
    let records = reader.exactly(count).iter();
    let mut values: Vec<String> = records.map(|record| record.value_text().unwrap().to_owned()).collect();
    values.sort();
    values
}

const PARTITIONED: &str = "CREATE TABLE o (id INT, payload TEXT) PARTITION BY RANGE (id);
     CREATE TABLE o_a PARTITION OF o FOR VALUES FROM (0) TO (10);
     CREATE TABLE o_b PARTITION OF o FOR VALUES FROM (10) TO (20);";
const ONE_EACH: &str = "INSERT INTO o VALUES (1, 'a'), (11, 'b')";

#[test]
#[ignore = "make test-all"]
fn partitions_that_are_listed_by_name_are_published() {
    for tables in ["public.o_a, public.o_b", "'public.o_*'", "'o*'"] {
        let bed = TestBed::new();
        let mut app = bed.app();
        app.batch_execute(PARTITIONED).unwrap();
        let mut relay = bed.outboxes(tables);
        relay.start();
        relay.wait_ready();
        app.batch_execute(ONE_EACH).unwrap();
        relay.wait_settled(2);
        assert_eq!(values(&bed, 2), ["a", "b"], "{tables}");
        relay.checked(0, &["has all tables that the pipeline lists"]);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_wildcard_selects_partition_rows_with_or_without_publish_via_partition_root() {
    let bed = TestBed::new();
    let mut app = bed.app();
    app.batch_execute(PARTITIONED).unwrap();
    let publish = format!("CREATE PUBLICATION {} FOR ALL TABLES", bed.publication);
    bed.admin().batch_execute(&publish).unwrap();
    let mut relay = bed.outboxes("'*.*'");
    relay.checked(0, &["has all tables that the pipeline lists"]);
    relay.start();
    relay.wait_ready();
    app.batch_execute(ONE_EACH).unwrap();
    relay.wait_settled(2);
    let publish = format!(
        "ALTER PUBLICATION {} SET (publish_via_partition_root = true)",
        bed.publication
    );
    bed.admin().batch_execute(&publish).unwrap();
    app.batch_execute("INSERT INTO o VALUES (2, 'c')").unwrap();
    // PostgreSQL 14 sends this row without the table's description, so the relay has to request the stream again.
    relay.wait_settled(3);
    assert_eq!(values(&bed, 3), ["a", "b", "c"]);
    relay.checked(0, &["has all tables that the pipeline lists"]);
}

#[test]
#[ignore = "make test-all"]
fn selecting_a_partition_published_via_its_root_halts_and_suggests_the_root_table() {
    let bed = TestBed::new();
    bed.app().batch_execute(PARTITIONED).unwrap();
    let publish = format!(
        "CREATE PUBLICATION {} FOR TABLE o WITH (publish = 'insert', publish_via_partition_root = true)",
        bed.publication
    );
    bed.admin().batch_execute(&publish).unwrap();
    let mut relay = bed.outboxes("public.o_a");
    relay.checked(
        1,
        &[r#"arrive under the name of "public"."o": list that table in the pipeline file instead"#],
    );
    relay.start();
    relay.wait_halted(&[
        r#""public"."o_a""#,
        r#"arrive under the name of "public"."o": list that"#,
    ]);
}

#[test]
#[ignore = "make test-all"]
fn the_suggested_sql_fixes_each_publication_that_lacks_a_partitioned_table() {
    for publication in [
        "FOR ALL TABLES",
        "FOR TABLE o WITH (publish_via_partition_root = false)",
        "FOR TABLE other WITH (publish_via_partition_root = true)",
        "FOR TABLE o_a WITH (publish_via_partition_root = true)",
        "WITH (publish_via_partition_root = false)",
    ] {
        let bed = TestBed::new();
        let mut app = bed.app();
        app.batch_execute(PARTITIONED).unwrap();
        app.batch_execute("CREATE TABLE other (id INT)").unwrap();
        let publish = format!("CREATE PUBLICATION {} {publication}", bed.publication);
        bed.admin().batch_execute(&publish).unwrap();
        let mut relay = bed.outboxes("public.o");
        relay.checked(1, &["does not publish"]);
        relay.start();
        let error = relay.wait_halted(&[r#""public"."o""#]);
        follow(&bed, &error);
        relay.checked(0, &["has all tables that the pipeline lists"]);
        relay.start();
        relay.wait_ready();
        app.batch_execute(ONE_EACH).unwrap();
        relay.wait_settled(2);
        assert_eq!(values(&bed, 2), ["a", "b"], "{publication}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_table_that_is_not_there_is_refused_at_the_first_start_and_reported_later() {
    for tables in ["public.missing, public.there", "missing, there", "'*_outbox'"] {
        let bed = TestBed::new();
        let mut app = bed.app();
        app.batch_execute("CREATE TABLE there (payload TEXT)").unwrap();
        let mut relay = bed.outboxes(tables);
        let pattern = tables.trim_matches('\'').split(',').next().unwrap();
        relay.checked(1, &[&format!("no table matches `{pattern}`")]);
        relay.start();
        relay.wait_halted(&[&format!("no table matches `{pattern}`"), "create it and start again"]);
    }

    let bed = TestBed::new();
    let mut app = bed.app();
    app.batch_execute("CREATE TABLE a (payload TEXT); CREATE TABLE b (payload TEXT)")
        .unwrap();
    let mut relay = bed.outboxes("public.a, public.b");
    relay.start();
    relay.wait_ready();
    app.batch_execute("INSERT INTO a VALUES ('1')").unwrap();
    relay.wait_settled(1);
    relay.sigterm();
    relay.wait_exit(DEADLINE);
    // An abandoned outbox does not stop the others, and its earlier rows are still read.
    app.batch_execute("INSERT INTO b VALUES ('2'); ALTER TABLE b RENAME TO old; CREATE VIEW b AS SELECT * FROM old")
        .unwrap();
    relay.checked(1, &[r#""public"."b", which the pipeline lists, is a view"#]);
    relay.start();
    relay.wait_not_captured(&["is a view", r#""public"."b""#]);
    relay.wait_settled(1);
    relay.sigterm();
    relay.wait_exit(DEADLINE);
    app.batch_execute("DROP VIEW b; DROP TABLE old").unwrap();
    relay.checked(1, &["no table matches `public.b`"]);
    relay.start();
    relay.wait_not_captured(&["no table matches `public.b`"]);
    app.batch_execute("INSERT INTO a VALUES ('3')").unwrap();
    relay.wait_settled(1);
    assert_eq!(values(&bed, 3), ["1", "2", "3"]);
}

#[test]
#[ignore = "make test-all"]
fn missing_tables_are_awaited_if_the_publication_will_include_them() {
    let bed = TestBed::new();
    let publish = format!("CREATE PUBLICATION {} FOR ALL TABLES", bed.publication);
    bed.admin().batch_execute(&publish).unwrap();
    let mut relay = bed.outboxes("public.later, '*.outbox_*'");
    relay.checked(0, &["no table matches `public.later`", "no table matches `*.outbox_*`"]);
    relay.start();
    relay.wait_ready();
    bed.app()
        .batch_execute("BEGIN; CREATE TABLE later (payload TEXT); INSERT INTO later VALUES ('a'); COMMIT")
        .unwrap();
    relay.wait_settled(1);
    assert_eq!(values(&bed, 1), ["a"]);
}

#[test]
#[ignore = "make test-all"]
fn a_relation_that_is_never_logged_is_refused_as_an_outbox() {
    for (made, what, remedy) in [
        (
            "CREATE UNLOGGED TABLE o (payload TEXT)",
            "an unlogged table",
            "SET LOGGED",
        ),
        (
            "CREATE VIEW o AS SELECT 'a' AS payload",
            "a view",
            "list the underlying tables",
        ),
    ] {
        let bed = TestBed::new();
        bed.app().batch_execute(made).unwrap();
        let mut relay = bed.outboxes("public.o");
        relay.checked(1, &[what, remedy]);
        relay.start();
        relay.wait_halted(&[r#""public"."o""#, what, "never in the log"]);
    }
}

#[test]
#[ignore = "make test-all"]
fn check_fails_if_the_first_start_could_not_create_the_publication() {
    let bed = TestBed::new();
    bed.admin()
        .batch_execute("CREATE TABLE public.foreign_o (payload TEXT)")
        .unwrap();
    let mut relay = bed.outboxes("public.foreign_o");
    relay.checked(1, &["is not the owner of", r#"as the owner "postgres", run CREATE"#]);
    relay.start();
    relay.wait_halted(&["is not the owner", " remedy="]);

    let bed = TestBed::new();
    bed.app().batch_execute("CREATE TABLE o (payload TEXT)").unwrap();
    let mut relay = bed.ordinary("public.o");
    relay.checked(1, &["no replica identity"]);
    relay.start();
    relay.wait_halted(&["no replica identity"]);
}

#[test]
#[ignore = "make test-all"]
fn operations_missing_from_a_publication_are_reported_with_the_sql_to_add_them() {
    let bed = TestBed::new();
    let mut app = bed.app();
    app.batch_execute("CREATE TABLE t (id INT PRIMARY KEY)").unwrap();
    let publish = format!(
        "CREATE PUBLICATION {} FOR TABLE t WITH (publish = 'insert')",
        bed.publication
    );
    bed.admin().batch_execute(&publish).unwrap();
    let mut relay = bed.ordinary("public.t");
    relay.checked(0, &["update, delete, truncate of captured tables never arrive"]);
    relay.start();
    let warning = relay.wait_log("of captured tables never arrive");
    assert!(warning.contains("WARN"), "{warning}");
    relay.wait_ready();
    let (_, statement) = warning.split_once("ALTER PUBLICATION").unwrap();
    let (statement, _) = statement.split_once("')").unwrap();
    alter_publication(&bed, &format!("{statement}')"));
    app.batch_execute("INSERT INTO t VALUES (1); UPDATE t SET id = 2; DELETE FROM t; TRUNCATE t")
        .unwrap();
    relay.wait_published(4);
    let mut reader = bed.reader(&["events"]);
    let operations = reader.exactly(4).iter().map(|record| {
        let value: Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
        value["op"].as_str().unwrap().to_owned()
    });
    assert_eq!(operations.collect::<Vec<_>>(), ["c", "u", "d", "t"]);
    relay.checked(0, &["has all tables that the pipeline lists"]);
}

#[test]
#[ignore = "make test-all"]
fn rows_and_columns_that_a_publication_leaves_out_are_reported() {
    let bed = TestBed::new();
    let mut app = bed.app();
    if version_of(&mut app) < 150_000 {
        return;
    }
    app.batch_execute("CREATE TABLE o (id INT, tenant INT, aggregate_id TEXT, payload TEXT)")
        .unwrap();
    let publish = format!(
        "CREATE PUBLICATION {} FOR TABLE o (id, tenant, payload) WHERE (tenant = 1) WITH (publish = 'insert')",
        bed.publication
    );
    bed.admin().batch_execute(&publish).unwrap();
    let mut relay = bed.outboxes("public.o");
    let told = [
        r#"rows of "public"."o" that do not match the row filter (tenant = 1) never arrive"#,
        r#"rows of "public"."o" arrive without the columns aggregate_id"#,
    ];
    relay.checked(1, &told);
    relay.start();
    relay.wait_not_captured(&["`aggregate_id`", "no key"]);
    for text in told {
        let warning = relay.wait_log(text);
        assert!(warning.contains("WARN"), "{warning}");
    }
    // An earlier row would count as a waiting row of the first start.
    relay.wait_log("streaming");
    app.batch_execute("INSERT INTO o VALUES (1, 1, 'x', 'a'), (2, 2, 'y', 'b')")
        .unwrap();
    relay.wait_halted(&["`aggregate_id`, but the log does not", "`key: null`"]);
    let file = std::fs::read_to_string(relay.pipeline_file()).unwrap();
    relay.rewrite(&file.edit("raw_payload", "key: null, raw_payload"));
    relay.run_once();
    assert_eq!(values(&bed, 1), ["a"]);
}

#[test]
#[ignore = "make test-all"]
fn a_concurrently_created_publication_is_used_only_if_it_has_the_tables() {
    let bed = TestBed::new();
    bed.app().batch_execute("CREATE TABLE a_outbox (payload text)").unwrap();
    let publication = &bed.publication;
    let pipeline = OUTBOX.edit("prefixes: [outbox]", "tables: ['*_outbox']");
    for (table, fits) in [("", false), (" FOR TABLE a_outbox", true)] {
        let mut other = bed.admin();
        let mut making = other.transaction().unwrap();
        making
            .batch_execute(&format!("CREATE PUBLICATION {publication}{table}"))
            .unwrap();
        let mut relay = bed.relay(&pipeline);
        relay.start();
        let mut admin = bed.admin();
        eventually(DEADLINE, "it waits for the other's transaction", || {
            let sql = "SELECT count(*) FROM pg_stat_activity \
                       WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '%CREATE PUBLICATION%'";
            admin.query_one(sql, &[]).unwrap().get::<_, i64>(0) == 1
        });
        making.commit().unwrap();
        if !fits {
            relay.wait_halted(&["does not publish", "a_outbox", "ALTER PUBLICATION"]);
            admin.batch_execute(&format!("DROP PUBLICATION {publication}")).unwrap();
            continue;
        }
        relay.wait_ready();
        bed.app().batch_execute("INSERT INTO a_outbox VALUES ('one')").unwrap();
        relay.wait_settled(1);
        assert_eq!(relay.count_log("publication created"), 0, "{}", relay.log());
    }
}

#[test]
#[ignore = "make test-all"]
fn a_publication_that_lacks_a_configured_table_halts_the_pipeline_with_the_sql_to_add_it() {
    let bed = TestBed::new();
    let mut app = bed.app();
    app.batch_execute("CREATE TABLE a_outbox (payload text); CREATE TABLE b_outbox (payload text)")
        .unwrap();
    let mut admin = bed.admin();
    let publication = &bed.publication;
    admin
        .batch_execute(&format!(
            "CREATE PUBLICATION {publication} FOR TABLE a_outbox WITH (publish = 'insert')"
        ))
        .unwrap();
    let mut relay = bed.relay(&OUTBOX.edit("prefixes: [outbox]", "tables: ['*_outbox']"));
    relay.start();
    let error = relay.wait_halted(&["b_outbox"]);
    follow(&bed, &error);
    relay.start();
    relay.wait_ready();

    // A table that is created later must not end the pipeline. The pipeline is not ready, also after it reconnects.
    app.batch_execute("CREATE TABLE c_outbox (payload text)").unwrap();
    let error = relay.wait_not_captured(&["c_outbox", "ALTER PUBLICATION"]);
    let before = bed.active_pid().unwrap();
    admin.execute("SELECT pg_terminate_backend($1)", &[&before]).unwrap();
    app.batch_execute("INSERT INTO b_outbox VALUES ('goes on')").unwrap();
    relay.wait_settled(1);
    assert_eq!(bed.reader(&["events"]).exactly(1)[0].value_text(), Some("goes on"));
    relay.wait_not_ready("c_outbox");
    assert_eq!(relay.count_log("not captured: "), 1);
    follow(&bed, &error);
    relay.wait_ready();
}

/// Before PostgreSQL 18, old rows have no generated columns. Later versions refuse UPDATEs if the publication lacks
/// such a key column.
#[test]
#[ignore = "make test-all"]
fn publishing_a_table_with_a_generated_primary_key_does_not_block_its_updates() {
    let bed = TestBed::new();
    let mut app = bed.app();
    app.batch_execute("CREATE TABLE t (a INT, s INT GENERATED ALWAYS AS (a * 2) STORED PRIMARY KEY)")
        .unwrap();
    let mut relay = bed.ordinary("public.t");
    if version_of(&mut app) < 180_000 {
        relay.checked(1, &["nor does a key with a generated column"]);
        return;
    }
    relay.start();
    relay.wait_ready();
    app.batch_execute("INSERT INTO t VALUES (1); UPDATE t SET a = 2; DELETE FROM t")
        .unwrap();
    relay.wait_published(3);
    let mut reader = bed.reader(&["events"]);
    let keys = reader
        .exactly(3)
        .iter()
        .map(|record| record.key_text().map(str::to_owned));
    let expected = [r#"{"s":2}"#, r#"{"s":4}"#, r#"{"s":4}"#].map(|key| Some(key.to_owned()));
    assert_eq!(keys.collect::<Vec<_>>(), expected);
}

/// A slot keeps an older catalog if other slots exist. So the catalog's age says nothing about a slot that has been
/// read before.
#[test]
#[ignore = "make test-all"]
fn an_older_unrelated_slot_causes_no_warning_that_the_publication_is_too_new() {
    let bed = TestBed::new();
    let other = unique_name();
    let mut admin = bed.admin();
    admin
        .execute("SELECT pg_create_logical_replication_slot($1, 'pgoutput')", &[&other])
        .unwrap();
    let mut app = bed.app();
    app.batch_execute("CREATE TABLE o (payload TEXT)").unwrap();
    let mut relay = bed.outboxes("public.o");
    for payload in ["1", "2"] {
        relay.start();
        relay.wait_ready();
        app.execute("INSERT INTO o VALUES ($1)", &[&payload]).unwrap();
        relay.wait_settled(1);
        relay.sigterm();
        relay.wait_exit(DEADLINE);
        let too_young = "did not exist yet";
        assert_eq!(relay.count_log(too_young), 0, "{}", relay.log());
        let findings = relay.checked(0, &[]);
        assert!(!findings.contains(too_young), "{findings}");
    }
    admin.execute("SELECT pg_drop_replication_slot($1)", &[&other]).unwrap();
}

#[test]
#[ignore = "make test-all"]
fn no_publication_is_created_for_a_table_without_a_replica_identity() {
    for (tables, named) in [
        ("CREATE TABLE t (id INT PRIMARY KEY DEFERRABLE)", r#""t""#),
        (
            "CREATE TABLE t (id INT) PARTITION BY LIST (id); ALTER TABLE t REPLICA IDENTITY FULL;
             CREATE TABLE middle PARTITION OF t DEFAULT PARTITION BY LIST (id); CREATE TABLE leaf PARTITION OF middle DEFAULT",
            "leaf",
        ),
        ("CREATE TABLE t (id INT PRIMARY KEY); CREATE TABLE child () INHERITS (t)", "child"),
    ] {
        let bed = TestBed::new();
        bed.run(tables);
        let mut relay = bed.ordinary("public.t");
        relay.checked(1, &["no replica identity", named]);
        assert!(relay.fails().contains(named));
        bed.run("INSERT INTO t VALUES (1); UPDATE t SET id = 2; DELETE FROM t");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_row_written_while_the_publication_was_missing_halts_in_any_server_locale() {
    for kind in ["pg18", "pg17"] {
        let server = OwnServer::start(kind, &[("OPTS", "-c lc_messages=de_DE.UTF-8")]);
        let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
        bed.run("CREATE TABLE o (payload TEXT PRIMARY KEY)");
        let mut relay = bed.ordinary("public.o");
        relay.start_ready();
        relay.stop();
        for statement in [
            "DROP PUBLICATION <publication>",
            "INSERT INTO o VALUES ('a')",
            "CREATE PUBLICATION <publication> FOR TABLE o",
        ] {
            bed.admin().batch_execute(&bed.fill(statement)).unwrap();
        }
        relay.start();
        relay.wait_halted(&["did not exist yet", "Publikation"]);
        bed.admin().batch_execute("ALTER ROLE repl NOREPLICATION").unwrap();
        relay.checked(1, &[r#"ALTER ROLE "repl" REPLICATION"#]);
    }
}

#[test]
#[ignore = "make test-all"]
fn a_start_repairs_a_publication_that_blocks_updates_after_an_upgrade_to_postgres_18() {
    let server = OwnServer::start("pg18", &[]);
    let bed = TestBed::on(server.addresses(), &variable("TAILPOST_TEST_KAFKA"));
    bed.run("CREATE TABLE t (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) STORED); ALTER TABLE t REPLICA IDENTITY FULL");
    let mut relay = bed.ordinary("public.t");
    relay.run_once();
    // pg_upgrade leaves the publication like this.
    let upgrade = bed.fill("ALTER PUBLICATION <publication> SET (publish_generated_columns = none)");
    bed.admin().batch_execute(&upgrade).unwrap();
    assert!(bed.app().batch_execute("UPDATE t SET id = 2").is_err());
    relay.run_once();
    bed.run("UPDATE t SET id = 2");
}
