"""Evaluates the alert rules with promtool."""

import json
import subprocess
from pathlib import Path

from support.prometheus_server import PROMTOOL
from support.promql import read_rules

ALERTS = Path(__file__).parents[2] / "docs" / "deploy" / "alerts.yml"
NAMES = [
    rule["alert"]
    for group in read_rules(ALERTS.read_text("utf-8"))["groups"]
    for rule in group["rules"]
    if "alert" in rule
]


def unexpected_alerts(series, expected, folder):
    """Return promtool's complaint, unless exactly the ``expected`` alerts fire after half an hour of these series.

    A series has its increase per minute, or its values as promtool writes them.
    """
    firing = 'sum(ALERTS{{alertname="{}", alertstate="firing"}})'
    yes = [{"labels": "{}", "value": 1}]
    test = {
        "interval": "1m",
        "input_series": [
            {"series": one, "values": number if isinstance(number, str) else f"0+{number}x40"}
            for one, number in series.items()
        ],
        "promql_expr_test": [
            {"expr": firing.format(name), "eval_time": "30m", "exp_samples": yes if name in expected else []}
            for name in NAMES
        ],
    }
    path = folder / "test.yml"
    path.write_text(json.dumps({"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": [test]}))
    done = subprocess.run([PROMTOOL, "test", "rules", path], capture_output=True, text=True, timeout=60, check=False)
    return f"exit status {done.returncode}: {done.stdout}{done.stderr}" if done.returncode else ""
