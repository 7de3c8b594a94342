"""Takes the commands of the runbook and of the page on Kubernetes, runs them in containers, and counts the records."""

import json
import os
import re
import secrets
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from containers import CHART, Cluster, Image
from imitation import DEADLINE_SECONDS, ROOT, output_of, wait_until

KAFKA = {"bootstrap.servers": os.environ["TAILPOST_TEST_KAFKA"]}
ADMIN = AdminClient(KAFKA)
PAGE = (ROOT / "docs/operate/kubernetes.md").read_text().replace("\\\n", "")
TOPIC_LIMIT = 2000
PIPELINE = """
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: NAME}
spec:
  source: {type: KIND, config: {dsn: "${DSN}", outbox: {tables: [NAME.outbox]}}}
  processors: [{type: outbox, topic: "NAME.${event_type}", raw_payload: true}]
  sinks: [{type: kafka, config: {id: kafka, brokers: "${KAFKA_BROKERS}", client_conf: {allow.auto.create.topics: "false"}}}]
  errors: {rejected: halt}
  refill: false
"""
LOCAL_STORES = """checkpoint: {type: file}
  dead_letter: {type: sqlite, config: {path: dead.sqlite}}"""


class Shop:
    """An application with an outbox. The payload of an event has its number."""

    def __init__(self, kind, table_options):
        self.kind, self.name, self.written, self.topics = kind, f"chart{secrets.token_hex(4)}", 0, []
        self.repeated_by_refill = []
        self.dsn = os.environ["TAILPOST_TEST_PG_URL" if kind == "postgres" else "TAILPOST_TEST_MYSQL_URL"]
        time = "timestamptz" if kind == "postgres" else "timestamp"
        columns = f"id serial PRIMARY KEY, aggregate_id text, event_type text, payload text, created_at {time} DEFAULT now()"
        self.sql(f"CREATE SCHEMA {self.name}; CREATE TABLE {self.name}.outbox ({columns}) {table_options}")
        self.create_topic("Placed")

    def sql(self, text):
        client = ["pg", "-qAtc", f"SET ROLE repl; {text}"] if self.kind == "postgres" else ["mysql", "-Ne", text]
        return output_of([ROOT / "tools/servers.sh", "sql", *client]).strip()

    def for_each_slot(self, expression):
        return self.sql(f"SELECT {expression} FROM pg_replication_slots WHERE slot_name LIKE '%{self.name}%'")

    def create_topic(self, event_type):
        self.topics.append(topic := f"{self.name}.{event_type}")
        ADMIN.create_topics([NewTopic(topic, 1, config={"max.message.bytes": str(TOPIC_LIMIT)})])[topic].result()

    def lift_topic_limit(self):
        entry = ConfigEntry("max.message.bytes", None, incremental_operation=AlterConfigOpType.DELETE)
        topic = ConfigResource("topic", self.topics[0], incremental_configs=[entry])
        ADMIN.incremental_alter_configs([topic])[topic].result()

    def write(self, count=10, event_type="Placed", padding="", key="42"):
        rows = (f"('{key}', '{event_type}', '{json.dumps([self.written + index, padding])}')" for index in range(count))
        self.sql(f"INSERT INTO {self.name}.outbox (aggregate_id, event_type, payload) VALUES {', '.join(rows)}")
        self.written += count

    def received(self):
        consumer, numbers = Consumer(KAFKA | {"group.id": self.name, "enable.partition.eof": True, "enable.auto.commit": False}), []
        for topic in self.topics:
            consumer.assign([TopicPartition(topic, 0, 0)])
            while not (record := consumer.poll(DEADLINE_SECONDS)).error():
                numbers.append(json.loads(record.value())[0])
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
        consumer.close()
        return sorted(numbers)

    def expect_each_event_once(self):
        wait_until("each event has arrived", lambda: len(set(self.received())) == self.written)
        assert (numbers := self.received()) == sorted([*range(self.written), *self.repeated_by_refill]), numbers
        print(f"test-chart: {self.written} events on {self.kind}, 0 lost, {len(self.repeated_by_refill)} repeated")

    def close(self):
        if self.kind == "postgres":
            self.for_each_slot("pg_drop_replication_slot(slot_name)")
        self.sql(f"DROP TABLE {self.name}.outbox; DROP SCHEMA {self.name}")
        for deletion in ADMIN.delete_topics(self.topics).values():
            deletion.result()


