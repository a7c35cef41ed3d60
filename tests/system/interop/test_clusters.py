"""The cluster scenarios at a small scale. `python -m tests.system.interop.clusters` runs them at full size."""

import subprocess
from pathlib import Path

import pytest

from tests.harness.servers import DEBIAN_ETCD
from tests.system.interop.clusters.scenarios import SCENARIOS
from tests.tiers import full_except

pytestmark = pytest.mark.interop

SCALE = 0.3


@pytest.mark.parametrize("name", full_except(SCENARIOS, "mixed"))
def test_a_cluster_scenario_passes_at_a_small_scale(name: str, tmp_path: Path) -> None:
    """Each scenario runs a cluster through an operation, such as a rolling upgrade, and raises if a check fails."""
    SCENARIOS[name](tmp_path, SCALE, print)


@pytest.mark.full
@pytest.mark.parametrize("name", ["leases", "mixed", "rolling", "tokens"])
@pytest.mark.skipif(not DEBIAN_ETCD.exists(), reason="needs Debian's etcd-server (3.4)")
def test_a_cluster_scenario_passes_with_etcd_3_4(name: str, tmp_path: Path) -> None:
    """These scenarios mix etcd and dualmode members in one cluster, and raise if a check fails."""
    assert "Version: 3.4." in subprocess.check_output([DEBIAN_ETCD, "--version"], text=True)
    SCENARIOS[name](tmp_path, SCALE / 3, print, etcd="etcd-3.4")
