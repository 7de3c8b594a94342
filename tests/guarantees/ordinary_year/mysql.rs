//! The scenarios on MySQL and MariaDB.

use super::{Outbox, Run, Step, scenario};
use crate::support::Bed;
use crate::support::mysql::binlog::purge_all;

const COUNTER: Outbox = Outbox::new("CREATE TABLE outbox (id int AUTO_INCREMENT PRIMARY KEY, <columns>, <created_at>)");
const UUID: Outbox = Outbox::new("CREATE TABLE outbox (id char(36) PRIMARY KEY, <columns>, <created_at>)")
    .written_by("INSERT INTO outbox (id, <fields>) VALUES (uuid(), <values>)");

// Purges and maintenance.

scenario!(insert_and_delete_in_one_transaction: #[ignore] mysql, mariadb; COUNTER.deleted_at_once(); [Comparison, Stop, Start]);

scenario!(a_purge_and_rebuilds_in_place: mysql, #[ignore] mariadb; COUNTER; [
    Sql("DELETE FROM outbox WHERE id < 4"),
    Sql("OPTIMIZE TABLE outbox"),
    Sql("ALTER TABLE outbox ENGINE = InnoDB"),
    Sql("ALTER TABLE outbox CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"),
    Sql("CREATE TABLE IF NOT EXISTS outbox (id int PRIMARY KEY)"),
]);

scenario!(the_counter_is_restarted: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Sql("TRUNCATE outbox"),
    Comparison,
    Stop,
    Sql("DELETE FROM outbox; ALTER TABLE outbox AUTO_INCREMENT = 2"),
    Sql("CREATE TABLE fresh LIKE outbox; RENAME TABLE outbox TO gone, fresh TO outbox; DROP TABLE gone"),
    Start,
]);

scenario!(a_migration_writes_events_into_the_copy_before_the_swap: mysql, #[ignore] mariadb; COUNTER; [
    Sql("CREATE TABLE fresh LIKE outbox; INSERT INTO fresh SELECT * FROM outbox; INSERT INTO fresh (<fields>) VALUES (<values>);
         RENAME TABLE outbox TO gone, fresh TO outbox; DROP TABLE gone"),
] => Refill);

scenario!(partitions_are_reorganised_dropped_and_exchanged: #[ignore] mysql, #[ignore] mariadb;
Outbox::new("CREATE TABLE outbox (id int AUTO_INCREMENT PRIMARY KEY, <columns>, <created_at>) PARTITION BY RANGE (id)
             (PARTITION p1 VALUES LESS THAN (3), PARTITION rest VALUES LESS THAN MAXVALUE)");
[
    Sql("ALTER TABLE outbox REORGANIZE PARTITION rest INTO
         (PARTITION p2 VALUES LESS THAN (6), PARTITION rest VALUES LESS THAN MAXVALUE)"),
    Sql("ALTER TABLE outbox DROP PARTITION p1"),
    Sql("CREATE TABLE archive LIKE outbox; ALTER TABLE archive REMOVE PARTITIONING;
         ALTER TABLE outbox EXCHANGE PARTITION p2 WITH TABLE archive"),
]);

scenario!(a_filled_outbox_is_partitioned_and_merged_again: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Sql("ALTER TABLE outbox MODIFY created_at datetime(6) NOT NULL DEFAULT current_timestamp(6),
         DROP PRIMARY KEY, ADD PRIMARY KEY (id, created_at)"),
    Sql("ALTER TABLE outbox PARTITION BY RANGE COLUMNS (created_at)
         (PARTITION old VALUES LESS THAN ('2020-01-01'), PARTITION rest VALUES LESS THAN (MAXVALUE))"),
    Comparison,
    Sql("ALTER TABLE outbox REMOVE PARTITIONING"),
]);

scenario!(renamed_to_an_archive_that_the_purge_fills: mysql, mariadb; COUNTER; [
    Sql("CREATE TABLE fresh LIKE outbox; ALTER TABLE fresh AUTO_INCREMENT = 100;
         RENAME TABLE outbox TO outbox_archive, fresh TO outbox"),
    Comparison,
    Sql("BEGIN; INSERT INTO outbox_archive SELECT * FROM outbox; DELETE FROM outbox; COMMIT"),
]);

scenario!(a_purge_and_an_index_without_the_binlog: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Admin("SET sql_log_bin = 0; DELETE FROM outbox; CREATE INDEX by_time ON outbox (created_at)"),
]);

scenario!(staging_gets_a_dump_and_pt_archiver_moves_rows: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Admin("CREATE DATABASE staging; USE staging; DROP TABLE IF EXISTS outbox; CREATE TABLE outbox LIKE <name>.outbox;
           LOCK TABLES outbox WRITE, <name>.outbox AS live READ; /*!40000 ALTER TABLE outbox DISABLE KEYS */;
           INSERT INTO outbox SELECT * FROM <name>.outbox AS live; /*!40000 ALTER TABLE outbox ENABLE KEYS */; UNLOCK TABLES"),
    Admin("BEGIN; REPLACE INTO staging.outbox SELECT * FROM outbox ORDER BY id LIMIT 5; DELETE FROM outbox ORDER BY id LIMIT 5; COMMIT"),
    Admin("DROP DATABASE staging"),
]);

scenario!(a_backup_locks_all_tables_and_purges_the_binlog: #[ignore] mysql, mariadb; COUNTER; [
    Pause,
    Session("FLUSH TABLES WITH READ LOCK; FLUSH BINARY LOGS"),
    Comparison,
    Session("UNLOCK TABLES"),
    Resume,
    Call(purge_the_binlogs_that_were_read),
    Stop,
    Start,
]);

// Migrations.

scenario!(columns_are_widened_added_changed_and_dropped: mysql, #[ignore] mariadb; COUNTER; [
    Sql("ALTER TABLE outbox MODIFY id bigint AUTO_INCREMENT"),
    Sql("ALTER TABLE outbox ADD note varchar(20) AFTER id"),
    Sql("ALTER TABLE outbox CHANGE note remark text"),
    Sql("ALTER TABLE outbox DROP remark"),
]);

scenario!(a_column_is_added_without_the_binlog: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Admin("SET sql_log_bin = 0; ALTER TABLE outbox ADD note text"),
]);

scenario!(rails_changes_to_json_and_renames_the_timestamp: #[ignore] mysql, #[ignore] mariadb; UUID; [
    Sql("ALTER TABLE `outbox` CHANGE `payload` `payload` json NOT NULL"),
    Sql("ALTER TABLE `outbox` CHANGE `created_at` `created_at` datetime(6) DEFAULT CURRENT_TIMESTAMP(6) NOT NULL"),
    Comparison,
    Sql("ALTER TABLE `outbox` RENAME COLUMN `created_at` TO `inserted_at`"),
]);

