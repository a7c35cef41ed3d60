"""The corruption checks of a three-member cluster: key hashes, auth revisions, and members that cannot be checked."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import PeerError, RpcError, StartError
from dualmode.member.cluster import corruption
from dualmode.member.cluster.corruption import UNKNOWN_MEMBER, differing_members, members_ahead
from dualmode.member.mixed.etcd_members import EtcdMembers
from dualmode.peer.interface import KvHash
from tests.harness.waiting import until
from tests.member.cluster.comparing import Cluster
from tests.member.cluster.group import running_group
from tests.member.harness import submit

PUT = pb.PutRequest(key=b"a", value=b"v")


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with running_group(tmp_path) as group:
        leader, follower = await group.leader(), await group.follower()
        await submit(leader, PUT)
        await group.assert_converged()
        yield Cluster(group, leader, follower)


def corrupt_hash(found: KvHash) -> KvHash:
    return replace(found, hash=found.hash ^ 1)


@pytest.mark.slow
async def test_consistent_members_pass_the_periodic_and_compaction_checks(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(EtcdMembers, "compare_compaction_hashes", True)
    await submit(cluster.leader, PUT)
    await submit(cluster.leader, pb.CompactionRequest(revision=3))
    await until(lambda: all(member.store.state.compaction_finished == 3 for member in cluster.group.members.values()))
    assert await cluster.checks.check()
    assert await cluster.checks.check_compaction()
    await cluster.checks.check_at_start()
    assert cluster.alarmed == []


@pytest.mark.slow
async def test_a_different_hash_raises_the_alarm_and_stops_writes(cluster: Cluster) -> None:
    cluster.peers.tampered[cluster.follower] = corrupt_hash
    await cluster.checks.check()
    assert cluster.alarmed == [cluster.follower]
    await cluster.group.assert_converged()
    for member in cluster.group.members.values():
        with pytest.raises(RpcError) as caught:
            await submit(member, PUT)
        assert caught.value == errors.CORRUPT


@pytest.mark.slow
async def test_the_hashes_of_a_compaction_are_compared_only_after_the_next_write(cluster: Cluster) -> None:
    await submit(cluster.leader, pb.CompactionRequest(revision=2))
    cluster.peers.tampered[cluster.follower] = corrupt_hash
    await cluster.checks.check_compaction()
    assert cluster.alarmed == []
    await submit(cluster.leader, PUT)
    await cluster.group.assert_converged()
    await cluster.checks.check_compaction()
    assert cluster.alarmed == [cluster.follower]


class Compactions:
    """The checks after the compactions of a store that takes `HASH_SECONDS` to hash, on a clock that the test sets."""

    HASH_SECONDS = 60

    def __init__(self, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self._cluster = cluster
        self.now = 0.0
        self._asked: list[KvHash] = []
        cluster.peers.tampered[cluster.follower] = lambda found: self._asked.append(found) or found
        monkeypatch.setattr(corruption, "expected_hash_seconds", lambda *_: self.HASH_SECONDS)
        monkeypatch.setattr(corruption, "trio", SimpleNamespace(**vars(trio) | {"current_time": lambda: self.now}))

    async def compact(self) -> None:
        await submit(self._cluster.leader, pb.CompactionRequest(revision=self._cluster.leader.store.revision))
        await submit(self._cluster.leader, PUT)
        await self._cluster.group.assert_converged()

    async def is_hashed(self) -> bool:
        self._asked.clear()
        await self._cluster.checks.check_compaction()
        return bool(self._asked)


@pytest.mark.slow
@pytest.mark.parametrize("is_one_down", [False, True])
async def test_hashing_after_compactions_takes_a_hundredth_of_the_time(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_one_down: bool
) -> None:
    compactions = Compactions(cluster, monkeypatch)
    monkeypatch.setattr(corruption, "CATCH_UP_ATTEMPTS", 1)
    if is_one_down:
        cluster.peers.unreachable = set(cluster.group.members.values()) - {cluster.leader, cluster.follower}
    await compactions.compact()
    assert await compactions.is_hashed()
    await compactions.compact()
    compactions.now = 99 * compactions.HASH_SECONDS
    assert not await compactions.is_hashed()
    compactions.now = 100 * compactions.HASH_SECONDS
    assert await compactions.is_hashed(), "the last compaction is still owed its hash"
    assert cluster.alarmed == []


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [False, True])
async def test_a_different_value_raises_the_alarm_after_the_next_compaction_although_no_hash_is_due(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_leader: bool
) -> None:
    compactions = Compactions(cluster, monkeypatch)
    await compactions.compact()
    assert await compactions.is_hashed()
    await compactions.compact()
    wrong = cluster.leader if is_leader else cluster.follower
    for member in cluster.group.members.values():
        value = b"wrong" if member is wrong else b"right"
        member.replica.applying.in_batch(lambda store, value=value: store.put(b"b", value))
    assert await compactions.is_hashed()
    assert cluster.alarmed == [wrong]


@pytest.mark.slow
async def test_a_wrong_digest_of_the_right_keys_costs_one_hash_for_each_compaction_and_raises_no_alarm(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    compactions = Compactions(cluster, monkeypatch)
    cluster.follower.store.digest.add(1)
    for _ in range(2):
        await compactions.compact()
        assert await compactions.is_hashed()
        assert not await compactions.is_hashed()
    assert cluster.alarmed == []


@pytest.mark.slow
@pytest.mark.parametrize("check", ["check", "check_compaction"])
async def test_the_peers_hash_while_the_leader_does(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, check: str
) -> None:
    """Otherwise the next compaction could come between them each time, and leave nothing to compare."""
    is_peer_asked, hasher = trio.Event(), cluster.leader.calls.hasher
    hash_by_revision = hasher.by_revision

    async def slow_hash(revision: int) -> object:
        with trio.fail_after(30):
            await is_peer_asked.wait()
        return await hash_by_revision(revision)

    monkeypatch.setattr(hasher, "by_revision", slow_hash)
    checks = cluster.checks_of(cluster.leader)
    await Compactions(cluster, monkeypatch).compact()
    cluster.peers.tampered[cluster.follower] = lambda found: is_peer_asked.set() or corrupt_hash(found)
    await getattr(checks, check)()
    assert cluster.alarmed == [cluster.follower]


async def test_a_member_whose_hash_differs_from_its_reachable_peers_does_not_start(cluster: Cluster) -> None:
    others = set(cluster.group.members.values()) - {cluster.follower}
    cluster.peers.tampered = dict.fromkeys(others, corrupt_hash)
    with pytest.raises(StartError, match="data inconsistency with peers"):
        await cluster.checks_of(cluster.follower).check_at_start()
    cluster.peers.unreachable = others
    await cluster.checks_of(cluster.follower).check_at_start()


@pytest.mark.slow
async def test_a_starting_member_queries_a_second_peer_only_if_the_first_does_not_confirm_it(cluster: Cluster) -> None:
    """The start is refused only if one peer's hash differs and no peer's hash is the same."""

    def fail(found: KvHash) -> KvHash:
        raise PeerError("connection refused")

    responses: dict[str, Callable[[KvHash], KvHash]] = {
        "same": lambda found: found,
        "other": corrupt_hash,
        "incomparable": lambda found: replace(found, compact_revision=1),
        "fails": fail,
    }
    remaining: list[str] = []
    cluster.peers.tampered = dict.fromkeys(
        cluster.group.members.values(), lambda found: responses[remaining.pop(0)](found)
    )
    for first, second in product(responses, repeat=2):
        remaining[:] = first, second
        is_refused = "other" in remaining and "same" not in remaining
        with pytest.raises(StartError) if is_refused else nullcontext():
            await cluster.checks_of(cluster.follower).check_at_start()
        assert remaining == ([second] if first == "same" else [])


async def test_a_large_store_is_hashed_at_the_start_only_if_digests_do_not_settle_it(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(corruption, "ALWAYS_HASHED_BYTES", 0)
    follower, peers, hashed = cluster.follower, cluster.peers, []
    first, second = others = set(cluster.group.members.values()) - {follower}
    hash_by_revision = follower.calls.hasher.by_revision
    monkeypatch.setattr(follower.calls.hasher, "by_revision", lambda at: hashed.append(at) or hash_by_revision(at))

    async def is_hashed(etcd_members=(), unreachable=()) -> bool:
        hashed.clear()
        peers.etcd_members, peers.unreachable = set(etcd_members), set(unreachable)
        await cluster.checks_of(follower).check_at_start()
        return bool(hashed)

    assert not await is_hashed()
    assert not await is_hashed(etcd_members=[first])
    assert not await is_hashed(etcd_members=[second])
    assert not await is_hashed(unreachable=others)
    assert await is_hashed(etcd_members=others)
    assert await is_hashed(etcd_members=[first], unreachable=[second])
    follower.store.digest.add(1)
    assert await is_hashed(), "a wrong digest of the right keys refuses no start"
    follower.store.digest.add(-1)
    await submit(cluster.leader, pb.AlarmRequest(action="ACTIVATE", memberID=follower.replica.node.id, alarm="CORRUPT"))
    await cluster.group.assert_converged()
    assert await is_hashed()


async def test_a_large_store_with_another_value_does_not_start(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The peers have since overwritten the key, so they compare the digest of an earlier revision."""
    monkeypatch.setattr(corruption, "ALWAYS_HASHED_BYTES", 0)
    for member in cluster.group.members.values():
        for value in [b"wrong"] if member is cluster.follower else [b"right", b"later"]:
            member.replica.applying.in_batch(lambda store, value=value: store.put(b"a", value))
    with pytest.raises(errors.DivergedError):
        await cluster.checks_of(cluster.follower).check_at_start()


