//! One connection goes mute while all others work, and the pipeline replaces it. A slow query keeps its connection.

use super::no_progress::behind_proxy;
use crate::support::beds::kept_rows;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, Event, eventually, over_each};

const PAYLOAD: &str = r#""mute from here""#;
/// MySQL's binary JSON has no quotes.
const PAYLOAD_ON_THE_WIRE: &str = "mute from here";

fn with_row(bed: Bed) -> Bed {
    let bed = kept_rows::with_table(bed);
    bed.app()
        .run(&format!("INSERT INTO events (id, payload) VALUES ('a', '{PAYLOAD}')"));
    bed
}

fn assert_arrives(bed: &Bed, relay: &mut Relay) {
    eventually(DEADLINE, "the metrics", || relay.metrics().is_some());
    eventually(2 * DEADLINE, "the event is published", || relay.published() > 0);
    assert!(bed.values(1)[0].contains(PAYLOAD_ON_THE_WIRE));
    relay.wait_ready();
}

over_each!(a_mute_stream_is_opened_again: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_mute_stream_is_opened_again(db: Db) {
    let bed = Bed::new(db);
    let (pipeline, proxy) = behind_proxy(&bed, ANY_OUTBOX);
    let mut relay = bed.relay(&(pipeline + "  delivery: {progress_timeout: 5s}\n"));
    relay.start_ready();
    proxy.mute_once_at(PAYLOAD_ON_THE_WIRE);
    bed.app().emit(&Event::of(PAYLOAD));
    assert_arrives(&bed, &mut relay);
    assert!(proxy.has_met_muting_text());
}

over_each!(a_backfill_replaces_a_mute_connection: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb, #[ignore] mongodb);
fn a_backfill_replaces_a_mute_connection(db: Db) {
    const START: &str = "{backfill: true}";
    // A shared binlog would bring the payloads of other tests, and mute the stream instead.
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let (pipeline, bed) = if db == Db::Mongodb {
        bed.app().emit(&Event::of(PAYLOAD));
        (kept_rows::with_start(&bed, ANY_OUTBOX, START), bed)
    } else {
        let bed = with_row(bed);
        (kept_rows::pipeline(&bed, START, ""), bed)
    };
    let (pipeline, proxy) = behind_proxy(&bed, &pipeline);
    proxy.mute_once_at(PAYLOAD_ON_THE_WIRE);
    let mut relay = bed.relay(&pipeline);
    relay.start();
    assert_arrives(&bed, &mut relay);
    relay.wait_log("the server was silent for");
}

over_each!(a_backfill_waits_for_a_slow_query: #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_backfill_waits_for_a_slow_query(db: Db) {
    let bed = with_row(Bed::new(db));
    let end = jiff::Timestamp::now().as_second() + 45;
    let slow = match db {
        Db::Postgres => format!("pg_sleep_until(to_timestamp({end})) IS NOT NULL"),
        _ => format!("SLEEP(GREATEST(0, {end} - UNIX_TIMESTAMP(SYSDATE()))) = 0"),
    };
    let mut relay = kept_rows::relay(&bed, &format!("{{backfill: {{where: '{slow}'}}}}"), "");
    relay.start();
    assert_arrives(&bed, &mut relay);
    assert_eq!(relay.count_log("is reconnecting"), 0, "{}", relay.log());
}

over_each!(the_checkpoints_store_replaces_a_mute_connection: #[ignore] postgres, #[ignore] mariadb);
fn the_checkpoints_store_replaces_a_mute_connection(db: Db) {
    let bed = Bed::new(db);
    let (store, proxy) = behind_proxy(&bed, &bed.state_table());
    let mut relay = bed.relay(&format!("{ANY_OUTBOX}  checkpoint: {store}\n"));
    relay.start_ready();
    relay.expect_error("no answer within");
    // Any request has the empty text.
    proxy.mute_once_at("");
    bed.app().emit(&Event::of(PAYLOAD));
    relay.wait_log("no answer within");
    relay.wait_ready();
    relay.stop();
}