scenario!(liquibase_reorders_columns_and_raises_the_counter: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Stop,
    Sql("ALTER TABLE <name>.outbox ADD tenant int INVISIBLE FIRST"),
    Sql("ALTER TABLE <name>.outbox MODIFY aggregate_id varchar(64) NOT NULL AFTER event_type"),
    Start,
    Sql("ALTER TABLE <name>.outbox MODIFY id bigint unsigned AUTO_INCREMENT; ALTER TABLE <name>.outbox AUTO_INCREMENT = 5000000000"),
]);

scenario!(system_versioning_comes_and_goes: #[ignore] mariadb; COUNTER; [
    Sql("ALTER TABLE outbox ADD SYSTEM VERSIONING"),
    Sql("UPDATE outbox SET event_type = 'Seen' WHERE id < 3"),
    Sql("DELETE FROM outbox WHERE id < 5"),
    Comparison,
    Sql("DELETE HISTORY FROM outbox"),
    Sql("ALTER TABLE outbox DROP SYSTEM VERSIONING"),
]);

scenario!(pt_online_schema_change_with_a_counter: mysql, #[ignore] mariadb; COUNTER;
    pt_online_schema_change("MODIFY id bigint AUTO_INCREMENT"));

scenario!(pt_online_schema_change_adds_a_counter: #[ignore] mysql, #[ignore] mariadb; UUID;
    pt_online_schema_change("ADD seq bigint AUTO_INCREMENT UNIQUE"));

scenario!(pt_online_schema_change_of_another_table: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Admin("CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE _orders_new LIKE orders; ALTER TABLE _orders_new ADD note text;
           CREATE TRIGGER pt_osc_ins AFTER INSERT ON orders FOR EACH ROW REPLACE INTO _orders_new (id) VALUES (NEW.id)"),
    Admin("INSERT INTO orders VALUES (1); INSERT LOW_PRIORITY IGNORE INTO _orders_new (id) SELECT id FROM orders LOCK IN SHARE MODE"),
    Admin("RENAME TABLE orders TO _orders_old, _orders_new TO orders; DROP TABLE _orders_old"),
]);

scenario!(gh_ost_runs_twice: #[ignore] mysql, mariadb; COUNTER;
    [gh_ost("ADD note text"), gh_ost("MODIFY id bigint AUTO_INCREMENT")].concat());

