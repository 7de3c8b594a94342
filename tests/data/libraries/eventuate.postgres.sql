CREATE TABLE message (
  id varchar(255),
  destination text NOT NULL,
  headers text NOT NULL,
  payload text NOT NULL,
  published smallint DEFAULT 0,
  message_partition smallint,
  creation_time bigint,
  PRIMARY KEY (id)
);
CREATE INDEX message_published_idx ON message (published, id);

INSERT INTO message (id, destination, headers, payload, creation_time, published, message_partition)
VALUES ('0000019bc1351ccb-0242ac1200050000', 'com.example.shop.Order', '{"PARTITION_ID":"42","event-aggregate-type":"com.example.shop.Order","DATE":"Thu, 15 Jan 2026 10:30:42 GMT","event-aggregate-id":"42","event-type":"com.example.shop.OrderPlaced","DESTINATION":"com.example.shop.Order","ID":"0000019bc1351ccb-0242ac1200050000"}', '{"orderId":42,"totalCents":4299}', 1768473042123, 0, NULL);

INSERT INTO message (id, destination, headers, payload, creation_time, published, message_partition)
VALUES ('0000019bc13520b3-0242ac1200050000', 'com.example.shop.Order', '{"PARTITION_ID":"43","event-aggregate-type":"com.example.shop.Order","DATE":"Thu, 15 Jan 2026 10:30:43 GMT","event-aggregate-id":"43","event-type":"com.example.shop.OrderPlaced","DESTINATION":"com.example.shop.Order","ID":"0000019bc13520b3-0242ac1200050000"}', '{"orderId":43,"totalCents":4399}', 1768473043123, 0, NULL);
