"""Runs a compose file without an engine. Each service is a real server in a local process.

The file gives the commands, variables, mounts, health checks and dependencies. A class for each image does the work of
that image's entry point. Each HOST:PORT becomes a free port of 127.0.0.1, and each mount becomes a copy in a temporary folder.
Only an engine can test the images themselves, the build, file permissions, restarts, and the time limits of health checks.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections import defaultdict
from graphlib import TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_SECONDS = 180
NOBODY = 65534
RESERVATIONS = []


class Failure(Exception):
    pass


def output_of(command, input="", timeout=DEADLINE_SECONDS, **options):
    done = subprocess.run(command, input=input, timeout=timeout, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise Failure(f"`{' '.join(map(str, command))}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(description, condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise Failure(f"gave up after {DEADLINE_SECONDS} s of waiting until {description}")
        time.sleep(0.5)
    return result


def reserve_port():
    """While the socket is bound, Linux does not hand out its port as a free one. A server can still listen on it."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    RESERVATIONS.append(reservation)
    return reservation.getsockname()[1]


def programs_of(server):
    return Path(output_of([ROOT / "tools/servers.sh", "bin", server], timeout=None).strip())


class Service:
    """A subclass defines `prepare`, which initialises the data and returns the server's command."""

    stop_signal = "KILL"
    user_options = ()

    def __init__(self, stack, name):
        self.stack, self.name, self.spec = stack, name, stack.specs[name]
        self.root = stack.scratch / name
        self.data, self.log = self.root / "data", self.root / "log"
        self.version = self.spec.get("image", "").partition(":")[2]
        self.process, self.last_failure = None, ""
        self.programs = {}  # a program's name in the image -> the local command
        (self.root / "tmp").mkdir(parents=True)
        self.data.mkdir()
        self.env = {key: self.localised(value) for key, value in self.spec.get("environment", {}).items()}
        self.env |= {"PATH": os.environ["PATH"], "HOME": str(self.root), "LC_ALL": "C"}
        self.command = [self.localised(word) for word in self.spec.get("command") or []]
        for mount in self.spec.get("volumes", []):
            if mount["type"] == "bind":
                self.copy(Path(mount["source"]), self.root / mount["target"][1:])

    def copy(self, source, target):
        if source.is_dir():
            for child in source.iterdir():
                self.copy(child, target / child.name)
        else:
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_text(self.localised(source.read_text()))

    def port(self, inside):
        return self.stack.ports[self.name, inside]

    def localised(self, text):
        def address(found):
            host, port = found[1], int(found[2])
            if host in ("", "0.0.0.0"):
                host = self.name
            elif host in ("localhost", "127.0.0.1"):
                if port in self.stack.ports.values():  # a published port, which Kafka advertises to the host
                    return found[0]
                host = f"loopback of {self.name}"
            return f"127.0.0.1:{self.stack.ports[host, port]}"

        text = re.sub(r"(?<![\w./])(?=/(etc|example|tmp|var)/)", str(self.root), text)
        return re.sub(r"([\w.-]*):(\d{4,5})\b", address, text)

    def local_command(self, program, *arguments):
        if program not in self.programs:
            raise Failure(f"the imitation of {self.name} has no program `{program}`")
        # The kernel sends the signal even if this script is killed.
        return ["setpriv", *self.user_options, f"--pdeathsig={self.stop_signal}", *self.programs[program], *arguments]

    def run(self, *command, input=""):
        return output_of(self.local_command(*command), input, env=self.env, cwd=self.root)

    def start(self, *command):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                self.local_command(*command), env=self.env, cwd=self.root, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, signal_name=None):
        if self.process:
            self.process.send_signal(signal.Signals["SIG" + (signal_name or self.stop_signal)])
            self.process.wait(DEADLINE_SECONDS)

    def succeeds(self, *command):
        if self.process.poll() is not None:
            raise Failure(f"{self.name} exited with {self.process.returncode}")
        try:
            self.run(*command)
            self.last_failure = ""
        except Failure as failure:
            self.last_failure = str(failure)
        return not self.last_failure

    def is_healthy(self):
        match self.spec.get("healthcheck"):
            case {"test": ["CMD", *command]}:
                return self.succeeds(*map(self.localised, command))
        raise Failure(f"{self.name} needs a health check of the form [CMD, ...]")

    def scripts(self, pattern):
        return sorted(self.root.glob(f"docker-entrypoint-initdb.d/{pattern}"))

    def start_temporary_server(self, command, probe):
        self.start(*command)
        wait_until(f"the temporary server of {self.name} answers", lambda: self.succeeds(*probe))

    def stop_temporary_server(self):
        if self.is_healthy():
            raise Failure(f"the health check of {self.name} passes on the temporary server that runs the scripts")
        self.stop("TERM")


