"""The KV service's checks before a response, including responses from the cache."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.member.server import MemberServer
from dualmode.member.state.kv.counts import CountBounds, KeyBlocks
from dualmode.raft import ConfState
from tests.member.harness import running_member, submit
from tests.rpc.calling import call_unary
from tests.storage.wal.disk import FaultyDisk, no_space_error

FIELDS = {"key": b"a", "range_end": b"b"}


async def read(member: MemberServer, **fields: Any) -> Any:
    message = pb.RangeRequest(**(FIELDS | fields)).SerializeToString()
    return pb.RangeResponse.FromString(await call_unary(member.services.kv.range, message))


async def put(member: MemberServer, key: bytes) -> None:
    await submit(member, pb.PutRequest(key=key, value=b"v"))


async def test_cached_records_get_a_current_header(tmp_path: Path) -> None:
    """`read` reads [a, b).

    A put outside that range leaves the cached records valid but advances the header's revision.
    """
    async with running_member(tmp_path) as member:
        await put(member, b"a1")
        responses = [await read(member) for _ in range(3)]
        assert responses[0] == responses[1] == responses[2]
        await put(member, b"b")
        later = await read(member)
        assert later.header.revision == responses[2].header.revision + 1
        assert (later.kvs, later.count) == (responses[2].kvs, 1)
        await put(member, b"a2")
        assert (await read(member)).count == 2
        assert member.services.kv.ranges == 5  # cached reads are counted too


async def test_a_linearizable_read_waits_even_if_its_records_are_cached(tmp_path: Path) -> None:
    """A full disk stalls the put of "a2". A serializable read responds immediately, and a linearizable one waits."""
    disk, linearizable, serializable = FaultyDisk(), list[bytes](), list[bytes]()
    options = {"disk_full_retry_seconds": 0.01}
    async with running_member(tmp_path, disk=disk.calls, **options) as member, trio.open_nursery() as nursery:
        await put(member, b"a1")
        for _ in range(3):  # fill the range cache
            await read(member)
            await read(member, serializable=True)
        disk.faults["write"] = no_space_error
        nursery.start_soon(put, member, b"a2")
        await trio.testing.wait_all_tasks_blocked()
        member.replica.pending.can_read_now = False  # disable the shortcut that serves linearizable reads immediately
        for responses, is_serializable in ((linearizable, False), (serializable, True)):
            request = pb.RangeRequest(serializable=is_serializable, **FIELDS)
            member.services.kv.range(RecordingCall(responses), request.SerializeToString())  # type: ignore[arg-type]
        assert (len(linearizable), len(serializable)) == (0, 1)
        # The response includes writes made while the read waits.
        disk.faults.clear()
        with trio.fail_after(20):
            while not linearizable:
                await trio.testing.wait_all_tasks_blocked(0.005)
        assert pb.RangeResponse.FromString(linearizable[0]).count == 2


class RecordingCall:
    def __init__(self, responses: list[bytes]) -> None:
        self.reply = responses.append


@pytest.mark.slow
@pytest.mark.parametrize(("fields", "kvs"), [({"count_only": True}, 0), ({"limit": 7}, 7)])
async def test_counting_many_keys_does_not_block_other_requests(
    tmp_path: Path, fields: dict[str, Any], kvs: int
) -> None:
    """The count is slowed to one key per event-loop iteration. A single-key read that starts later finishes first."""
    async with running_member(tmp_path) as member, trio.open_nursery() as nursery:
        member.services.kv.counts.bounds = CountBounds(step_seconds=0.0)
        member.services.kv.counts._blocks = KeyBlocks(member.replica.store, 1)
        for number in range(100):
            await put(member, b"a%02d" % number)
        responses = []

        async def count() -> None:
            responses.append(await read(member, **fields))

        nursery.start_soon(count)
        await trio.lowlevel.checkpoint()
        assert (await read(member, range_end=b"", key=b"a00")).count == 1
        assert not responses
        await trio.testing.wait_all_tasks_blocked()
        assert [(response.count, len(response.kvs)) for response in responses] == [(100, kvs)]


@pytest.mark.plain
@pytest.mark.parametrize("fields", [{"count_only": True}, {"limit": 7}, {"limit": 7, "sort_target": 1}])
async def test_keys_count_and_header_share_one_revision_during_a_long_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fields: dict[str, Any]
) -> None:
    """Each put creates one key and the store starts at revision 1, so the count is the revision minus 1."""
    async with running_member(tmp_path) as member:
        counts = member.services.kv.counts
        counts.bounds = CountBounds(step_seconds=0.0)
        counts._blocks = KeyBlocks(member.replica.store, 1)  # count one key per step
        for number in range(20):
            await put(member, b"a%02d" % number)
        advance, written, responses = counts.advance, 0, []
        # The count cannot finish before two writes.
        monkeypatch.setattr(counts, "advance", lambda incomplete: advance(incomplete) and written > 1)

        async def count() -> None:
            responses.append(await read(member, **fields))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(count)
            while not responses:
                await put(member, b"a-%02d" % written)
                written += 1
        [response] = responses
        assert response.count == response.header.revision - 1 >= 20
        newest = max((kv.mod_revision for kv in response.kvs), default=0)
        assert newest <= response.header.revision


async def test_a_learner_rejects_linearizable_reads(tmp_path: Path) -> None:
    """This holds even for a cached range. Serializable reads are still served."""
    async with running_member(tmp_path) as member:
        for _ in range(3):
            await read(member)
            await read(member, serializable=True)
        replica = member.replica
        # 7 becomes the only voter, and this member a learner.
        replica.applying.installed(ConfState((7,), (replica.node.id,)))
        replica.pending.can_read_now = False  # disable the shortcut that serves linearizable reads immediately
        with pytest.raises(RpcError) as caught:
            await read(member)
        assert caught.value == errors.NOT_SUPPORTED_FOR_LEARNER
        assert (await read(member, serializable=True)).count == 0


@pytest.mark.parametrize(
    ("method", "sent", "logged"),
    [
        ("delete_range", "0a0162 1200", "0a0162"),
        ("txn", "1207 1a05 0a0162 1200", "1205 1a03 0a0162"),
        ("txn", "0a06 1a0162 820400 1205 1a03 0a0162", "0a03 1a0162 1205 1a03 0a0162"),
    ],
)
async def test_an_empty_range_end_is_omitted_from_the_log(method: str, sent: str, logged: str, tmp_path: Path) -> None:
    """An etcd member would interpret it as all keys from `key` on.

    `sent` and `logged` are serialized requests, in which 1200 and 820400 are an explicitly empty `range_end`.
    """
    async with running_member(tmp_path) as member:
        await call_unary(getattr(member.services.kv, method), bytes.fromhex(sent))
        storage = member.opened.raft_storage
        (entry,) = storage.entries(storage.last_index(), storage.last_index() + 1)
        content = bytes.fromhex(logged)
        assert entry.data[1 : 2 + len(content)] == bytes((len(content),)) + content
