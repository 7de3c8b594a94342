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

INSERT INTO `Sales_OutboxData`
(
    MessageId,
    Operations,
    PersistenceVersion
)
values
(
    '8423c4c8-4206-4ca1-8184-b52c0110fef3',
    '[
  {
    "Body": "eyJPcmRlcklkIjo0MiwiVG90YWxDZW50cyI6NDI5OX0=",
    "Headers": {
      "NServiceBus.MessageId": "ea444753-61c4-436c-8152-b52c0110ff21",
      "NServiceBus.OpenTelemetry.StartNewTrace": "True",
      "NServiceBus.MessageIntent": "Publish",
      "NServiceBus.RelatedTo": "8423c4c8-4206-4ca1-8184-b52c0110fef3",
      "NServiceBus.ConversationId": "732e40d5-3864-4376-8fb3-b52c0110fef6",
      "NServiceBus.CorrelationId": "8423c4c8-4206-4ca1-8184-b52c0110fef3",
      "NServiceBus.ReplyToAddress": "Sales",
      "NServiceBus.OriginatingMachine": "web1",
      "NServiceBus.OriginatingEndpoint": "Sales",
      "$.diagnostics.originating.hostid": "11111111111111111111111111111111",
      "NServiceBus.ContentType": "application/json",
      "NServiceBus.EnclosedMessageTypes": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null",
      "NServiceBus.Version": "10.1.4",
      "NServiceBus.TimeSent": "2026-12-26 16:33:57:017239 Z"
    },
    "MessageId": "ea444753-61c4-436c-8152-b52c0110ff21",
    "Options": {
      "EventType": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null"
    }
  }
]',
    '9.0.3.0'
);

INSERT INTO `Sales_OutboxData`
(
    MessageId,
    Operations,
    PersistenceVersion
)
values
(
    '1c2f58a6-54cc-4536-aa0c-b52c01110158',
    '[
  {
    "Body": "eyJPcmRlcklkIjo0MywiVG90YWxDZW50cyI6NDM5OX0=",
    "Headers": {
      "NServiceBus.MessageId": "995e1aea-0d05-415b-a9a1-b52c0111015d",
      "NServiceBus.OpenTelemetry.StartNewTrace": "True",
      "NServiceBus.MessageIntent": "Publish",
      "NServiceBus.RelatedTo": "1c2f58a6-54cc-4536-aa0c-b52c01110158",
      "NServiceBus.ConversationId": "580b7c19-c84d-4571-b56f-b52c01110159",
      "NServiceBus.CorrelationId": "1c2f58a6-54cc-4536-aa0c-b52c01110158",
      "NServiceBus.ReplyToAddress": "Sales",
      "NServiceBus.OriginatingMachine": "web1",
      "NServiceBus.OriginatingEndpoint": "Sales",
      "$.diagnostics.originating.hostid": "11111111111111111111111111111111",
      "NServiceBus.ContentType": "application/json",
      "NServiceBus.EnclosedMessageTypes": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null",
      "NServiceBus.Version": "10.1.4",
      "NServiceBus.TimeSent": "2026-12-26 16:33:58:919450 Z"
    },
    "MessageId": "995e1aea-0d05-415b-a9a1-b52c0111015d",
    "Options": {
      "EventType": "Shop.Contracts.OrderPlaced, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null"
    }
  },
  {
    "Body": "eyJPcmRlcklkIjowfQ==",
    "Headers": {
      "NServiceBus.MessageId": "9ffa2a90-cdb4-49e7-8cf5-b52c0111015d",
      "NServiceBus.OpenTelemetry.StartNewTrace": "False",
      "NServiceBus.MessageIntent": "Send",
      "NServiceBus.RelatedTo": "1c2f58a6-54cc-4536-aa0c-b52c01110158",
      "NServiceBus.ConversationId": "580b7c19-c84d-4571-b56f-b52c01110159",
      "NServiceBus.CorrelationId": "1c2f58a6-54cc-4536-aa0c-b52c01110158",
      "NServiceBus.ReplyToAddress": "Sales",
      "NServiceBus.OriginatingMachine": "web1",
      "NServiceBus.OriginatingEndpoint": "Sales",
      "$.diagnostics.originating.hostid": "11111111111111111111111111111111",
      "NServiceBus.ContentType": "application/json",
      "NServiceBus.EnclosedMessageTypes": "Shop.Contracts.ShipOrder, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null",
      "NServiceBus.Version": "10.1.4",
      "NServiceBus.TimeSent": "2026-12-26 16:33:58:919201 Z",
      "NServiceBus.DeliverAt": "2026-12-26 17:33:58:919201 Z"
    },
    "MessageId": "9ffa2a90-cdb4-49e7-8cf5-b52c0111015d",
    "Options": {
      "DelayDeliveryFor": "01:00:00",
      "Destination": "Shipping"
    }
  },
  {
    "Body": "eyJPcmRlcklkIjo0M30=",
    "Headers": {
      "NServiceBus.MessageId": "bcb73aaa-303f-49f1-ad04-b52c0111015b",
      "NServiceBus.OpenTelemetry.StartNewTrace": "False",
      "NServiceBus.MessageIntent": "Send",
      "NServiceBus.RelatedTo": "1c2f58a6-54cc-4536-aa0c-b52c01110158",
      "NServiceBus.ConversationId": "580b7c19-c84d-4571-b56f-b52c01110159",
      "NServiceBus.CorrelationId": "1c2f58a6-54cc-4536-aa0c-b52c01110158",
      "NServiceBus.ReplyToAddress": "Sales",
      "NServiceBus.OriginatingMachine": "web1",
      "NServiceBus.OriginatingEndpoint": "Sales",
      "$.diagnostics.originating.hostid": "11111111111111111111111111111111",
      "NServiceBus.ContentType": "application/json",
      "NServiceBus.EnclosedMessageTypes": "Shop.Contracts.ShipOrder, Shop.Contracts, Version=1.0.0.0, Culture=neutral, PublicKeyToken=null",
      "NServiceBus.Version": "10.1.4",
      "NServiceBus.TimeSent": "2026-12-26 16:33:58:918050 Z"
    },
    "MessageId": "bcb73aaa-303f-49f1-ad04-b52c0111015b",
    "Options": {
      "Destination": "Shipping"
    }
  }
]',
    '9.0.3.0'
);