class Postgres(Service):
    stop_signal = "QUIT"  # also ends the server's children, and frees its shared memory

    def prepare(self):
        folder = programs_of(f"pg{self.version}")
        self.programs = {name: [folder / name] for name in ("initdb", "pg_isready", "psql")}
        self.programs["postgres"] = [folder / "postgres", "-k", self.root, "-h", "127.0.0.1"]
        self.env |= {"PGDATA": str(self.data), "PGHOST": str(self.root), "PGPORT": str(self.port(5432))}
        (self.root / "password").write_text(self.env["POSTGRES_PASSWORD"])
        if os.geteuid() == 0:  # PostgreSQL refuses root
            self.user_options = f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"
            output_of(["chown", "-R", str(NOBODY), self.root])
        user = self.env.get("POSTGRES_USER", "postgres")
        database = self.env.get("POSTGRES_DB", user)
        command, psql = self.command or ["postgres"], ["psql", "-v", "ON_ERROR_STOP=1", "-U", user]
        self.run("initdb", "-U", user, "--pwfile=password", "--auth-host=scram-sha-256", "--encoding=UTF8", "--no-sync")
        self.start_temporary_server([*command, "-h", ""], ["pg_isready", "-U", user])
        if database != "postgres":
            self.run(*psql, "-d", "postgres", "-c", f'CREATE DATABASE "{database}"')
        for script in self.scripts("*.sql"):
            self.run(*psql, "-d", database, "-f", script)
        self.stop_temporary_server()
        return command


class Mysql(Service):
    """Also MariaDB."""

    def prepare(self):
        kind = self.spec["image"].partition(":")[0]
        if not self.env.get(f"{kind.upper()}_ROOT_PASSWORD"):
            raise Failure(f"the image of {self.name} needs a root password")
        home = programs_of(kind).parent
        search = os.pathsep.join(str(home / folder) for folder in ("bin", "sbin", "scripts"))
        address = [f"--socket={self.root}/socket", f"--port={self.port(3306)}"]
        settings = ["--no-defaults", f"--basedir={home}", f"--datadir={self.data}", "--skip-name-resolve"]
        settings += [f"--secure-file-priv={self.root}/tmp"]
        settings += ["--user=root"] if os.geteuid() == 0 else []
        self.programs = {
            "server": [shutil.which(f"{kind}d", path=search), *settings, *address, "--bind-address=127.0.0.1"],
            "install": [shutil.which("mariadb-install-db", path=search), *settings],
            kind: [home / "bin" / kind, "--no-defaults"],
        }
        self.env |= {"MYSQL_UNIX_PORT": f"{self.root}/socket", "MYSQL_TCP_PORT": str(self.port(3306)), "TMPDIR": f"{self.root}/tmp"}
        command = ["server", *self.command]
        if kind == "mysql":
            self.run(*command, "--initialize-insecure")
        else:
            self.run("install", "--auth-root-authentication-method=normal", "--skip-test-db")
        self.start_temporary_server([*command, "--skip-networking"], [kind, "-uroot", "-e", "SELECT 1"])
        for script in self.scripts("*.sql"):
            self.run(kind, "-uroot", input=script.read_text())
        self.stop_temporary_server()
        return command


class Mongodb(Service):
    def prepare(self):
        mongod = programs_of({"7.0": "mongodb7", "8.0": "mongodb"}[self.version]) / "mongod"
        self.programs = {"sh": ["sh"], "mongosh": ["mongosh"], "mongod": [mongod, "--dbpath", self.data, "--nounixsocket"]}
        self.env["MONGOSH_FORCE_DISABLE_TELEMETRY_FOR_TESTING"] = "1"
        # The file's entry point writes the key file. Let it print the server's command instead of starting the server.
        *shell, script = map(self.localised, self.spec["entrypoint"])
        script = script.replace("-o mongodb ", "").replace("docker-entrypoint.sh ", "echo ")
        command = self.run(*shell, script).split()
        private_port = str(self.stack.ports[f"loopback of {self.name}", 27017])
        mongosh = ["mongosh", "--quiet", "--port", private_port]
        self.start_temporary_server(["mongod", "--port", private_port], [*mongosh, "--eval", "1"])
        admin = {"user": self.env["MONGO_INITDB_ROOT_USERNAME"], "pwd": self.env["MONGO_INITDB_ROOT_PASSWORD"], "roles": ["root"]}
        self.run(*mongosh, "admin", "--eval", f"db.createUser({json.dumps(admin)})")
        for script in self.scripts("*.js"):
            self.run(*mongosh, "test", script)
        self.stop_temporary_server()
        return [word for word in command if word != "--bind_ip_all"] + ["--auth", "--port", str(self.port(27017))]


