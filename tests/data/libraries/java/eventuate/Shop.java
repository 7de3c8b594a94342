package com.example.shop;

import io.eventuate.common.flyway.ScriptExecutor;
import io.eventuate.tram.events.publisher.DomainEventPublisher;
import io.eventuate.tram.spring.events.publisher.TramEventsPublisherConfiguration;
import io.eventuate.tram.spring.messaging.producer.jdbc.TramMessageProducerJdbcConfiguration;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.jdbc.DatabaseDriver;
import org.springframework.context.annotation.Import;

/** Only Eventuate's CDC service delivers rows. That service does not run here, so there is nothing to wait for. */
@SpringBootApplication
@Import({TramEventsPublisherConfiguration.class, TramMessageProducerJdbcConfiguration.class})
public class Shop {
  public static void main(String[] orderIds) throws Exception {
    var url = System.getenv("SPRING_DATASOURCE_URL");
    var driver = DatabaseDriver.fromJdbcUrl(url);
    var postgres = driver == DatabaseDriver.POSTGRESQL;
    var user = System.getenv("SPRING_DATASOURCE_USERNAME");
    try (var connection = DriverManager.getConnection(url, user, System.getenv("SPRING_DATASOURCE_PASSWORD"))) {
      createTable(connection, postgres ? "postgresql" : "mysql");
      // Eventuate ignores the URL's schema, and selects its SQL dialect by the driver's class.
      System.setProperty("eventuate.database.schema", postgres ? connection.getSchema() : connection.getCatalog());
      System.setProperty("spring.datasource.driver-class-name", driver.getDriverClassName());
    }
    try (var context = SpringApplication.run(Shop.class)) {
      var publisher = context.getBean(DomainEventPublisher.class);
      Orders.place(context, orderIds, id ->
          publisher.publish("com.example.shop.Order", id, List.of(new OrderPlaced(id, Orders.totalCents(id)))));
    }
  }

  /** Runs the script of Eventuate's Flyway migration. The whole migration would also need wal2json on PostgreSQL. */
  private static void createTable(Connection connection, String dialect) throws SQLException {
    try (var tables = connection.getMetaData().getTables(connection.getCatalog(), connection.getSchema(), "message", null);
        var statement = connection.createStatement()) {
      if (!tables.next()) {
        var script = ScriptExecutor.readFileToString("flyway-templates/" + dialect + "/3.create-message-table.sql");
        for (var sql : script.replace("${EVENTUATE_OUTBOX_SUFFIX}", "").strip().split(";")) {
          statement.execute(sql);
        }
      }
    }
  }
}
