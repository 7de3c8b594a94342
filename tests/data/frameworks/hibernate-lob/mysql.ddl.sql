CREATE TABLE `orders` (
  `total` int NOT NULL,
  `id` bigint NOT NULL,
  `status` varchar(255) DEFAULT NULL,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;

CREATE TABLE `orders_SEQ` (
  `next_val` bigint DEFAULT NULL
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;

CREATE TABLE `OutboxEvent` (
  `id` binary(16) NOT NULL,
  `aggregateid` varchar(255) NOT NULL,
  `aggregatetype` varchar(255) NOT NULL,
  `type` varchar(255) NOT NULL,
  `payload` longtext,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci;
