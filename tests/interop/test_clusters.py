"""The cluster scenarios at a small scale. `python -m tests.interop.clusters` runs them at full size."""

from pathlib import Path

import pytest

from tests.interop.clusters.scenarios import SCENARIOS
from tests.interop.servers import DEBIAN_ETCD

pytestmark = pytest.mark.interop

SCALE = 0.3


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario(name: str, tmp_path: Path) -> None:
    SCENARIOS[name](tmp_path, SCALE, print)


@pytest.mark.parametrize("name", ["leases", "mixed", "rolling", "tokens"])
@pytest.mark.skipif(not DEBIAN_ETCD.exists(), reason="needs Debian's etcd-server (3.4)")
@pytest.mark.slow
def test_scenario_with_an_older_etcd(name: str, tmp_path: Path) -> None:
    SCENARIOS[name](tmp_path, SCALE / 3, print, etcd="etcd-3.4")
