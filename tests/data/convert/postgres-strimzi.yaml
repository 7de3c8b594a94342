apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaConnector
metadata:
  name: crm-connector
  labels:
    strimzi.io/cluster: connect
spec:
  class: io.debezium.connector.postgresql.PostgresConnector
  tasksMax: 1
  config:
    plugin.name: pgoutput
    database.hostname: crm-db
    database.port: 5432
    database.user: ${env:DB_USER}
    database.password: ${secrets:crm/postgres:password}
    database.dbname: crm
    topic.prefix: crm
    slot.name: crm_slot
    publication.name: crm_pub
    slot.drop.on.stop: true
    snapshot.mode: initial
    table.include.list: public\..*
    decimal.handling.mode: string
    value.converter: org.apache.kafka.connect.json.JsonConverter
    value.converter.schemas.enable: false
    key.converter: org.apache.kafka.connect.json.JsonConverter
    key.converter.schemas.enable: false
    transforms: outbox
    transforms.outbox.type: io.debezium.transforms.outbox.EventRouter
    transforms.outbox.predicate: isOutbox
    transforms.outbox.table.fields.additional.placement: type:envelope:eventType
    predicates: isOutbox
    predicates.isOutbox.type: org.apache.kafka.connect.transforms.predicates.TopicNameMatches
    predicates.isOutbox.pattern: crm.public.outbox
