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
VALUES (11093976670629889, 'v1', 'shop.order.placed', '{"Headers":{"cap-callback-name":null,"cap-msg-id":"11093976670629889","cap-corr-id":"11093976670629889","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"12/26/2026 16:21:59"},"Value":{"OrderId":42,"TotalCents":4299}}', 0, '2026-12-26 16:21:59.783215', NULL, 'Scheduled');

INSERT INTO "published" ("Id", "Version", "Name", "Content", "Retries", "Added", "ExpiresAt", "StatusName")
VALUES (11093976670629890, 'v1', 'shop.order.placed', '{"Headers":{"cap-kafka-key":"43","cap-msg-id":"11093976670629890","cap-corr-id":"11093976670629890","cap-corr-seq":"0","cap-msg-name":"shop.order.placed","cap-msg-type":"OrderPlaced","cap-senttime":"12/26/2026 16:21:59"},"Value":{"OrderId":43,"TotalCents":4399}}', 0, '2026-12-26 16:21:59.883065', NULL, 'Scheduled');
