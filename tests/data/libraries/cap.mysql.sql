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

INSERT INTO `cap.published`(`Id`,`Version`,`Name`,`Content`,`Retries`,`Added`,`ExpiresAt`,`StatusName`) VALUES('11093976694657025','v1','shop.order.placed','{"Headers":{"cap-callback-name":null,"cap-msg-id":"11093976694657025","cap-corr-id":"11093976694657025","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"12/26/2026 16:22:04"},"Value":{"OrderId":42,"TotalCents":4299}}',0,timestamp('2026-12-26 16:22:05.106120'),NULL,'Scheduled');

INSERT INTO `cap.published`(`Id`,`Version`,`Name`,`Content`,`Retries`,`Added`,`ExpiresAt`,`StatusName`) VALUES('11093976694657026','v1','shop.order.placed','{"Headers":{"cap-kafka-key":"43","cap-msg-id":"11093976694657026","cap-corr-id":"11093976694657026","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"12/26/2026 16:22:05"},"Value":{"OrderId":43,"TotalCents":4399}}',0,timestamp('2026-12-26 16:22:05.171648'),NULL,'Scheduled');
