INSERT INTO `orders` (`total`, `id`, `status`) VALUES (99,1,'paid');
INSERT INTO `orders` (`total`, `id`, `status`) VALUES (15,2,'created');
INSERT INTO `orders_SEQ` (`next_val`) VALUES (101);
INSERT INTO `OutboxEvent` (`id`, `aggregateid`, `aggregatetype`, `type`, `payload`) VALUES (0x02586BFEE7994EED989F84A8A6CED16D,'2','Order','OrderCreated','{\"total\": 15, \"status\": \"created\", \"orderId\": 2}');
INSERT INTO `OutboxEvent` (`id`, `aggregateid`, `aggregatetype`, `type`, `payload`) VALUES (0x90187865DE2845ED8711467D372E2D1A,'1','Order','OrderPaid','{\"total\": 99, \"status\": \"paid\", \"orderId\": 1}');
INSERT INTO `OutboxEvent` (`id`, `aggregateid`, `aggregatetype`, `type`, `payload`) VALUES (0xDC4123732A6445448EFCFE025B5431AD,'1','Order','OrderCreated','{\"total\": 99, \"status\": \"created\", \"orderId\": 1}');
