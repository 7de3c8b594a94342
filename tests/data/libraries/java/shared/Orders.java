package com.example.shop;

import java.time.Duration;
import java.time.Instant;
import java.util.function.LongConsumer;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;

/** The steps that are the same for each library. */
final class Orders {
  private static final Duration DEADLINE = Duration.ofSeconds(60);

  /** Order 42 costs 4299 cents. */
  static long totalCents(long orderId) {
    return orderId * 100 + 99;
  }

  /** Publishes each order in its own transaction. */
  static void place(ApplicationContext context, String[] orderIds, LongConsumer publish) {
    var transaction = context.getBean(TransactionTemplate.class);
    for (var orderId : orderIds) {
      transaction.executeWithoutResult(status -> publish.accept(Long.parseLong(orderId)));
    }
  }

  static void waitUntilEmpty(ApplicationContext context, String table) throws InterruptedException {
    var database = context.getBean(JdbcTemplate.class);
    var end = Instant.now().plus(DEADLINE);
    while (database.queryForObject("SELECT count(*) FROM " + table, Long.class) > 0) {
      if (Instant.now().isAfter(end)) {
        throw new IllegalStateException("table `" + table + "` still has rows, expected the library to delete them");
      }
      Thread.sleep(50);
    }
  }
}
