import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "@prisma/client";

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });
const save = (eventType, change) =>
  prisma.$transaction(async (tx) => {
    const { id, status, total } = await change(tx.order);
    await tx.outboxEvent.create({
      data: { aggregateType: "Order", aggregateId: String(id), eventType, payload: { orderId: id, status, total } },
    });
    return id;
  }, { maxWait: 60000, timeout: 60000 });

const id = await save("OrderCreated", (order) => order.create({ data: { total: 99 } }));
await save("OrderCreated", (order) => order.create({ data: { total: 15 } }));
await save("OrderPaid", (order) => order.update({ where: { id }, data: { status: "paid" } }));
await prisma.$disconnect();
