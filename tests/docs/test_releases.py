"""The manual describes the present, so it names no earlier release of dualmode."""

import re

import pytest

from dualmode.version import __version__
from tests.campaigns.runbooks.page import ROOT

RELEASES = re.findall(r"^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE)
#: Upgrade steps and stored formats concern earlier releases.
EXEMPT = {ROOT / "docs/upgrading.md", ROOT / "docs/internals/backup-format.md"}
PAGES = sorted({ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").rglob("*.md")} - EXEMPT)
#: A table of measurements says which release it has measured. Without that, its figures would claim to be current.
MEASURED = re.compile(r"^dualmode [\d.]+;|^\| dualmode [\d.]+, compared with etcd", re.MULTILINE)


def earlier_releases(text):
    """Return the releases before this one that `text` names, other than as the subject of a measurement."""
    numbers = re.findall(r"(?<!\d)(?<!\d\.)\d+\.\d+\.\d+(?!\.?\d)", MEASURED.sub("", text))
    return [number for number in numbers if number in RELEASES and number != __version__]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_names_no_earlier_release(page):
    assert not earlier_releases(page.read_text(encoding="utf-8"))


def test_a_release_is_told_from_an_address_and_from_the_subject_of_a_measurement():
    assert earlier_releases("As in 0.12.0. | dualmode-0.11.0 |") == ["0.12.0", "0.11.0"]
    assert earlier_releases("At 10.0.1.0 and 0.1.0.7\ndualmode 0.12.0; one run, beside 0.11.0") == ["0.11.0"]
