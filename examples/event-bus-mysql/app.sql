-- The application's transactions. You can run this file more than once.

-- The same transaction deletes the row again: the INSERT is in the binlog, and the table stays empty.
START TRANSACTION;
SET @id = UUID();
INSERT INTO bus.event_outbox (outbox_id, aggregate_id, aggregate_type, event_type, event_payload, event_metadata,
    sequence_number, target_topic, partition_key)
VALUES (@id, '42', 'Account', 'MoneyDeposited', '{"amount": 12.5}', '{"user": "ada", "tenant": "north"}',
    1, 'bank.accounts', 'north-42');
DELETE FROM bus.event_outbox WHERE outbox_id = @id;
COMMIT;

-- This event has no target_topic, so it goes to the pipeline's default_topic.
START TRANSACTION;
SET @id = UUID();
INSERT INTO bus.event_outbox (outbox_id, aggregate_id, aggregate_type, event_type, event_payload, sequence_number)
VALUES (@id, '42', 'Account', 'MoneyWithdrawn', '{"amount": 2}', 2);
DELETE FROM bus.event_outbox WHERE outbox_id = @id;
COMMIT;
