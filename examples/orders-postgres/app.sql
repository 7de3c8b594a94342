-- The application changes its data and writes an event in the same transaction. You can run this file more than once.

-- Place an order. The row and the event are committed together, or not at all.
BEGIN;
WITH placed AS (
    INSERT INTO public.orders (customer, total_cents) VALUES ('ada', 4200) RETURNING id, customer, total_cents
)
SELECT pg_logical_emit_message(
    true, -- transactional: delivered at COMMIT, dropped by ROLLBACK
    'outbox', -- the prefix that the pipeline file lists
    json_build_object(
        'id', gen_random_uuid(),
        'aggregate_type', 'Order',
        'aggregate_id', id,
        'event_type', 'OrderPlaced',
        'payload', json_build_object('order', id, 'customer', customer, 'total_cents', total_cents)
    )::text
) FROM placed;
COMMIT;

-- Pay the same order. The same aggregate_id gives the same key, so this event arrives after the first event.
BEGIN;
WITH paid AS (
    UPDATE public.orders SET status = 'paid', changed_at = now()
    WHERE id = (SELECT max(id) FROM public.orders) RETURNING id
)
SELECT pg_logical_emit_message(true, 'outbox', json_build_object(
    'id', gen_random_uuid(),
    'aggregate_type', 'Order',
    'aggregate_id', id,
    'event_type', 'OrderPaid',
    'payload', json_build_object('order', id, 'method', 'card')
)::text) FROM paid;
COMMIT;

-- This transaction is rolled back, so its event never reaches Kafka.
BEGIN;
SELECT pg_logical_emit_message(true, 'outbox', '{"aggregate_type": "Order", "event_type": "OrderLost", "payload": {}}');
ROLLBACK;
