apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: registered-by-token}
spec:
  source: {type: postgres, config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {prefixes: [outbox]}}}
  processors:
    - type: validate
      schemas:
        registry:
          url: https://registry.example/api
          subject: "${event_type}-value"
          auth: {type: bearer, token: t}
          tls: {ca: ca.pem, cert: cert.pem, key: key.pem}
      default_version: "3"
    - {type: outbox}
  sinks:
    - {type: kafka, config: {id: k, brokers: "h:9092", topic: t}}
