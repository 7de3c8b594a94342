//! RDF4J's server as the target of `pipelines/graphdb-postgres.yaml`: SPARQL updates, statements and whole graphs.
//! GraphDB has the same REST interface.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use crate::support::java::JavaServer;
use crate::support::relay::Relay;
use crate::support::{Bed, DEAD_LETTERS, DEADLINE, Db, EditText, Event, eventually};

const DDL: &str =
    "CREATE TABLE outbox (id text PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, topic text,
    payload text)";

const REPOSITORY: &str = "/rdf4j-server/repositories/catalog";

/// A relay of the shipped pipeline file, on the bed's outbox, with these text replacements.
fn relay(bed: &Bed, server: &JavaServer, changes: &[(&str, &str)]) -> Relay {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/pipelines/graphdb-postgres.yaml");
    let mut pipeline = fs::read_to_string(path)
        .expect("the ready file")
        .edit("graphdb_slot", "<slot>")
        .edit("graphdb_pub", "<publication>")
        .edit("${POSTGRES_DSN}", "'<dsn>'")
        .edit("name: graphdb", "name: <name>")
        .edit("base_delay: 2s, max_delay: 300s", "base_delay: 100ms, max_delay: 1s");
    for (from, to) in changes {
        assert!(pipeline.contains(from), "{from}");
        pipeline = pipeline.edit(from, to);
    }
    bed.app().run(DDL);
    let url = format!("http://{}{REPOSITORY}", server.address);
    let mut relay = bed.relay(&(pipeline + DEAD_LETTERS)).env("GRAPHDB_URL", &url);
    relay.start();
    relay.wait_ready();
    relay
}

fn event(record: &str, number: u32, payload: &str) -> Event {
    Event::of(payload)
        .id(format!("{record}-{number}"))
        .key(record)
        .aggregate_type("record")
        .event_type("record.changed")
}

/// The values of `?o` in a query's result, including duplicates.
fn values(server: &JavaServer, query: &str) -> Vec<String> {
    let path = format!("{REPOSITORY}?Accept=application/sparql-results%2Bjson");
    let answer = server.send("POST", &path, "application/sparql-query", query);
    let found: Value = serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{error}: {}", answer.body));
    let rows = found["results"]["bindings"].as_array().expect("rows").iter();
    rows.map(|row| row["o"]["value"].as_str().expect("a value").to_owned())
        .collect()
}

/// Replaces a record's title.
fn update(record: &str, number: u32) -> Event {
    let subject = format!("<urn:record:{record}>");
    event(
        record,
        number,
        &format!("DELETE WHERE {{ {subject} ?p ?o }}; INSERT DATA {{ {subject} <urn:title> \"state {number}\" }}"),
    )
}

#[test]
#[ignore = "fetches RDF4J: make test-targets"]
fn sparql_updates_are_applied_in_order_per_key_and_a_malformed_one_is_dead_lettered() {
    let mut server = JavaServer::rdf4j();
    let bed = Bed::new(Db::Postgres);
    let mut relay = relay(&bed, &server, &[]);
    let mut app = bed.app();
    let mut write = |numbers: std::ops::RangeInclusive<u32>| {
        let states = numbers.flat_map(|number| (0..5).map(move |record| update(&format!("r-{record}"), number)));
        app.insert_all(&states.collect::<Vec<_>>()).expect("write events");
    };
    write(1..=20);
    relay.wait_published(1);
    // Updates that the server answered are on its disk. The others are sent again, with the same result.
    server.kill();
    write(21..=30);
    relay.wait_not_ready("Connection refused");
    server.start();
    bed.app()
        .insert_all(&[event("r-2", 100, "INSERT DATA { <urn:record:r-2> ")])
        .expect("write an event");
    write(31..=31);
    relay.wait_settled(5 * 31 + 1);
    assert_eq!(
        (relay.published(), relay.dead_lettered("permanent_failure")),
        (5 * 31, 1)
    );
    let titles = values(&server, "SELECT ?o WHERE { ?s <urn:title> ?o }");
    assert_eq!(titles, ["state 31"; 5]);
    let letter = &relay.letters("dead.sqlite")[0].letter;
    assert_eq!(letter.event_id, "r-2-100");
    assert!(letter.error.contains("MALFORMED QUERY"), "{}", letter.error);
}

#[test]
#[ignore = "fetches RDF4J: make test-targets"]
fn a_missing_repository_halts_the_pipeline_and_loses_no_rdf_statement() {
    let server = JavaServer::rdf4j();
    let bed = Bed::new(Db::Postgres);
    let to_nowhere = ("/statements\"", "-missing/statements\"");
    let statements = (
        "Content-Type: application/sparql-update",
        "Content-Type: application/n-triples",
    );
    let mut relay = relay(&bed, &server, &[to_nowhere, statements]);
    let added = |number: u32| event("r-1", number, &format!("<urn:record:r-1> <urn:part> \"{number}\" .\n"));
    let mut events: Vec<Event> = (1..=5).map(added).collect();
    events.push(event("r-1", 6, "<urn:record:r-1> <urn:part>"));
    events.push(added(7));
    bed.app().insert_all(&events).expect("write events");
    relay.wait_halted(&["answers 404"]);
    let mended = fs::read_to_string(relay.pipeline_file())
        .expect("the file")
        .edit(to_nowhere.1, to_nowhere.0);
    relay.rewrite(&mended);
    relay.start();
    relay.wait_settled(7);
    assert_eq!((relay.published(), relay.dead_lettered("permanent_failure")), (6, 1));
    let parts = values(&server, "SELECT ?o WHERE { <urn:record:r-1> <urn:part> ?o }");
    let parts: BTreeSet<&str> = parts.iter().map(String::as_str).collect();
    assert_eq!(parts, BTreeSet::from(["1", "2", "3", "4", "5", "7"]));
    let letter = &relay.letters("dead.sqlite")[0].letter;
    assert!(letter.error.contains("MALFORMED DATA"), "{}", letter.error);
}

/// A blank node is a new node each time it is added. Replacing the whole graph leaves only one copy.
#[test]
#[ignore = "fetches RDF4J: make test-targets"]
fn with_http_put_each_event_replaces_the_rdf_graph_of_its_key() {
    let server = JavaServer::rdf4j();
    let bed = Bed::new(Db::Postgres);
    let changes = [
        ("        url: \"${env:GRAPHDB_URL}/statements\"\n", ""),
        ("        headers: {Content-Type: application/sparql-update}\n", ""),
        ("# method: PUT", "method: PUT"),
        ("# url: ", "url: "),
        ("# headers: ", "headers: "),
    ];
    let mut relay = relay(&bed, &server, &changes);
    let mut events = Vec::new();
    for number in 1..=10 {
        events.extend(["a/1", "r&2"].map(|record| {
            let graph = format!("[] <urn:title> \"state {number}\" ; <urn:of> \"{record}\" .");
            event(record, number, &graph)
        }));
    }
    bed.app().insert_all(&events).expect("write events");
    relay.wait_published(20);
    eventually(DEADLINE, "both graphs are in their last state", || {
        let titles = values(&server, "SELECT ?o WHERE { GRAPH ?g { ?s <urn:title> ?o } }");
        titles == ["state 10"; 2]
    });
    let graphs = values(
        &server,
        "SELECT DISTINCT (STR(?g) AS ?o) WHERE { GRAPH ?g { ?s ?p ?q } } ORDER BY ?o",
    );
    assert_eq!(graphs, ["urn:record:a/1", "urn:record:r&2"]);
}
