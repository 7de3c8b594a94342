apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: masked}
spec:
  source: {type: postgres, config: {id: pg, dsn: host=h, slot: s, publication: p, tables: [customers]}}
  processors:
    - type: mask
      id: personal
      tables: [customers]
      rules:
        - {path: email, action: hash, key: 0123456789abcdef}
        - {path: "doc.phones[*].number", action: remove}
        - {path: total, action: round, digits: 2}
        - {path: name, action: replace, value: "***"}
        - {path: score, action: replace, value: 0.5}
        - {path: known, action: replace, value: false}
        - {path: note, action: replace, value: null}
      on_mismatch: ignore
  sinks:
    - {type: kafka, config: {id: k, brokers: "h:9092", topic: t}}
