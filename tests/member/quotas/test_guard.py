"""Prefix quotas: which writes are refused, and that usage stays exact."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from dualmode.api import etcdserverpb as pb
from dualmode.api import v3electionpb, v3lockpb
from dualmode.config.settings import PrefixLimit
from dualmode.errors import LimitReached, RpcError
from dualmode.member.server import MemberServer
from dualmode.rpc.local_calls import LocalCall
from tests.member.harness import running_member
from tests.rpc.calling import call_unary

A, B, ALL = b"a/", b"b/", b""
LIMITS = (PrefixLimit(A, max_keys=6), PrefixLimit(B, max_bytes=60), PrefixLimit(ALL, max_keys=1_000_000))
Model = dict[bytes, bytes]


def expected_usage(model: Model) -> list[tuple[int, int]]:
    """Return the model's key count and size for each prefix."""
    found = []
    for limit in LIMITS:
        under = [(key, value) for key, value in model.items() if key.startswith(limit.prefix)]
        found.append((len(under), sum(len(key) + len(value) for key, value in under)))
    return found


def reported_usage(member: MemberServer) -> list[tuple[int, int]]:
    """Return the member's key count and size for each prefix."""
    assert member.quotas.prefixes is not None
    usages = member.quotas.prefixes.usages
    assert all(usage.reserved_keys == usage.reserved_bytes == 0 for usage in usages), "no write is in flight"
    return [(usage.keys, usage.size_bytes) for usage in usages]


async def wait_for_usage_count(member: MemberServer) -> None:
    assert member.quotas.prefixes is not None
    with trio.fail_after(20):
        while any(usage.counted_to is not None for usage in member.quotas.prefixes.usages):
            await trio.testing.wait_all_tasks_blocked(0.001)


def put(key: bytes, value: bytes = b"", **fields: Any) -> Any:
    return pb.PutRequest(key=key, value=value, **fields)


def txn(*operations: Any, failure: Any = ()) -> Any:
    def wrapped(request: Any) -> Any:
        names = {
            pb.PutRequest: "request_put",
            pb.DeleteRangeRequest: "request_delete_range",
            pb.TxnRequest: "request_txn",
        }
        return pb.RequestOp(**{names[type(request)]: request})

    return pb.TxnRequest(success=map(wrapped, operations), failure=map(wrapped, failure))


async def call(member: MemberServer, request: Any) -> bytes:
    handlers = {
        pb.PutRequest: member.services.kv.put,
        pb.DeleteRangeRequest: member.services.kv.delete_range,
        pb.TxnRequest: member.services.kv.txn,
    }
    with trio.fail_after(20):
        return await call_unary(handlers[type(request)], request.SerializeToString())


async def is_accepted(member: MemberServer, request: Any) -> bool:
    """Send a request and return whether the quota admits it."""
    try:
        await call(member, request)
    except LimitReached:
        return False
    return True


async def test_a_full_prefix_rejects_writes_until_keys_are_deleted(tmp_path: Path) -> None:
    """The quotas are 6 keys under "a/" and 60 bytes of keys and values under "b/"."""
    async with running_member(tmp_path, prefix_limits=LIMITS) as member:
        await wait_for_usage_count(member)
        assert [await is_accepted(member, put(b"a/%d" % number)) for number in range(8)] == [True] * 6 + [False] * 2
        with pytest.raises(LimitReached) as caught:
            await call(member, put(b"a/9"))
        assert caught.value.message == (
            "etcdserver: limit reached: the quota is 6 keys under a/; delete some keys first (--max-prefix-keys)"
        )
        assert await is_accepted(member, put(b"a/1", b"x" * 100)), "overwriting a key does not add one"
        assert await is_accepted(member, put(b"c/1"))
        assert await is_accepted(member, txn(pb.DeleteRangeRequest(key=b"a/1"), put(b"a/new")))
        assert not await is_accepted(member, txn(put(b"a/9"), put(b"c/2")))
        assert not await is_accepted(member, txn(failure=[put(b"a/9")])), "either branch may run"
        assert await is_accepted(member, pb.DeleteRangeRequest(key=b"a/", range_end=b"a0"))
        assert await is_accepted(member, put(b"a/9"))
        assert await is_accepted(member, put(b"b/1", b"x" * 57))
        assert not await is_accepted(member, put(b"b/1", b"x" * 58))
        assert await is_accepted(member, put(b"b/1", b"x"))
        assert member.quotas.prefixes is not None
        assert member.quotas.prefixes.refusals == {"max-prefix-keys": 5, "max-prefix-bytes": 1}


