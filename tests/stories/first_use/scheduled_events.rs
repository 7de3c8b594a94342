//! The recipes of docs/operate/scheduled-events.md, and the warning that leads there.

use super::page::snippets;
use crate::support::beds::kept_rows;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, Db, EditText, over_each};

const PAGE: &str = include_str!("../../../docs/operate/scheduled-events.md");

/// Schedules four events, and cancels one of them. `later` and `earlier` are SQL for times.
fn schedule(bed: &Bed, [earliest, earlier, later]: [&str; 3]) {
    let row = |n: u32, due: &str| {
        format!("('00000000-0000-0000-0000-00000000000{n}', {due}, 'Order', '1', 'Expired', '{n}')")
    };
    let rows = [row(2, earlier), row(1, earliest), row(3, earlier), row(4, later)].join(", ");
    bed.app().run(&format!(
        "INSERT INTO scheduled_events VALUES {rows}; DELETE FROM scheduled_events WHERE id = '00000000-0000-0000-0000-000000000003'"
    ));
}

fn assert_only_due_events_arrive(bed: &Bed, topic: &str) {
    let mut reader = bed.reader(&[topic]);
    let values = Vec::from_iter(
        reader
            .exactly(2)
            .iter()
            .map(|record| record.value_text().unwrap().to_owned()),
    );
    assert_eq!(values, ["1", "2"]);
    kept_rows::wait_rows(bed, "scheduled_events", 1);
}

#[test]
fn on_postgres_the_statement_releases_due_events_into_a_table_or_as_messages() {
    let [table, job, emit, _, _] = snippets(PAGE);
    let to_table = job.split("$$").nth(1).unwrap();
    let as_messages = format!("{}{emit}", to_table.split("INSERT").next().unwrap());
    for (statement, outbox) in [
        (to_table, "tables: [public.outbox]"),
        (&as_messages, "prefixes: [outbox]"),
    ] {
        let bed = Bed::new(Db::Postgres);
        bed.kafka.create_topic(&bed.events(), 1, &[]);
        bed.app().run(&format!(
            "{table} DROP TABLE IF EXISTS outbox; \
             CREATE TABLE outbox (id serial PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload jsonb); \
             CREATE SCHEMA outbox; \
             DO $do$ DECLARE grantee regrole; BEGIN {} END $do$",
            include_str!("../../../crates/source-postgres/src/discovery/emit.sql").edit("MAX_BYTES", "1000")
        ));
        let mut relay = bed.relay(&ANY_OUTBOX.edit("<outbox>", outbox));
        relay.start_ready();
        schedule(
            &bed,
            [
                "now() - interval '2 s'",
                "now() - interval '1 s'",
                "now() + interval '1 day'",
            ],
        );
        bed.app().run(&format!("{statement}; {statement}"));
        assert_only_due_events_arrive(&bed, "events");
    }
}

over_each!(the_scheduled_event_releases_due_events_into_any_outbox: mysql, #[ignore] mariadb);
fn the_scheduled_event_releases_due_events_into_any_outbox(db: Db) {
    let [_, _, _, table, event] = snippets(PAGE);
    let server = OwnServer::of(db, "--event-scheduler=ON");
    for engine in ["InnoDB", "BLACKHOLE"] {
        let bed = Bed::on(db, &server);
        bed.kafka.create_topic(&bed.events(), 1, &[]);
        bed.app()
            .run(&format!("{table} ALTER TABLE outbox DROP id, ENGINE = {engine}"));
        let mut relay = bed.relay(ANY_OUTBOX);
        relay.start_ready();
        schedule(
            &bed,
            ["'2020-01-01'", "'2020-01-02'", "utc_timestamp() + INTERVAL 1 DAY"],
        );
        bed.app().run(&event);
        assert_only_due_events_arrive(&bed, "events");
    }
}

over_each!(a_row_that_is_due_later_is_not_sent: postgres, mysql);
fn a_row_that_is_due_later_is_not_sent(db: Db) {
    let bed = kept_rows::bed(db);
    let mut app = bed.app();
    // The due time has no zone, so only the first row shows that the application's clock is UTC.
    let (local, now) = match db {
        Db::Postgres => ("timestamp", "(now() AT TIME ZONE 'UTC')"),
        _ => ("datetime", "utc_timestamp()"),
    };
    app.run(&format!(
        "ALTER TABLE events ADD available_at {local} NULL, ADD expires_at timestamp(6) NULL"
    ));
    let mut relay = kept_rows::relay(&bed, "", "");
    relay.start_ready();
    app.run(&format!(
        "INSERT INTO events (id, payload, available_at, expires_at) \
         VALUES ('now', '1', {now}, '2037-01-01'), ('later', '2', {now} + INTERVAL '3' HOUR, NULL)"
    ));
    let words = ["its `available_at` lies ahead", "columns.due_at: null"];
    relay.wait_halted(&words);
    relay.start();
    relay.wait_halted(&words);
    assert_eq!(bed.values(1), ["1"]);
}

over_each!(time_zone_applies_to_a_local_due_time_but_not_to_a_timestamp_column: mysql, #[ignore] mariadb);
fn time_zone_applies_to_a_local_due_time_but_not_to_a_timestamp_column(db: Db) {
    let bed = kept_rows::bed(db);
    let mut app = bed.app();
    app.run("ALTER TABLE events ADD available_at datetime NULL");
    let settings = "time_zone: Asia/Shanghai, columns: {timestamp: created_at}, raw_payload";
    let mut relay = bed.relay(&kept_rows::pipeline(&bed, "", "").edit("raw_payload", settings));
    relay.run_once();
    app.run("INSERT INTO events (id, payload, available_at) VALUES ('a', '1', utc_timestamp() + INTERVAL 8 HOUR)");
    relay.run_once();
    let created_ms = app.text("SELECT concat(floor(unix_timestamp(created_at) * 1000), '') FROM events");
    assert_eq!(
        bed.reader(&["events"]).exactly(1)[0].timestamp_ms.to_string(),
        created_ms
    );
}
