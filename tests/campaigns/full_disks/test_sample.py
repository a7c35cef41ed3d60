"""A sample of the campaign, on volumes of which another file takes most."""

import os
import re
from dataclasses import replace

import pytest

from tests.campaigns.full_disks.plan import Plan
from tests.campaigns.full_disks.run import run_plan
from tests.storage.engines.writing import ENGINES

pytestmark = [
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs root and loop devices"),
]


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize(
    ("volumes_mib", "kind", "writers", "is_deletion_refused"),
    [((256, 1024, 256), "large values", 200, False), ((256,), "leased keys", 4, True)],
)
def test_the_page_frees_a_full_cluster(tmp_path, engine, volumes_mib, kind, writers, is_deletion_refused):
    lines = []
    plan = Plan(1, volumes_mib, engine, kind, writers, True, 200, is_scattered=False, is_impatient=True, usable_mib=48)
    run_plan(plan, tmp_path, lambda line: print(line) or lines.append(line))
    assert ("after 1 rounds" not in lines[-1]) == is_deletion_refused


@pytest.mark.parametrize(
    ("volumes_mib", "situation"), [((256,) * 3, {"is_shared": True}), ((256, 1024, 1024), {"absent": "m3"})]
)
def test_the_page_frees_a_shared_volume_and_a_cluster_with_an_absent_member(tmp_path, volumes_mib, situation):
    plan = Plan(1, volumes_mib, "rocksdb", "large values", 200, False, 40, True, True, 32, has_clean_up=True)
    run_plan(replace(plan, **situation), tmp_path, print)


def test_the_page_frees_a_cluster_whose_first_endpoint_is_completely_full(tmp_path):
    lines = []
    plan = Plan(1, (256, 1024, 1024), "sqlite", "large values", 4, True, 40, False, False, usable_mib=200)
    run_plan(plan, tmp_path, lambda line: print(line) or lines.append(line))
    assert re.search(r"MiB free: \[\d, ", lines[0])
