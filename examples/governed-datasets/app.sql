-- The application's statements. You can run this file more than once.

-- A valid event. tailpost replaces the e-mail address with its hash before it publishes the event.
INSERT INTO public.dataset_outbox (pipeline_id, event_name, dataset_id, idempotency_key, care_label, payload) VALUES
    ('ingest-7', 'dataset.published', 'sales.daily', 'sales.daily@2026-11-29', 'internal',
     '{"rows": 1200, "owner": {"email": "ada@example.com"}, "at": [52.520008, 13.404954]}');

-- This event has no care label, so it becomes a dead letter.
INSERT INTO public.dataset_outbox (pipeline_id, event_name, dataset_id, idempotency_key, payload) VALUES
    ('ingest-7', 'dataset.published', 'sales.weekly', 'sales.weekly@48', '{"rows": 3}');

-- This payload does not match its schema, so the event also becomes a dead letter.
INSERT INTO public.dataset_outbox (pipeline_id, event_name, dataset_id, idempotency_key, care_label, payload) VALUES
    ('ingest-7', 'dataset.published', 'sales.daily', 'sales.daily@2026-11-30', 'internal', '{"rows": "many"}');
