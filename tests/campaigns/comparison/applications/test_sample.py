"""The events in which applications have failed while a quorum served. Only this checkout is run."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.campaigns.comparison.applications.catalog import APPLICATIONS
from tests.campaigns.comparison.applications.run import run_events
from tests.campaigns.comparison.programs import CHECKOUT, PROXIED, ROOT, Program, missing_programs
from tests.harness.namespaces import unshare_command

pytestmark = pytest.mark.slow

SAMPLE = {
    "cut-off-then-stall": ["patroni-3.0.2"],
    "rewinding": ["patroni", "kube-apiserver"],
    "recover/restoring": ["patroni-3.0.2", "kube-apiserver"],
}
BEHIND_PROXIES = {"recover/restoring"}


def require(*applications: str) -> None:
    unshare_command()
    for missing in filter(None, (missing_programs(), *(APPLICATIONS[name].missing() for name in applications))):
        pytest.skip(missing)


@pytest.mark.full
@pytest.mark.parametrize("event", SAMPLE)
def test_applications_work_without_a_restart(event: str, tmp_path: Path) -> None:
    require(*SAMPLE[event])
    program = PROXIED if event in BEHIND_PROXIES else CHECKOUT
    results = run_events([event], SAMPLE[event], program, tmp_path, timeout_seconds=120)[event]
    assert len(results) == 2 * len(SAMPLE[event])
    assert {name: result for name, result in results.items() if result.failure or result.was_restarted} == {}


def failures_of_kubernetes(program: Program, directory: Path) -> set[str]:
    require("kube-apiserver")
    event = "kubernetes-workload"
    results = run_events([event], ["kube-apiserver"], program, directory, timeout_seconds=120)[event]
    return {result.failure for result in results.values()} - {""}


@pytest.mark.full
@pytest.mark.parametrize("program", [CHECKOUT, PROXIED], ids=lambda program: program.name)
def test_a_kubernetes_control_plane_works_through_failures_and_a_restore(program: Program, tmp_path: Path) -> None:
    assert failures_of_kubernetes(program, tmp_path) == set()


@pytest.mark.full
def test_the_kubernetes_workload_finds_a_lost_watch_event(tmp_path: Path) -> None:
    """The lost event is the creation of an object that no controller needs."""
    for name in ("dualmode", "docs"):
        shutil.copytree(ROOT / name, tmp_path / "source" / name)
    path, line = tmp_path / "source/dualmode/member/watch/delivery.py", "groups = matching(change.key)"
    path.write_text(path.read_text().replace(line, f'{line} if not change.key.endswith(b"/written-20") else ()'))
    [failure] = failures_of_kubernetes(Program("planted", tmp_path / "source"), tmp_path / "run")
    assert "a list differs from the store" in failure
    assert "written-20" in failure