scenario!(renamed_created_and_filled_from_the_old_table: mysql, mariadb; COUNTER; [
    Sql("RENAME TABLE outbox TO outbox_old; CREATE TABLE outbox LIKE outbox_old;
         INSERT INTO outbox SELECT * FROM outbox_old; DROP TABLE outbox_old"),
] => UnreadyMeanwhile);

scenario!(created_again_before_events_with_an_earlier_time: mysql, mariadb; COUNTER; [
    Sql("DROP TABLE outbox; CREATE TABLE outbox (id int AUTO_INCREMENT PRIMARY KEY, <columns>, <created_at>) AUTO_INCREMENT = 100"),
    Comparison,
    Deploy("INSERT INTO outbox (<fields>, created_at) VALUES (<values>, now() - INTERVAL 5 MINUTE)"),
] => UnreadyMeanwhile);

// Logged statements.

const CHECKSUM: [Step; 2] = [
    Step::Admin("CREATE DATABASE percona; CREATE TABLE percona.checksums (tbl char(64) PRIMARY KEY, cnt int, crc bigint)"),
    Step::Admin(
        "SET binlog_format = STATEMENT;
         REPLACE INTO percona.checksums SELECT 'outbox', count(*), bit_xor(crc32(concat_ws('#', id, payload))) FROM outbox",
    ),
];
const UNRELATED_TRIGGER: Step = Step::Admin(
    "CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE audit (id int);
     CREATE TRIGGER audited AFTER INSERT ON orders FOR EACH ROW INSERT INTO audit VALUES (NEW.id);
     SET binlog_format = STATEMENT; INSERT INTO orders VALUES (1)",
);
const UNRELATED_VIEW: Step = Step::Admin(
    "CREATE TABLE stock (id int PRIMARY KEY, amount int); INSERT INTO stock VALUES (1, 1); CREATE VIEW shelf AS SELECT * FROM stock;
     SET binlog_format = STATEMENT; UPDATE shelf SET amount = 2",
);

scenario!(checksums_with_kept_rows: #[ignore] mysql, #[ignore] mariadb; COUNTER; CHECKSUM);

scenario!(checksums_with_rows_deleted_at_once: #[ignore] mysql, #[ignore] mariadb; COUNTER.deleted_at_once(); CHECKSUM);

scenario!(an_unrelated_trigger_and_view_with_kept_rows: #[ignore] mysql, #[ignore] mariadb; COUNTER; [UNRELATED_TRIGGER, UNRELATED_VIEW]);

scenario!(an_unrelated_trigger_with_rows_deleted_at_once: #[ignore] mysql, #[ignore] mariadb; COUNTER.deleted_at_once();
    [UNRELATED_TRIGGER]);

scenario!(an_unrelated_view_with_rows_deleted_at_once: mysql, mariadb; COUNTER.deleted_at_once(); [UNRELATED_VIEW]);

// Writers and their keys.

scenario!(the_counter_gets_an_increment: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Sql("SET auto_increment_increment = 10"),
    Session("SET auto_increment_increment = 10, auto_increment_offset = 2; <event>"),
]);

scenario!(xa_savepoints_and_an_open_transaction_span_a_restart: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Sql("BEGIN; <event>; SAVEPOINT attempt; <undone>; ROLLBACK TO attempt; <event>; COMMIT"),
    Admin("XA START 'kept'; <pending>; XA END 'kept'; XA PREPARE 'kept'"),
    Admin("XA START 'undone'; <undone>; XA END 'undone'; XA PREPARE 'undone'"),
    Session("BEGIN; <pending>"),
    Stop,
    Start,
    Comparison,
    Admin("XA COMMIT 'kept'; XA ROLLBACK 'undone'"),
    Session("COMMIT"),
]);

scenario!(duplicate_keys_are_ignored: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Sql("INSERT IGNORE INTO outbox (id, <fields>) VALUES (1, 'Order', 'odd', 'Placed', '{}')"),
    Sql("INSERT INTO outbox (id, <fields>) VALUES (2, 'Order', 'even', 'Placed', '{}') ON DUPLICATE KEY UPDATE id = id"),
]);

scenario!(a_binary_key_has_trailing_zeros: #[ignore] mysql, #[ignore] mariadb;
    Outbox::new("CREATE TABLE outbox (id binary(16) PRIMARY KEY, <columns>, <created_at>)")
        .written_by("INSERT INTO outbox (id, <fields>) VALUES (unhex(concat(left(sha2(<n>, 256), 24), '00000000')), <values>)");
    [Comparison]);

scenario!(a_latin1_key_has_a_trailing_space: #[ignore] mysql, #[ignore] mariadb;
    Outbox::new("CREATE TABLE outbox (id char(20) CHARACTER SET latin1 PRIMARY KEY, <columns>, <created_at>)")
        .written_by("INSERT INTO outbox (id, <fields>) VALUES ('café <n> ', <values>)");
    [Comparison]);

scenario!(the_key_is_a_varchar: #[ignore] mysql, #[ignore] mariadb;
    Outbox { create: "CREATE TABLE outbox (id varchar(40) PRIMARY KEY, <columns>, <created_at>)", ..UUID };
    [Comparison]);

scenario!(the_key_has_the_type_uuid: #[ignore] mariadb;
    Outbox { create: "CREATE TABLE outbox (id uuid PRIMARY KEY, <columns>, <created_at>)", ..UUID };
    [Comparison]);

scenario!(the_counter_is_zerofill: #[ignore] mysql, #[ignore] mariadb;
    Outbox::new("CREATE TABLE outbox (id int(10) ZEROFILL AUTO_INCREMENT PRIMARY KEY, <columns>, <created_at>)");
    [Comparison]);

// Locks, privileges and connections.

scenario!(lock_tables: mysql, #[ignore] mariadb; COUNTER; [
    Pause,
    Session("LOCK TABLES outbox WRITE"),
    Comparison,
    NoQueryLingers,
    Session("UNLOCK TABLES"),
    Resume,
]);

