"""Runs the image and the chart's pods without an engine or a cluster.

A container is a sandbox with the binary, its libraries, root certificates and its mounts. It has no shell, and its root is read-only.
Port 9095 becomes a free port of 127.0.0.1. An update waits for each new pod's readiness probe.
Only a cluster can test scheduling, the timing of probes, sidecars and the owners of volumes.
"""

import http.client
import json
import os
import re
import shlex
import shutil
import signal
import ssl
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import yaml
from imitation import DEADLINE_SECONDS, ROOT, Failure, output_of, reserve_port, wait_until

CHART = ROOT / "deploy/helm/tailpost"
IMAGE = dict(re.findall(r"(?m)^([A-Z]+) (.*)", (ROOT / "deploy/image/Dockerfile").read_text()))
IMAGE_VARIABLES = dict(pair.split("=") for pair in IMAGE["ENV"].split())
[PROGRAM] = json.loads(IMAGE["ENTRYPOINT"])


def render(release, *options, **process_options):
    text = output_of(["helm", "template", release, CHART, *options], **process_options)
    return {one["kind"]: one for one in yaml.safe_load_all(text) if one}


class Container:
    def __init__(self, entry, binary, user, working_folder, variables, mounts):
        """Writes the script `entry`, which runs a command in the container. A mount is (source, target, is read-only)."""
        self.entry, self.process, self.address = entry, None, f"127.0.0.1:{reserve_port()}"
        words = ["bwrap", "--unshare-user", "--unshare-pid", "--as-pid-1", "--die-with-parent", "--uid", user, "--gid", user]
        words += ["--dev", "/dev", "--proc", "/proc", "--dir", "/tmp", "--chdir", working_folder, "--clearenv"]
        words += ["--ro-bind", ssl.get_default_verify_paths().cafile, "/etc/ssl/certs/ca-certificates.crt"]
        libraries = re.findall(r"/\S+", subprocess.run(["ldd", binary], capture_output=True, text=True).stdout)
        # The container lacks the loader's cache, which finds a library outside the usual directories.
        library_path = ":".join(sorted({str(Path(file).parent) for file in libraries}))
        for name, value in (variables | {"PATH": "/usr/bin", "LD_LIBRARY_PATH": library_path, "TAILPOST_HTTP": self.address}).items():
            words += ["--setenv", name, value]
        for source, target, is_read_only in [(binary, PROGRAM, True), *((file, file, True) for file in libraries), *mounts]:
            words += ["--ro-bind" if is_read_only else "--bind", source, target]
        entry.write_text(
            f'#!/bin/sh\ncase "$*" in *--http*) ;; *"tailpost run "*) set -- "$@" --http {self.address} ;; esac\n'
            f'exec {shlex.join(map(str, words))} --remount-ro / "$@"\n'
        )
        entry.chmod(0o755)

    def start(self, arguments):
        arguments = [self.address if word.endswith(":9095") else word for word in arguments]
        path = self.entry.with_suffix(".log")
        with path.open("w") as log:
            self.process = subprocess.Popen([self.entry, PROGRAM, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until("the container has started", path.read_text)

    def is_running(self):
        return self.process and self.process.poll() is None

    def status_code(self, path):
        """Returns None if the container does not answer."""
        with closing(http.client.HTTPConnection(self.address, timeout=DEADLINE_SECONDS)) as connection, suppress(OSError):
            connection.request("GET", path)
            return connection.getresponse().status

    def stop(self):
        if self.is_running():
            # The sandbox does not pass signals on.
            for child in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
                os.kill(int(child), signal.SIGTERM)
            self.process.wait(DEADLINE_SECONDS)


class Platform:
    """A user's shell in a folder with `orders.yaml`. Its function `tailpost` runs a command in the first container."""

    def __init__(self, folder, binary, variables):
        self.folder, self.binary, self.variables = folder, binary, variables
        self.containers, self.functions = [], ""

    def volume(self, name):
        (path := self.folder / "volumes" / name).mkdir(parents=True, exist_ok=True)
        return path

    def shell(self, line):
        return output_of(["bash", "-c", f"{self.functions}\n{line}"], cwd=self.folder, env=os.environ | self.variables)

    def run(self, line):
        print("$", line)
        return self.shell(line)

    def close(self):
        while self.containers:
            self.containers.pop().stop()


class Image(Platform):
    def start(self, arguments=json.loads(IMAGE["CMD"]), variables=IMAGE_VARIABLES):
        self.close()
        shutil.copy(self.folder / "orders.yaml", self.volume("pipelines"))
        mounts = [(self.volume("pipelines"), "/etc/tailpost", True), (self.volume("state"), IMAGE["VOLUME"], False)]
        user = IMAGE["USER"].partition(":")[0]
        self.functions = 'tailpost() { ./container tailpost "$@"; }'
        self.containers = [Container(self.folder / "container", self.binary, user, IMAGE["WORKDIR"], variables | self.variables, mounts)]
        self.containers[0].start(arguments)

    def stop(self):
        self.containers[0].stop()


class Cluster(Platform):
    """The shell itself does `kubectl exec`. It only prints any other call of helm or kubectl, which `run` then imitates."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.secrets, self.claim_labels, self.stateful_set, self.files = {}, {}, None, {}
        self.functions = r"""
            helm() { printf '%s\0' helm "$@"; }
            kubectl() { if [ "$1 $2 $4" = 'exec -i --' ]; then "./$3" "${@:5}"; else printf '%s\0' kubectl "$@"; fi; }
        """

    def start(self):
        self.run("deploy")

    def stop(self):
        self.run("deploy --set maintenance=true")

    def run(self, line):
        if re.match(r"\w+\(\)", line):
            self.functions += line + "\n"
        *call, output = super().run(line).split("\0")
        match call:
            case ["helm", "upgrade", "--install", "--wait", release, _, "--version", _, *options]:
                self.apply(render(release, *options, cwd=self.folder))
            case ["helm", "uninstall", release] if release == self.claim_labels["app.kubernetes.io/instance"]:
                self.close()
            case ["kubectl", "create", "secret", "generic", name, *options]:
                self.secrets[name] = dict(pair.split("=", 1) for pair in options[1::2])
            case ["kubectl", "--namespace", _, "delete", "statefulset", name] if name == self.stateful_set["metadata"]["name"]:
                self.close()
                self.stateful_set = None
            case ["kubectl", "delete", "pvc", "--selector", labels]:
                assert dict(pair.split("=") for pair in labels.split(",")) == self.claim_labels
                shutil.rmtree(self.folder / "volumes")
            case [_, *_]:
                raise Failure(f"the imitation does not know `{line}`")
        return output

    def apply(self, objects):
        """Replaces only the pods whose template has changed. The others get a changed ConfigMap late: at the next upgrade."""
        before, pods = self.stateful_set and self.stateful_set["spec"], objects["StatefulSet"]["spec"]
        if before and before.get("volumeClaimTemplates") != pods.get("volumeClaimTemplates"):
            raise Failure("Kubernetes refuses to change a StatefulSet's volumeClaimTemplates")
        self.stateful_set, self.claim_labels = objects["StatefulSet"], pods["selector"]["matchLabels"]
        for index in range(len(self.containers)):
            self.deliver_files(index)
        self.files = objects["ConfigMap"]["data"]
        while len(self.containers) > pods["replicas"]:
            self.containers.pop().stop()
        self.containers += [None] * (pods["replicas"] - len(self.containers))
        # New pods start first, and an update begins with the last pod.
        for index, old in reversed(list(enumerate(self.containers))):
            if not (old and old.is_running() and before["template"] == pods["template"]):
                if old:
                    old.stop()
                self.start_pod(index)
                # A rolling update goes on only after this, and so does `helm upgrade --wait`.
                wait_until(f"pod {index} is ready", lambda index=index: self.passes_probe(index, "readinessProbe"))

    def passes_probe(self, index, name):
        probe = self.stateful_set["spec"]["template"]["spec"]["containers"][0].get(name)
        return not probe or self.containers[index].status_code(probe["httpGet"]["path"]) == 200

    def pod_name(self, index):
        return f"{self.stateful_set['metadata']['name']}-{index}"

    def deliver_files(self, index):
        for file, text in self.files.items():
            (self.volume(f"pipelines-{self.pod_name(index)}") / file).write_text(text)

    def start_pod(self, index):
        name, pod = self.pod_name(index), self.stateful_set["spec"]["template"]["spec"]
        [spec] = pod["containers"]
        assert spec["securityContext"]["readOnlyRootFilesystem"]
        variables = {name: value for source in spec["envFrom"] for name, value in self.secrets[source["secretRef"]["name"]].items()}
        variables |= {variable["name"]: variable["value"] for variable in spec["env"]}
        for volume in pod["volumes"]:
            if "emptyDir" in volume:
                shutil.rmtree(self.volume(f"{volume['name']}-{name}"))
        self.deliver_files(index)
        mounts = [(self.volume(f"{one['name']}-{name}"), one["mountPath"], one.get("readOnly")) for one in spec["volumeMounts"]]
        user = pod["securityContext"]["runAsUser"]
        self.containers[index] = Container(self.folder / name, self.binary, user, spec["workingDir"], variables, mounts)
        self.containers[index].start(spec["args"])
