//! Changes of the publication and the slot.

use super::super::{Run, Step, scenario};
use super::{APPLICATION_IDS, DEBEZIUM, SERIAL, UUID};
use crate::support::beds::app::App;
use crate::support::postgres::connect;

const RECREATE: Step = Step::Sql(
    "BEGIN; DROP PUBLICATION <publication>;
     CREATE PUBLICATION <publication> FOR TABLE outbox WITH (publish = 'insert'); COMMIT",
);
const RECREATE_WITHOUT_TRANSACTION: Step = Step::Sql(
    "DROP PUBLICATION <publication>; CREATE TABLE schema_history AS SELECT 1;
     CREATE PUBLICATION <publication> FOR TABLE outbox WITH (publish = 'insert')",
);
const DROP_AND_ADD: Step = Step::Sql(
    "BEGIN; ALTER PUBLICATION <publication> DROP TABLE outbox; ALTER PUBLICATION <publication> ADD TABLE outbox; COMMIT",
);

scenario!(the_publication_is_set_and_the_setup_runs_again: postgres; UUID; [
    Sql("ALTER PUBLICATION <publication> SET TABLE outbox"),
    Sql("ALTER PUBLICATION <publication> SET (publish = 'insert, update, delete')"),
    Call(run_the_setup_again),
]);

scenario!(recreated_in_one_transaction_with_kept_rows: #[ignore] postgres; UUID; [RECREATE]);

scenario!(recreated_in_one_transaction_with_debeziums_table: postgres; DEBEZIUM; [RECREATE]);

// The catalog does not show which transaction has dropped the table from the publication. Without rows, nothing else can.
scenario!(table_dropped_and_added_with_rows_deleted_at_once: postgres; SERIAL.deleted_at_once(); [
    DROP_AND_ADD,
] => AlertUntilAccepted);

scenario!(table_dropped_and_added_with_the_applications_ids: postgres; APPLICATION_IDS; [DROP_AND_ADD]);

scenario!(table_dropped_and_added_after_a_purge: postgres; SERIAL; [
    Pause,
    Sql("DELETE FROM outbox"),
    DROP_AND_ADD,
    Comparison,
    Resume,
] => AlertUntilAccepted);

// The later rows show nothing about the time outside the publication, unless their counter has no hole.
scenario!(rows_are_purged_outside_the_publication_before_new_events: postgres; SERIAL; [
    Sql("BEGIN; ALTER PUBLICATION <publication> DROP TABLE outbox; <undone>; DELETE FROM outbox;
         ALTER PUBLICATION <publication> ADD TABLE outbox; <event>; COMMIT"),
] => AlertUntilAccepted);

scenario!(table_dropped_and_added_after_a_purge_and_the_counter_goes_on: postgres; SERIAL; [
    Sql("BEGIN; DELETE FROM outbox; ALTER PUBLICATION <publication> DROP TABLE outbox;
         ALTER PUBLICATION <publication> ADD TABLE outbox; <event>; COMMIT"),
]);

scenario!(recreated_outside_a_transaction_with_kept_rows: postgres; SERIAL; [RECREATE_WITHOUT_TRANSACTION] => UnreadyMeanwhile);

scenario!(recreated_outside_a_transaction_with_debeziums_table: postgres; DEBEZIUM; [
    RECREATE_WITHOUT_TRANSACTION,
] => AlertUntilAccepted);

scenario!(the_table_is_outside_the_publication_for_a_while: postgres; SERIAL; [
    Pause,
    Sql("ALTER PUBLICATION <publication> DROP TABLE outbox; <event>; <event>"),
    Comparison,
    Sql("ALTER PUBLICATION <publication> ADD TABLE outbox"),
    Resume,
] => Refill);

scenario!(the_slot_is_dropped: #[ignore] postgres; SERIAL; [
    Stop,
    Admin("SELECT pg_terminate_backend(active_pid, 60000) FROM pg_replication_slots; SELECT pg_drop_replication_slot('<slot>')"),
    Start,
] => Refill);

scenario!(a_refill_beside_an_open_transaction_in_another_database: postgres; SERIAL; [
    Call(begin_a_job_in_another_database),
    Sql("ALTER PUBLICATION <publication> DROP TABLE outbox; <event>; <event>;
         ALTER PUBLICATION <publication> ADD TABLE outbox"),
] => Refill);

scenario!(a_warehouse_tool_comes_and_goes: #[ignore] postgres; UUID; [
    Admin("ALTER TABLE outbox REPLICA IDENTITY FULL; CREATE PUBLICATION warehouse FOR ALL TABLES;
           SELECT pg_create_logical_replication_slot('warehouse', 'pgoutput')"),
    Sql("DELETE FROM outbox"),
    Comparison,
    Admin("SELECT pg_drop_replication_slot('warehouse'); DROP PUBLICATION warehouse; ALTER TABLE outbox REPLICA IDENTITY DEFAULT"),
]);

fn run_the_setup_again(run: &mut Run) {
    run.site.user().run_printed_sql();
}

fn begin_a_job_in_another_database(run: &mut Run) {
    let mut job = connect(&run.site.primary().addresses().admin_url);
    job.batch_execute("BEGIN; CREATE TABLE report AS SELECT 1").unwrap();
    run.session = Some(App::Postgres(Box::new(job)));
}
