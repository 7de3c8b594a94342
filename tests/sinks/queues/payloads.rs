//! One event goes to several targets, to each in its own form.

use crate::support::target::{Answer, Target};
use crate::support::{Bed, DEAD_LETTERS, Db, EditText};

const PIPELINE: &str = r#"
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: <name>}
spec:
  source: {type: <type>, config: {<source>, outbox: {<outbox>}, tables: [<schema>.books]}}
  processors: [{type: outbox, raw_payload: true}]
  sinks:
    - {type: http, config: {id: search, url: '<search>', payload_field: document, ordering: source}}
    - type: http
      config:
        id: graph
        url: '<graph>'
        ordering: source
        payload_template: 'INSERT DATA { <urn:${id}> <urn:title> "${document.title}" } # ${document.tags} ${op}'
"#;

#[test]
fn each_sink_builds_its_payload_from_its_own_field_or_template() {
    let bed = Bed::new(Db::Postgres);
    let [search, graph] = [(); 2].map(|()| Target::new(|_, _| Answer::Status(200)));
    let pipeline = format!("{PIPELINE}{DEAD_LETTERS}").edit("<search>", &search.url());
    let mut relay = bed.relay(&pipeline.edit("<graph>", &graph.url()));
    let mut app = bed.app();
    app.run("CREATE TABLE books (id int PRIMARY KEY, document json)");
    relay.start_ready();
    let document = r#"{"title": "a \" } DROP ALL\n", "tags": [1, "b"]}"#;
    app.run(r#"SELECT pg_logical_emit_message(true, 'outbox', '{"id": 1, "document": {"tags": null}}')"#);
    app.run(&format!(
        r#"SELECT pg_logical_emit_message(true, 'outbox', '{{"id": 2, "document": {document}}}')"#
    ));
    app.run(&format!("INSERT INTO books VALUES (3, '{document}')"));
    let bodies = |target: &Target, count| {
        target
            .wait(count)
            .iter()
            .map(|request| request.text().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(bodies(&search, 3), [r#"{"tags": null}"#, document, document]);
    let triple = |id| format!(r#"INSERT DATA {{ <urn:{id}> <urn:title> "a \" }} DROP ALL\n" }} # [1, "b"] c"#);
    assert_eq!(bodies(&graph, 2), [triple(2), triple(3)]);
    relay.stop();
    let letters = relay.letters("dead.sqlite");
    assert_eq!((letters.len(), letters[0].letter.sink.as_str()), (1, "graph"));
    assert!(
        letters[0].letter.error.contains("lacks the field `document.title`"),
        "{}",
        letters[0].letter.error
    );
}
