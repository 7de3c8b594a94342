package com.example.shop;

import io.namastack.outbox.Outbox;
import io.namastack.outbox.handler.OutboxHandler;
import io.namastack.outbox.handler.OutboxRecordMetadata;
import java.util.Map;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.stereotype.Component;

@SpringBootApplication
public class Shop {
  public static void main(String[] orderIds) throws Exception {
    try (var context = SpringApplication.run(Shop.class)) {
      var outbox = context.getBean(Outbox.class);
      Orders.place(context, orderIds, id ->
          outbox.schedule(new OrderPlaced(id, Orders.totalCents(id)), Long.toString(id), Map.of("tenant", "north")));
      Orders.waitUntilEmpty(context, "outbox_record");
    }
  }

  /** The empty handler of docs/migrate/libraries.md. */
  @Component
  static class TailpostHandler implements OutboxHandler {
    @Override
    public void handle(Object payload, OutboxRecordMetadata metadata) {}
  }

  /** This handler gets its own row for each event. tailpost must skip that row. */
  @Component
  static class StockHandler implements OutboxHandler {
    @Override
    public void handle(Object payload, OutboxRecordMetadata metadata) {}
  }
}
