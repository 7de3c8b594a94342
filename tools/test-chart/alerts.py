"""Evaluates the alert rules of several releases in one Prometheus. All of them have a pipeline of the same name."""

import re
import sys
from pathlib import Path

import yaml
from containers import render
from imitation import ROOT, output_of

RELEASES = [("sales", "shop"), ("stock", "shop"), ("sales", "billing")]
HEALTHY = {"up{": "1+0x60", 'tailpost_up{pipeline="orders",': "1+0x60", 'tailpost_stalled_seconds{pipeline="orders",': "1+0x60"}
FAULTS = {
    "TailpostStalled": {'tailpost_stalled_seconds{pipeline="orders",': "0+60x60"},
    "TailpostDown": {'tailpost_state{pipeline="orders",state="waiting",': "1+0x60"},
    "TailpostFailed": {'tailpost_state{pipeline="orders",state="failed",': "1+0x60"},
    "TailpostSkipped": {'tailpost_events_skipped_by_policy_total{pipeline="orders",sink="k",': "0+1x60"},
    "TailpostDeadLetters": {
        'tailpost_dead_letters_stored{pipeline="orders",state="open",': "0+1x60",
        'tailpost_events_dead_lettered_total{pipeline="orders",reason="permanent_failure",': "0+1x60",
    },
}


def rules_of(namespace, release, values):
    options = ["--namespace", namespace, "--set", f"image.repository=tailpost,rules.enabled=true,{values}"]
    spec = render(release, *options, "--set-file", f"pipelines.orders={ROOT}/pipelines/orders-postgres.yaml")["PrometheusRule"]["spec"]
    [group] = spec["groups"]
    for rule in group["rules"]:
        assert not re.search(rf'tailpost_\w+\b(?!\{{namespace="{namespace}")', rule["expr"]), rule
        rule["labels"]["rules_of"] = f"{namespace}/{release}"
    return group | {"name": f"{namespace}/{release}"}


def case(faulty, metrics, labels):
    """One release has these metrics. Only its own rules may fire, and only once."""
    series = [
        {"series": f'{metric}namespace="{namespace}",job="{namespace}/{name}-tailpost",pod="{name}-tailpost-0",team="a"}}', "values": values}
        for namespace, name in RELEASES
        for metric, values in (metrics if (namespace, name) == faulty else HEALTHY).items()
    ]
    expected = {"labels": f'{{{labels},namespace="{faulty[0]}",rules_of="{"/".join(faulty)}"}}', "value": 1}
    query = 'count by (alertname, namespace, rules_of, team) (ALERTS{alertstate="firing"})'
    return {"interval": "1m", "input_series": series, "promql_expr_test": [{"expr": query, "eval_time": "30m", "exp_samples": [expected]}]}


cases = [case(release, HEALTHY | metrics, f'alertname="{alert}",team="a"') for release in RELEASES for alert, metrics in FAULTS.items()]
cases += [case(release, {}, 'alertname="TailpostUnreachable"') for release in RELEASES]
for alert in "TailpostSkipped", "TailpostDeadLetters":
    [counter] = [metric for metric in FAULTS[alert] if "_total" in metric]
    # A new pod has counted an event before its first scrape.
    cases.append(case(RELEASES[0], HEALTHY | {counter: "_x25 1+0x30"}, f'alertname="{alert}",team="a"'))
    # An old count adds no alert after failed scrapes.
    cases.append(case(RELEASES[0], HEALTHY | FAULTS["TailpostDown"] | {counter: "1+0x5 _x15 1+0x30"}, 'alertname="TailpostDown",team="a"'))
folder = Path(sys.argv[1])
(folder / "cases.yaml").write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": cases}))
for values in "podMonitor.enabled=true", "podMonitor.enabled=false":
    (folder / "rules.yaml").write_text(yaml.safe_dump({"groups": [rules_of(*release, values) for release in RELEASES]}))
    output_of(["promtool", "test", "rules", folder / "cases.yaml"])
print(f"test-chart: {len(cases)} faults alert only their own release, with and without the PodMonitor")
