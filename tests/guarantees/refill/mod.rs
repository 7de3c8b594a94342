//! After a gap in the log, a refill sends the outbox rows that may be missing.

mod operator;
mod outlook;
mod risks;
mod unattended;

use crate::support::beds::kept_rows;
use crate::support::beds::kept_rows::wait_for_horizon;
use crate::support::load::{Account, identity};
use crate::support::relay::Relay;
use crate::support::relay::runs::assert_ids_stay;
use crate::support::server::OwnServer;
use crate::support::{Bed, DEADLINE, Db};

const REFILL: &str = "refill: true";

/// A bed with the table `events` on a server of its own. On MySQL, the relay may list the open transactions.
fn own_bed(db: Db) -> (Bed, OwnServer) {
    let server = OwnServer::of(db, "");
    let bed = kept_rows::with_table(Bed::on(db, &server));
    kept_rows::grant_on_mysql(&bed, "PROCESS ON *.*");
    (bed, server)
}

fn run_once_with(relay: &mut Relay, flag: &str) {
    relay.start_with(&["--once", flag]);
    assert_eq!(relay.wait_exit(DEADLINE), 0, "{}", relay.log());
}

/// Inserts 100 rows that a former poller has sent.
fn insert_old_rows(bed: &Bed) {
    let rows = (0..100).map(|n| format!(r#"('old{n}', '{}', '{{"c": 1, "n": {n}}}', '2020-01-01')"#, n % 10));
    let rows = Vec::from_iter(rows).join(", ");
    bed.app().run(&format!(
        "INSERT INTO events (id, aggregate_id, payload, created_at) VALUES {rows}"
    ));
}

/// Delivers the rows `0..rows`, and leaves the relay running.
fn deliver_first_rows(bed: &Bed, relay: &mut Relay, rows: u64) {
    relay.start_ready();
    kept_rows::insert(&mut bed.app(), 0..rows);
    wait_for_horizon(bed, relay);
}

/// Waits for the rows `0..rows`, and checks that each has arrived, in order and with one id.
fn assert_all_arrive(bed: &Bed, rows: u64) -> Account {
    let mut reader = bed.committed_reader(&["events"]);
    let (mut seen, mut counted) = (std::collections::HashSet::new(), 0);
    reader.until("all rows", |records| {
        seen.extend(
            records[counted..]
                .iter()
                .filter_map(identity)
                .filter(|(writer, _)| *writer == 0),
        );
        counted = records.len();
        seen.len() as u64 >= rows
    });
    let mut records = reader.all().to_vec();
    assert_ids_stay(&records);
    records.retain(|record| identity(record).is_some_and(|(writer, _)| writer == 0));
    let account = kept_rows::account(rows, &records);
    account.assert_sound();
    account
}