@pytest.mark.slow
async def test_a_follower_that_fails_to_return_a_hash_is_logged_without_an_alarm(cluster: Cluster) -> None:
    def fail(found: KvHash) -> KvHash:
        raise PeerError("500 block checksum mismatch")

    cluster.peers.tampered[cluster.follower] = fail
    with capture_logs() as lines:
        assert not await cluster.checks.check()
    [line] = [line for line in lines if line["log_level"] == "error"]
    assert (line["member_id"], line["error"]) == (
        f"{cluster.follower.replica.node.id:x}",
        "500 block checksum mismatch",
    )
    assert cluster.alarmed == []


@pytest.mark.slow
async def test_a_check_that_missed_a_member_is_retried_with_backoff_before_the_next_interval(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays: list[float] = []

    async def sleep(seconds: float) -> None:
        if seconds < corruption.RETRY_SECONDS:
            await trio.sleep(seconds)
            return
        delays.append(seconds)
        cluster.peers.unreachable = {cluster.follower} if len(delays) % 3 else set()
        if len(delays) == 7:
            await trio.sleep_forever()

    monkeypatch.setattr(corruption, "trio", SimpleNamespace(**vars(trio) | {"sleep": sleep}))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.checks_of(cluster.leader, interval_seconds=3600).run)
        await until(lambda: len(delays) == 7)
        nursery.cancel_scope.cancel()
    assert delays == [3600, 60, 120, 3600, 60, 120, 3600]