async def test_only_keys_that_are_actually_deleted_free_quota(tmp_path: Path) -> None:
    """A deletion frees quota for a put in the same transaction only once, and only if it is certain to run."""
    async with running_member(tmp_path, prefix_limits=(PrefixLimit(A, max_keys=1),)) as member:
        await wait_for_usage_count(member)
        await call(member, put(b"a/0"))
        delete = pb.DeleteRangeRequest(key=b"a/0")
        skipped = txn(delete)
        skipped.compare.add(key=b"a/0", target="VERSION", version=99)
        either = txn(delete, failure=[delete])
        assert not await is_accepted(member, txn(delete, put(b"a/1"), delete, put(b"a/2")))
        assert not await is_accepted(member, txn(skipped, put(b"a/1")))
        assert not await is_accepted(member, txn(either, delete, put(b"a/1"), put(b"a/2")))
        first = LocalCall()
        member.services.kv.txn(first, txn(either, put(b"a/1")).SerializeToString())
        assert not await is_accepted(member, txn(delete, put(b"a/2"))), "the first write has reserved the freed quota"
        await first.result()
        assert await is_accepted(member, txn(pb.DeleteRangeRequest(key=b"a/1"), put(b"a/0")))
        assert await is_accepted(member, txn(delete, put(b"a/2")))
        assert reported_usage(member) == [(1, 3)]  # (keys, bytes) under "a/"


async def test_a_key_that_equals_a_prefix_counts_once(tmp_path: Path) -> None:
    """A is the prefix "a/". The usage is (keys, bytes) for each limit."""
    limits = PrefixLimit(A, max_keys=1), PrefixLimit(b"longer/", max_keys=1)
    async with running_member(tmp_path, prefix_limits=limits) as member:
        await wait_for_usage_count(member)
        assert await is_accepted(member, put(A))
        assert reported_usage(member) == [(1, 2), (0, 0)]


async def test_a_lock_over_the_quota_is_resource_exhausted(tmp_path: Path) -> None:
    async with running_member(tmp_path, prefix_limits=(PrefixLimit(A, max_keys=1),)) as member:
        await wait_for_usage_count(member)
        await call(member, put(b"a/0"))
        with pytest.raises(LimitReached):
            await call_unary(member.services.lock.lock, v3lockpb.LockRequest(name=b"a/lock").SerializeToString())
        with pytest.raises(LimitReached):
            await call_unary(
                member.services.election.campaign, v3electionpb.CampaignRequest(name=b"a/e").SerializeToString()
            )


async def test_a_refused_write_is_logged_with_its_prefix_and_limit(tmp_path: Path) -> None:
    """The 3-byte key and its value exceed the 60 bytes allowed under "b/". `untold` counts suppressed log lines."""
    async with running_member(tmp_path, prefix_limits=LIMITS) as member:
        await wait_for_usage_count(member)
        with capture_logs() as lines:
            assert not await is_accepted(member, put(b"b/1", b"x" * 58))
    (line,) = [line for line in lines if line["event"] == "refused a write that exceeds a prefix quota"]
    assert (line["prefix"], line["limit"], line["untold"]) == ("b/", "--max-prefix-bytes", 0)


async def test_in_flight_writes_count_toward_the_quota(tmp_path: Path) -> None:
    """The quota under "a/" is 6 keys. All 10 puts are submitted before any is applied."""
    async with running_member(tmp_path, prefix_limits=LIMITS) as member:
        await wait_for_usage_count(member)
        calls = [LocalCall() for _ in range(10)]
        refused = 0
        for number, pending in enumerate(calls):
            try:
                member.services.kv.put(pending, put(b"a/%d" % number).SerializeToString())
            except LimitReached:
                refused += 1
        assert refused == 4
        for pending in calls[:6]:
            await pending.result()
        assert reported_usage(member)[0] == (6, 18)  # keys, bytes


