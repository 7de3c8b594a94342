apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: all, tenant: acme, labels: {team: a}, annotations: {note: b}}
spec:
  source:
    type: postgres
    config:
      id: pg
      dsn: host=h
      slot: s
      publication: p
      create: true
      failover: true
      tables: [public.orders]
      outbox: {prefixes: [outbox], tables: [public.outbox]}
      start: latest
      max_message_bytes: 1MiB
  processors:
    - type: outbox
      id: first
      tables: [outbox]
      topic: "${aggregate_type}"
      default_topic: unrouted
      key: "${aggregate_id}"
      key_as: json
      columns:
        payload: p
        aggregate_type: t
        aggregate_id: i
        event_type: e
        topic: o
        event_id: n
        timestamp: at
        partition: k
        headers: h
        trace: c
      header_names: {event_id: a, aggregate_type: b, aggregate_id: c, event_type: d}
      additional_headers: {x: y, at: {template: "at ${time3:y}"}}
      idempotency_key: r
      idempotency_header: s
      on_missing: reject
      on_null: keep
      json_as: text
      raw_payload: true
      payload_as: text
      envelope_fields: {m: n}
      tombstone_on_empty: true
      strict: true
    - type: outbox
      id: second
      keep_empty_key: true
      idempotency_key: {sha256: [orders, "${r}"], separator: "/"}
      route: {by: a, regex: "(b)", replacement: "${1}"}
  sinks:
    - type: kafka
      config:
        id: k
        brokers: h:9092
        topic: changes
        key: "${id}"
        envelope: native
        required: true
        create_topics: {partitions: 6, replication_factor: 3}
        client_conf: {security.protocol: ssl, linger.ms: 5, transaction.timeout.ms: 30000}
        exactly_once: true
        transactional_id: tx
        on_fenced: stop
        producer: librdkafka
  errors: {invalid: skip, unroutable: halt, rejected: dead_letter}
  dead_letter: {type: kafka, config: {topic: dead, oversized: stub}, notify: {webhook: 'https://hooks.example/T0', headers: {x-token: t}, interval: 5m}}
  checkpoint: {type: kafka, config: {topic: positions, replication_factor: 3, create: false}}
  delivery:
    max_in_flight_events: 1
    max_in_flight_bytes: 1MiB
    drain_timeout: 1s
    stall_timeout: 2s
    progress_timeout: 6s
    transaction_interval: 50ms
  restart: {base_delay: 1s, max_delay: 1m, multiplier: 3, jitter: [0.1, 0.2]}
