"""The places that name a release agree, and are in numerical order: 0.10.0 follows 0.9.0."""

import re
from pathlib import Path

import yaml

from dualmode.version import __version__
from tests.releases import BY_VERSION

ROOT = Path(__file__).parents[1]


def test_the_chart_has_this_version():
    chart = yaml.safe_load((ROOT / "conf" / "helm" / "Chart.yaml").read_text(encoding="utf-8"))
    assert chart["version"] == chart["appVersion"] == __version__


def test_the_changelog_and_the_tests_list_the_same_releases_in_numerical_order():
    """This version's commit is listed only after its release."""
    logged = re.findall(r"^## (\d\S+)", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE)[::-1]
    assert logged == sorted(logged, key=lambda version: tuple(map(int, version.split("."))))
    assert logged == list(dict.fromkeys([*BY_VERSION, __version__]))
