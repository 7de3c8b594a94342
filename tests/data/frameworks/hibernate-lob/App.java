import jakarta.persistence.*;
import java.util.UUID;
import org.hibernate.Session;
import org.hibernate.cfg.Configuration;

@Entity
@Table(name = "orders")
class PurchaseOrder {
    @Id @GeneratedValue Long id;
    String status;
    int total;
}

@Entity
class OutboxEvent {
    @Id @GeneratedValue UUID id;
    @Column(name = "aggregatetype", nullable = false) String aggregateType;
    @Column(name = "aggregateid", nullable = false) String aggregateId;
    @Column(nullable = false) String type;
    @Lob String payload;
}

public class App {
    static Long save(Session session, PurchaseOrder order, String status, int total, String type) {
        order.status = status;
        order.total = total;
        session.persist(order);
        var event = new OutboxEvent();
        event.aggregateType = "Order";
        event.aggregateId = order.id.toString();
        event.type = type;
        event.payload = "{\"orderId\":%d,\"status\":\"%s\",\"total\":%d}".formatted(order.id, status, total);
        session.persist(event);
        return order.id;
    }

    public static void main(String[] args) {
        boolean create = args[0].equals("create");
        try (var factory = new Configuration()
                .addAnnotatedClass(PurchaseOrder.class)
                .addAnnotatedClass(OutboxEvent.class)
                .setProperty("hibernate.connection.url", System.getenv("DATABASE_URL"))
                .setProperty("hibernate.hbm2ddl.auto", create ? "create-only" : "none")
                .setProperty("hibernate.hbm2ddl.halt_on_error", "true")
                .buildSessionFactory()) {
            if (create) return;
            Long first = factory.fromTransaction(s -> save(s, new PurchaseOrder(), "created", 99, "OrderCreated"));
            factory.inTransaction(s -> save(s, new PurchaseOrder(), "created", 15, "OrderCreated"));
            factory.inTransaction(s -> save(s, s.find(PurchaseOrder.class, first), "paid", 99, "OrderPaid"));
        }
    }
}
