#!/usr/bin/env bash
# Checks the Helm chart without a cluster: validates its objects against the schemas of Kubernetes, and evaluates its alerts.
#
#   tools/test-chart.sh [BINARY]    with this tailpost, also runs the manual's commands in the pods. That needs user namespaces
#
# Fetches its tools from conda-forge, PyPI and Debian.
set -euo pipefail
binary=${1:+$(realpath -e "$1")}
cd "$(dirname "$(readlink -f "$0")")/.."
programs=$PWD/target/chart-tools chart=deploy/helm/tailpost out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
if [ ! -x "$programs/promtool/usr/bin/promtool" ]; then
  tools/setup.sh conda
  rm -rf "$programs"
  micromamba create --quiet --yes --prefix "$programs" --override-channels --channel conda-forge \
    kubernetes-helm=4 bubblewrap=0.11
  tools/python-env.sh "$programs" confluent-kafka==2.16.2 kubernetes-validate==1.37.0
  tools/servers/unpack.sh "$programs/promtool" trixie usr/bin promtool
fi
PATH=$programs/bin:$PATH
export PYTHONPATH=$PWD/tools/compose-test PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1

least=(--set image.repository=example/tailpost --set-file pipelines.orders=pipelines/orders-postgres.yaml)
most=(--set image.repository=example/tailpost --set-file pipelines.orders=pipelines/nats-postgres.yaml
  --set 'standby=true,persistence.enabled=false,secretVariables={a},secretFiles={b,c},args={--ready-max-attempts,3}'
  --set 'podMonitor.enabled=true,rules.enabled=true,dashboard.enabled=true,podLabels.team=shop'
  --set-json 'extraVolumes=[{"name":"more","emptyDir":{}}],extraVolumeMounts=[{"name":"more","mountPath":"/more"}]'
  --set-json 'initContainers=[{"name":"proxy","image":"proxy","restartPolicy":"Always"}],extraContainers=[{"name":"logs","image":"logs"}]'
  --set-json 'env=[{"name":"TAILPOST_STATE_DIR","value":"/var/lib/tailpost"},{"name":"A","value":"b"}]')
helm() { command helm "$@" 2> >(grep -v 'found symbolic link' >&2); }
helm lint --quiet --strict $chart "${least[@]}"
helm lint --quiet --strict $chart "${most[@]}"
helm template shop $chart "${least[@]}" >"$out/least.yaml"
helm template shop $chart "${most[@]}" >"$out/most.yaml"
helm template shop $chart "${most[@]}" --set standby=false,group.name=shop >"$out/group.yaml"
diskless=("${least[@]}" --set persistence.enabled=false)
helm template shop $chart "${diskless[@]}" --set standby=true >"$out/diskless.yaml"
helm template shop $chart "${diskless[@]}" --set group.name=shop >"$out/diskless-group.yaml"
sqlite=("${most[@]}" --set 'pipelines.more.spec.checkpoint.type=kafka,pipelines.more.spec.dead_letter.type=sqlite')
helm template shop $chart "${sqlite[@]}" >"$out/sqlite.yaml"
helm template shop $chart "${sqlite[@]}" --set persistence.enabled=true >"$out/spread.yaml"
helm template shop $chart "${sqlite[@]}" --set persistence.enabled=true,standby=false >"$out/single.yaml"
helm template shop $chart "${most[@]}" --set maintenance=true >"$out/maintenance.yaml"
# `helm upgrade --reuse-values` does not add the defaults of newer values.
helm template shop $chart "${least[@]}" --set rules.enabled=true \
  --set={maintenance,extraVolumes,extraVolumeMounts,initContainers,extraContainers,rules.selector}=null >"$out/reused.yaml"
helm template shop $chart "${most[@]}" --set maintenance=true --set-file pipelines.more=pipelines/nats-postgres.yaml >"$out/edited.yaml"
helm template shop $chart "${most[@]}" --set-file pipelines.more=pipelines/nats-postgres.yaml >"$out/edited-running.yaml"
# A values file makes a float of each number. A parent chart passes `global` and its condition on.
helm template shop $chart "${most[@]:0:4}" --values - >"$out/numbers.yaml" <<'YAML'
global: {region: eu}
enabled: true
image: {tag: 20270104}
args: [--ready-max-lag, 67108864]
group: {name: 20270105, replicas: "2"}
secretVariables: [20270106]
secretFiles: [20270107]
persistence: {enabled: "true", size: 1073741824, storageClass: null}
terminationGracePeriodSeconds: "60"
podLabels: []
YAML

# refuses TEXT ARGUMENT...: rendering must fail, with this text in its message.
refuses() {
  if command helm template shop $chart "${@:2}" >"$out/refused" 2>&1 || ! grep -qF "$1" "$out/refused"; then
    echo "test-chart: expected a refusal with: $1" >&2
    exit 1
  fi
}
refuses 'first move its position' "${least[@]}" --set standby=true
refuses "on the first pod's volume" "${least[@]}" --set group.name=shop
for value in standby=true group.name=shop persistence.enabled=false; do
  refuses 'keeps its checkpoint in a file' "${least[@]:0:2}" --set-file pipelines.hooks=pipelines/webhooks-postgres.yaml --set $value
