"""Evaluate the shipped alerts over long times with promtool, on samples that a real Prometheus has scraped."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import yaml

from tests.campaigns.runbooks.page import ROOT

ALERTS = ROOT / "conf" / "alerts.yml"
RULES = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
METRICS = {"up", *(name for rule in RULES for name in re.findall(r"\b(?:dualmode|etcd|process)_\w+", rule["expr"]))}

#: The value of each series at the start of a period, and its increase per minute. Times count from that start.
State = dict[str, tuple[float, float]]


def state_of(result: list) -> State:
    """Return the state that continues the result of an instant query. Each recorded time keeps its age."""
    state = {}
    for sample in result:
        labels, (now, text) = dict(sample["metric"]), sample["value"]
        name = labels.pop("__name__")
        series = name + "{" + ",".join(f"{label}={json.dumps(value)}" for label, value in labels.items()) + "}"
        state[series] = (float(text) - now, 60) if _is_time(name) else (float(text), 0)
    return state


def _is_time(series: str) -> bool:
    return "_timestamp_seconds" in series


def changed(state: State, pattern: str, value: float, per_minute: float = 0) -> State:
    """Return `state` with other values for the series that match `pattern`."""
    matching = [series for series in state if re.search(pattern, series)]
    assert matching, f"no series matches {pattern}"
    return state | dict.fromkeys(matching, (value, per_minute))


def without(state: State, pattern: str) -> State:
    """Return `state` without the series that match `pattern`."""
    return {series: value for series, value in state.items() if not re.search(pattern, series)}


def check_alerts(directory: Path, periods: list[tuple[State, int]], expected: set[str]) -> None:
    """Hold each state for its minutes, and assert that exactly the `expected` alerts have fired at some time."""
    values: dict[str, list[str]] = {series: [] for state, _ in periods for series in state}
    elapsed = 0
    for state, minutes in periods:
        for series, texts in values.items():
            if series in state:
                start, step = state[series]
                start += 60 * elapsed * _is_time(series)
                texts += [f"{start + step * minute:f}".replace("nan", "NaN") for minute in range(minutes)]
            else:
                texts += ["stale", *["_"] * (minutes - 1)]
        elapsed += minutes
    fired = {
        "expr": 'group by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1w]))',
        "eval_time": f"{elapsed - 1}m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
    }
    inputs = [{"series": series, "values": " ".join(texts)} for series, texts in values.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [fired]}
    (file := directory / "replay.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": [test]}))
    result = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
