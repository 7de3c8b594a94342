CREATE TABLE `cap.published` (
  `Id` bigint NOT NULL,
  `Version` varchar(20),
  `Name` varchar(200) NOT NULL,
  `Content` longtext,
  `Retries` int,
  `Added` datetime NOT NULL,
  `ExpiresAt` datetime,
  `StatusName` varchar(40) NOT NULL,
  PRIMARY KEY (`Id`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4;
CREATE INDEX `IX_ExpiresAt_StatusName` ON `cap.published` (`ExpiresAt`, `StatusName`);
CREATE INDEX `IX_Version_ExpiresAt_StatusName` ON `cap.published` (`Version`, `ExpiresAt`, `StatusName`);

INSERT INTO `cap.published` (`Id`, `Version`, `Name`, `Content`, `Retries`, `Added`, `ExpiresAt`, `StatusName`)
VALUES (2011748291234567142, 'v1', 'shop.order.placed', '{"Headers":{"cap-callback-name":null,"cap-msg-id":"2011748291234567142","cap-corr-id":"2011748291234567142","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"01/15/2026 10:30:42"},"Value":{"OrderId":42,"TotalCents":4299}}', 0, '2026-01-15 10:30:42.123456', NULL, 'Scheduled');

INSERT INTO `cap.published` (`Id`, `Version`, `Name`, `Content`, `Retries`, `Added`, `ExpiresAt`, `StatusName`)
VALUES (2011748291234567143, 'v1', 'shop.order.placed', '{"Headers":{"cap-kafka-key":"43","cap-msg-id":"2011748291234567143","cap-corr-id":"2011748291234567143","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"01/15/2026 10:30:43"},"Value":{"OrderId":43,"TotalCents":4399}}', 0, '2026-01-15 10:30:43.123456', NULL, 'Scheduled');
