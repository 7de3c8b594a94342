apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: signed}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks:
    - type: http
      config:
        id: h
        url: http://h/
        envelope: {type: debezium, schema: omit}
        auth: {type: bearer, token: secret}
        signature: {secrets: [whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw]}
        retry: {max_attempts: 3}
