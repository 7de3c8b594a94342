CREATE TABLE outbox_record (
  id varchar(255) NOT NULL,
  status varchar(20) NOT NULL,
  record_key varchar(255) NOT NULL,
  record_type varchar(255) NOT NULL,
  payload longtext CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci NOT NULL,
  context longtext CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci,
  created_at timestamp NOT NULL,
  completed_at timestamp NULL,
  failure_count int NOT NULL,
  failure_reason varchar(1000),
  next_retry_at timestamp NOT NULL,
  partition_no int NOT NULL,
  handler_id varchar(1000) NOT NULL,
  PRIMARY KEY (id)
);
CREATE INDEX idx_outbox_record_record_key_created ON outbox_record (record_key, created_at);
CREATE INDEX idx_outbox_record_partition_status_retry ON outbox_record (partition_no, status, next_retry_at);
CREATE INDEX idx_outbox_record_status_retry ON outbox_record (status, next_retry_at);
CREATE INDEX idx_outbox_record_status ON outbox_record (status);
CREATE INDEX idx_outbox_record_record_key_completed_created ON outbox_record (record_key, completed_at, created_at);

INSERT INTO outbox_record (id, status, record_key, record_type, payload, context, partition_no, created_at, completed_at, failure_count, failure_reason, next_retry_at, handler_id)
VALUES ('019bc134-7a10-4c3e-9f6b-5d2a8e000042', 'NEW', '42', 'com.example.shop.OrderPlaced', '{"orderId":42,"totalCents":4299}', '{"traceparent":"00-4bf92f3577b34da6a3ce929d0e0e4742-00f067aa0ba902b7-01"}', 54, '2026-01-15 10:30:42.123456', NULL, 0, NULL, '2026-01-15 10:30:42.123456', 'com.example.shop.TailpostHandler#handle(java.lang.Object,io.namastack.outbox.handler.OutboxRecordMetadata)');

INSERT INTO outbox_record (id, status, record_key, record_type, payload, context, partition_no, created_at, completed_at, failure_count, failure_reason, next_retry_at, handler_id)
VALUES ('019bc134-7a10-4c3e-9f6b-5d2a8e000043', 'NEW', '43', 'com.example.shop.OrderPlaced', '{"orderId":43,"totalCents":4399}', NULL, 75, '2026-01-15 10:30:43.123456', NULL, 0, NULL, '2026-01-15 10:30:43.123456', 'com.example.shop.TailpostHandler#handle(java.lang.Object,io.namastack.outbox.handler.OutboxRecordMetadata)');
