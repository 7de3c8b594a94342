"""Renders the chart against an imitated Kubernetes API, in which the release `shop` has left a volume claim."""

import json
import os
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

CLAIM = "state-shop-tailpost-0"
APPS = {"groupVersion": "apps/v1", "version": "v1"}


def list_resources(version: str, *kinds: str) -> object:
    resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in kinds]
    return {"kind": "APIResourceList", "groupVersion": version, "resources": resources}


ANSWERS = {
    "/version": {"major": "1", "minor": "33", "gitVersion": "v1.33.0"},
    "/api": {"kind": "APIVersions", "versions": ["v1"]},
    "/api/v1": list_resources("v1", "ConfigMap", "PersistentVolumeClaim", "Service", "ServiceAccount"),
    "/apis": {"kind": "APIGroupList", "groups": [{"name": "apps", "versions": [APPS], "preferredVersion": APPS}]},
    "/apis/apps/v1": list_resources("apps/v1", "StatefulSet"),
    f"/api/v1/namespaces/default/persistentvolumeclaims/{CLAIM}": {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": CLAIM},
    },
}


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        answer = ANSWERS.get(self.path.partition("?")[0])
        self.send_response(200 if answer else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(answer or {}).encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


def render(release: str, values: str) -> str:
    """Returns the objects, or the error."""
    words = ["helm", "template", release, "deploy/helm/tailpost", "--dry-run=server", "--kubeconfig", str(config)]
    words += ["--disable-openapi-validation"]
    words += ["--set", f"image.repository=example/tailpost,pipelines.orders.spec.sinks[0].type=kafka,{values}"]
    variables = os.environ | {"KUBECACHEDIR": str(config.with_name("kube-cache"))}
    result = subprocess.run(words, env=variables, capture_output=True, text=True, timeout=60, check=False)
    return result.stderr if result.returncode else result.stdout


server = ThreadingHTTPServer(("127.0.0.1", 0), Api)
Thread(target=server.serve_forever, daemon=True).start()
config = Path(sys.argv[1]) / "kubeconfig"
config.touch(0o600)
config.write_text(f"""
apiVersion: v1
kind: Config
clusters: [{{name: test, cluster: {{server: "http://127.0.0.1:{server.server_port}"}}}}]
contexts: [{{name: test, context: {{cluster: test, namespace: default}}}}]
current-context: test
""")

for release, values, expected in [
    ("shop", "standby=false", "volumeClaimTemplates"),
    ("shop", "persistence.enabled=false", f"may have its checkpoint on the volume `{CLAIM}`"),
    ("shop", "persistence.enabled=false,pipelines.orders.spec.checkpoint.type=kafka", "emptyDir"),
    ("new", "persistence.enabled=false", "emptyDir"),
]:
    assert expected in (output := render(release, values)), (release, values, output)
print("test-chart: a volume that may have a checkpoint is not left behind")
