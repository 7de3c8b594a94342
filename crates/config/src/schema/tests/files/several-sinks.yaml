apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: several}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks:
    - {type: http, config: {id: x, url: "http://g/"}}
    - {type: http, config: {id: y, url: "http://h/"}}
  commit_policy: {mode: quorum, quorum: 1}
