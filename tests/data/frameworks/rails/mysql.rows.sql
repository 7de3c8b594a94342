INSERT INTO `ar_internal_metadata` (`key`, `value`, `created_at`, `updated_at`) VALUES ('environment','production','2026-12-28 09:29:28.679270','2026-12-28 09:29:28.679276');
INSERT INTO `schema_migrations` (`version`) VALUES ('20250101000000');
INSERT INTO `shop_orders` (`id`, `status`, `total`, `created_at`, `updated_at`) VALUES (1,'paid',99,'2026-12-28 09:29:29.863823','2026-12-28 09:29:29.928987');
INSERT INTO `shop_orders` (`id`, `status`, `total`, `created_at`, `updated_at`) VALUES (2,'created',15,'2026-12-28 09:29:29.918206','2026-12-28 09:29:29.918206');
INSERT INTO `outbox_events` (`id`, `event`, `aggregate_type`, `aggregate_id`, `payload`, `created_at`, `updated_at`) VALUES (1,'order_created','Shop::Order',1,'{\"total\": 99, \"status\": \"created\", \"order_id\": 1}','2026-12-28 09:29:29.911287','2026-12-28 09:29:29.911287');
INSERT INTO `outbox_events` (`id`, `event`, `aggregate_type`, `aggregate_id`, `payload`, `created_at`, `updated_at`) VALUES (2,'order_created','Shop::Order',2,'{\"total\": 15, \"status\": \"created\", \"order_id\": 2}','2026-12-28 09:29:29.923179','2026-12-28 09:29:29.923179');
INSERT INTO `outbox_events` (`id`, `event`, `aggregate_type`, `aggregate_id`, `payload`, `created_at`, `updated_at`) VALUES (3,'order_paid','Shop::Order',1,'{\"total\": 99, \"status\": \"paid\", \"order_id\": 1}','2026-12-28 09:29:29.932927','2026-12-28 09:29:29.932927');
