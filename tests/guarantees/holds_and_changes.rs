//! A failover or a changed pipeline file during a hold loses no event. `stores/released/rollback.rs` has the rollbacks.

use crate::sources::{mysql, postgres};
use crate::support::beds::app::{App, Door};
use crate::support::beds::held_events::{
    HOLD_ERROR, arrived_ids, assert_arrived_in_order_of_keys, create_small_topic, event, large_event, raise_limit,
    wait_held,
};
use crate::support::beds::kept_rows;
use crate::support::beds::topics::Plot;
use crate::support::relay::Relay;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, over_each};

/// A primary and its standby.
enum Servers {
    Postgres(postgres::failover::Pair),
    Mysql(mysql::failover::Pair),
}

impl Servers {
    fn start(db: Db) -> Self {
        match db {
            Db::Postgres => Self::Postgres(postgres::failover::Pair::in_step()),
            _ => Self::Mysql(mysql::failover::Pair::new(db)),
        }
    }

    fn plot(&self) -> &Plot {
        match self {
            Self::Postgres(pair) => &pair.bed,
            Self::Mysql(pair) => &pair.bed,
        }
    }

    /// A running relay that can go on after a failover.
    fn start_relay(&self) -> Relay {
        match self {
            Self::Postgres(pair) => {
                let mut relay = pair.started();
                relay.stop();
                let mut relay = relay.with_holds();
                relay.start_ready();
                pair.wait_in_step();
                relay
            }
            Self::Mysql(pair) => {
                let mut relay = pair.relay().with_holds();
                relay.start_ready();
                relay
            }
        }
    }

    /// The standby gets all earlier writes, and no later write.
    fn end_replication(&self) {
        match self {
            Self::Postgres(pair) => {
                pair.wait_replicated();
                pair.cut_off();
            }
            Self::Mysql(pair) => {
                pair.wait_replicated();
                pair.part();
            }
        }
    }

    /// Returns a connection of the application to the new primary.
    fn fail_over(&self) -> App {
        match self {
            Self::Postgres(pair) => {
                pair.fail_over();
                Door::new(Db::Postgres, &pair.other().app_url).open().unwrap()
            }
            Self::Mysql(pair) => {
                pair.primary_server.kill();
                pair.promote();
                pair.app_of_replica()
            }
        }
    }
}

/// The standby has the held events `a1` and `a2`, and the published `b1`. It lacks the held `a3`.
fn hold_beyond_the_standby(servers: &Servers) -> Relay {
    create_small_topic(servers.plot());
    let mut relay = servers.start_relay();
    relay.expect_error(HOLD_ERROR);
    let mut app = servers.plot().door.open().unwrap();
    [large_event("a1"), event("a2"), event("b1")]
        .iter()
        .for_each(|event| app.emit(event));
    relay.wait_published(1);
    servers.end_replication();
    app.emit(&event("a3"));
    wait_held(&relay, 3);
    relay
}

