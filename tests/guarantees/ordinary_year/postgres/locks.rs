//! Migrations that hold a lock for long.

use super::super::{Outbox, Run, Step, scenario};
use super::{PARTITIONED, SERIAL};
use crate::support::{DEADLINE, eventually};

const WITH_ORDERS: Outbox = SERIAL.after_init("CREATE TABLE orders (id serial PRIMARY KEY, total int)");
/// Debezium leaves such a publication.
const ALL_TABLES: Outbox = SERIAL.after_init(
    "CREATE TABLE orders (id serial PRIMARY KEY, total int);
     DROP PUBLICATION <publication>; CREATE PUBLICATION <publication> FOR ALL TABLES",
);
const LOCK_ORDERS: Step = Step::Session("BEGIN; ALTER TABLE orders ALTER total TYPE bigint");

scenario!(on_the_outbox: postgres; SERIAL; [
    Pause,
    Session("BEGIN; ALTER TABLE outbox ALTER id TYPE bigint"),
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
    Resume,
]);

scenario!(on_an_old_partition: postgres; PARTITIONED; [
    Session("BEGIN; LOCK outbox_1"),
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
]);

scenario!(on_another_table: postgres; WITH_ORDERS; [LOCK_ORDERS, Comparison, NoQueryLingers, Session("COMMIT")]);

scenario!(on_another_table_while_the_outbox_changes: postgres; WITH_ORDERS; [
    LOCK_ORDERS,
    Sql("ALTER TABLE outbox ADD note text"),
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
]);

scenario!(on_another_table_during_a_restart: postgres; WITH_ORDERS; [
    LOCK_ORDERS,
    Stop,
    Start,
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
]);

scenario!(under_all_tables_with_analyze: postgres; ALL_TABLES; [
    LOCK_ORDERS,
    Comparison,
    Sql("ANALYZE outbox"),
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
]);

scenario!(under_all_tables_with_autovacuum: postgres; ALL_TABLES; [
    Admin("ALTER SYSTEM SET autovacuum_naptime = 1; SELECT pg_reload_conf()"),
    LOCK_ORDERS,
    Call(write_until_autovacuum_analyzes),
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
]);

scenario!(under_all_tables_during_a_restart: postgres; ALL_TABLES; [
    LOCK_ORDERS,
    Stop,
    Start,
    Comparison,
    NoQueryLingers,
    Session("COMMIT"),
]);

fn write_until_autovacuum_analyzes(run: &mut Run) {
    let analyzed = "SELECT (autoanalyze_count > 0)::text FROM pg_stat_user_tables WHERE relname = 'outbox'";
    eventually(DEADLINE, "an ANALYZE by autovacuum", || {
        run.application.run(&mut run.writer, "<event>");
        run.writer.text(analyzed) == "true"
    });
}
