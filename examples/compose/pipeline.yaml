apiVersion: tailpost/v1
kind: Pipeline
metadata:
  name: shop-outbox
spec:
  source:
    type: postgres
    config:
      dsn: ${POSTGRES_DSN}
      outbox:
        tables: [public.outbox]
  processors:
    - type: outbox
      topic: shop.events
      raw_payload: true
  sinks:
    - type: kafka
      config:
        brokers: ${KAFKA_BROKERS}
