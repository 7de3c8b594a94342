INSERT INTO public.migrations (id, "timestamp", name) VALUES (1, 1735689600000, 'Init1735689600000');
INSERT INTO public."order" (id, status, total) VALUES (2, 'created', 15);
INSERT INTO public."order" (id, status, total) VALUES (1, 'paid', 99);
INSERT INTO public.outbox_event (id, "aggregateType", "aggregateId", "eventType", payload, "createdAt", "processedAt") VALUES ('8b6f0903-ca81-48b9-97b9-5a189727c8d7', 'Order', '1', 'OrderCreated', '{"total": 99, "status": "created", "orderId": 1}', '2026-12-28 09:30:12.022586', NULL);
INSERT INTO public.outbox_event (id, "aggregateType", "aggregateId", "eventType", payload, "createdAt", "processedAt") VALUES ('5c7b1e43-1245-4df3-9cf4-9404487a850d', 'Order', '2', 'OrderCreated', '{"total": 15, "status": "created", "orderId": 2}', '2026-12-28 09:30:12.058241', NULL);
INSERT INTO public.outbox_event (id, "aggregateType", "aggregateId", "eventType", payload, "createdAt", "processedAt") VALUES ('2cd1619a-30b9-4c09-b084-c342238a0ddf', 'Order', '1', 'OrderPaid', '{"total": 99, "status": "paid", "orderId": 1}', '2026-12-28 09:30:12.070716', NULL);
SELECT pg_catalog.setval('public.migrations_id_seq', 1, true);
SELECT pg_catalog.setval('public.order_id_seq', 2, true);
