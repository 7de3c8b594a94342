INSERT INTO public.orders (total, id, status) VALUES (15, 2, 'created');
INSERT INTO public.orders (total, id, status) VALUES (99, 1, 'paid');
INSERT INTO public.outboxevent (id, aggregateid, aggregatetype, type, payload) VALUES ('1f62fad0-efc2-4019-bbd8-fcebaf256752', '1', 'Order', 'OrderCreated', '{"total": 99, "status": "created", "orderId": 1}');
INSERT INTO public.outboxevent (id, aggregateid, aggregatetype, type, payload) VALUES ('153cb253-4c54-479d-a818-4fbcafcdd9e5', '2', 'Order', 'OrderCreated', '{"total": 15, "status": "created", "orderId": 2}');
INSERT INTO public.outboxevent (id, aggregateid, aggregatetype, type, payload) VALUES ('849e515d-19fc-4a68-8173-dc8898b30024', '1', 'Order', 'OrderPaid', '{"total": 99, "status": "paid", "orderId": 1}');
SELECT pg_catalog.setval('public.orders_seq', 51, true);