async def test_a_failed_write_releases_its_reservation(tmp_path: Path) -> None:
    """A write reserves quota while it is in flight. The only key allowed under "a/" is free again after it fails."""
    async with running_member(tmp_path, prefix_limits=(PrefixLimit(A, max_keys=1),)) as member:
        await wait_for_usage_count(member)
        with pytest.raises(RpcError, match="lease not found"):
            await call(member, put(b"a/0", lease=99))
        assert await is_accepted(member, put(b"a/1"))
        assert reported_usage(member) == [(1, 3)]  # keys, bytes


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_usage_stays_exact_under_random_operations(tmp_path: Path, seed: int) -> None:
    """The operations are puts, deletions, transactions, leases, compactions and restarts."""
    rng, model = random.Random(seed), Model()
    leases: dict[int, set[bytes]] = {}

    def random_put() -> Any:
        key = rng.choice((A, A, B, b"c/")) + b"%d" % rng.randrange(12)
        lease = rng.choice((0, *leases)) if rng.random() < 0.3 else 0
        return put(key, b"x" * rng.randrange(40), lease=lease)

    def apply_to_model(request: Any) -> None:
        """Apply a request to the model."""
        if isinstance(request, pb.PutRequest):
            model[request.key] = request.value
            for lease, keys in leases.items():
                (keys.add if lease == request.lease else keys.discard)(request.key)
            return
        end = request.range_end or request.key + b"\0"
        for key in [key for key in model if request.key <= key < end]:
            del model[key]
            for keys in leases.values():
                keys.discard(key)

    def fits(puts: list[Any]) -> bool:
        after = expected_usage(model | {write.key: write.value for write in puts})
        before = expected_usage(model)
        return all(
            (new[0] <= old[0] or new[0] <= (limit.max_keys or new[0]))
            and (new[1] <= old[1] or new[1] <= (limit.max_bytes or new[1]))
            for limit, old, new in zip(LIMITS, before, after, strict=True)
        )

    for _ in range(4):
        async with running_member(tmp_path, prefix_limits=LIMITS) as member:
            await wait_for_usage_count(member)
            assert reported_usage(member) == expected_usage(model)
            for _ in range(80):
                action = rng.randrange(10)
                if action < 5:
                    puts = [random_put() for _ in range(rng.choice((1, 1, 1, 3)))]
                    puts = list({write.key: write for write in puts}.values())
                    should_fit = fits(puts)
                    assert await is_accepted(member, txn(*puts) if len(puts) > 1 else puts[0]) is should_fit
                    for write in puts if should_fit else ():
                        apply_to_model(write)
                elif action < 8:
                    low = rng.choice((A, B)) + b"%d" % rng.randrange(12)
                    deletion = pb.DeleteRangeRequest(key=low, range_end=rng.choice((b"", low + b"\xff", b"c")))
                    await call(member, deletion)
                    apply_to_model(deletion)
                elif action == 8:
                    grant = pb.LeaseGrantRequest(TTL=1000).SerializeToString()
                    leases[
                        pb.LeaseGrantResponse.FromString(await call_unary(member.services.lease.grant, grant)).ID
                    ] = set()
                elif leases:
                    lease = rng.choice(list(leases))
                    await call_unary(member.services.lease.revoke, pb.LeaseRevokeRequest(ID=lease).SerializeToString())
                    for key in leases.pop(lease):
                        del model[key]
                assert reported_usage(member) == expected_usage(model)
            # ensure that there is something to compact
            await call(member, put(b"c/last", b"%d" % member.store.revision))
            model[b"c/last"] = b"%d" % (member.store.revision - 1)
            compaction = pb.CompactionRequest(revision=member.store.revision, physical=True)
            await call_unary(member.services.kv.compact, compaction.SerializeToString())
            assert reported_usage(member) == expected_usage(model)


@pytest.mark.slow
async def test_usage_is_recounted_after_a_large_deletion(tmp_path: Path) -> None:
    """A large deletion does not report the individual keys."""
    limits = (PrefixLimit(A, max_keys=3000), PrefixLimit(B, max_keys=3000))
    async with running_member(tmp_path, prefix_limits=limits) as member:
        await wait_for_usage_count(member)
        for start in range(0, 2500, 100):
            await call(member, txn(*(put(b"a/%05d" % number, b"value") for number in range(start, start + 100))))
        await call(member, put(b"b/1"))
        assert member.quotas.prefixes is not None
        usage, other = member.quotas.prefixes.usages
        assert (usage.keys, usage.size_bytes) == (2500, 2500 * 12)
        await call(member, pb.DeleteRangeRequest(key=b"a/00100", range_end=b"a/02400"))
        assert other.counted_to is None  # "b/" is not being recounted
        await call(member, put(b"a/00000", b"longer value"))
        await call(member, put(b"a/99999"))
        await wait_for_usage_count(member)
        assert (usage.keys, usage.size_bytes) == (201, 200 * 12 + 7 + 7)
