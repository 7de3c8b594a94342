CREATE TABLE "published" (
  "Id" bigint NOT NULL,
  "Version" varchar(20) NOT NULL,
  "Name" varchar(200) NOT NULL,
  "Content" text,
  "Retries" int NOT NULL,
  "Added" timestamp NOT NULL,
  "ExpiresAt" timestamp,
  "StatusName" varchar(50) NOT NULL,
  PRIMARY KEY ("Id")
);
CREATE INDEX "idx_published_ExpiresAt_StatusName" ON "published" ("ExpiresAt", "StatusName");
CREATE INDEX "idx_published_Version_ExpiresAt_StatusName" ON "published" ("Version", "ExpiresAt", "StatusName");

INSERT INTO "published" ("Id", "Version", "Name", "Content", "Retries", "Added", "ExpiresAt", "StatusName")
VALUES (2011748291234567142, 'v1', 'shop.order.placed', '{"Headers":{"cap-callback-name":null,"cap-msg-id":"2011748291234567142","cap-corr-id":"2011748291234567142","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"01/15/2026 10:30:42"},"Value":{"OrderId":42,"TotalCents":4299}}', 0, '2026-01-15 10:30:42.123456', NULL, 'Scheduled');

INSERT INTO "published" ("Id", "Version", "Name", "Content", "Retries", "Added", "ExpiresAt", "StatusName")
VALUES (2011748291234567143, 'v1', 'shop.order.placed', '{"Headers":{"cap-kafka-key":"43","cap-msg-id":"2011748291234567143","cap-corr-id":"2011748291234567143","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"01/15/2026 10:30:43"},"Value":{"OrderId":43,"TotalCents":4399}}', 0, '2026-01-15 10:30:43.123456', NULL, 'Scheduled');
