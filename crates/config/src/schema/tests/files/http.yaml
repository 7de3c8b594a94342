apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: http}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox, columns: {max_attempts: a, base_delay_ms: b, max_delay_ms: c, backoff_multiplier: d}}]
  sinks:
    - type: http
      config:
        id: h
        required: true
        url: https://h/in/${event_type}
        key: ${tenant}
        envelope: {type: native}
        method: PUT
        headers: {x-one: two}
        auth: {type: basic, username: ann, password: secret}
        tls: {ca: ca.pem, cert: cert.pem, key: key.pem}
        body: envelope
        batch: {max_events: 10, max_bytes: 1MiB, as: ndjson}
        concurrency: 4
        connect_timeout: 5s
        success: [200, 201, "204"]
        retry_on: [429, 5xx]
        halt_on: [401, "403"]
        ordering: key
        ordering_key: ${tenant}.${aggregate_id}
        retry: {max_attempts: unlimited, attempt_timeout: 5s, give_up_after: 1h, base_delay: 1s, max_delay: 60s, multiplier: 2, jitter: [0.75, 1.25]}
  dead_letter: {type: sqlite, config: {path: dead.sqlite, retention: 30d, oversized: stub}, notify: {webhook: 'https://hooks.example/T0', headers: {x-token: t}, interval: 5m}}
