//! A source or a backfill that fails again and again at the same place does not look healthy between its attempts.

use crate::support::beds::kept_rows;
use crate::support::cli::tailpost;
use crate::support::faults::proxy::Proxy;
use crate::support::relay::Relay;
use crate::support::server::OwnServer;
use crate::support::{ANY_OUTBOX, Bed, DEADLINE, Db, EditText, Event, eventually, over_each};

const LARGE: usize = 600_000;

/// A relay whose connections to the database cannot carry a large event.
fn relay_behind_narrow_proxy(bed: &Bed, pipeline: &str) -> (Relay, Proxy) {
    let dsn = bed.fill("<dsn>");
    let address = dsn.split(['@', '/']).nth(3).unwrap();
    let proxy = Proxy::start(address);
    proxy.limit(LARGE / 2);
    let mut by_proxy = dsn.edit(address, &proxy.address());
    if bed.db() == Db::Mongodb {
        by_proxy += "&directConnection=true";
    }
    let pipeline = bed.fill(pipeline).edit(&dsn, &by_proxy) + "  restart: {base_delay: 20ms, max_delay: 20ms}\n";
    (bed.relay(&pipeline), proxy)
}

fn assert_down_until_healed(bed: &Bed, relay: &mut Relay, proxy: &Proxy) {
    eventually(DEADLINE, "the alert", || {
        let alerts = tailpost(["alert", "check", "--stalled", "3s", "--http", &relay.http()]).stdout;
        alerts.contains(": down: ")
    });
    // Keep a stream open before the large event. If a keep-alive has moved its position, that is progress, and it must fail anew.
    eventually(DEADLINE, "an open stream is not ready", || {
        let readiness = relay.get("/readyz").unwrap();
        match readiness.code {
            200 => proxy.limit(LARGE / 2),
            _ => proxy.clog(LARGE / 2),
        }
        readiness.body.contains("attempts have failed at the same place")
    });
    proxy.heal();
    assert_eq!(bed.values(1)[0].len(), LARGE);
    relay.wait_ready();
}

over_each!(a_stream_that_fails_at_one_event_is_down: postgres, #[ignore] mariadb, #[ignore] mongodb);
fn a_stream_that_fails_at_one_event_is_down(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = Bed::on(db, &server);
    let (mut relay, proxy) = relay_behind_narrow_proxy(&bed, ANY_OUTBOX);
    relay.start_ready();
    bed.app().emit(&Event::of("1".repeat(LARGE)));
    assert_down_until_healed(&bed, &mut relay, &proxy);
}

over_each!(a_backfill_that_fails_at_one_row_is_down: #[ignore] postgres, #[ignore] mariadb);
fn a_backfill_that_fails_at_one_row_is_down(db: Db) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    if db != Db::Postgres {
        bed.app().run("ALTER TABLE events MODIFY payload longtext");
    }
    bed.app().run(&format!(
        "INSERT INTO events (id, payload) VALUES ('a', repeat('1', {LARGE}))"
    ));
    let (mut relay, proxy) = relay_behind_narrow_proxy(&bed, &kept_rows::pipeline(&bed, "{backfill: true}", ""));
    relay.start();
    assert_down_until_healed(&bed, &mut relay, &proxy);
}
