"""The events in which applications have failed while a quorum served. Only this checkout is run."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.campaigns.comparison.applications.catalog import APPLICATIONS
from tests.campaigns.comparison.applications.run import run_events
from tests.campaigns.comparison.programs import CHECKOUT, PROXIED, missing_programs
from tests.harness.namespaces import unshare_command

pytestmark = pytest.mark.slow

SAMPLE = {
    "cut-off-then-stall": ["patroni-3.0.2"],
    "rewinding": ["patroni", "kube-apiserver"],
    "recover/everything-lost": ["patroni-3.0.2", "kube-apiserver"],
}
BEHIND_PROXIES = {"recover/everything-lost"}


@pytest.mark.full
@pytest.mark.parametrize("event", SAMPLE)
def test_applications_work_without_a_restart(event: str, tmp_path: Path) -> None:
    unshare_command()
    for missing in filter(None, (missing_programs(), *(APPLICATIONS[name].missing() for name in SAMPLE[event]))):
        pytest.skip(missing)
    program = PROXIED if event in BEHIND_PROXIES else CHECKOUT
    results = run_events([event], SAMPLE[event], program, tmp_path, timeout_seconds=120)[event]
    assert len(results) == 2 * len(SAMPLE[event])
    assert {name: result for name, result in results.items() if result.failure or result.was_restarted} == {}