@pytest.mark.slow
@pytest.mark.parametrize("is_etcd", [False, True])
async def test_a_different_auth_revision_is_detected(cluster: Cluster, is_etcd: bool) -> None:
    """A mismatch is always logged, but raises the CORRUPT alarm only while authentication is enabled."""
    follower, leader = cluster.follower, cluster.leader
    if is_etcd:
        cluster.peers.etcd_members.add(follower)
        await leader.announcer.announce_version("3.5.0")
        await follower.announcer.publish("etcd", [f"http://{cluster.group.name_of(follower)}:2379"])
    await cluster.group.assert_converged()
    follower.state.management.accounts.revision -= 1
    with capture_logs() as lines:
        await cluster.checks.check()
    assert [line["member_id"] for line in lines if "different auth revision" in line["event"]] == [
        f"{follower.replica.node.id:x}"
    ]
    assert cluster.alarmed == [], "no alarm is raised while authentication is disabled"
    change = partial(submit, leader)
    await change(pb.AuthUserAddRequest(name="root", options={"no_password": True}))
    await change(pb.AuthUserGrantRoleRequest(user="root", role="root"))
    await change(pb.AuthEnableRequest())
    await cluster.group.assert_converged()
    await cluster.checks.check()
    assert cluster.alarmed == [follower]


