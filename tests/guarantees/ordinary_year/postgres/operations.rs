//! The administrator's work: maintenance, privileges, connections, dumps and switchovers.

use std::process::Command;

use super::super::site::{POSTGRES_OPTIONS, Site};
use super::super::{Run, Step, scenario};
use super::{DEBEZIUM, SERIAL, UUID};
use crate::support::postgres::connect;
use crate::support::server::{OwnServer, with_database};
use crate::support::{DEADLINE, EditText, eventually};

const END_IDLE_CONNECTIONS: Step =
    Step::Admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '<name>' AND state = 'idle'");
const END_WAL_SENDER: Step = Step::Admin("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots");
const SWITCHOVER: [Step; 5] = [
    Step::Stop,
    Step::Call(add_a_standby),
    Step::Start,
    Step::Call(wait_for_the_slot_on_the_standby),
    Step::Call(switch_over),
];

scenario!(vacuum_full_cluster_reindex_and_freeze: postgres; SERIAL; [
    Sql("VACUUM FULL outbox"),
    Sql("CLUSTER outbox USING outbox_pkey"),
    Sql("REINDEX TABLE CONCURRENTLY outbox"),
    Sql("VACUUM FREEZE outbox"),
]);

// pg_repack swaps the files of the two tables in the catalog.
scenario!(pg_repack: #[ignore] postgres; SERIAL; [
    Admin("CREATE SCHEMA repack; CREATE TABLE repack.log (id bigserial PRIMARY KEY, row public.outbox);
           CREATE FUNCTION repack.note() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
             AS $$ BEGIN INSERT INTO repack.log (row) VALUES (NEW); RETURN NULL; END $$;
           CREATE TRIGGER repack_trigger AFTER INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION repack.note();
           CREATE TABLE repack.copy AS SELECT * FROM outbox; CREATE UNIQUE INDEX copy_key ON repack.copy (id)"),
    Comparison,
    Admin("BEGIN; LOCK outbox, repack.copy; INSERT INTO repack.copy SELECT (row).* FROM repack.log;
           UPDATE pg_class c SET relfilenode = other.relfilenode, relfrozenxid = other.relfrozenxid
           FROM (VALUES ('outbox', 'repack.copy'), ('outbox_pkey', 'repack.copy_key')) pair (a, b), pg_class other
           WHERE (c.oid, other.oid) IN ((a::regclass, b::regclass), (b::regclass, a::regclass)); COMMIT;
           DROP SCHEMA repack CASCADE; ANALYZE outbox"),
]);

scenario!(privileges_owner_and_row_security_change: #[ignore] postgres; SERIAL; [
    Sql("REVOKE SELECT ON outbox FROM <name>"),
    Comparison,
    Sql("GRANT SELECT ON outbox TO <name>"),
    Admin("CREATE ROLE migrator; GRANT migrator TO app; ALTER TABLE outbox OWNER TO migrator"),
    Sql("ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON outbox USING (aggregate_id = 'odd')"),
]);

scenario!(the_role_gets_short_timeouts_and_read_only_transactions: #[ignore] postgres; SERIAL; [
    Admin("ALTER ROLE <name> SET statement_timeout = '1s'; ALTER ROLE <name> SET lock_timeout = '100ms';
           ALTER ROLE <name> SET idle_in_transaction_session_timeout = '1s'; ALTER ROLE <name> SET idle_session_timeout = '1s';
           ALTER ROLE <name> SET transaction_timeout = '1s'; ALTER ROLE <name> SET default_transaction_read_only = on"),
    Stop,
    Start,
]);

scenario!(the_role_gets_a_connection_limit_of_1: #[ignore] postgres; SERIAL; [
    Admin("ALTER ROLE <name> CONNECTION LIMIT 1"),
    Stop,
    Start,
    // The comparison needs a second connection.
    Admin("ALTER ROLE <name> CONNECTION LIMIT 5"),
]);

scenario!(idle_connections_are_ended: postgres; SERIAL; [
    END_IDLE_CONNECTIONS, Comparison, END_IDLE_CONNECTIONS, END_IDLE_CONNECTIONS,
] => UnreadyMeanwhile);

