//! The ways in which applications write their events.

use std::io::Write;

use super::super::{Outbox, Run, scenario};
use super::{APPLICATION_IDS, SERIAL, UUID};
use crate::support::beds::app::App;

scenario!(connections_cache_blocks_of_the_sequence: #[ignore] postgres; SERIAL; [
    Sql("ALTER SEQUENCE outbox_id_seq CACHE 20"),
    Session("<event>"),
    Admin("<event>"),
    Comparison,
    Admin("<event>"),
    Session("<event>"),
]);

scenario!(the_sequence_is_set_up_and_down: #[ignore] postgres; SERIAL; [
    Sql("SELECT setval('outbox_id_seq', 100000)"),
    Comparison,
    Sql("SELECT setval('outbox_id_seq', 500)"),
    Sql("ALTER SEQUENCE outbox_id_seq INCREMENT 10"),
]);

scenario!(ids_come_from_the_applications_blocks: #[ignore] postgres; APPLICATION_IDS; [Comparison, Stop, Start]);

scenario!(ids_are_uuid_v7: #[ignore] postgres;
    Outbox::new("CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT uuidv7(), <columns>)");
    [Comparison, Stop, Start]);

scenario!(the_applications_clocks_differ: postgres; UUID; [
    Deploy("INSERT INTO outbox (<fields>, created_at) VALUES (<values>, now() + interval '2 hours')"),
    Comparison,
    Deploy("INSERT INTO outbox (<fields>, created_at) VALUES (<values>, now() - interval '1 day')"),
    Deploy("INSERT INTO outbox (<fields>, created_at) VALUES (<values>, now() + (<n> % 3 - 1) * interval '5 minutes')"),
]);

scenario!(a_transaction_stays_open: postgres; SERIAL; [Session("BEGIN; <pending>"), Comparison, Session("<pending>; COMMIT")]);

scenario!(savepoints_and_prepared_transactions_span_a_restart: #[ignore] postgres; SERIAL; [
    Sql("BEGIN; <event>; SAVEPOINT attempt; <undone>; ROLLBACK TO attempt; <event>; COMMIT"),
    Sql("BEGIN; <pending>; PREPARE TRANSACTION 'kept'; BEGIN; <undone>; PREPARE TRANSACTION 'undone'"),
    Stop,
    Start,
    Comparison,
    Sql("COMMIT PREPARED 'kept'; ROLLBACK PREPARED 'undone'"),
]);

scenario!(conflicts_do_nothing_and_payloads_are_edited: #[ignore] postgres; SERIAL; [
    Sql("INSERT INTO outbox SELECT * FROM outbox ON CONFLICT DO NOTHING"),
    Sql("UPDATE outbox SET payload = '{}'"),
]);

scenario!(an_import_copies_30000_rows: postgres; SERIAL; [Call(copy_30000_rows)]);

scenario!(an_event_is_too_large_for_kafka: #[ignore] postgres; SERIAL; [
    Sql("INSERT INTO outbox (<fields>) SELECT 'Order', 'odd', 'Placed', json_agg(md5(n::text)) FROM generate_series(1, 45000) n"),
] => HaltUntilGivenUp);

fn copy_30000_rows(run: &mut Run) {
    let App::Postgres(client) = &mut run.writer else {
        unreachable!()
    };
    let statement = "COPY outbox (aggregate_type, aggregate_id, event_type, payload) FROM STDIN";
    let mut copy = client.copy_in(statement).unwrap();
    for _ in 0..30_000 {
        let number = run.application.next_number();
        writeln!(copy, "Order\t{}\tPlaced\t{{\"n\": {number}}}", number % 100).unwrap();
    }
    copy.finish().unwrap();
}