done
for spec in '{"sinks":[{"type":"kafka"}],"checkpoint":{"type":"file"}}' '{"sinks":[{"type":"kafka","config":{"required":false}},{"type":"http"}]}'; do
  refuses 'pipelines.more keeps its checkpoint in a file' "${diskless[@]}" --set-json "pipelines.more.spec=$spec"
done
refuses 'are both set' "${most[@]}" --set group.name=shop
for key in standyb image.tags persistence.enable group.replica rules.selectors podMonitor.label serviceAccount.name; do
  refuses "'${key#*.}' not allowed" "${least[@]}" --set $key=true
done
refuses /maintenance "${least[@]}" --set-string maintenance=false
refuses '`pipelines` is empty' --set image.repository=example/tailpost
refuses '`image.repository` is empty' "${least[@]}" --set image.repository=

python - "$out" <<'PYTHON'
import re, sys, kubernetes_validate, yaml

def rendered(name):
    objects = [one for one in yaml.safe_load_all(open(f"{sys.argv[1]}/{name}.yaml")) if one]
    for one in objects:
        # The Prometheus Operator's kinds are not in the schemas of Kubernetes.
        if not one["apiVersion"].startswith("monitoring."):
            kubernetes_validate.validate(one, "1.33", strict=True)
    return {(one["kind"], one["metadata"]["name"].removeprefix("shop-tailpost")): one for one in objects}

least, most, group = rendered("least"), rendered("most"), rendered("group")
assert least["ConfigMap", ""]["data"] == {"orders.yaml": open("pipelines/orders-postgres.yaml").read()}
assert [objects["StatefulSet", ""]["spec"]["replicas"] for objects in (least, most, group)] == [1, 2, 3]
assert "--group shop" in " ".join(group["StatefulSet", ""]["spec"]["template"]["spec"]["containers"][0]["args"])
assert "--http [::]:9095" in " ".join(least["StatefulSet", ""]["spec"]["template"]["spec"]["containers"][0]["args"])
[rules] = yaml.safe_load(open("deploy/prometheus/tailpost.rules.yaml"))["groups"]
for rule, own in zip(rules["rules"], most["PrometheusRule", ""]["spec"]["groups"][0]["rules"], strict=True):
    assert own | {"expr": rule["expr"]} == rule
for objects in most, rendered("maintenance"):
    pod = objects["StatefulSet", ""]["spec"]["template"]["spec"]
    relay = pod["containers"][0]
    assert [one["name"] for one in pod["initContainers"] + pod["containers"]] == ["proxy", "tailpost", "logs"]
    assert pod["volumes"][-1]["name"] == relay["volumeMounts"][-1]["name"] == "more"
    assert [one["name"] for one in relay["env"]] == ["TAILPOST_STATE_DIR", "A"]
    assert ("livenessProbe" in relay) == ("readinessProbe" in relay) == (objects is most)
assert rendered("reused")["StatefulSet", ""] == least["StatefulSet", ""]
template = lambda name: rendered(name)["StatefulSet", ""]["spec"]["template"]
assert template("edited") != template("maintenance") and template("edited-running") == template("most")
numbers = str(rendered("numbers")["StatefulSet", ""])
assert "tailpost:20270104" in numbers and not re.search(r"\de\+", numbers), numbers
# Kubernetes refuses an upgrade that changes one of these fields.
assert {key: value for key, value in least["StatefulSet", ""]["spec"].items() if key not in ("replicas", "template")} == yaml.safe_load("""
    serviceName: shop-tailpost
    podManagementPolicy: Parallel
    selector: {matchLabels: {app.kubernetes.io/name: tailpost, app.kubernetes.io/instance: shop}}
    volumeClaimTemplates: [{metadata: {name: state}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
""")
for name in "diskless", "diskless-group":
    pods = rendered(name)["StatefulSet", ""]["spec"]
    assert "volumeClaimTemplates" not in pods and {"name": "state", "emptyDir": {}} in pods["template"]["spec"]["volumes"]
    # A standby instance answers 503 at /readyz, so a rollout that waits for it would never end.
    assert pods["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/healthz"
warned = [name for name in ("least", "most", "diskless", "sqlite", "spread", "single") if "# WARNING" in open(f"{sys.argv[1]}/{name}.yaml").read()]
assert warned == ["sqlite", "spread"] and all(map(rendered, warned)), warned
assert most["ConfigMap", "-dashboard"]["data"]["tailpost.json"] == open("deploy/grafana/tailpost.json").read()
labels = most["StatefulSet", ""]["spec"]["template"]["metadata"]["labels"]
assert most["PodMonitor", ""]["spec"]["selector"]["matchLabels"].items() <= labels.items()
print(f"test-chart: {len(least) + len(most) + len(group)} objects are valid")
PYTHON

python tools/test-chart/claims.py "$out"

# Only the small image is run, so the other one must have the same folders and command.
diff <(grep -E '^(ENV|VOLUME|CMD|WORKDIR /var)' Dockerfile) <(grep -E '^(ENV|VOLUME|CMD|WORKDIR)' deploy/image/Dockerfile)
PATH=$PATH:$programs/promtool/usr/bin python tools/test-chart/alerts.py "$out"
[ -z "$binary" ] || tools/servers.sh with pg mysql kafka -- python tools/test-chart/manual.py "$binary"
