apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: validated}
spec:
  source: {type: postgres, config: {id: pg, dsn: host=h, slot: s, publication: p, tables: [orders]}}
  processors:
    - type: validate
      id: contracts
      tables: [orders]
      schemas: {folder: src/schema/tests/schemas}
      event_type: kind
      version: meta.version
      default_version: "2"
      payload: doc
      on_missing_schema: allow
      require:
        - {event_types: ["order.*"], paths: [customer.id, "items[*].sku"]}
      require_fields: [care_label]
      sequence: {field: no, per: [kind, id], on_repeat: ignore, on_gap: warn, on_backwards: halt, max_aggregates: 5}
      unique: {key: [kind, id], on_conflict: halt, max_keys: 5}
  sinks:
    - {type: kafka, config: {id: k, brokers: "h:9092", topic: t}}
