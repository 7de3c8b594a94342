INSERT INTO public.orders (total, id, status) VALUES (15, 2, 'created');
INSERT INTO public.orders (total, id, status) VALUES (99, 1, 'paid');
INSERT INTO public.outboxevent (id, aggregateid, aggregatetype, type, payload) VALUES ('a873ed2e-86af-400d-bab5-8d4dcac41ec8', '1', 'Order', 'OrderCreated', lo_from_bytea(0, '{"orderId":1,"status":"created","total":99}'));
INSERT INTO public.outboxevent (id, aggregateid, aggregatetype, type, payload) VALUES ('1e6a7670-37a2-4197-bece-97b64f459ef8', '2', 'Order', 'OrderCreated', lo_from_bytea(0, '{"orderId":2,"status":"created","total":15}'));
INSERT INTO public.outboxevent (id, aggregateid, aggregatetype, type, payload) VALUES ('ca29656e-15ed-4f54-8ef9-172ab94a7e26', '1', 'Order', 'OrderPaid', lo_from_bytea(0, '{"orderId":1,"status":"paid","total":99}'));
SELECT pg_catalog.setval('public.orders_seq', 51, true);
