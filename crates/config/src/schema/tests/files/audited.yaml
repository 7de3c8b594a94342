apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: audited}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: host=h, slot: s, publication: p, outbox: {tables: [public.outbox]}}
  processors: [{type: outbox}]
  sinks: [{type: kafka, config: {id: k, brokers: "h:9092"}}]
  audit:
    path: audit/events.jsonl
    fields: {dataset_id: "${dataset_id}", care_label: "${payload.care}"}
    names:
      outbox_id: id
      event_name: name
      sink: to
      status: outcome
      reason: why
      attempt: attempts
      last_error: error
      position: at
      duplicate: repeated
      time: settled_at
    max_size: 256MiB
    keep: 20
  dispatches: {type: file, config: {path: audit/dispatches.jsonl}}
