use super::*;

const EXAMPLE: &str = "apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: shop}
spec:
  source: {type: mongodb, config: {dsn: '${MONGODB_DSN}', outbox: {tables: [outbox, eu.out*]}}}
  processors: [{type: outbox, topic: t}]
  sinks: [{type: kafka, config: {brokers: 'k:9092'}}]
";

#[test]
fn a_collection_without_a_database_is_in_that_of_the_dsn() {
    for (dsn, expected) in [
        ("${MONGODB_DSN}", "shop.outbox"),
        ("mongodb+srv://u:p%40@cluster.example/?tls=true", "*.outbox"),
        ("mongodb://a:1,[::1]:2/admin", "*.outbox"),
    ] {
        let loaded = loaded(&EXAMPLE.replace("${MONGODB_DSN}", dsn));
        let outbox = &loaded.pipeline.source.as_mongodb().unwrap().outbox;
        assert_eq!([outbox[0].as_str(), outbox[1].as_str()], [expected, "eu.out*"]);
    }
}

#[test]
fn what_mongodb_cannot_do_is_refused_with_one_line() {
    for (from, to, expected) in [
        ("outbox: {", "tables: [orders], outbox: {", "captured collections"),
        (
            "outbox: {",
            "start: {backfill: {where: 'sent = 0'}}, outbox: {",
            "no filter of MongoDB",
        ),
        ("outbox: {", "start: {cluster_time: now}, outbox: {", "SECONDS:COUNTER"),
        ("{tables:", "{prefixes: [a], tables:", "PostgreSQL"),
        ("  sinks", "  cleanup: {after: 1d}\n  sinks", "TTL index"),
        ("  sinks", "  replay: {keep: 1d}\n  sinks", "has no effect"),
        ("  sinks", "  checkpoint: {type: mongodb}\n  sinks", "found `mongodb`"),
        ("${MONGODB_DSN}", "postgres://db/shop", "mongodb://"),
    ] {
        let line = violation(&EXAMPLE.replace(from, to));
        assert!(line.contains(expected), "{line}");
    }
}
