INSERT INTO `orders` (`total`, `id`, `status`) VALUES (99,1,'paid');
INSERT INTO `orders` (`total`, `id`, `status`) VALUES (15,2,'created');
INSERT INTO `orders_SEQ` (`next_val`) VALUES (101);
INSERT INTO `OutboxEvent` (`id`, `aggregateid`, `aggregatetype`, `type`, `payload`) VALUES (0x0D0EB25B74E24F4FAB68ADD63289B240,'1','Order','OrderPaid','{\"orderId\":1,\"status\":\"paid\",\"total\":99}');
INSERT INTO `OutboxEvent` (`id`, `aggregateid`, `aggregatetype`, `type`, `payload`) VALUES (0x1EB15F2537ED4E0FA5A6E3779DEB803F,'2','Order','OrderCreated','{\"orderId\":2,\"status\":\"created\",\"total\":15}');
INSERT INTO `OutboxEvent` (`id`, `aggregateid`, `aggregatetype`, `type`, `payload`) VALUES (0x8043CC173ED246339FC93D87F4DE5F4A,'1','Order','OrderCreated','{\"orderId\":1,\"status\":\"created\",\"total\":99}');