@contextmanager
def prepared(platform_class, kind, table_options="", stores=""):
    with tempfile.TemporaryDirectory(prefix="tailpost-chart-") as name:
        folder, shop = Path(name), Shop(kind, table_options)
        (folder / "orders.yaml").write_text(PIPELINE.replace("NAME", shop.name).replace("KIND", kind) + f"  {stores}\n")
        platform = platform_class(folder, Path(sys.argv[1]).resolve(), {"DSN": shop.dsn, "KAFKA_BROKERS": KAFKA["bootstrap.servers"]})
        try:
            yield platform, shop
        except BaseException:
            for log in [*folder.glob("*.log"), *folder.glob("last-output")]:
                print(f"--- {log.stem}", *log.read_text().splitlines()[-15:], sep="\n")
            raise
        finally:
            platform.close()
            shop.close()


def follow(cluster, heading, without=None):
    """Leaves out the lines that have the text `without`. Returns what the commands print."""
    lines = re.search(f"(?s)# {heading}\n.*?```sh\n(.*?)```", PAGE)[1].splitlines()
    return "".join(cluster.run(line) for line in lines if line and not (without and without in line))


def wait_for_output(platform, line, pattern):
    """Returns the pattern's match. The command may fail meanwhile."""
    return wait_until(f"`{line}` prints `{pattern}`", lambda: re.search(pattern, platform.shell(f"{line} 2>&1 | tee last-output")))


def expect_delivery(platform, shop):
    wait_for_output(platform, "tailpost status", "streaming")
    shop.write()
    shop.expect_each_event_once()


def runbook(platform, shop):
    """Gives each command its symptom. A command that is not named here runs beside the healthy pipeline.

    Returns the one command that needs a group.
    """
    found = re.findall(r"(?m)^(tailpost [^#\n]*)|`(tailpost [^`]*)`", (ROOT / "docs/troubleshooting.md").read_text())
    commands = list(dict.fromkeys(re.sub(r"orders(?!\.)", shop.name, (line or quoted).strip()) for line, quoted in found))

    def take(words):
        [command] = [command for command in commands if words in command]
        commands.remove(command)
        return command

    shop.write(1, event_type="WithoutTopic")
    wait_for_output(platform, "tailpost status", "oldest event")
    platform.run(take("EVENT").replace("EVENT", str(shop.written)))

    shop.write(1, padding=(padding := secrets.token_hex(TOPIC_LIMIT)))
    position = wait_for_output(platform, "cat *.log", r"give-up --stopped \S+ ('.*?')")[1]
    platform.stop()
    assert padding in platform.run(take("--pending"))
    platform.run(take("POSITION").replace("POSITION", position))

    shop.create_topic("WithoutTopic")
    shop.lift_topic_limit()
    platform.start()
    wait_for_output(platform, "tailpost status", "streaming")
    restore, move, run, group = map(take, ["position import", "position set", "tailpost run", "--group"])
    assert "WithoutTopic" in platform.run(take("dlq list"))
    assert "none is saved" not in platform.run(take("position show"))
    for command in commands:
        platform.run(command)

    platform.stop()
    platform.run(restore)
    platform.run(re.sub(r"\S+:1-5", shop.sql("SELECT @@gtid_executed"), move))
    platform.containers[0].stop()
    print("$", run)
    platform.containers[0].start(run.split()[1:])
    expect_delivery(platform, shop)
    return group.replace("NAME", shop.name)


def pass_gap(cluster, shop):
    before_gap = range(shop.written)
    cluster.close()
    wait_until("the slot is free", lambda: shop.for_each_slot("active") == "f")
    shop.for_each_slot("pg_drop_replication_slot(slot_name)")
    shop.write()
    cluster.start()
    wait_for_output(cluster, "tailpost status", "--refill")
    follow(cluster, "Pass a gap")
    # A refill may repeat the events of the last seconds before the gap.
    received = shop.received()
    shop.repeated_by_refill = [number for number in before_gap if received.count(number) == 2]
    expect_delivery(cluster, shop)


def move_checkpoint(cluster, shop):
    stop, replay, checkpoint, dead_letter = re.findall("`(.*?)`", PAGE.partition("# Move a checkpoint off the volume")[2])[:4]
    cluster.run(stop)
    cluster.run(replay)
    shop.create_topic("dead")
    stores = f"{checkpoint}\n  {dead_letter.replace('orders', shop.name)}"
    file = cluster.folder / "orders.yaml"
    file.write_text(file.read_text().replace(LOCAL_STORES, stores))
    shop.write()
    assert "in Kafka topic" in follow(cluster, "Move a checkpoint off the volume")
    shop.expect_each_event_once()


def add_standby(cluster, shop):
    follow(cluster, "Add a standby instance")
    statuses = "for n in 0 1; do echo $n $(./shop-tailpost-$n tailpost status); done"
    standby = int(wait_for_output(cluster, statuses, r"(?m)^(\d) .*standing.by")[1])
    cluster.containers[1 - standby].stop()
    shop.write()
    shop.expect_each_event_once()


