apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: cloudevents}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors:
    - {type: outbox, raw_payload: true, payload_as: compact, on_update: skip, headers_as: text}
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092", envelope: {type: cloudevents, mode: binary, type_prefix: com.example, source: /orders}}}]
