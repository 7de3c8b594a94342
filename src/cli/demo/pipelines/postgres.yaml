apiVersion: tailpost/v1
kind: Pipeline
metadata:
  name: demo
spec:
  source:
    type: postgres
    config:
      id: shop
      dsn: ${POSTGRES_DSN}
      publication: demo_pub
      slot: demo_slot
      outbox:
        prefixes: [outbox]
  processors:
    - type: outbox
      topic: "${aggregate_type}.${event_type}"
      raw_payload: true
  sinks:
    - type: kafka
      config:
        id: kafka
        brokers: ${KAFKA_BROKERS}
  checkpoint: {type: file}  # the demo's built-in broker has no transactions
