//! A unique index of an outbox can swallow events before they reach the log.

use super::{assert_halts, for_table};
use crate::support::cli::tailpost;
use crate::support::faults::remedy::between;
use crate::support::{Bed, Db, EditText, over_each};

const INDEX: &str = "unique index `coalesces`";

fn bed_with(db: Db, statements: &str) -> Bed {
    let bed = Bed::new(db);
    bed.app().run(&format!(
        "DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id serial PRIMARY KEY, aggregate_id varchar(9), \
         event_type varchar(9), payload text, version int, status varchar(9) DEFAULT 'NEW', sent_at timestamp NULL); {statements}"
    ));
    bed
}

fn init(bed: &Bed) -> (i32, String) {
    let dsn = bed.fill("<dsn>");
    let ended = tailpost(["init", &dsn, "--table", &bed.fill("<schema>.outbox"), "--to", "stdout"]);
    (ended.code, ended.stderr)
}

over_each!(an_index_that_allows_one_waiting_row_refuses_the_start_until_it_is_dropped_or_permitted: postgres, mysql, mariadb);
fn an_index_that_allows_one_waiting_row_refuses_the_start_until_it_is_dropped_or_permitted(db: Db) {
    const CREATE: &str = "CREATE UNIQUE INDEX coalesces ON outbox";
    let generated = "ALTER TABLE outbox ADD waits varchar(9) AS (IF(sent_at IS NULL, aggregate_id, NULL)) STORED";
    let mut forms = vec![format!("{CREATE} (aggregate_id, status)")];
    match db {
        Db::Postgres => forms.extend([
            format!("{CREATE} (aggregate_id) WHERE sent_at IS NULL"),
            format!("{CREATE} (aggregate_id, (sent_at IS NULL))"),
            "ALTER TABLE outbox ADD CONSTRAINT coalesces EXCLUDE (aggregate_id WITH =) WHERE (status = 'NEW')"
                .to_owned(),
        ]),
        _ => forms.push(format!("{generated}; {CREATE} (waits)")),
    }
    forms.extend((db == Db::Mysql).then(|| format!("{CREATE} ((IF(status = 'NEW', aggregate_id, NULL)))")));
    for form in forms {
        let bed = bed_with(db, &form);
        let (code, told) = init(&bed);
        assert!(code == 1 && told.contains(INDEX), "{form}: {told}");
        let mut relay = bed.relay(&for_table());
        let line = assert_halts(&mut relay, &[INDEX, "only one waiting row"]);
        let permitted = for_table().edit("raw_payload: true", "raw_payload: true, on_update: skip");
        bed.relay(&permitted).checked(0, &[]);

        bed.app().run(&between(&line, ", and run ", ". If a conflict").unwrap());
        relay.run_once();
        bed.app()
            .run("INSERT INTO outbox (aggregate_id, payload) VALUES ('k', '1'), ('k', '2')");
        relay.run_once();
        assert_eq!(bed.values(2), ["1", "2"]);
    }
}

over_each!(any_other_index_without_the_events_id_is_named_and_stops_nothing: postgres, mysql, #[ignore] mariadb);
fn any_other_index_without_the_events_id_is_named_and_stops_nothing(db: Db) {
    let mut statements = "CREATE UNIQUE INDEX coalesces ON outbox (aggregate_id, version); \
        CREATE UNIQUE INDEX of_many_waiting ON outbox (aggregate_id, sent_at); CREATE UNIQUE INDEX with_id ON outbox (id, status)"
        .to_owned();
    if db == Db::Postgres {
        statements += "; CREATE UNIQUE INDEX of_sent ON outbox (aggregate_id) WHERE sent_at IS NOT NULL; \
            CREATE UNIQUE INDEX of_claimed ON outbox (aggregate_id) WHERE status = 'processing'; \
            CREATE UNIQUE INDEX of_versions ON outbox (aggregate_id, version) WHERE sent_at IS NULL; \
            CREATE UNIQUE INDEX of_a_type ON outbox (aggregate_id) WHERE event_type = 'status'";
    }
    let bed = bed_with(db, &statements);
    let (code, told) = init(&bed);
    assert!(
        code == 0
            && told
                .lines()
                .any(|line| line.starts_with("Unsure") && line.contains(INDEX)),
        "{told}"
    );
    let mut relay = bed.relay(&for_table());
    assert!(!relay.checked(0, &[INDEX]).contains("with_id"));
    relay.start_ready();

    // A running pipeline cannot refuse an index, so it raises an alert.
    bed.app()
        .run("CREATE UNIQUE INDEX late ON outbox (aggregate_id, status)");
    relay.wait_not_captured(&["unique index `late`"]);
}

over_each!(an_upsert_that_replaces_a_payload_halts_and_other_updates_do_not: mysql, mariadb);
fn an_upsert_that_replaces_a_payload_halts_and_other_updates_do_not(db: Db) {
    let bed = bed_with(db, "CREATE UNIQUE INDEX coalesces ON outbox (aggregate_id, event_type)");
    let upsert = |key: &str, payload: &str| {
        bed.app().run(&format!(
            "INSERT INTO outbox (aggregate_id, event_type, payload) VALUES ('{key}', 'Priced', '{payload}') \
             ON DUPLICATE KEY UPDATE payload = '{payload}', version = 1"
        ));
    };
    let mut relay = bed.relay(&for_table());
    relay.run_once();
    [("a", "1"), ("a", "1"), ("b", "2"), ("c", "3")]
        .into_iter()
        .for_each(|(key, payload)| upsert(key, payload));
    bed.app().run(
        "UPDATE outbox SET status = 'SENT'; UPDATE outbox SET payload = NULL WHERE aggregate_id = 'b'; \
         UPDATE outbox SET payload = '{}' WHERE aggregate_id = 'c'",
    );
    relay.run_once();
    assert_eq!(bed.values(3), ["1", "2", "3"]);

    upsert("a", "4");
    upsert("d", "5");
    relay.start();
    relay.wait_halted(&[INDEX, "replaced the payload", "--accept-gap"]);
    assert_eq!(bed.values(3), ["1", "2", "3"]);
    relay.run_once_with(&["--accept-gap"]);
    assert_eq!(bed.values(4), ["1", "2", "3", "5"]);
}