scenario!(privileges_change_and_connections_are_limited: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Admin("REVOKE SELECT ON outbox FROM <name>; GRANT SELECT ON outbox TO <name>"),
    Admin("ALTER USER <name> WITH MAX_USER_CONNECTIONS 3"),
    Stop,
    Start,
    // The comparison needs a fourth connection.
    Admin("ALTER USER <name> WITH MAX_USER_CONNECTIONS 10"),
]);

scenario!(idle_connections_are_killed: #[ignore] mysql, #[ignore] mariadb; COUNTER; [
    Call(kill_idle_connections), Comparison, Call(kill_idle_connections), Call(kill_idle_connections),
] => LostLock);

fn pt_online_schema_change(change: &str) -> [Step; 4] {
    [
        Step::Sql(format!("CREATE TABLE _outbox_new LIKE outbox; ALTER TABLE _outbox_new {change}").leak()),
        Step::Admin(
            "CREATE TRIGGER pt_osc_ins AFTER INSERT ON outbox FOR EACH ROW REPLACE INTO _outbox_new (id, <fields>, created_at)
             VALUES (NEW.id, NEW.aggregate_type, NEW.aggregate_id, NEW.event_type, NEW.payload, NEW.created_at)",
        ),
        Step::Sql(
            "INSERT LOW_PRIORITY IGNORE INTO _outbox_new (id, <fields>, created_at)
             SELECT id, <fields>, created_at FROM outbox LOCK IN SHARE MODE",
        ),
        Step::Sql("ANALYZE TABLE _outbox_new; RENAME TABLE outbox TO _outbox_old, _outbox_new TO outbox; DROP TABLE _outbox_old"),
    ]
}

fn gh_ost(change: &str) -> [Step; 4] {
    const COPY: &str =
        "INSERT IGNORE INTO _outbox_gho (id, <fields>, created_at) SELECT id, <fields>, created_at FROM outbox";
    let create = "CREATE TABLE _outbox_ghc (hint varchar(64) PRIMARY KEY); CREATE TABLE _outbox_gho LIKE outbox";
    let cut_over = "CREATE TABLE _outbox_del (id int PRIMARY KEY); DROP TABLE _outbox_del;
                    RENAME /* gh-ost */ TABLE outbox TO _outbox_del, _outbox_gho TO outbox";
    [
        Step::Sql(format!("{create}; ALTER /* gh-ost */ TABLE _outbox_gho {change}").leak()),
        Step::Sql(COPY),
        Step::Sql(format!("{COPY}; {cut_over}").leak()),
        Step::Sql("DROP TABLE _outbox_ghc, _outbox_del"),
    ]
}

fn purge_the_binlogs_that_were_read(run: &mut Run) {
    let Bed::Mysql(bed) = run.site.bed() else {
        unreachable!()
    };
    run.site.bed().wait_done_to_the_end(&run.relay);
    purge_all(bed);
}

fn kill_idle_connections(run: &mut Run) {
    for id in run.site.idle_connections() {
        // The connection may have ended since.
        let _ = run.site.admin().try_run(&format!("KILL {id}"));
    }
}
