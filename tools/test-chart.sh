#!/usr/bin/env bash
# Checks the Helm chart: lints it, renders it, and validates the result against the schemas of Kubernetes. No cluster is used.
# Fetches helm from conda-forge and kubernetes-validate from PyPI.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")/.."
programs=$PWD/target/chart-tools chart=deploy/helm/tailpost out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
if [ ! -x "$programs/bin/kubernetes-validate" ]; then
  tools/setup.sh conda
  micromamba create --quiet --yes --prefix "$programs" --override-channels --channel conda-forge kubernetes-helm=4 python=3.12 pip
  "$programs/bin/python" -m pip install --quiet --root-user-action ignore kubernetes-validate==1.37.0
fi
PATH=$programs/bin:$PATH

least=(--set image.repository=example/tailpost --set-file pipelines.orders=pipelines/orders-postgres.yaml)
most=(--set image.repository=example/tailpost --set-file pipelines.orders=pipelines/nats-postgres.yaml
  --set 'standby=true,persistence.enabled=false,secretVariables={a},secretFiles={b,c},args={--ready-max-attempts,3}'
  --set 'podMonitor.enabled=true,rules.enabled=true,dashboard.enabled=true,podLabels.team=shop')
helm() { command helm "$@" 2> >(grep -v 'found symbolic link' >&2); }
helm lint --quiet --strict $chart "${least[@]}"
helm lint --quiet --strict $chart "${most[@]}"
helm template shop $chart "${least[@]}" >"$out/least.yaml"
helm template shop $chart "${most[@]}" >"$out/most.yaml"
helm template shop $chart "${most[@]}" --set standby=false,group.name=shop >"$out/group.yaml"
helm template shop $chart "${most[@]}" --set pipelines.more.spec.checkpoint.type=kafka,pipelines.more.spec.dead_letter.type=sqlite >"$out/sqlite.yaml"

# refuses TEXT ARGUMENT...: rendering must fail, with this text in its message.
refuses() {
  if command helm template shop $chart "${@:2}" >"$out/refused" 2>&1 || ! grep -qF "$1" "$out/refused"; then
    echo "test-chart: expected a refusal with: $1" >&2
    exit 1
  fi
}
refuses 'keeps its checkpoint in a file' "${least[@]}" --set standby=true
refuses 'keeps its checkpoint in a file' "${least[@]}" --set persistence.enabled=false
refuses 'keeps its checkpoint in a file' "${least[@]}" --set group.name=shop
refuses 'are both set' "${most[@]}" --set group.name=shop
refuses '`pipelines` is empty' --set image.repository=example/tailpost
refuses '`image.repository` is empty' "${least[@]}" --set image.repository=

python - "$out" <<'PYTHON'
import sys, kubernetes_validate, yaml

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
rules = yaml.safe_load(open("deploy/prometheus/tailpost.rules.yaml"))
up = 'up{job="default/shop-tailpost"}'
rules["groups"][0]["rules"][0]["expr"] = f"{up} == 0 or absent({up})"
assert most["PrometheusRule", ""]["spec"] == rules
warned = [name for name in ("least", "most", "sqlite") if "# WARNING" in open(f"{sys.argv[1]}/{name}.yaml").read()]
assert warned == ["sqlite"] and rendered("sqlite"), warned
assert most["ConfigMap", "-dashboard"]["data"]["tailpost.json"] == open("deploy/grafana/tailpost.json").read()
labels = most["StatefulSet", ""]["spec"]["template"]["metadata"]["labels"]
assert most["PodMonitor", ""]["spec"]["selector"]["matchLabels"].items() <= labels.items()
print(f"test-chart: {len(least) + len(most) + len(group)} objects are valid")
PYTHON
