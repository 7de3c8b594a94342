//! Purges, partitions and archives.

use super::super::{Outbox, scenario};
use super::{PARTITIONED, SERIAL, UUID};

scenario!(insert_and_delete_in_one_transaction: postgres; UUID.deleted_at_once(); [Comparison, Stop, Start]);

scenario!(delete_and_then_truncate: postgres; SERIAL; [Sql("DELETE FROM outbox WHERE id < 4"), Sql("TRUNCATE outbox")]);

scenario!(the_counter_is_restarted: #[ignore] postgres; SERIAL; [
    Sql("TRUNCATE outbox RESTART IDENTITY"),
    Comparison,
    Sql("DELETE FROM outbox; ALTER SEQUENCE outbox_id_seq RESTART WITH 2"),
]);

scenario!(truncate_restart_identity_with_uuids: #[ignore] postgres;
    Outbox::new("CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
                                      seq bigint GENERATED ALWAYS AS IDENTITY UNIQUE, <columns>, <created_at>)");
    [Sql("TRUNCATE outbox RESTART IDENTITY")]);

scenario!(partitions_come_and_go: postgres; PARTITIONED; [
    Sql("CREATE TABLE outbox_3 PARTITION OF outbox FOR VALUES FROM (1000) TO (2000); SELECT setval('outbox_id_seq', 1000)"),
    Sql("CREATE TABLE outbox_4 (LIKE outbox INCLUDING ALL);
         ALTER TABLE outbox ATTACH PARTITION outbox_4 FOR VALUES FROM (2000) TO (3000); SELECT setval('outbox_id_seq', 2000)"),
    Sql("ALTER TABLE outbox DETACH PARTITION outbox_1"),
    Sql("DROP TABLE outbox_1, outbox_2"),
    Sql("TRUNCATE outbox_3"),
]);

scenario!(rows_move_out_of_the_default_partition: #[ignore] postgres; PARTITIONED; [
    Sql("CREATE TABLE outbox_default PARTITION OF outbox DEFAULT; SELECT setval('outbox_id_seq', 1000)"),
    Sql("BEGIN; CREATE TEMP TABLE moved (LIKE outbox) ON COMMIT DROP;
         WITH gone AS (DELETE FROM outbox_default RETURNING *) INSERT INTO moved SELECT * FROM gone;
         CREATE TABLE outbox_3 PARTITION OF outbox FOR VALUES FROM (1000) TO (2000);
         INSERT INTO outbox SELECT * FROM moved; COMMIT"),
] => Duplicates);

scenario!(pg_partman_detaches_into_an_archive_schema: postgres;
Outbox::new("CREATE TABLE outbox (id uuid DEFAULT gen_random_uuid(), <columns>, <created_at>, PRIMARY KEY (id, created_at))
                 PARTITION BY RANGE (created_at);
                 CREATE TABLE outbox_old PARTITION OF outbox FOR VALUES FROM (MINVALUE) TO (now() - interval '1 hour');
                 CREATE TABLE outbox_new PARTITION OF outbox FOR VALUES FROM (now() - interval '1 hour') TO (MAXVALUE)")
    .written_by("INSERT INTO outbox (<fields>, created_at) VALUES (<values>, now() - interval '1 day')");
[
    Deploy("INSERT INTO outbox (<fields>) VALUES (<values>)"),
    Sql("ALTER TABLE outbox DETACH PARTITION outbox_old CONCURRENTLY"),
    Sql("CREATE SCHEMA archive; ALTER TABLE outbox_old SET SCHEMA archive"),
    Comparison,
    Sql("WITH gone AS (DELETE FROM outbox RETURNING *) INSERT INTO archive.outbox_old
         SELECT id, <fields>, created_at - interval '1 day' FROM gone"),
]);

scenario!(truncate_and_put_the_recent_rows_back: #[ignore] postgres; SERIAL; [
    Sql(["<event>"; 40].join("; ").leak()),
    Stop,
    Start,
    Sql("BEGIN; LOCK outbox; CREATE TEMP TABLE recent ON COMMIT DROP AS SELECT * FROM outbox WHERE id > 2;
         TRUNCATE outbox; INSERT INTO outbox SELECT * FROM recent; COMMIT"),
] => Duplicates);

scenario!(renamed_to_an_archive_that_the_purge_fills: postgres; SERIAL; [
    Sql("BEGIN; ALTER TABLE outbox RENAME TO outbox_archive; CREATE TABLE outbox (LIKE outbox_archive INCLUDING ALL);
         GRANT SELECT ON outbox TO <name>; ALTER PUBLICATION <publication> ADD TABLE outbox; COMMIT"),
    Comparison,
    Sql("WITH gone AS (DELETE FROM outbox RETURNING *) INSERT INTO outbox_archive SELECT * FROM gone"),
]);
