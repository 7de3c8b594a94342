package com.example.shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.modulith.events.ApplicationModuleListener;
import org.springframework.stereotype.Component;

@SpringBootApplication
public class Shop {
  public static void main(String[] orderIds) throws Exception {
    try (var context = SpringApplication.run(Shop.class)) {
      Orders.place(context, orderIds, id -> context.publishEvent(new OrderPlaced(id, Orders.totalCents(id))));
      Orders.waitUntilEmpty(context, "EVENT_PUBLICATION");
    }
  }

  /** The empty listener of docs/migrate/libraries.md. */
  @Component
  static class Outgoing {
    @ApplicationModuleListener(id = "tailpost-placed") void on(OrderPlaced event) {}
  }

  /** This listener gets its own row for each event. tailpost must skip that row. */
  @Component
  static class Stock {
    @ApplicationModuleListener void on(OrderPlaced event) {}
  }
}
