apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: connect}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors:
    - type: outbox
      id: schemas
      tables: [a]
      key_as: json
      key_schema: '{"type":"string","optional":true}'
      headers_as: json
      raw_payload: true
      payload_as: json_string
      payload_schema: '{"type":"string","optional":true}'
    - type: outbox
      id: derived
      tables: [b]
      route: {by: kind, regex: '.*', replacement: events, renames: [{regex: events, replacement: shop}]}
      fixed_headers: {app: shop}
      column_formats: {times: connect, decimals: string, bytes: hex, intervals: string}
      not_null_columns: [kind]
      headers_as: json
      header_schema: derived
      raw_payload: true
      payload_as: expanded
      payload_schema: derived
      debezium_cloudevent: {id_from_position: true, type: '${kind}', extensions: false}
    - type: outbox
      id: expanded
      column_formats: debezium
      raw_payload: true
      payload_as: expanded
      drop_null_members: true
      drop_empty_arrays: true
      on_update: warn
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092", envelope: {type: debezium, schema: omit}}}]
