"""Takes each stack's commands from its documentation, and checks their results. Started by compose-test.sh."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

from imitation import ROOT, Failure, Imitation, output_of, wait_until


class Docker:
    def __init__(self, folder):
        self.folder = folder

    def run(self, line):
        return output_of(["bash", "-c", line], cwd=self.folder, timeout=3600 if "--build" in line else 180)

    def print_logs(self):
        subprocess.run(["docker", "compose", "logs", "--tail", "30"], cwd=self.folder)

    def close(self):
        self.run("docker compose down --volumes")


def documented_commands(path):
    """Returns the commands of a page or of a file's first comment, in their order."""
    text = re.sub(r"(?m)^#", "", (ROOT / path).read_text().split("\nservices:")[0]).replace("\\\n", "")
    found = re.findall(r"(?m)^ *(docker compose .*)|`((?:\w+=\w+ )?(?:docker compose|pytest) [^`]*)`", text)
    return [line or quoted for line, quoted in found]


def expect(stack, line, *texts):
    print("$", " ".join(line.split()))
    output = stack.run(line)
    for text in texts:
        if text not in output:
            raise Failure(f"expected {text!r}, but the command printed {output!r}")


@contextmanager
def started(folder, up):
    stack = Docker(folder) if sys.argv[2] == "--docker" else Imitation(folder, Path(sys.argv[2]).resolve())
    try:
        expect(stack, up)
        page = HTTPConnection("127.0.0.1", int(os.getenv("TAILPOST_PORT", "9095")), timeout=60)
        page.request("GET", "/readyz")
        if (answer := page.getresponse()).status != 200:
            raise Failure(f"--wait returned before tailpost was ready: {answer.read().decode()}")
        yield stack
    except Exception:
        stack.print_logs()
        raise
    finally:
        stack.close()


def expect_unhealthy_without(stack, database):
    """A check that ignores readiness can pass at the start by luck, so this test takes the database away."""
    tailpost = json.loads(stack.run("docker compose config --format json"))["services"]["tailpost"]
    check = "docker compose exec tailpost " + shlex.join(tailpost["healthcheck"]["test"][1:])

    def is_unhealthy():
        try:
            stack.run(check)
        except Failure:
            return True
        return False

    expect(stack, check)
    expect(stack, f"docker compose stop {database}")
    wait_until(f"tailpost is unhealthy without {database}", is_unhealthy)
    expect(stack, "docker compose exec tailpost tailpost status --alive")


def small():
    up, write, read, test, down = documented_commands("examples/compose/README.md")
    with started(ROOT / "examples/compose", up) as stack:
        expect(stack, write)
        expect(stack, read, '42\t{"total": 99}')
        expect(stack, test, "1 passed")
        expect_unhealthy_without(stack, "postgres")
        expect(stack, down)


def large():
    up, *writes, read = documented_commands("docker-compose.yml")
    orders_up, write_order, read_order = documented_commands("examples/orders-postgres/README.md")
    shop_up, write_shop, read_shop, mariadb_up, mariadb_client, down = documented_commands("examples/shop-mysql/README.md")
    if not up == orders_up == shop_up or writes != [write_order, write_shop]:
        raise Failure("docker-compose.yml and the READMEs of its examples have different commands")
    order = '{"order" : 1, "customer" : "ada", "total_cents" : 4200}'
    with started(ROOT, up) as stack:
        expect(stack, write_order)
        expect(stack, write_shop)
        expect(stack, read, order)
        expect(stack, read_order, "df-event-type:OrderPlaced", f"\t1\t{order}")
        expect(stack, read_shop, "df-event-type:placed", '\t1\t{"order": 1, "total": 42.00, "customer": "ada"}')
        # No page has a command for MongoDB.
        insert = 'db.outbox.insertOne({aggregate_type: "Cart", aggregate_id: "7", event_type: "Filled", payload: {total: 42}})'
        address = "mongodb://app:app-pw@mongodb:27017/shop?authSource=admin"
        expect(stack, f"docker compose exec mongodb mongosh '{address}' --quiet --eval '{insert}'")
        expect(stack, read_order.replace("Order.OrderPlaced", "Cart.Filled"), '\t7\t{"total":42}')
        expect_unhealthy_without(stack, "postgres")
        expect(stack, down)
    with started(ROOT, mariadb_up) as stack:
        expect(stack, write_shop.replace("docker compose exec -T mysql mysql", mariadb_client))
        expect(stack, read_shop, '\t1\t{"order": 1, "customer": "ada", "total": 42.00}')


if __name__ == "__main__":
    # The test has its own project name, because it must not delete the volumes of a developer's stack.
    os.environ.update(COMPOSE_PROJECT_NAME=f"tailpost-test-{sys.argv[1]}", COMPOSE_DISABLE_ENV_FILE="1")
    os.environ.update(PYTEST_ADDOPTS="-p no:cacheprovider", PYTHONDONTWRITEBYTECODE="1")
    for variable in "COMPOSE_FILE", "SHOP_SERVER":
        os.environ.pop(variable, None)
    for ending in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    try:
        {"small": small, "large": large}[sys.argv[1]]()
    except (Failure, subprocess.TimeoutExpired) as failure:
        sys.exit(f"compose-test: {failure}")
    print(f"compose-test: the {sys.argv[1]} stack works")
