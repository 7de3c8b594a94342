INSERT INTO public.ar_internal_metadata (key, value, created_at, updated_at) VALUES ('environment', 'production', '2026-12-28 09:29:26.023174', '2026-12-28 09:29:26.023241');
INSERT INTO public.schema_migrations (version) VALUES ('20250101000000');
INSERT INTO public.shop_orders (id, status, total, created_at, updated_at) VALUES (2, 'created', 15, '2026-12-28 09:29:27.460712', '2026-12-28 09:29:27.460712');
INSERT INTO public.shop_orders (id, status, total, created_at, updated_at) VALUES (1, 'paid', 99, '2026-12-28 09:29:27.401337', '2026-12-28 09:29:27.464448');
INSERT INTO public.outbox_events (id, event, aggregate_type, aggregate_id, payload, created_at, updated_at) VALUES (1, 'order_created', 'Shop::Order', 1, '{"total": 99, "status": "created", "order_id": 1}', '2026-12-28 09:29:27.456425', '2026-12-28 09:29:27.456425');
INSERT INTO public.outbox_events (id, event, aggregate_type, aggregate_id, payload, created_at, updated_at) VALUES (2, 'order_created', 'Shop::Order', 2, '{"total": 15, "status": "created", "order_id": 2}', '2026-12-28 09:29:27.462501', '2026-12-28 09:29:27.462501');
INSERT INTO public.outbox_events (id, event, aggregate_type, aggregate_id, payload, created_at, updated_at) VALUES (3, 'order_paid', 'Shop::Order', 1, '{"total": 99, "status": "paid", "order_id": 1}', '2026-12-28 09:29:27.467376', '2026-12-28 09:29:27.467376');
SELECT pg_catalog.setval('public.outbox_events_id_seq', 3, true);
SELECT pg_catalog.setval('public.shop_orders_id_seq', 2, true);
