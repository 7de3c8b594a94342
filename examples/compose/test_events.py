import json
import os
import time
import uuid
from contextlib import closing

import psycopg
from confluent_kafka import Consumer

DATABASE = f"postgres://postgres:postgres-pw@127.0.0.1:{os.getenv('POSTGRES_PORT', '5432')}/shop"
KAFKA = {
    "bootstrap.servers": f"127.0.0.1:{os.getenv('KAFKA_PORT', '9092')}",
    "auto.offset.reset": "earliest",  # the event can arrive before the consumer starts
    "topic.metadata.refresh.interval.ms": 500,  # the topic exists only after its first event
}


def wait_for_event(topic, key, seconds=30):
    deadline = time.monotonic() + seconds
    with closing(Consumer({**KAFKA, "group.id": str(uuid.uuid4())})) as consumer:
        consumer.subscribe([topic])
        while time.monotonic() < deadline:
            record = consumer.poll(0.5)
            if record is not None and not record.error() and record.key() == key.encode():
                return json.loads(record.value())
    raise TimeoutError(f"no event with the key {key} on {topic} after {seconds} s")


def test_placing_an_order_publishes_an_event():
    order = str(uuid.uuid4())  # no event of an earlier run has this key
    with psycopg.connect(DATABASE) as db:  # call your application here; the transaction must commit
        db.execute(
            "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', %s, 'Placed', %s)",
            [order, json.dumps({"total": 99})],
        )
    assert wait_for_event("shop.events", order) == {"total": 99}
