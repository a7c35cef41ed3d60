"""A budget follows its limit, and growth starts a collection."""

import errno
import gc
import weakref
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from dualmode.runtime import cgroups
from dualmode.runtime.conditions import Conditions
from dualmode.runtime.memory_budget import Account, MemoryBudget
from dualmode.runtime.memory_monitor import LIMIT_SECONDS, GrowthCollector, LimitFollower

MIB = 1 << 20
V1_MOUNT = "40 36 0:36 {} rw,relatime shared:9 - cgroup cgroup rw,cpu,memory"


@pytest.fixture(autouse=True)
def new_process():
    """Forget the mounts of an earlier test, whose `tmp_path` pytest may use again."""
    cgroups._directories_of.cache_clear()


@pytest.mark.parametrize(
    ("groups", "mounts", "files", "expected"),
    [
        ("4:memory:/", "", {"sys/fs/cgroup/memory/memory.stat": "rss 1\nhierarchical_memory_limit 300"}, (300, 0)),
        ("4:cpu,memory:/a", V1_MOUNT.format(r"/ /my\040groups"), {"my groups/a/memory.limit_in_bytes": 200}, (200, 0)),
        ("4:cpu,memory:/pod/a", V1_MOUNT.format("/pod /cg"), {"cg/a/memory.limit_in_bytes": 100}, (100, 0)),
        ("0::/a", "4 3 0:3 / /cg rw - cgroup2 none rw", {"cg/memory.max": 90, "cg/a/memory.stat": "sock 7"}, (90, 7)),
        # The mounts of other groups have no effect, whether or not the process's own is mounted.
        ("4:memory:/pod/a", V1_MOUNT.format("/pod/b /cg"), {"cg/memory.limit_in_bytes": 50}, (0, 0)),
        (
            "4:memory:/pod/a",
            V1_MOUNT.format("/pod/a /cg") + "\n" + V1_MOUNT.format("/pod/ab /other"),
            {"cg/memory.limit_in_bytes": 100, "other/memory.limit_in_bytes": 50},
            (100, 0),
        ),
        ("0::/", "4 3 0:3 /../b /cg rw - cgroup2 none rw", {"cg/memory.max": 50, "cg/memory.stat": "sock 7"}, (0, 0)),
        ("0::/../a", "4 3 0:3 / /cg rw - cgroup2 none rw", {"cg/memory.max": 50}, (0, 0)),
    ],
)
def test_the_limit_and_socket_buffers_are_found_wherever_they_are_mounted(tmp_path, groups, mounts, files, expected):
    for name, text in {"proc/self/cgroup": groups, "proc/self/mountinfo": mounts, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert (cgroups.memory_limit_bytes(tmp_path), cgroups.socket_bytes(tmp_path)) == expected


def test_the_limit_follows_a_process_that_is_moved_or_resized(tmp_path):
    for group, limit in (("a", 100), ("b", 200), ("b", 300)):
        for name, text in {"proc/self/cgroup": f"0::/{group}", f"sys/fs/cgroup/{group}/memory.max": limit}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")
        assert cgroups.memory_limit_bytes(tmp_path) == limit


def test_a_budget_follows_its_limit_and_leaves_room_for_socket_buffers():
    budget, changes = MemoryBudget(256 * MIB), []
    readings = [(1024 * MIB, 0), (1024 * MIB, 256 * MIB), (1024 * MIB, 900 * MIB), (128 * MIB, 0)]
    follower = LimitFollower(budget, lambda: readings.pop(0), 256 * MIB)
    follower.subscribe(changes.append)
    share = Account(budget, "a:1").responses
    share.take(20 * MIB)
    waiting, sizes = share.claim(MIB, list), []
    assert waiting.is_waiting
    with capture_logs() as lines:
        for step in range(4):
            follower.tick(step * LIMIT_SECONDS)
            sizes.append(budget.responses.limit_bytes // MIB)
    assert (sizes, changes, waiting.is_granted) == ([64, 48, 32, 8], [256 * MIB, 1024 * MIB, 128 * MIB], True)
    assert [line["limit_bytes"] for line in lines if line["log_level"] == "warning"] == [128 * MIB]


def test_a_limit_below_the_minimum_is_a_condition_until_it_is_raised():
    readings, conditions = [(128 * MIB, 0), (256 * MIB, 0)], Conditions(float)
    follower = LimitFollower(MemoryBudget(128 * MIB), lambda: readings.pop(0), 256 * MIB)
    with conditions.collecting():
        follower.tick(0.0)
        assert [one.problem for one in conditions.current()] == ["memory-limit-low"]
        follower.tick(LIMIT_SECONDS)
        assert not conditions.current()


@pytest.mark.slow
def test_growth_of_resident_memory_frees_cycles():
    class Cycle:
        pass

    cycle, resident = Cycle(), [100 * MIB]
    cycle.itself, reference = cycle, weakref.ref(cycle)
    gc.collect()  # Only a full collection frees the cycle from here on.
    collector = GrowthCollector(MemoryBudget(256 * MIB), lambda: resident[0])
    del cycle
    for size_mib, is_freed in ((120, False), (90, False), (125, True)):
        resident[0] = size_mib * MIB
        collector.tick(0.0)
        assert (reference() is None) == is_freed


def test_a_budget_keeps_its_limit_while_the_process_is_out_of_descriptors(tmp_path):
    for name, text in {"proc/self/cgroup": "0::/", "sys/fs/cgroup/memory.max": 256 * MIB}.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(f"{text}\n")
    budget, changes = MemoryBudget(256 * MIB), []
    follower = LimitFollower(budget, lambda: (cgroups.memory_limit_bytes(tmp_path), 0), 0)
    follower.subscribe(changes.append)
    with patch("io.FileIO", side_effect=OSError(errno.EMFILE, "Too many open files")):
        follower.tick(0.0)
    follower.tick(LIMIT_SECONDS)
    assert (budget.limit_bytes, changes) == (256 * MIB, [256 * MIB])
