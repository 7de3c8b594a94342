-- The application's table and its two outboxes. A row that is inserted into a BLACKHOLE table goes only to the binlog, so
-- there is nothing to delete. On MariaDB, first load the engine on the server and each replica: INSTALL SONAME 'ha_blackhole'
CREATE DATABASE shop;

CREATE TABLE shop.orders (
    id        BIGINT AUTO_INCREMENT PRIMARY KEY,
    customer  VARCHAR(64) NOT NULL,
    total     DECIMAL(10, 2) NOT NULL,
    status    ENUM ('placed', 'paid') NOT NULL DEFAULT 'placed',
    placed_at TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3)
);

-- The application generates the id. In a table that stores no rows, AUTO_INCREMENT would repeat the same ids.
CREATE TABLE shop.orders_outbox (
    id             BINARY(16) NOT NULL,
    aggregate_type VARCHAR(64) NOT NULL,
    aggregate_id   BIGINT NOT NULL,
    event_type     VARCHAR(64) NOT NULL,
    payload        JSON NOT NULL
) ENGINE = BLACKHOLE;

-- Another team's outbox. Its payload column is named `data`, and has the type TEXT so that the bytes stay unchanged.
CREATE TABLE shop.payments_outbox (
    id             BINARY(16) NOT NULL,
    aggregate_type VARCHAR(64) NOT NULL,
    aggregate_id   BIGINT NOT NULL,
    event_type     VARCHAR(64) NOT NULL,
    data           TEXT NOT NULL
) ENGINE = BLACKHOLE;