class Kafka(Service):
    def prepare(self):
        jars = f"{programs_of('kafka')}/*:{os.environ['KAFKA_TOOLS']}/*"
        java = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", jars]
        java += [f"-Djava.io.tmpdir={self.root}/tmp", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        self.programs = {
            "java": java,
            "/opt/kafka/bin/kafka-broker-api-versions.sh": [*java, "org.apache.kafka.tools.BrokerApiVersionsCommand"],
            "/opt/kafka/bin/kafka-console-consumer.sh": [*java, "org.apache.kafka.tools.consumer.ConsoleConsumer"],
        }
        self.env = {"CLUSTER_ID": "tailpost-compose-testA", "KAFKA_LOG_DIR": str(self.data)} | self.env
        # The image uses the same class to turn the variables into settings, and to format the data folder.
        self.run("java", "kafka.docker.KafkaDockerWrapper", "setup", "-D", "tmp", "-M", "tmp", "-F", ".")
        return ["java", "kafka.Kafka", "server.properties"]


class Tailpost(Service):
    def prepare(self):
        dockerfile = Path(self.spec["build"]["context"], self.spec["build"]["dockerfile"]).read_text()
        entry_point, default = (json.loads(re.search(f"(?m)^{key} (.*)", dockerfile)[1]) for key in ("ENTRYPOINT", "CMD"))
        self.programs = {"tailpost": [self.stack.binary]}
        return [*entry_point, *(self.command or map(self.localised, default))]

    def local_command(self, *command):
        default_address = [] if "--http" in command else ["--http", self.localised("localhost:9095" if "run" in command else ":9095")]
        return super().local_command(*command, *default_address)


IMAGES = {"postgres": Postgres, "mysql": Mysql, "mariadb": Mysql, "mongo": Mongodb, "apache/kafka": Kafka}
# Any other key could change the stack in a way that this imitation would miss.
KNOWN_KEYS = set("build command depends_on entrypoint environment healthcheck image networks ports restart stop_grace_period volumes".split())


class Imitation:
    def __init__(self, folder, binary):
        self.folder, self.binary = folder, binary
        self.scratch = Path(tempfile.mkdtemp(prefix="tailpost-compose-"))
        self.scratch.chmod(0o755)
        self.specs, self.services = {}, {}
        self.ports = defaultdict(reserve_port)  # (host, port) in the stack -> local port
        for name in "POSTGRES", "MYSQL", "MARIADB", "MONGODB", "KAFKA", "TAILPOST":
            os.environ[f"{name}_PORT"] = str(reserve_port())

    def shell(self, line, docker="false"):
        return output_of(["bash", "-c", f"docker() {{ {docker}; }}; {line}"], cwd=self.folder)

    def run(self, line):
        if "docker compose" not in line:
            return self.shell(line)
        # A real shell applies the line's quotes, variables and redirection.
        *words, stdin = self.shell(line, docker=r'printf "%s\0" "$@"; cat').split("\0")
        config = self.shell(line, docker="docker-compose config --format json")
        match words[1:]:
            case ["config", "--format", "json"]:
                return config
            case ["exec", "-T", name, *command] | ["exec", name, *command]:
                return self.services[name].run(*map(self.services[name].localised, command), input=stdin)
            case ["up", "--build", "--wait"]:
                self.up(json.loads(config)["services"])
            case ["stop", name]:
                self.services[name].stop()
            case ["down", "--volumes"]:
                self.close()
            case _:
                raise Failure(f"the imitation does not know `{line}`")
        return ""

    def up(self, specs):
        self.specs = specs
        for name, spec in specs.items():
            if unknown := spec.keys() - KNOWN_KEYS:
                raise Failure(f"the imitation does not know these keys of {name}: {unknown}")
            for port in spec.get("ports", []):
                self.ports[name, port["target"]] = int(port["published"])
        healthy = set()

        def wait_for(names):
            for name in sorted(names - healthy):
                wait_until(f"{name} is healthy", self.services[name].is_healthy)
                healthy.add(name)

        needs = {name: spec.get("depends_on", {}) for name, spec in specs.items()}
        for name in TopologicalSorter(needs).static_order():
            wait_for({other for other, need in needs[name].items() if need["condition"] == "service_healthy"})
            image = Tailpost if "build" in specs[name] else IMAGES[specs[name]["image"].partition(":")[0]]
            service = self.services[name] = image(self, name)
            service.start(*service.prepare())
        wait_for(specs.keys())

    def print_logs(self):
        for service in self.services.values():
            lines = service.log.read_text(errors="replace").splitlines() if service.log.exists() else []
            print(f"--- {service.name}", *lines[-15:], service.last_failure, sep="\n")

    def close(self):
        while self.services:
            self.services.popitem()[1].stop()
        shutil.rmtree(self.scratch, ignore_errors=True)
