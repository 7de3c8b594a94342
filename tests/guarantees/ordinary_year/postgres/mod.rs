//! The scenarios on PostgreSQL 18, and their outboxes.

mod locks;
mod migrations;
mod operations;
mod publications;
mod purges;
mod rebuilds;
mod writers;

use super::Outbox;

const UUID: Outbox =
    Outbox::new("CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), <columns>, <created_at>)");
const SERIAL: Outbox = Outbox::new("CREATE TABLE outbox (id serial PRIMARY KEY, <columns>, <created_at>)");
const SERIAL_WITHOUT_TIME: Outbox = Outbox::new("CREATE TABLE outbox (id serial PRIMARY KEY, <columns>)");
const APPLICATION_IDS: Outbox = Outbox::new("CREATE TABLE outbox (id bigint PRIMARY KEY, <columns>, <created_at>)")
    .written_by("INSERT INTO outbox (id, <fields>) VALUES (<n> % 2 * 1000 + <n>, <values>)");

/// The table of Debezium's outbox event router, whose rows are deleted at once.
const DEBEZIUM: Outbox = Outbox::new(
    "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype varchar(255) NOT NULL, aggregateid varchar(255) NOT NULL,
                          type varchar(255) NOT NULL, payload jsonb)",
)
.written_by("BEGIN; INSERT INTO outbox VALUES (gen_random_uuid(), <values>); DELETE FROM outbox; COMMIT");

/// The first four events are in `outbox_1`.
const PARTITIONED: Outbox = Outbox::new(
    "CREATE TABLE outbox (id bigserial PRIMARY KEY, <columns>, <created_at>) PARTITION BY RANGE (id);
     CREATE TABLE outbox_1 PARTITION OF outbox FOR VALUES FROM (1) TO (5);
     CREATE TABLE outbox_2 PARTITION OF outbox FOR VALUES FROM (5) TO (1000)",
);
