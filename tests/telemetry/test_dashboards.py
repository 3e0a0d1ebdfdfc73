"""Dashboards and alert rules query only exported metrics."""

import json
import re
import subprocess
from itertools import combinations
from pathlib import Path

import pytest

from orbit_net.telemetry.metrics import INSTRUMENTS
from support.prometheus_server import PROMTOOL, needs_promtool
from support.promql import asked_for, read_rules

pytestmark = pytest.mark.once

FOLDER = Path(__file__).parents[2] / "docs" / "deploy"
DASHBOARDS = sorted((FOLDER / "dashboards").glob("*.json"))
ALERTS = FOLDER / "alerts.yml"
GROUPS = read_rules(ALERTS.read_text("utf-8"))["groups"]
RULES = [rule for group in GROUPS for rule in group["rules"]]

EXPORTED = {
    sample: {label.replace(".", "_") for label in instrument.labels} | ({"le"} if sample.endswith("_bucket") else set())
    for instrument in INSTRUMENTS
    for sample in instrument.samples
}
"""The labels of each metric. Prometheus adds ``job`` and ``instance``."""
RECORDED = {rule["record"]: asked_for(rule["expr"])[1] for rule in RULES if "record" in rule}


def check(query):
    """Fail for a query that can have no answer; return the metrics that it asks for."""
    metrics, labels = asked_for(query)
    assert metrics, query
    known = EXPORTED | RECORDED
    assert metrics <= known.keys(), query
    assert labels <= {"instance", "job"}.union(*(known[metric] for metric in metrics)), query
    return metrics


@pytest.mark.parametrize(
    ("query", "metrics", "labels"),
    [
        (
            'sum by (a, le) (rate(x_total{b=~"y{z}",c!="d"}[5m])) / on (e) y',
            {"x_total", "y"},
            {"a", "b", "c", "e", "le"},
        ),
        ("histogram_quantile(0.99, sum by (le) (x_bucket)) > 1e3 and up == 0", {"x_bucket", "up"}, {"le"}),
        ("job:x:rate5m offset 5m", {"job:x:rate5m"}, set()),
    ],
)
def test_promql_helper_extracts_metric_and_label_names(query, metrics, labels):
    assert asked_for(query) == (metrics, labels)


@pytest.mark.parametrize("path", DASHBOARDS, ids=lambda path: path.stem)
def test_dashboard_queries_only_exported_metrics_and_panels_do_not_overlap(path):
    board = json.loads(path.read_text("utf-8"))
    panels = board["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    places = [panel["gridPos"] for panel in panels]
    assert all(place["x"] + place["w"] <= 24 for place in places)
    assert not [pair for pair in combinations(places, 2) if _overlap(*pair)]
    variables = {variable["name"]: variable for variable in board["templating"]["list"]}
    for variable in variables.values():
        if variable["type"] == "query":
            [(metrics, label)] = re.findall(r'^label_values\({__name__=~"(.*)"}, (\w+)\)$', variable["definition"])
            for metric in metrics.split("|"):
                assert label in EXPORTED[metric] | {"instance"}
    for panel in panels:
        assert panel["title"]
        for target in panel.get("targets", ()):
            assert target["datasource"]["uid"] == "${source}"
            assert set(re.findall(r"\$(\w+)", target["expr"])) <= {*variables, "__rate_interval"}
            check(target["expr"].replace("$__rate_interval", "5m"))
            _, labels = asked_for(target["expr"])
            assert set(re.findall(r"{{(\w+)}}", target["legendFormat"])) <= labels


def _overlap(one, other):
    return (
        one["x"] < other["x"] + other["w"]
        and other["x"] < one["x"] + one["w"]
        and one["y"] < other["y"] + other["h"]
        and other["y"] < one["y"] + one["h"]
    )


def test_every_metric_appears_on_a_dashboard():
    queries = [
        target["expr"]
        for path in DASHBOARDS
        for panel in json.loads(path.read_text("utf-8"))["panels"]
        for target in panel.get("targets", ())
    ]
    shown = set().union(*(asked_for(query)[0] for query in queries))
    assert [one.name for one in INSTRUMENTS if not shown & set(one.samples)] == []


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.get("alert") or rule["record"])
def test_alert_rule_queries_exported_metrics_and_has_severity_and_summary(rule):
    check(rule["expr"])
    if "alert" in rule:
        assert rule.keys() == {"alert", "expr", "for", "labels", "annotations"}
        assert rule["labels"]["severity"] in ("critical", "warning")
        assert rule["annotations"].keys() == {"summary", "description"}
        _, labels = asked_for(rule["expr"])
        used = set(re.findall(r"\$labels\.(\w+)", rule["annotations"]["summary"]))
        assert used <= labels.union(*(RECORDED.get(metric, ()) for metric in asked_for(rule["expr"])[0]))


@pytest.mark.slow
@needs_promtool
def test_promtool_accepts_the_alert_rules():
    done = subprocess.run([PROMTOOL, "check", "rules", ALERTS], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"SUCCESS: {len(RULES)} rules found" in done.stdout
