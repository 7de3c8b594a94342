apiVersion: tailpost/v1
kind: Pipeline
metadata:
  name: demo
spec:
  source:
    type: mongodb
    config:
      id: shop
      dsn: ${MONGODB_DSN}
      outbox:
        tables: [shop.outbox]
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
