//! Runs the example `orders-to-queues` with the ready pipeline files.

use std::fs;
use std::path::Path;

use super::values;
use crate::support::queues::Queue;
use crate::support::{Bed, Db, EditText};

fn text(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// `topic` is where the events arrive, once the test has created what the example's README lists.
pub fn runs(queue: &dyn Queue, topic: &str, environment: &[(&str, &str)]) {
    let (bed, kind) = (Bed::new(Db::Postgres), queue.sink().0);
    let Bed::Postgres(own) = &bed else { unreachable!() };
    let pipeline = text(&format!("pipelines/{kind}-postgres.yaml"))
        .edit(&format!("orders_{kind}_slot"), "<slot>")
        .edit(&format!("orders_{kind}_pub"), "<publication>")
        .edit(&format!("name: orders-{kind}"), "name: <name>");
    let relay = bed.relay(&pipeline).env("POSTGRES_DSN", &own.postgres.admin_url);
    let mut relay = environment
        .iter()
        .fold(relay, |relay, (name, value)| relay.env(name, value));
    let mut app = bed.app();
    app.run("DROP TABLE IF EXISTS outbox");
    app.run(&text("examples/orders-to-queues/schema.sql"));
    relay.checked(0, &[]);
    relay.run_once();
    app.run(&text("examples/orders-to-queues/app.sql"));
    relay.run_once();
    assert_eq!(
        values(&queue.read(topic)),
        [r#"{"total": 1999}"#, r#"{"method": "card"}"#]
    );
}
