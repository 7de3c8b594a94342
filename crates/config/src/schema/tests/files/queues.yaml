apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: queues}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks:
    - type: nats
      config: {id: n, url: "tls://h", token: t, stream: ORDERS, subject: orders, retry: {max_attempts: 3}, tls: {ca: ca.pem}}
    - type: rabbitmq
      config: {id: r, url: "amqp://h/shop", username: u, password: p, exchange: orders, payload_field: body}
    - type: sqs
      config: {id: q, region: eu-west-1, queue: orders.fifo, ordering_key: "${aggregate_type}"}
    - type: sns
      config: {id: t, region: eu-west-1, account: "123456789012", payload_template: "${payload}"}
    - type: pubsub
      config: {id: g, project: shop, topic: orders, endpoint: "https://h", credentials_file: key.json}
    - type: redis
      config: {id: s, url: "redis://h:26379", sentinel: {master: main}, max_length: 1000, wait_for_replicas: 1}
  checkpoint: {type: nats, config: {bucket: state, replicas: 3}}
  dead_letter: {type: postgres, config: {dsn: host=h, table: ops.state}}
