CREATE TABLE `OutboxMessage` (
  `SequenceNumber` bigint NOT NULL AUTO_INCREMENT,
  `EnqueueTime` datetime(6),
  `SentTime` datetime(6) NOT NULL,
  `Headers` longtext,
  `Properties` longtext,
  `InboxMessageId` char(36) COLLATE ascii_general_ci,
  `InboxConsumerId` char(36) COLLATE ascii_general_ci,
  `OutboxId` char(36) COLLATE ascii_general_ci,
  `MessageId` char(36) COLLATE ascii_general_ci NOT NULL,
  `ContentType` varchar(256) NOT NULL,
  `MessageType` longtext NOT NULL,
  `Body` longtext NOT NULL,
  `ConversationId` char(36) COLLATE ascii_general_ci,
  `CorrelationId` char(36) COLLATE ascii_general_ci,
  `InitiatorId` char(36) COLLATE ascii_general_ci,
  `RequestId` char(36) COLLATE ascii_general_ci,
  `SourceAddress` varchar(256),
  `DestinationAddress` varchar(256),
  `ResponseAddress` varchar(256),
  `FaultAddress` varchar(256),
  `ExpirationTime` datetime(6),
  PRIMARY KEY (`SequenceNumber`)
) DEFAULT CHARSET=utf8mb4;
CREATE INDEX `IX_OutboxMessage_EnqueueTime` ON `OutboxMessage` (`EnqueueTime`);
CREATE INDEX `IX_OutboxMessage_ExpirationTime` ON `OutboxMessage` (`ExpirationTime`);
CREATE UNIQUE INDEX `IX_OutboxMessage_InboxMessageId_InboxConsumerId_SequenceNumber` ON `OutboxMessage` (`InboxMessageId`, `InboxConsumerId`, `SequenceNumber`);
CREATE UNIQUE INDEX `IX_OutboxMessage_OutboxId_SequenceNumber` ON `OutboxMessage` (`OutboxId`, `SequenceNumber`);

INSERT INTO `OutboxMessage` (`SentTime`, `Headers`, `Properties`, `OutboxId`, `MessageId`, `ContentType`, `MessageType`, `Body`, `ConversationId`, `SourceAddress`, `DestinationAddress`)
VALUES ('2026-01-15 10:30:42.123456', '{
  "MT-Activity-Id": "00-4bf92f3577b34da6a3ce929d0e0e4742-00f067aa0ba902b7-01"
}', NULL, '019bc134-7a12-4c3e-9f6b-5d2a8e000042', '019bc134-7a10-4c3e-9f6b-5d2a8e000042', 'application/vnd.masstransit+json', 'urn:message:Shop.Contracts:OrderPlaced', '{
  "messageId": "019bc134-7a10-4c3e-9f6b-5d2a8e000042",
  "requestId": null,
  "correlationId": null,
  "conversationId": "019bc134-7a11-4c3e-9f6b-5d2a8e000042",
  "initiatorId": null,
  "sourceAddress": "loopback://localhost/web1_Shop_bus_yyboyyb8kcyfdp5ubdxkd3mnrb",
  "destinationAddress": "loopback://localhost/urn:message:Shop.Contracts:OrderPlaced",
  "responseAddress": null,
  "faultAddress": null,
  "messageType": [
    "urn:message:Shop.Contracts:OrderPlaced"
  ],
  "message": {
    "orderId": 42,
    "totalCents": 4299
  },
  "expirationTime": null,
  "sentTime": "2026-01-15T10:30:42.1234561Z",
  "headers": {
    "MT-Activity-Id": "00-4bf92f3577b34da6a3ce929d0e0e4742-00f067aa0ba902b7-01"
  },
  "host": {
    "machineName": "web1",
    "processName": "Shop",
    "processId": 1,
    "assembly": "Shop",
    "assemblyVersion": "1.0.0.0",
    "frameworkVersion": "9.0.0",
    "massTransitVersion": "8.5.8.0",
    "operatingSystemVersion": "Unix 6.8.0.0"
  }
}', '019bc134-7a11-4c3e-9f6b-5d2a8e000042', 'loopback://localhost/web1_Shop_bus_yyboyyb8kcyfdp5ubdxkd3mnrb', 'loopback://localhost/urn:message:Shop.Contracts:OrderPlaced');

INSERT INTO `OutboxMessage` (`SentTime`, `Headers`, `Properties`, `OutboxId`, `MessageId`, `ContentType`, `MessageType`, `Body`, `ConversationId`, `SourceAddress`, `DestinationAddress`)
VALUES ('2026-01-15 10:30:43.123456', '{
  "MT-Activity-Id": "00-4bf92f3577b34da6a3ce929d0e0e4743-00f067aa0ba902b7-01"
}', NULL, '019bc134-7a12-4c3e-9f6b-5d2a8e000043', '019bc134-7a10-4c3e-9f6b-5d2a8e000043', 'application/vnd.masstransit+json', 'urn:message:Shop.Contracts:OrderPlaced', '{
  "messageId": "019bc134-7a10-4c3e-9f6b-5d2a8e000043",
  "requestId": null,
  "correlationId": null,
  "conversationId": "019bc134-7a11-4c3e-9f6b-5d2a8e000043",
  "initiatorId": null,
  "sourceAddress": "loopback://localhost/web1_Shop_bus_yyboyyb8kcyfdp5ubdxkd3mnrb",
  "destinationAddress": "loopback://localhost/urn:message:Shop.Contracts:OrderPlaced",
  "responseAddress": null,
  "faultAddress": null,
  "messageType": [
    "urn:message:Shop.Contracts:OrderPlaced"
  ],
  "message": {
    "orderId": 43,
    "totalCents": 4399
  },
  "expirationTime": null,
  "sentTime": "2026-01-15T10:30:43.1234561Z",
  "headers": {
    "MT-Activity-Id": "00-4bf92f3577b34da6a3ce929d0e0e4743-00f067aa0ba902b7-01"
  },
  "host": {
    "machineName": "web1",
    "processName": "Shop",
    "processId": 1,
    "assembly": "Shop",
    "assemblyVersion": "1.0.0.0",
    "frameworkVersion": "9.0.0",
    "massTransitVersion": "8.5.8.0",
    "operatingSystemVersion": "Unix 6.8.0.0"
  }
}', '019bc134-7a11-4c3e-9f6b-5d2a8e000043', 'loopback://localhost/web1_Shop_bus_yyboyyb8kcyfdp5ubdxkd3mnrb', 'loopback://localhost/urn:message:Shop.Contracts:OrderPlaced');
