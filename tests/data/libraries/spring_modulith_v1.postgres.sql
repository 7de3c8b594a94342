CREATE TABLE event_publication (
  id uuid NOT NULL,
  listener_id text NOT NULL,
  event_type text NOT NULL,
  serialized_event text NOT NULL,
  publication_date timestamp with time zone NOT NULL,
  completion_date timestamp with time zone,
  PRIMARY KEY (id)
);
CREATE INDEX event_publication_by_completion_date_idx ON event_publication (completion_date);
CREATE INDEX event_publication_serialized_event_hash_idx ON event_publication USING hash (serialized_event);

INSERT INTO event_publication (id, event_type, listener_id, publication_date, serialized_event)
VALUES ('019bc134-7a10-4c3e-9f6b-5d2a8e000042', 'com.example.shop.order.OrderPlaced', 'tailpost', '2026-01-15 10:30:42.123456+00', '{"orderId":42,"totalCents":4299}');

INSERT INTO event_publication (id, event_type, listener_id, publication_date, serialized_event)
VALUES ('019bc134-7a10-4c3e-9f6b-5d2a8e000043', 'com.example.shop.order.OrderPlaced', 'tailpost', '2026-01-15 10:30:43.123456+00', '{"orderId":43,"totalCents":4399}');
