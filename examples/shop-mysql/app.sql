-- The application changes its data and writes an event in the same transaction. You can run this file more than once.

-- Place an order. The row and the event are committed together, or not at all.
BEGIN;
INSERT INTO shop.orders (customer, total) VALUES ('ada', 42.00);
SET @id = LAST_INSERT_ID();
INSERT INTO shop.orders_outbox (id, aggregate_type, aggregate_id, event_type, payload)
    SELECT UNHEX(REPLACE(UUID(), '-', '')), 'Order', id, 'placed', JSON_OBJECT('order', id, 'customer', customer, 'total', total)
    FROM shop.orders WHERE id = @id;
COMMIT;

-- Pay the order: its row changes, and each outbox gets an event.
BEGIN;
UPDATE shop.orders SET status = 'paid' WHERE id = @id;
INSERT INTO shop.payments_outbox (id, aggregate_type, aggregate_id, event_type, data)
    SELECT UNHEX(REPLACE(UUID(), '-', '')), 'Payment', id, 'received', CONCAT('{ "order": ', id, ', "amount": ', total, ' }')
    FROM shop.orders WHERE id = @id;
INSERT INTO shop.orders_outbox (id, aggregate_type, aggregate_id, event_type, payload)
    SELECT UNHEX(REPLACE(UUID(), '-', '')), 'Order', id, 'paid', JSON_OBJECT('order', id) FROM shop.orders WHERE id = @id;
COMMIT;

-- This transaction is rolled back, so its event never reaches Kafka.
BEGIN;
INSERT INTO shop.orders_outbox (id, aggregate_type, aggregate_id, event_type, payload)
    SELECT UNHEX(REPLACE(UUID(), '-', '')), 'Order', id, 'lost', JSON_OBJECT('order', id) FROM shop.orders WHERE id = @id;
ROLLBACK;
