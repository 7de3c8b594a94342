-- An application would change its own tables in the same transaction.
BEGIN;
INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'placed', '{"total": 1999}');
INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'paid', '{"method": "card"}');
COMMIT;
