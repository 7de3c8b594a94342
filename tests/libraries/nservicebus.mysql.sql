CREATE TABLE `Sales_OutboxData` (
  `MessageId` nvarchar(200) NOT NULL,
  `Dispatched` bit NOT NULL DEFAULT 0,
  `DispatchedAt` datetime,
  `PersistenceVersion` varchar(23) NOT NULL,
  `Operations` json NOT NULL,
  PRIMARY KEY (`MessageId`)
) DEFAULT CHARSET=ascii;
CREATE INDEX `Index_DispatchedAt` ON `Sales_OutboxData` (`DispatchedAt`);
CREATE INDEX `Index_Dispatched` ON `Sales_OutboxData` (`Dispatched`);

INSERT INTO `Sales_OutboxData` (`MessageId`, `Operations`, `PersistenceVersion`)
VALUES ('019bc134-7a13-4c3e-9f6b-5d2a8e000042', '[
  {
    "Body": "eyJPcmRlcklkIjo0MiwiVG90YWxDZW50cyI6NDI5OX0=",
    "Headers": {
      "NServiceBus.MessageId": "019bc134-7a10-4c3e-9f6b-5d2a8e000042",
      "NServiceBus.MessageIntent": "Publish",
      "NServiceBus.RelatedTo": "019bc134-7a13-4c3e-9f6b-5d2a8e000042",
      "NServiceBus.ConversationId": "019bc134-7a11-4c3e-9f6b-5d2a8e000042",
      "NServiceBus.CorrelationId": "019bc134-7a13-4c3e-9f6b-5d2a8e000042",
      "NServiceBus.ReplyToAddress": "Sales",
      "NServiceBus.OriginatingMachine": "web1",
      "NServiceBus.OriginatingEndpoint": "Sales",
      "NServiceBus.ContentType": "application/json",
      "NServiceBus.EnclosedMessageTypes": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null",
      "NServiceBus.Version": "10.0.0",
      "NServiceBus.TimeSent": "2026-01-15 10:30:42:123456 Z",
      "traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4742-00f067aa0ba902b7-01"
    },
    "MessageId": "019bc134-7a10-4c3e-9f6b-5d2a8e000042",
    "Options": {
      "EventType": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null"
    }
  }
]', '9.0.3.0');

INSERT INTO `Sales_OutboxData` (`MessageId`, `Operations`, `PersistenceVersion`)
VALUES ('019bc134-7a13-4c3e-9f6b-5d2a8e000043', '[
  {
    "Body": "eyJPcmRlcklkIjo0MywiVG90YWxDZW50cyI6NDM5OX0=",
    "Headers": {
      "NServiceBus.MessageId": "019bc134-7a10-4c3e-9f6b-5d2a8e000043",
      "NServiceBus.MessageIntent": "Publish",
      "NServiceBus.RelatedTo": "019bc134-7a13-4c3e-9f6b-5d2a8e000043",
      "NServiceBus.ConversationId": "019bc134-7a11-4c3e-9f6b-5d2a8e000043",
      "NServiceBus.CorrelationId": "019bc134-7a13-4c3e-9f6b-5d2a8e000043",
      "NServiceBus.ReplyToAddress": "Sales",
      "NServiceBus.OriginatingMachine": "web1",
      "NServiceBus.OriginatingEndpoint": "Sales",
      "NServiceBus.ContentType": "application/json",
      "NServiceBus.EnclosedMessageTypes": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null",
      "NServiceBus.Version": "10.0.0",
      "NServiceBus.TimeSent": "2026-01-15 10:30:43:123456 Z",
      "traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4743-00f067aa0ba902b7-01"
    },
    "MessageId": "019bc134-7a10-4c3e-9f6b-5d2a8e000043",
    "Options": {
      "EventType": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null"
    }
  }
]', '9.0.3.0');
