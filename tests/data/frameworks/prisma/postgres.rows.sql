INSERT INTO public."Order" (id, status, total) VALUES (2, 'created', 15);
INSERT INTO public."Order" (id, status, total) VALUES (1, 'paid', 99);
INSERT INTO public._prisma_migrations (id, checksum, finished_at, migration_name, logs, rolled_back_at, started_at, applied_steps_count) VALUES ('8fcfe6b1-1515-43b0-9bc1-5ddf8b9e9551', 'e4c57fbbf5d3f778188645aaa6591b4b9fbfe268cdcb72fcef412136b976272b', '2026-12-28 09:30:49.053+00', '0_init', NULL, NULL, '2026-12-28 09:30:49.039+00', 1);
INSERT INTO public."OutboxEvent" (id, "aggregateType", "aggregateId", "eventType", payload, "createdAt", "processedAt") VALUES ('cmy72ulj90000vm7d7bc29i37', 'Order', '1', 'OrderCreated', '{"total": 99, "status": "created", "orderId": 1}', '2026-12-28 09:30:59.589', NULL);
INSERT INTO public."OutboxEvent" (id, "aggregateType", "aggregateId", "eventType", payload, "createdAt", "processedAt") VALUES ('cmy72uljm0001vm7dl8z7nhx4', 'Order', '2', 'OrderCreated', '{"total": 15, "status": "created", "orderId": 2}', '2026-12-28 09:30:59.602', NULL);
INSERT INTO public."OutboxEvent" (id, "aggregateType", "aggregateId", "eventType", payload, "createdAt", "processedAt") VALUES ('cmy72ulkh0002vm7dotqbf3xn', 'Order', '1', 'OrderPaid', '{"total": 99, "status": "paid", "orderId": 1}', '2026-12-28 09:30:59.633', NULL);
SELECT pg_catalog.setval('public."Order_id_seq"', 2, true);
