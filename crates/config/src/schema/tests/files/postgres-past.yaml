apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: past}
spec:
  source:
    type: postgres
    config:
      id: pg
      dsn: host=h
      slot: s
      publication: p
      outbox: {tables: [published]}
      start: {backfill: {order_by: [Added]}}
  processors: [{type: outbox, layout: cap}]
  sinks: [{type: kafka, config: {id: k, brokers: "k:9092"}}]
  refill: true
  replay: {keep: 24h}
  cleanup: {after: 1h, column: Added, batch_size: 100, rows_per_second: 1000, drop_partitions: true, delete_unpublished: true}