scenario!(the_wal_sender_is_ended: #[ignore] postgres; SERIAL; [END_WAL_SENDER, END_WAL_SENDER, END_WAL_SENDER] => UnreadyMeanwhile);

scenario!(a_dump_an_archive_copy_and_other_tables_named_outbox: #[ignore] postgres; SERIAL; [
    Call(|run| drop(dump(run))),
    Sql("CREATE TABLE outbox_copy AS SELECT * FROM outbox"),
    Sql("CREATE SCHEMA staging; CREATE TABLE staging.outbox (LIKE outbox); INSERT INTO staging.outbox SELECT * FROM outbox"),
    Sql("CREATE TEMP TABLE outbox AS SELECT * FROM public.outbox; DROP TABLE pg_temp.outbox"),
]);

scenario!(a_dump_is_restored_with_clean_under_writes: postgres; UUID; [Call(restore_under_writes)] => HaltUntilRefill);

scenario!(switchover_with_a_serial_id: #[ignore] postgres; SERIAL; SWITCHOVER => UnreadyMeanwhile);

scenario!(switchover_with_a_uuid: #[ignore] postgres; UUID; SWITCHOVER => UnreadyMeanwhile);

scenario!(switchover_with_debeziums_table: #[ignore] postgres; DEBEZIUM; SWITCHOVER => UnreadyMeanwhile);

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a client program of the server's version on the scenario's database.
fn run_client(run: &Run, program: &str, arguments: &[&str]) -> String {
    let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/servers.sh");
    let folder = output_of(Command::new(tool).args(["bin", run.site.primary().name()]));
    let url = with_database(&run.site.primary().addresses().admin_url, &run.site.bed().name);
    let program = format!("{}/{program}", folder.trim());
    output_of(Command::new(program).args(["--dbname", &url]).args(arguments))
}

fn dump(run: &Run) -> String {
    run_client(run, "pg_dump", &["--clean"])
}

/// A dump creates the publication last, so the application can write before that.
fn restore_under_writes(run: &mut Run) {
    let events = run.application.expand("<event>; <event>").join("; ");
    let script = dump(run).edit_first(
        "\nCREATE PUBLICATION",
        &format!("\nSET search_path = public; {events};\nCREATE PUBLICATION"),
    );
    let file = run.site.user().path("dump.sql");
    std::fs::write(&file, script).unwrap();
    run_client(
        run,
        "psql",
        &["--no-psqlrc", "--set", "ON_ERROR_STOP=1", "--file", &file],
    );
}

fn add_a_standby(run: &mut Run) {
    let Site::Sql {
        user, server, standby, ..
    } = &mut run.site
    else {
        unreachable!()
    };
    let options = format!("{POSTGRES_OPTIONS} -c hot_standby_feedback=on -c sync_replication_slots=on");
    let standby = standby.insert(OwnServer::standby_of(server, &options));
    let [first, second] =
        [&*server, standby].map(|server| format!("127.0.0.1:{}", server.variable("TAILPOST_TEST_PG_PORT")));
    let dsn = user.dsn.edit(&first, &format!("{first},{second}"));
    run.relay = run.relay.twin().env("DATABASE_URL", &dsn);
}

fn wait_for_the_slot_on_the_standby(run: &mut Run) {
    let Site::Sql {
        standby: Some(standby), ..
    } = &run.site
    else {
        unreachable!()
    };
    let is_ready = "SELECT FROM pg_replication_slots WHERE synced AND NOT temporary AND invalidation_reason IS NULL";
    eventually(DEADLINE, "the slot on the standby", || {
        // The slot must move past the oldest WAL that the standby needs.
        run.site.admin().run("SELECT pg_log_standby_snapshot()");
        run.application.run(&mut run.writer, "<event>");
        !connect(&standby.addresses().admin_url)
            .query(is_ready, &[])
            .unwrap()
            .is_empty()
    });
}

fn switch_over(run: &mut Run) {
    let Site::Sql {
        server,
        is_switched_over,
        ..
    } = &mut run.site
    else {
        unreachable!()
    };
    server.down();
    *is_switched_over = true;
    run.site.admin().run("SELECT pg_promote()");
    run.writer = run.site.app();
}
