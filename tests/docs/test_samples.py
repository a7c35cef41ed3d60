"""The alerts and dashboard in conf/ refer to existing metrics, and the systemd units are valid."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from dualmode.backups.recording.full_backup import BackupResult
from dualmode.backups.recording.metrics import changes_text, metrics_text
from dualmode.status.catalogue import FAMILIES
from tools import metrics_page

CONF = Path(__file__).parents[2] / "conf"


BACKUP_METRICS = re.findall(r"^(\w+) ", metrics_text(BackupResult("", 1, 1, 1), 1) + changes_text(1), re.MULTILINE)


def test_the_metrics_page_is_up_to_date() -> None:
    text = (CONF.parent / "docs" / "metrics.md").read_text(encoding="utf-8")
    assert text == metrics_page.page(), "run: python -m tools.metrics_page >docs/metrics.md"


def test_alerts_use_existing_metrics() -> None:
    rules = yaml.safe_load((CONF / "alerts.yml").read_text())["groups"][0]["rules"]
    used = {name for rule in rules for name in re.findall(r"\b(?:dualmode|etcd)_\w+", rule["expr"])}
    assert used
    assert {name.removesuffix("_bucket") for name in used} <= {*FAMILIES, *BACKUP_METRICS}


@pytest.mark.slow
def test_each_metric_in_the_catalogue_is_named_elsewhere_in_the_source() -> None:
    """catalogue.py declares all metrics (FAMILIES). One that no other module names would never be updated."""
    sources = [file for file in (CONF.parent / "dualmode").rglob("*.py") if file.name != "catalogue.py"]
    text = "".join(file.read_text() for file in sources)
    named = set(re.findall(r"\w+", text))
    named |= {name.replace("etcd_mvcc", "etcd_debugging_mvcc") for name in named}  # their names before etcd 3.5
    assert FAMILIES.keys() - named == set()


def test_the_dashboard_uses_existing_metrics() -> None:
    known = {*FAMILIES, *BACKUP_METRICS}
    dashboard = json.loads((CONF / "grafana-dashboard.json").read_text())
    shown = {
        name
        for panel in dashboard["panels"]
        for target in panel["targets"]
        for name in re.findall(r"\bdualmode_\w+", target["expr"])
    }
    assert len(shown) > 8
    assert shown - known == set()


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
@pytest.mark.parametrize("unit", sorted(CONF.glob("*.service")), ids=lambda path: path.name)
def test_systemd_units_are_valid_and_hardened(unit: Path, tmp_path: Path) -> None:
    """The program is not installed at the units' path, so the test substitutes another executable."""
    copy = tmp_path / unit.name
    copy.write_text(unit.read_text().replace("/usr/local/bin/dualmode", "/bin/true"))
    checked = subprocess.run(["systemd-analyze", "verify", copy], capture_output=True, text=True)
    assert (checked.returncode, checked.stderr) == (0, "")
    security = subprocess.run(["systemd-analyze", "security", "--offline=true", copy], capture_output=True, text=True)
    exposure = re.search(r"exposure level for \S+: ([0-9.]+)", security.stdout)
    assert exposure is not None, security
    assert float(exposure[1]) < 2
