# Every key of a filter, and each of its tests.
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: filtered}
spec:
  source:
    type: postgres
    config: {id: pg, dsn: "host=h", slot: s, publication: p, tables: [orders]}
  processors:
    - type: filter
      id: placed
      tables: [orders, shop.*]
      ops: [insert, update, delete, truncate]
      outboxes: true
      where:
        status: {eq: placed, ne: draft}
        after.priority: {in: [1, two], not_in: [3, true, none]}
        before.customer/id: {exists: true}
        total: {gt: 1, gte: 2, lt: 30, lte: 20}
        rush: {eq: false, ne: 0}
        tenant: {regex: "[a-z]+", gt: a, gte: a, lt: z, lte: z}
        flag: {gt: false, gte: false, lt: true, lte: true}
  sinks:
    - {type: kafka, config: {id: k, brokers: "h:1", topic: t}}