over_each!(a_failover_under_a_running_hold_halts_and_then_sends_all_that_the_new_primary_has:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_failover_under_a_running_hold_halts_and_then_sends_all_that_the_new_primary_has(db: Db) {
    let servers = Servers::start(db);
    let mut relay = hold_beyond_the_standby(&servers);
    relay.expect_error("pipeline failed");
    let mut app = servers.fail_over();
    ["c1", "a4", "b2"].iter().for_each(|id| app.emit(&event(id)));
    assert_eq!(relay.wait_exit(DEADLINE), 1);
    let halt = relay.wait_log("pipeline failed");
    assert!(halt.contains("--accept-gap"), "{halt}");
    // The new primary lacks only a held event.
    assert!(
        !halt.contains("were published") && !halt.contains("published events"),
        "{halt}"
    );

    raise_limit(servers.plot());
    relay.run_once_with(&["--accept-gap"]);
    assert_arrived_in_order_of_keys(servers.plot(), &["a1", "a2", "a4", "b1", "b2", "c1"]);
}

over_each!(after_a_failover_a_start_skips_no_event_in_the_place_of_one_that_was_sent_during_the_hold:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn after_a_failover_a_start_skips_no_event_in_the_place_of_one_that_was_sent_during_the_hold(db: Db) {
    let servers = Servers::start(db);
    let mut relay = hold_beyond_the_standby(&servers);
    servers.plot().door.open().unwrap().emit(&event("b2"));
    relay.wait_published(2);
    relay.stop();
    // These events take the places of the held `a3` and the published `b2`.
    let mut app = servers.fail_over();
    ["c1", "c2", "a4"].iter().for_each(|id| app.emit(&event(id)));
    raise_limit(servers.plot());
    relay.run_once();
    assert_arrived_in_order_of_keys(servers.plot(), &["a1", "a2", "a4", "b1", "b2", "c1", "c2"]);
}

/// A bed with the outboxes `outbox` and `payments`. On PostgreSQL they are message prefixes.
fn bed_with_payments(db: Db) -> Bed {
    let bed = Bed::new(db);
    create_small_topic(&bed);
    if db != Db::Postgres {
        bed.create_like("payments", "outbox");
    }
    bed
}

fn with_payments(bed: &Bed, pipeline: &str) -> String {
    let outboxes = match bed.db() {
        Db::Postgres => "prefixes: [outbox, payments]",
        _ => "tables: [<name>.outbox, <name>.payments]",
    };
    bed.fill(&pipeline.edit("<outbox>", outboxes))
}

fn start_holding_relay(bed: &Bed, pipeline: &str) -> Relay {
    let mut relay = bed.relay(pipeline).with_holds();
    relay.expect_error(HOLD_ERROR);
    relay.start_ready();
    relay
}

/// Stops a relay that holds `a1` and `a2`, and has published `b1`. It has not selected the payment `p1` between them.
fn hold_around_a_payment(bed: &Bed, pipeline: &str) -> Relay {
    let mut relay = start_holding_relay(bed, pipeline);
    let mut app = bed.app();
    app.emit(&large_event("a1"));
    app.emit_to("payments", &event("p1"));
    app.emit(&event("b1"));
    app.emit(&event("a2"));
    wait_held(&relay, 2);
    relay.wait_published(1);
    relay.stop();
    relay
}

over_each!(a_file_that_gains_an_outbox_during_a_hold_sends_the_events_of_both: postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_file_that_gains_an_outbox_during_a_hold_sends_the_events_of_both(db: Db) {
    let bed = bed_with_payments(db);
    let mut relay = hold_around_a_payment(&bed, ANY_OUTBOX);
    relay.rewrite(&with_payments(&bed, ANY_OUTBOX));
    relay.start();
    bed.app().emit_to("payments", &event("p2"));
    bed.app().emit(&event("a3"));
    wait_held(&relay, 3);
    relay.stop();
    assert_arrived_in_order_of_keys(&bed, &["b1", "p1", "p2"]);

    raise_limit(&bed);
    relay.run_once();
    assert_arrived_in_order_of_keys(&bed, &["a1", "a2", "a3", "b1", "p1", "p2"]);
}

over_each!(with_exactly_once_a_file_that_gains_an_outbox_halts_until_the_hold_has_ended:
    #[ignore] postgres, #[ignore] mysql, #[ignore] mariadb);
fn with_exactly_once_a_file_that_gains_an_outbox_halts_until_the_hold_has_ended(db: Db) {
    let bed = bed_with_payments(db);
    let pipeline = kept_rows::exactly_once(ANY_OUTBOX);
    let mut relay = hold_around_a_payment(&bed, &pipeline);
    raise_limit(&bed);
    relay.rewrite(&with_payments(&bed, &pipeline));
    assert!(relay.fails().contains("undo that change"));

    relay.rewrite(&bed.fill(&pipeline));
    relay.run_once();
    relay.rewrite(&with_payments(&bed, &pipeline));
    bed.app().emit_to("payments", &event("p2"));
    relay.run_once();
    assert_eq!(arrived_ids(&bed), ["b1", "a1", "a2", "p2"]);
}

/// Unlike a prefix, a table must join the publication, and the log has none of its earlier rows.
#[test]
fn a_file_that_gains_a_postgres_table_during_a_hold_sends_the_rows_of_both() {
    let bed = Bed::new(Db::Postgres);
    create_small_topic(&bed);
    let mut app = bed.app();
    app.run(
        "CREATE TABLE outbox (number bigserial PRIMARY KEY, id text, aggregate_type text, aggregate_id text, \
         event_type text, topic text, payload json)",
    );
    bed.create_like("payments", "outbox");
    let selecting = |tables: &str| bed.fill(&ANY_OUTBOX.edit("<outbox>", &format!("tables: [{tables}]")));
    let mut relay = start_holding_relay(&bed, &selecting("public.outbox"));
    app.insert_all(&[large_event("a1"), event("b1"), event("a2")]).unwrap();
    wait_held(&relay, 2);
    relay.wait_published(1);
    relay.stop();

    relay.rewrite(&selecting("public.outbox, public.payments"));
    relay.start();
    wait_held(&relay, 2);
    app.insert_into("payments", &[event("p1"), event("a3")]).unwrap();
    wait_held(&relay, 3);
    relay.stop();
    raise_limit(&bed);
    relay.run_once();
    assert_arrived_in_order_of_keys(&bed, &["a1", "a2", "a3", "b1", "p1"]);
}

over_each!(a_file_without_the_outbox_of_a_held_event_halts_until_it_selects_that_outbox_again:
    postgres, #[ignore] mysql, #[ignore] mariadb);
fn a_file_without_the_outbox_of_a_held_event_halts_until_it_selects_that_outbox_again(db: Db) {
    let bed = bed_with_payments(db);
    let mut relay = start_holding_relay(&bed, &with_payments(&bed, ANY_OUTBOX));
    let mut app = bed.app();
    app.emit_to("payments", &large_event("a1"));
    app.emit(&event("a2"));
    app.emit(&event("b1"));
    wait_held(&relay, 2);
    relay.wait_published(1);
    relay.stop();

    relay.rewrite(&bed.fill(ANY_OUTBOX));
    // The first halt must not move the checkpoint past the held event.
    for _ in 0..2 {
        relay.start();
        relay.wait_halted(&["which the pipeline file no longer selects", "payments`"]);
    }
    assert_eq!(arrived_ids(&bed), ["b1"]);

    relay.rewrite(&with_payments(&bed, ANY_OUTBOX));
    raise_limit(&bed);
    relay.run_once();
    assert_arrived_in_order_of_keys(&bed, &["a1", "a2", "b1"]);
}
