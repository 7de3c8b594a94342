INSERT INTO `migrations` (`id`, `timestamp`, `name`) VALUES (1,1735689600000,'Init1735689600000');
INSERT INTO `order` (`id`, `status`, `total`) VALUES (1,'paid',99);
INSERT INTO `order` (`id`, `status`, `total`) VALUES (2,'created',15);
INSERT INTO `outbox_event` (`id`, `aggregateType`, `aggregateId`, `eventType`, `payload`, `createdAt`, `processedAt`) VALUES ('85fdec19-4f78-48c4-9766-ac18e641fef8','Order','2','OrderCreated','{\"total\": 15, \"status\": \"created\", \"orderId\": 2}','2026-12-28 09:30:14.114874',NULL);
INSERT INTO `outbox_event` (`id`, `aggregateType`, `aggregateId`, `eventType`, `payload`, `createdAt`, `processedAt`) VALUES ('d0d1f320-e3ef-4932-a7f8-80b00b98ea04','Order','1','OrderPaid','{\"total\": 99, \"status\": \"paid\", \"orderId\": 1}','2026-12-28 09:30:14.135946',NULL);
INSERT INTO `outbox_event` (`id`, `aggregateType`, `aggregateId`, `eventType`, `payload`, `createdAt`, `processedAt`) VALUES ('eca3f2f8-5564-4d98-8e62-3a35cc1093c3','Order','1','OrderCreated','{\"total\": 99, \"status\": \"created\", \"orderId\": 1}','2026-12-28 09:30:14.096271',NULL);
