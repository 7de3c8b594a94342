# PostgreSQL, Kafka and tailpost, for development and tests. `docker compose up --wait` returns when events can flow.
name: shop

services:
  postgres:
    image: postgres:17
    command: [postgres, -c, wal_level=logical]
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD: postgres-pw
    ports: ["127.0.0.1:${POSTGRES_PORT:-5432}:5432"]
    volumes: ["./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro"]
    # Check over TCP: while schema.sql runs, the server answers only on its Unix socket.
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres], interval: 2s, retries: 60}

  kafka:
    image: apache/kafka:4.2.2
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      # Containers connect to INSIDE, and programs on the host connect to OUTSIDE.
      KAFKA_LISTENERS: INSIDE://:19092,OUTSIDE://:9092,CONTROLLER://localhost:9093
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:19092,OUTSIDE://127.0.0.1:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
    ports: ["127.0.0.1:${KAFKA_PORT:-9092}:9092"]
    healthcheck:
      test: [CMD, /opt/kafka/bin/kafka-broker-api-versions.sh, --bootstrap-server, kafka:19092]
      interval: 5s
      retries: 30

  tailpost:
    # In your own repository, set `context` to a clone of tailpost. Or replace this line with `image: tailpost`, and
    # run `docker build --build-arg BUILD_PROFILE=dev --tag tailpost .` once in that clone.
    build: {context: ../.., args: {BUILD_PROFILE: dev}}
    # With --dev, tailpost starts afresh after a reset of the database. It can lose events, so never use it in production.
    command: [run, --dev, /etc/tailpost/pipeline.yaml, --http, "0.0.0.0:9095"]
    environment:
      POSTGRES_DSN: postgres://postgres:postgres-pw@postgres:5432/shop
      KAFKA_BROKERS: kafka:19092
    ports: ["127.0.0.1:${TAILPOST_PORT:-9095}:9095"]
    volumes: ["./pipeline.yaml:/etc/tailpost/pipeline.yaml:ro"]
    depends_on:
      postgres: {condition: service_healthy}
      kafka: {condition: service_healthy}
    # The check passes once events can flow. Your migrations may create the outbox table afterwards.
    healthcheck: {test: [CMD, tailpost, status], interval: 2s, retries: 60}
