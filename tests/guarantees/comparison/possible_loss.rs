//! If events may be missing, but neither a row nor the log has them, the pipeline goes on with an alert.

use super::{
    Shape, assert_arrived_in_order, assert_once_halts, first_copies, hide, inserts, own_bed, relay_after_two_events,
    run_once_with, with_table, write,
};
use crate::support::beds::kept_rows;
use crate::support::{Bed, DEADLINE, Db, eventually};

const MAY_BE_MISSING: &str = "may be missing, and tailpost sees no row";

#[test]
fn an_outbox_whose_rows_are_deleted_at_once_goes_on_with_an_alert_that_lasts_until_the_gap_is_accepted() {
    // An old row that is left over does not show that the application keeps its rows.
    for (shape, deleted) in [
        (Shape::Counter, "payload <> '1'"),
        (Shape::Counter, "TRUE"),
        (Shape::Neither, "TRUE"),
    ] {
        let bed = with_table(Bed::new(Db::Postgres), shape);
        let write_and_delete = |number| {
            format!(
                "{}; DELETE FROM events WHERE {deleted}",
                inserts("events", number..=number)
            )
        };
        let mut relay = relay_after_two_events(&bed, "");
        relay.start_ready();
        bed.run_outside_the_log("events", &write_and_delete(3));
        bed.app().run(&write_and_delete(4));
        relay.wait_not_captured(&[MAY_BE_MISSING, "has joined publication", "--accept-gap"]);
        bed.app().run(&write_and_delete(5));
        eventually(DEADLINE, "the later events", || first_copies(&bed).len() == 4);
        relay.stop();
        relay.checked(1, &[MAY_BE_MISSING]);
        relay.expect_error(MAY_BE_MISSING);
        for arguments in [&["--once"][..], &["--once", "--refill"]] {
            relay.start_with(arguments);
            assert_eq!(relay.wait_exit(DEADLINE), 1, "{}", relay.log());
        }
        run_once_with(&mut relay, "--accept-gap");
        relay.run_once();
        assert_arrived_in_order(&bed, [1, 2, 4, 5]);
    }
}

#[test]
fn a_statement_with_a_trigger_raises_an_alert_for_a_blackhole_outbox_and_a_heartbeat_does_not() {
    let (bed, _server) = own_bed(Db::Mysql, Shape::Neither);
    kept_rows::grant_on_mysql(&bed, "TRIGGER ON *.*");
    bed.admin().run(
        "ALTER TABLE events ENGINE = BLACKHOLE; CREATE TABLE orders (n int); CREATE TABLE heartbeat (n int); \
         CREATE TRIGGER placed AFTER INSERT ON orders FOR EACH ROW INSERT INTO events (aggregate_id, payload) VALUES ('k', NEW.n)",
    );
    let mut relay = relay_after_two_events(&bed, "");
    let as_statement = |table| {
        bed.admin().run(&format!(
            "SET SESSION binlog_format = STATEMENT; INSERT INTO {table} VALUES (4)"
        ))
    };
    as_statement("heartbeat");
    write(&bed, 3..=3);
    relay.run_once();
    as_statement("orders");
    write(&bed, 5..=5);
    relay.expect_error(MAY_BE_MISSING);
    assert_once_halts(&mut relay, &["a trigger of", "orders`", "--accept-gap"]);
    assert_arrived_in_order(&bed, [1, 2, 3, 5]);
    run_once_with(&mut relay, "--accept-gap");
    relay.run_once();
}

#[test]
fn the_primary_keys_show_that_nothing_is_missing_where_no_column_grows() {
    let bed = with_table(Bed::new(Db::Postgres), Shape::Neither);
    let mut relay = relay_after_two_events(&bed, "");
    bed.run_outside_the_log("events", "SELECT");
    write(&bed, 3..=3);
    relay.run_once();
    hide(&bed, 4..=4);
    write(&bed, 5..=5);
    assert_once_halts(&mut relay, &["the log may lack rows of", "--refill"]);
    assert_arrived_in_order(&bed, 1..=3);
}