@pytest.mark.slow
async def test_an_auth_revision_is_not_compared_if_the_metrics_come_from_another_member(cluster: Cluster) -> None:
    """An etcd member's auth revision is read from /metrics at its client URL, which may be a load balancer."""
    cluster.peers.etcd_members.add(cluster.follower)
    await cluster.leader.announcer.announce_version("3.5.0")
    await cluster.follower.announcer.publish("etcd", ["http://localhost:2379"])
    await cluster.group.assert_converged()
    cluster.peers.load_balanced_to = cluster.leader
    with capture_logs() as lines:
        await cluster.checks.check()
    assert [line["error"] for line in lines if "error" in line] == [
        "http://localhost:2379/metrics belongs to another server"
    ]


def kv_hash(value: int, compacted: int = 5) -> KvHash:
    return KvHash(10, value, compacted)


@pytest.mark.parametrize(
    ("own", "others", "count", "expected"),
    [
        (kv_hash(1), {2: kv_hash(1), 3: kv_hash(1)}, 3, []),
        (kv_hash(1), {2: kv_hash(1), 3: kv_hash(9)}, 3, [3]),
        (kv_hash(9), {2: kv_hash(1), 3: kv_hash(1)}, 3, [1]),
        (kv_hash(1), {2: kv_hash(9)}, 2, [UNKNOWN_MEMBER]),
        (kv_hash(1), {2: kv_hash(9)}, 3, [UNKNOWN_MEMBER]),
        (kv_hash(1), {2: kv_hash(8), 3: kv_hash(9)}, 3, [UNKNOWN_MEMBER]),
        (kv_hash(1), {2: kv_hash(9, compacted=4), 3: kv_hash(1)}, 3, []),
        (kv_hash(1), {}, 3, []),
        (kv_hash(1), {2: kv_hash(1), 3: kv_hash(8), 4: kv_hash(9), 5: kv_hash(1)}, 5, [3, 4]),
    ],
)
def test_members_whose_hash_differs_from_the_majority_are_identified(
    own: KvHash, others: dict[int, KvHash], count: int, expected: list[int]
) -> None:
    """`own` is the hash of member 1 of `count`. Without a majority, the result is UNKNOWN_MEMBER."""
    assert differing_members(1, own, others, count) == expected


@given(st.integers(0, 4), st.integers(0, 4))
def test_the_majority_is_never_reported_as_corrupt(same: int, other: int) -> None:
    """Member 1 and `same` peers have the hash 1, and `other` peers have the hash 9."""
    others = {number: kv_hash(1 if number < 2 + same else 9) for number in range(2, 2 + same + other)}
    differing = differing_members(1, kv_hash(1), others, 1 + same + other)
    if 1 + same > other:
        assert differing == [number for number, result in others.items() if result.hash == 9]
    else:
        assert 1 in differing or differing == [UNKNOWN_MEMBER]


def test_members_ahead_of_the_leaders_revision_or_compacted_revision_are_identified() -> None:
    """`KvHash` is (revision, hash, compacted revision). The leader is at revision 10, compacted at 5."""
    others = {2: KvHash(11, 0, 5), 3: KvHash(10, 0, 6), 4: KvHash(10, 0, 5), 5: KvHash(3, 0, -1)}
    assert members_ahead(others, 10, 5) == [2, 3]
