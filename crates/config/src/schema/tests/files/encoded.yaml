apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: encoded}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  schema_registry: {url: "https://h", auth: {type: bearer, token: t}, timeout: 5s, refresh_interval: 10s}
  processors: [{type: outbox, raw_payload: true}]
  sinks:
    - type: kafka
      config:
        brokers: "h:9092"
        encoding: {type: protobuf, subject: orders, version: "${version}", message: "shop.${event_type}", input: json}
        key_encoding: {type: avro, subject: keys, input: text, schema: '"string"', register: true}
