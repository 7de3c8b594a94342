//! Migrations that replace the outbox by a new table.

use super::super::{Outbox, Step, scenario};
use super::{SERIAL, SERIAL_WITHOUT_TIME, UUID};

const BEGIN_COPY: &str = "BEGIN; LOCK outbox; CREATE TABLE fresh (LIKE outbox INCLUDING ALL)";
const KEEP_COUNTER: &str = "ALTER SEQUENCE outbox_id_seq OWNED BY fresh.id";
const WIDEN_COUNTER: &str =
    "ALTER TABLE fresh ALTER id TYPE bigint; ALTER SEQUENCE outbox_id_seq AS bigint OWNED BY fresh.id";
const SWAP: &str = "INSERT INTO fresh SELECT * FROM outbox; DROP TABLE outbox; ALTER TABLE fresh RENAME TO outbox;
                    GRANT SELECT ON outbox TO <name>";
const PUBLISH: &str = "ALTER PUBLICATION <publication> ADD TABLE outbox";
const COMMIT_AND_WRITE: &str = "COMMIT; <event>; <event>";

/// One step that runs all these scripts.
fn migration(scripts: &[&str]) -> Step {
    Step::Sql(scripts.join("; ").leak())
}

scenario!(swap_with_a_serial_id: postgres; SERIAL; [migration(&[BEGIN_COPY, KEEP_COUNTER, SWAP, PUBLISH, "COMMIT"])]);

scenario!(swap_with_a_uuid: postgres; UUID; [migration(&[BEGIN_COPY, SWAP, PUBLISH, "COMMIT"])]);

scenario!(swap_with_a_bigint_id: #[ignore] postgres; SERIAL; [
    migration(&[BEGIN_COPY, WIDEN_COUNTER, SWAP, PUBLISH, "COMMIT"]),
]);

scenario!(swap_while_tailpost_is_stopped: #[ignore] postgres; SERIAL; [
    Stop,
    migration(&[BEGIN_COPY, KEEP_COUNTER, SWAP, PUBLISH, "COMMIT"]),
    Start,
]);

scenario!(swap_with_a_time_column_of_another_name: #[ignore] postgres;
    Outbox::new("CREATE TABLE outbox (id serial PRIMARY KEY, <columns>, occurred_at timestamptz NOT NULL DEFAULT now())");
    [migration(&[BEGIN_COPY, KEEP_COUNTER, SWAP, PUBLISH, "COMMIT"])]);

scenario!(swap_without_a_time_column: postgres; SERIAL_WITHOUT_TIME; [
    migration(&[BEGIN_COPY, KEEP_COUNTER, SWAP, PUBLISH, "COMMIT"]),
]);

scenario!(conversion_to_partitions_with_a_serial_id: #[ignore] postgres; SERIAL; [
    Sql("BEGIN; ALTER TABLE outbox RENAME TO outbox_1;
         CREATE TABLE outbox (LIKE outbox_1 INCLUDING ALL) PARTITION BY RANGE (id); ALTER SEQUENCE outbox_id_seq OWNED BY outbox.id;
         ALTER TABLE outbox ATTACH PARTITION outbox_1 FOR VALUES FROM (1) TO (7);
         CREATE TABLE outbox_2 PARTITION OF outbox FOR VALUES FROM (7) TO (1000);
         GRANT SELECT ON outbox TO <name>; ALTER PUBLICATION <publication> SET TABLE outbox; COMMIT"),
]);

scenario!(conversion_to_partitions_with_a_uuid: #[ignore] postgres; UUID; [
    migration(&[
        "BEGIN; LOCK outbox;
         CREATE TABLE fresh (LIKE outbox INCLUDING DEFAULTS, PRIMARY KEY (id, created_at)) PARTITION BY RANGE (created_at);
         CREATE TABLE outbox_old PARTITION OF fresh FOR VALUES FROM (MINVALUE) TO (now());
         CREATE TABLE outbox_new PARTITION OF fresh FOR VALUES FROM (now()) TO (MAXVALUE)",
        SWAP, PUBLISH, "COMMIT",
    ]),
]);

scenario!(swap_with_a_serial_id_is_published_later: postgres; SERIAL; [
    migration(&[BEGIN_COPY, KEEP_COUNTER, SWAP, COMMIT_AND_WRITE, PUBLISH]),
] => Refill);

scenario!(swap_with_a_uuid_is_published_later: #[ignore] postgres; UUID; [
    migration(&[BEGIN_COPY, SWAP, COMMIT_AND_WRITE, PUBLISH]),
] => HaltUntilRefill);

// `now()` is the start of the transaction, so the migration's events are dated before the last copied rows.
scenario!(swap_with_a_uuid_writes_events_before_it_is_published: postgres; UUID; [
    Session("BEGIN; SELECT now()"),
    Session([BEGIN_COPY, SWAP, "GRANT ALL ON outbox TO PUBLIC; <event>; <event>", PUBLISH, "COMMIT"].join("; ").leak()),
] => HaltUntilRefill);

scenario!(swap_with_a_composite_key: postgres;
    Outbox::new("CREATE TABLE outbox (tenant int DEFAULT 7, id uuid DEFAULT gen_random_uuid(), <columns>, <created_at>,
                                      PRIMARY KEY (id, tenant))");
    [migration(&[BEGIN_COPY, SWAP, PUBLISH, "COMMIT"])]);

scenario!(swap_with_a_bigint_id_is_published_later: postgres; SERIAL; [
    migration(&[BEGIN_COPY, WIDEN_COUNTER, SWAP, COMMIT_AND_WRITE, PUBLISH]),
] => Refill);

scenario!(swap_with_a_bigint_id_is_published_later_while_tailpost_is_stopped: postgres; SERIAL; [
    Stop,
    migration(&[BEGIN_COPY, WIDEN_COUNTER, SWAP, COMMIT_AND_WRITE, PUBLISH]),
    Start,
] => Refill);

scenario!(created_again_and_published_later: #[ignore] postgres; UUID; [
    Sql("BEGIN; DROP TABLE outbox; CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), <columns>, <created_at>);
         GRANT SELECT ON outbox TO <name>; COMMIT; <event>; <event>; ALTER PUBLICATION <publication> ADD TABLE outbox"),
] => HaltUntilRefill);

scenario!(created_again_with_a_new_counter_and_published_later: postgres; UUID; [
    Sql("BEGIN; DROP TABLE outbox;
         CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), seq bigserial UNIQUE, <columns>, <created_at>);
         GRANT SELECT ON outbox TO <name>; COMMIT; <event>; <event>; ALTER PUBLICATION <publication> ADD TABLE outbox"),
] => HaltUntilRefill);

scenario!(created_again_before_an_event_with_an_earlier_time: postgres; UUID; [
    Sql("BEGIN; DROP TABLE outbox; CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), <columns>, <created_at>);
         GRANT SELECT ON outbox TO <name>; ALTER PUBLICATION <publication> ADD TABLE outbox; COMMIT"),
    Comparison,
    Sql("INSERT INTO outbox (<fields>, created_at) VALUES (<values>, now() - interval '5 minutes')"),
]);
