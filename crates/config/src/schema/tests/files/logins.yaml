apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: logins}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, auth: {type: command, run: [print-token], timeout: 5s}, slot: s, publication: p, tables: [orders]}
  sinks:
    - type: kafka
      config:
        id: confluent
        brokers: "h:9092"
        topic: orders
        auth: {type: oauth, token_url: "https://idp/token", client_id: a, client_secret: b, extensions: {logicalCluster: c}}
    - type: kafka
      config: {id: msk, brokers: "i:9098", topic: orders, auth: {type: aws-iam, region: eu-west-1}}
  checkpoint: {type: mysql, config: {dsn: "mysql://u@h/ops", auth: {type: aws-iam, profile: ops}}}
  dead_letter: {type: postgres, config: {dsn: host=h, auth: {type: file, path: password}}}
