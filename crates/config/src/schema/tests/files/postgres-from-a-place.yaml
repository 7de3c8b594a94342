apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: from-a-place}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {prefixes: [outbox]}, start: {lsn: 16/B374D848}}
  processors:
    - type: outbox
      columns: {timestamp: {column: at, unit: ms}}
      header_names: {event_id: ~}
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092", envelope: {type: native}}}]
  checkpoint: {type: file}