def repair_hold(cluster, shop):
    """Replaces both pods twice while `/readyz` fails. Only the second rollout brings the repair."""
    file = cluster.folder / "orders.yaml"
    file.write_text(file.read_text().replace("  errors: {rejected: halt}\n", ""))
    cluster.run("deploy --set standby=true,podAnnotations.rollout=first")
    shop.write(1, event_type="WithoutTopic")
    shop.write(2)

    def expect_hold():
        wait_for_output(cluster, "for n in 0 1; do ./shop-tailpost-$n tailpost status; done", "3 events are held")
        assert [pod.status_code("/readyz") for pod in cluster.containers] == [503, 503]
        assert all(cluster.passes_probe(index, probe) for index in (0, 1) for probe in ("readinessProbe", "livenessProbe"))
        shop.write(1, key="other")
        wait_until("the other key's event has arrived", lambda: shop.written - 1 in shop.received())

    expect_hold()
    cluster.run("deploy --set standby=true,podAnnotations.rollout=second")
    expect_hold()
    file.write_text(file.read_text().replace("${event_type}", "Placed"))
    cluster.run("deploy --set standby=true,podAnnotations.rollout=third")
    shop.expect_each_event_once()
    wait_until("one pod is ready", lambda: 200 in [pod.status_code("/readyz") for pod in cluster.containers])


def add_volume(cluster, shop):
    """Follows the chart's advice for a release without `persistence`."""
    cluster.run("kubectl --namespace default delete statefulset shop-tailpost")
    cluster.run("deploy --set persistence.enabled=false")
    shop.write()
    shop.expect_each_event_once()
    advice = cluster.shell(
        f"command helm template shop {CHART} --values values.yaml --set persistence.enabled=false"
        " --set pipelines.orders.spec.checkpoint.type=kafka,pipelines.orders.spec.dead_letter.type=sqlite"
    )
    cluster.run(re.search("first run `(.*?)`", advice)[1])
    shop.write()
    cluster.start()
    shop.expect_each_event_once()


def remove(cluster, shop):
    cluster.close()
    shop.write()
    follow(cluster, "Remove a pipeline")
    shop.expect_each_event_once()


with prepared(Cluster, "postgres") as (cluster, shop):
    follow(cluster, "Run on Kubernetes")
    expect_delivery(cluster, shop)
    pass_gap(cluster, shop)
    add_standby(cluster, shop)
    remove(cluster, shop)
    assert not shop.for_each_slot("slot_name")

with prepared(Cluster, "postgres") as (cluster, shop):
    follow(cluster, "Run on Kubernetes")
    expect_delivery(cluster, shop)
    repair_hold(cluster, shop)

with prepared(Cluster, "mysql", stores=LOCAL_STORES) as (cluster, shop):
    follow(cluster, "Run on Kubernetes", without="persistence")
    expect_delivery(cluster, shop)
    group_status = runbook(cluster, shop)
    cluster.start()
    expect_delivery(cluster, shop)
    move_checkpoint(cluster, shop)
    add_standby(cluster, shop)
    cluster.run(f"deploy --set standby=false,group.name={shop.name},group.replicas=1")
    expect_delivery(cluster, shop)
    cluster.run(group_status)

# The runbook accepts a gap, after which `remove` needs a further flag. So this is another release.
with prepared(Cluster, "mysql") as (cluster, shop):
    follow(cluster, "Run on Kubernetes")
    expect_delivery(cluster, shop)
    remove(cluster, shop)

# Only the binlog has these events, so no later look at the rows could make up for a skipped one.
with prepared(Cluster, "mysql", "ENGINE = BLACKHOLE", LOCAL_STORES) as (cluster, shop):
    follow(cluster, "Run on Kubernetes", without="persistence")
    expect_delivery(cluster, shop)
    move_checkpoint(cluster, shop)
    add_standby(cluster, shop)
    add_volume(cluster, shop)
    remove(cluster, shop)

with prepared(Image, "mysql", stores=LOCAL_STORES) as (image, shop):
    image.start()
    expect_delivery(image, shop)
    runbook(image, shop)

# An earlier image had no variables, so this command kept its state in ./data.
with prepared(Image, "mysql", stores=LOCAL_STORES) as (image, shop):
    image.start(["run", "/etc/tailpost"], variables={})
    expect_delivery(image, shop)
    image.stop()
    shop.write()
    image.start(["run", "/etc/tailpost"])
    expect_delivery(image, shop)
print("test-chart: the manual's commands work in the pods and in the image")
