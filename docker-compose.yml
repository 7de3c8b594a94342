# PostgreSQL, MySQL, MariaDB, MongoDB, Kafka, and tailpost with pipelines/outbox-mongodb.yaml and the pipelines of
# examples/orders-postgres and examples/shop-mysql:
#
#   docker compose up --build --wait
#   docker compose exec postgres psql -U app -d outbox -f /example/app.sql
#   docker compose exec -T mysql mysql -uapp -papp-pw < examples/shop-mysql/app.sql
#   docker compose exec kafka /opt/kafka/bin/kafka-console-consumer.sh --bootstrap-server kafka:19092 \
#     --topic Order.OrderPlaced --from-beginning --max-messages 1
#
# SHOP_SERVER=mariadb makes the second pipeline read from MariaDB. BUILD_PROFILE=release builds an optimised tailpost, which takes longer.
# POSTGRES_PORT, MYSQL_PORT, MARIADB_PORT, MONGODB_PORT, KAFKA_PORT and TAILPOST_PORT change the host ports. All listen only on 127.0.0.1.
# examples/compose has a smaller stack, with one database.
name: tailpost

services:
  postgres:
    image: postgres:17
    command: [postgres, -c, wal_level=logical, -c, max_replication_slots=50, -c, max_wal_senders=50, -c, wal_sender_timeout=10s]
    environment:
      POSTGRES_PASSWORD: postgres-pw
    ports: ["127.0.0.1:${POSTGRES_PORT:-5432}:5432"]
    volumes:
      # These scripts run in this order if the data directory is empty. The tests' private servers also use the first script.
      - ./tools/servers/postgres-init.sql:/docker-entrypoint-initdb.d/10-roles.sql:ro
      - ./examples/orders-postgres/compose.sql:/docker-entrypoint-initdb.d/20-example.sql:ro
      - ./examples/orders-postgres:/example:ro
      - postgres:/var/lib/postgresql/data
    healthcheck:
      # Check over TCP: while the scripts above run, the server answers only on its Unix socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -U, app, -d, outbox]
      interval: 2s
      timeout: 3s
      retries: 30

  mysql:
    image: mysql:9.7
    # A row-based binlog with GTIDs and column names, as in tools/servers/mysql.sh.
    command: [--server-id=1, --log-bin=binlog, --binlog-row-image=FULL, --binlog-row-metadata=FULL, --gtid-mode=ON,
              --enforce-gtid-consistency=ON, --innodb-flush-log-at-trx-commit=2, --sync-binlog=0, --default-time-zone=+00:00,
              --character-set-server=utf8mb4, --max-allowed-packet=256M, --performance-schema=OFF, --mysqlx=OFF]
    environment:
      MYSQL_ROOT_PASSWORD: root-pw
    ports: ["127.0.0.1:${MYSQL_PORT:-3306}:3306"]
    volumes:
      - ./tools/servers/mysql-init.sql:/docker-entrypoint-initdb.d/10-users.sql:ro
      - ./examples/shop-mysql/schema.sql:/docker-entrypoint-initdb.d/20-shop.sql:ro
      - ./examples/shop-mysql/compose.sql:/docker-entrypoint-initdb.d/30-shop-user.sql:ro
      - mysql:/var/lib/mysql
    healthcheck:
      # Check over TCP: while the scripts above run, the server answers only on its Unix socket.
      test: [CMD, mysql, -h127.0.0.1, -uapp, -papp-pw, -e, SELECT 1, outbox]
      interval: 2s
      timeout: 3s
      retries: 60

  mariadb:
    image: mariadb:10.11
    command: [--server-id=1, --log-bin=binlog, --binlog-format=ROW, --binlog-row-image=FULL, --binlog-row-metadata=FULL,
              --gtid-strict-mode=ON, --innodb-flush-log-at-trx-commit=2, --sync-binlog=0, --default-time-zone=+00:00,
              --character-set-server=utf8mb4, --max-allowed-packet=256M, --plugin-load-add=ha_blackhole]
    environment:
      MARIADB_ROOT_PASSWORD: root-pw
    ports: ["127.0.0.1:${MARIADB_PORT:-3307}:3306"]
    volumes:
      - ./tools/servers/mysql-init.sql:/docker-entrypoint-initdb.d/10-users.sql:ro
      - ./examples/shop-mysql/schema.sql:/docker-entrypoint-initdb.d/20-shop.sql:ro
      - ./examples/shop-mysql/compose.sql:/docker-entrypoint-initdb.d/30-shop-user.sql:ro
      - mariadb:/var/lib/mysql
    healthcheck:
      test: [CMD, mariadb, -h127.0.0.1, -uapp, -papp-pw, -e, SELECT 1, outbox]
      interval: 2s
      timeout: 3s
      retries: 60

  mongodb:
    # MongoDB 8 does not start on Linux 6.19 to 7.0.13. If your volume has its data, run `docker compose down --volumes`.
    image: mongo:7.0
    # A replica set with logins needs a key file that only the server can read.
    entrypoint: [sh, -c, 'echo thetestserverskey | install -o mongodb -m 400 /dev/stdin /tmp/key &&
                 exec docker-entrypoint.sh mongod --replSet rs --keyFile /tmp/key --bind_ip_all']
    environment:
      MONGO_INITDB_ROOT_USERNAME: admin
      MONGO_INITDB_ROOT_PASSWORD: admin-pw
    ports: ["127.0.0.1:${MONGODB_PORT:-27017}:27017"]
    volumes:
      - ./tools/servers/mongodb-compose.js:/docker-entrypoint-initdb.d/10-users.js:ro
      - mongodb:/data/db
    healthcheck:
      # The first check makes the server a replica set. While the script above runs, the server does not answer by its name.
      test: [CMD, mongosh, 'mongodb://admin:admin-pw@mongodb:27017/', --quiet, --eval,
             'if (!db.hello().setName) rs.initiate({_id: "rs", members: [{_id: 0, host: "mongodb:27017"}]});
              quit(db.hello().isWritablePrimary ? 0 : 1)']
      interval: 2s
      timeout: 10s
      retries: 60

  kafka:
    image: apache/kafka:4.2.2 # the same version as tools/servers
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: INSIDE://:19092,OUTSIDE://:9092,CONTROLLER://localhost:9093
      # A client connects to the address that its listener advertises: INSIDE is for containers, OUTSIDE for the host.
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:19092,OUTSIDE://127.0.0.1:${KAFKA_PORT:-9092}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      # There is only one broker, so nothing can be replicated.
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_LOG_DIRS: /var/lib/kafka/data
    ports: ["127.0.0.1:${KAFKA_PORT:-9092}:9092"]
    volumes:
      - kafka:/var/lib/kafka/data
    healthcheck:
      test: [CMD, /opt/kafka/bin/kafka-broker-api-versions.sh, --bootstrap-server, kafka:19092]
      interval: 5s
      timeout: 10s
      retries: 20

  tailpost:
    build: {context: ., args: {BUILD_PROFILE: "${BUILD_PROFILE:-dev}"}}
    depends_on:
      postgres: {condition: service_healthy}
      mysql: {condition: service_healthy}
      mariadb: {condition: service_healthy}
      mongodb: {condition: service_healthy}
      kafka: {condition: service_healthy}
    environment:
      POSTGRES_DSN: postgres://repl:repl-pw@postgres:5432/outbox
      MYSQL_DSN: mysql://tailpost:tailpost-pw@${SHOP_SERVER:-mysql}:3306/
      MONGODB_DSN: mongodb://tailpost:tailpost-pw@mongodb:27017/
      KAFKA_BROKERS: kafka:19092
    ports: ["127.0.0.1:${TAILPOST_PORT:-9095}:9095"]
    # The checkpoints are in Kafka, so tailpost needs no volume for its state.
    volumes:
      - ./examples/orders-postgres/pipeline.yaml:/etc/tailpost/orders.yaml:ro
      - ./examples/shop-mysql/pipeline.yaml:/etc/tailpost/shop.yaml:ro
      - ./pipelines/outbox-mongodb.yaml:/etc/tailpost/outbox-mongodb.yaml:ro
    healthcheck:
      # The image's own check passes once the process is alive. An event that is written before the slot exists is not sent.
      test: [CMD, tailpost, status]
      interval: 2s
      timeout: 3s
      retries: 60
    restart: on-failure
    # The drain can take 30 s (delivery.drain_timeout), and Docker kills after 10 s by default.
    stop_grace_period: 40s

volumes:
  postgres:
  mysql:
  mariadb:
  mongodb:
  kafka:
