import "reflect-metadata";
import { Column, CreateDateColumn, DataSource, Entity, PrimaryGeneratedColumn, QueryRunner } from "typeorm";

const url = process.env.DATABASE_URL;
const type = url.startsWith("mysql") ? "mysql" : "postgres";

@Entity()
class Order {
  @PrimaryGeneratedColumn() id: number;
  @Column() status: string;
  @Column() total: number;
}

@Entity()
class OutboxEvent {
  @PrimaryGeneratedColumn("uuid") id: string;
  @Column() aggregateType: string;
  @Column() aggregateId: string;
  @Column() eventType: string;
  @Column(type === "mysql" ? "json" : "jsonb") payload: object;
  @CreateDateColumn() createdAt: Date;
  @Column({ nullable: true }) processedAt: Date;
}

// Runs the statements that `typeorm migration:generate` would write.
class Init1735689600000 {
  async up(runner: QueryRunner) {
    for (const q of (await db.driver.createSchemaBuilder().log()).upQueries) await runner.query(q.query, q.parameters);
  }
}

const db = new DataSource({ type, url, entities: [Order, OutboxEvent], migrations: [Init1735689600000] });
const save = (eventType: string, order: Partial<Order>) =>
  db.transaction(async (tx) => {
    const { id, status, total } = await tx.save(Order, order);
    await tx.save(OutboxEvent, { aggregateType: "Order", aggregateId: String(id), eventType, payload: { orderId: id, status, total } });
    return id;
  });

db.initialize().then(async () => {
  if (process.argv[2] === "create") {
    await db.runMigrations();
  } else {
    const id = await save("OrderCreated", { status: "created", total: 99 });
    await save("OrderCreated", { status: "created", total: 15 });
    await save("OrderPaid", { id, status: "paid", total: 99 });
  }
  await db.destroy();
});
