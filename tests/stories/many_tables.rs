//! A pipeline with a table for each tenant stays usable when the database is far away.

use crate::support::beds::kept_rows::{self, Writer};
use crate::support::faults::proxy::Proxy;
use crate::support::{Bed, DEADLINE, Db, EditText, Event, eventually, over_each};

/// The round trips of `check`, of a backfill and of `verify`, with one row for each tenant.
fn count_round_trips(db: Db, tenants: usize) -> [usize; 3] {
    let is_sql = db != Db::Mongodb;
    let bed = if is_sql { kept_rows::bed(db) } else { Bed::new(db) };
    let mut app = bed.app();
    for table in (0..tenants).map(|number| format!("tenant{number}")) {
        if is_sql {
            bed.create_like(&table, "events");
            app.run(&format!(
                "INSERT INTO {table} (id, aggregate_id, payload) VALUES ('{table}', 'a', '1')"
            ));
        } else {
            app.emit_to(&table, &Event::of("1").id(&table));
        }
    }
    kept_rows::allow_deletes(&bed);
    let dsn = bed.fill("<dsn>");
    let address = dsn.split(['@', '/']).nth(3).unwrap();
    let proxy = Proxy::start(address);
    let pipeline = kept_rows::pipeline(&bed, "{backfill: true}", "refill: true").edit(".events]", ".tenant*]");
    let pipeline = bed.fill(&pipeline).edit(address, &proxy.address());
    let pipeline = pipeline.edit_if_present("authSource=", "directConnection=true&authSource=");
    let mut relay = bed.relay(&pipeline);
    relay.run_once();
    let backfill = proxy.take_round_trips();
    assert_eq!(bed.values(tenants).len(), tenants);
    let ended = relay.command(&["verify"], &["--since", "1h", "--from", "rows"]);
    assert_eq!(ended.code, 0, "{ended:?}");
    let verify = proxy.take_round_trips();
    if is_sql {
        relay.rewrite(&(pipeline + "  cleanup: {after: 7d}\n"));
    }
    relay.checked(0, &[]);
    [proxy.take_round_trips(), backfill, verify]
}

over_each!(each_further_table_costs_few_round_trips: postgres, mysql, mariadb, mongodb);
fn each_further_table_costs_few_round_trips(db: Db) {
    const FURTHER: usize = 30;
    let (few, mut many) = (count_round_trips(db, 1), count_round_trips(db, 1 + FURTHER));
    println!("{db:?}: {few:?}, then {many:?}");
    // The limits leave room for timers, for further connections, and for the rows that `check` tries in 20 tables.
    let limits: &[usize] = match db {
        Db::Postgres => &[5, 6, 8],
        Db::Mysql => &[5, 17, 19],
        // During a snapshot, the watch for migrations asks 20 times a second.
        Db::Mariadb => &[5],
        Db::Mongodb => &[6, 9, 7],
    };
    // Timers only add round trips, and add more on a busy machine. So the lower of two counts is nearer to the truth.
    if (0..limits.len()).any(|at| many[at] > few[at] + FURTHER * limits[at]) {
        let again = count_round_trips(db, 1 + FURTHER);
        many = std::array::from_fn(|at| many[at].min(again[at]));
    }
    for (at, (command, limit)) in ["check", "a backfill", "verify"].into_iter().zip(limits).enumerate() {
        assert!(many[at] <= few[at] + FURTHER * limit, "{command}");
    }
}

#[test]
#[ignore = "make test-all"]
fn a_preparation_that_outlasts_the_stall_timeout_does_not_restart_the_backfill() {
    let bed = kept_rows::bed(Db::Postgres);
    kept_rows::insert(&mut bed.app(), 0..10);
    let start = "{backfill: {order_by: [created_at], where: '(SELECT count(*) FROM pg_sleep(4)) = 1'}}";
    let mut relay = kept_rows::relay(&bed, start, "delivery: {stall_timeout: 1s}");
    let _writer = Writer::start(&bed, 10, false);
    relay.start();
    eventually(DEADLINE * 2, "the end of the backfill", || {
        relay.count_log("backfill complete") == 1
    });
    assert_eq!(relay.count_log("nothing could be handed over"), 0);
}
