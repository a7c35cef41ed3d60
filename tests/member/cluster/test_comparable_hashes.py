"""Two members' hashes count as different only if they cover the same history, and as equal only if it is current."""

from dataclasses import dataclass, replace
from types import SimpleNamespace

import pytest
import trio

from dualmode import errors
from dualmode.errors import RpcError
from dualmode.member.cluster.corruption import CorruptionChecks
from dualmode.peer.interface import KvHash
from dualmode.peer.member import Member

pytestmark = pytest.mark.plain


@dataclass
class History:
    """A store whose hash depends on the revision, the compaction and any wrong value. It may grow at a time."""

    revision: int = 10
    compacted: int = 3
    wrong_from: int = 1000
    later: tuple[float, int] = (0, 0)

    def hash_at(self, requested: int) -> KvHash:
        if trio.current_time() >= self.later[0]:
            self.revision = max(self.revision, self.later[1])
        if requested > self.revision:
            raise errors.FUTURE_REVISION
        if 0 < requested <= self.compacted:
            raise errors.COMPACTED
        hashed = requested or self.revision
        return KvHash(self.revision, hash((hashed, self.compacted, hashed >= self.wrong_from)), self.compacted)


async def compare(own: History, *peers: History, digest: int = 7, log_revision: int = 0) -> list[str]:
    """Return for each peer "equal", "different" or why it was not compared. `log_revision` is not applied yet."""
    store = SimpleNamespace(revision=own.revision, compacted=own.compacted, total_size=0)
    store.digest, store.state = SimpleNamespace(value=digest, is_complete=True), SimpleNamespace(record_count=0)

    async def wait_until_readable():
        store.revision = own.revision = max(own.revision, log_revision)

    async def own_hash(revision):
        found = own.hash_at(revision)
        return found.hash, found.compact_revision, found.revision

    async def hash_kv(url, revision, *_):
        return peers[int(url)].hash_at(revision)

    state = SimpleNamespace(headers=SimpleNamespace(cluster_id=1))
    pending = SimpleNamespace(wait_until_readable=wait_until_readable)
    replica = SimpleNamespace(store=store, node=SimpleNamespace(id=99), pending=pending)
    client = SimpleNamespace(hash_kv=hash_kv)
    checks = CorruptionChecks(
        replica, state, client, own_hash, lambda _: {}, interval_seconds=0, compaction_interval_seconds=0
    )
    hashes, failures = await checks.comparable_hashes([Member(n, (str(n),)) for n in range(len(peers))])
    assert sorted([*hashes, *failures]) == [*range(len(peers)), 99]
    return [failures.get(n) or ("equal" if hashes[n] == hashes[99] else "different") for n in range(len(peers))]


@pytest.mark.parametrize(
    ("peer", "options", "expected"),
    [
        (History(), {}, "equal"),
        (History(wrong_from=10), {}, "different"),
        (History(revision=8, later=(0.5, 10)), {}, "equal"),
        (History(revision=8), {}, "it is at revision 8, and this member at 10"),
        (History(revision=8, wrong_from=5), {}, "different"),
        (History(revision=3), {}, "which this member cannot hash"),
        (History(revision=11), {}, "different"),
        (History(revision=12, wrong_from=11), {"log_revision": 12}, "equal"),
        (History(revision=12, wrong_from=10), {"log_revision": 12}, "different"),
        (History(compacted=5), {}, "it is compacted at revision 5"),
        (History(compacted=10), {}, "has been compacted"),
        (History(wrong_from=1), {"digest": 0}, "while no key exists"),
        (History(), {"digest": 0}, "equal"),
    ],
    ids=str,
)
async def test_a_peer_is_judged_by_itself(autojump_clock, peer, options, expected):
    results = await compare(History(), *(replace(peer) for _ in range(2)), History(), **options)
    assert [expected in result for result in results[:2]] == [True, True], results
    assert results[2] == "equal"


@pytest.mark.parametrize(("compacted", "digest"), [(10, 7), (-1, 0)], ids=["fully compacted", "never compacted"])
async def test_a_difference_is_found_at_either_end_of_the_compactions(autojump_clock, compacted, digest):
    own = History(compacted=compacted)
    assert await compare(own, replace(own), replace(own, wrong_from=1), digest=digest) == ["equal", "different"]
    assert trio.current_time() == 0


async def test_a_member_that_cannot_hash_its_own_store_confirms_nothing(autojump_clock):
    own = History()
    own.hash_at = History(compacted=10).hash_at
    with pytest.raises(RpcError, match="compacted"):
        await compare(own, History())
