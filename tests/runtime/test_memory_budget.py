"""Admission to the memory budget, and its size."""

from functools import partial

import pytest

from dualmode.runtime.memory_budget import OWN_STALL_SECONDS, STALL_SECONDS, Account, MemoryBudget, cache_scale
from dualmode.runtime.platform import memory_limit_bytes
from tests.budgets import is_unused, small_budget


def shares(*addresses):
    """Return a budget with a limit of 100 bytes, in which less than 25 is light, and a share for each address."""
    budget = small_budget(100)
    return budget, *(Account(budget, address).responses for address in addresses)


def test_at_the_limit_a_heavy_connection_waits_and_light_ones_use_the_reserve():
    _, heavy, *light = shares("a:1", "b:1", "c:1", "d:1", "e:1")
    assert [heavy.claim(size, list).is_granted for size in (99, 5000, 1)] == [True, True, False]
    assert not light[0].has_room(26)
    assert [share.claim(25, list).is_granted for share in light] == [True, True, True, False]


def test_many_slow_transfers_leave_room_for_everyday_values():
    budget = MemoryBudget(512 << 20)
    for port in range(100):
        Account(budget, f"slow:{port}").requests.claim(1_000_000, list)
    share = Account(budget, "other:1").requests
    assert (share.has_room(200_000), share.has_room(300_000)) == (True, False)
    for port in range(100):
        Account(budget, f"slower:{port}").requests.claim(200_000, list)
    assert (share.has_room(30_000), share.has_room(100_000)) == (True, False)


def test_a_client_that_has_read_everything_gets_everyday_values_at_the_ceiling():
    budget = MemoryBudget(512 << 20)
    stuck, healthy = (Account(budget, address).responses for address in ("a:1", "b:1"))
    stuck.take(1 << 20)
    for port in range(191):
        Account(budget, f"stuck:{port}").responses.take(1 << 20)
    assert budget.responses.is_overflowing
    assert (stuck.has_room(5000), healthy.has_room(5000), healthy.has_room(50_000)) == (False, True, False)
    stuck.take(budget.responses.limit_bytes)
    assert not healthy.has_room(5000)


def test_waiting_claims_are_granted_round_robin_by_host_and_then_by_connection():
    names, granted = ("a:1", "a:2", "b:1"), []
    _, holder, *waiting = shares("x:1", *names)
    held = holder.take(200)
    for name, share in zip(names, waiting, strict=True):
        for _ in range(2):
            share.claim(30, partial(granted.append, name))
    held.release()
    assert granted == ["a:1", "b:1", "a:2", "b:1"]


def test_a_shared_buffer_is_counted_once_until_its_last_reference_is_gone():
    budget, first, second = shares("a:1", "b:1")
    data = bytes(100)
    first.pin(data)
    once_bytes = budget.responses.used_bytes
    second.pin(data)
    first.unpin(data)
    claim = first.claim(50, list)
    assert (budget.responses.used_bytes, first.held_bytes, claim.is_granted) == (once_bytes, 0, False)
    second.unpin(data)
    assert claim.is_granted
    claim.release()
    assert is_unused(budget)


@pytest.mark.parametrize(
    ("stalled_bytes", "waiter", "moved_bytes", "seconds", "expected"),
    [
        (100, 1, 0, STALL_SECONDS, True),
        (100, 1, 0, STALL_SECONDS - 1, False),
        (100, 1, 1 << 20, STALL_SECONDS, False),
        (10, 1, 0, OWN_STALL_SECONDS, False),
        (100, None, 0, OWN_STALL_SECONDS, False),
        (100, 0, 0, STALL_SECONDS, False),
        (100, 0, 0, OWN_STALL_SECONDS, True),
    ],
)
def test_a_stalled_client_yields_only_if_that_helps(stalled_bytes, waiter, moved_bytes, seconds, expected):
    _, *both = shares("a:1", "b:1")
    both[0].take(100)
    if waiter is not None:
        both[waiter].claim(50, list)
    assert not both[0].must_yield(stalled_bytes, 0.0)
    both[0].moved_bytes += moved_bytes
    assert both[0].must_yield(stalled_bytes, seconds) is expected


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/", {"memory.max": 500}, 500),
        ("0::/", {"memory.max": "max", "memory.high": 400}, 400),
        ("0::/pod/one", {"pod/one/memory.max": "max", "pod/memory.max": 300, "other/memory.max": 1}, 300),
        ("4:memory:/docker/1\n0::/", {"memory/memory.limit_in_bytes": 200}, 200),
        ("4:memory:/", {"memory/memory.limit_in_bytes": 9223372036854771712}, 0),
    ],
)
def test_the_limit_is_the_lowest_of_the_cgroup_and_its_ancestors(tmp_path, groups, files, expected):
    assert memory_limit_bytes(tmp_path) == 0
    for name, text in [("proc/self/cgroup", groups), *((f"sys/fs/cgroup/{name}", files[name]) for name in files)]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert memory_limit_bytes(tmp_path) == expected


def test_caches_shrink_only_below_a_gibibyte():
    assert [cache_scale(limit) for limit in (0, 1 << 29, 1 << 32)] == [1, 0.5, 1]


def test_large_lists_of_idle_connections_take_turns_beside_a_slow_reader():
    budget = MemoryBudget(512 << 20)
    Account(budget, "slow:1").responses.take(budget.responses.limit_bytes)
    huge = Account(budget, "a:1").responses.claim(100 << 20, list)
    claims = [Account(budget, f"b:{port}").responses.claim(7 << 20, list) for port in range(20)]
    for claim in claims:
        assert claim.is_granted
        assert budget.responses.used_bytes < budget.responses.ceiling_bytes - budget.responses.reserve_bytes
        claim.release()
    assert not huge.is_granted


@pytest.mark.parametrize(("limit_bytes", "readers"), [(512 << 20, 60), (0, 250)])
def test_slow_readers_leave_room_for_the_largest_value(limit_bytes, readers):
    budget = MemoryBudget(limit_bytes)
    for port in range(readers):
        Account(budget, f"slow:{port}").responses.claim(1 << 20, list)
    assert Account(budget, "other:1").responses.has_room(1_500_000)


@pytest.mark.parametrize(("limit_mib", "spare_mib"), [(0, 64), (128, 8), (160, 12), (512, 56), (8192, 504)])
def test_the_spare_memory_follows_the_limit_and_leaves_room_for_the_program(limit_mib, spare_mib):
    assert MemoryBudget(limit_mib << 20).spare_bytes == spare_mib << 20
