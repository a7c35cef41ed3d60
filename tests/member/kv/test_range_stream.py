"""RangeStream chunks add up to the Range response, despite concurrent writes."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import trio

from dualmode.api import etcdserverpb as pb
from dualmode.errors import Code, RpcError
from dualmode.member.kv.range_stream import check
from dualmode.member.server import MemberServer
from dualmode.member.state.kv.counts import CountBounds, KeyBlocks
from tests.member.harness import running_member, submit
from tests.member.kv.chunks import StreamedCall, merged, read_chunks
from tests.rpc.calling import call_unary

KEY_COUNT = 300


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[MemberServer]:
    """300 keys of growing values, which together are too large for one message: revisions 2 to 301."""
    async with running_member(tmp_path, max_request_bytes=20_000) as running:
        for number in range(KEY_COUNT):
            await submit(running, pb.PutRequest(key=b"%03d" % number, value=b"v" * 30 * number))
        yield running


REQUESTS = [
    {},
    {"limit": 1},
    {"limit": 10},
    {"limit": 11},
    {"limit": 137},
    {"limit": KEY_COUNT},
    {"limit": KEY_COUNT + 1},
    {"revision": 100},
    {"revision": 100, "limit": 50},
    {"keys_only": True},
    {"count_only": True},
    {"serializable": True},
    {"sort_order": 1},
    {"sort_target": 3},
    {"sort_target": 4, "limit": 20},
    {"range_end": b""},
    {"range_end": b"000"},
]


@pytest.mark.slow
@pytest.mark.parametrize("fields", REQUESTS)
async def test_chunks_add_up_to_the_range_response(member: MemberServer, fields: dict[str, Any]) -> None:
    """Merged, the chunks equal the response of Range. Only the last chunk has the header, `more` and `count`."""
    request = pb.RangeRequest(**({"key": b"001", "range_end": b"\0"} | fields))
    chunks = await read_chunks(member, request)
    expected = pb.RangeResponse.FromString(await call_unary(member.services.kv.range, request.SerializeToString()))
    assert merged(chunks) == expected
    for chunk in chunks[:-1]:
        assert not chunk.HasField("header")
        assert (chunk.more, chunk.count) == (False, 0)
        assert chunk.kvs
    assert bool(chunks[-1].kvs) == bool(expected.kvs), "the last keys come with the header, as in etcd"
    assert max(len(chunk.SerializeToString()) for chunk in chunks) < (1 << 20 if len(chunks) == 1 else 150_000)


@pytest.mark.slow
async def test_a_short_range_waits_for_no_task_and_no_memory(member: MemberServer) -> None:
    call = StreamedCall()
    member.services.kv.range_stream(
        call, pb.RangeRequest(key=b"000", range_end=b"005", serializable=True).SerializeToString()
    )
    assert call.is_over
    assert pb.RangeStreamResponse.FromString(await call.result()).range_response.count == 5


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{}, {"limit": 290}, {"keys_only": True, "sort_target": "MOD"}])
async def test_keys_count_and_header_share_one_revision(member: MemberServer, fields: dict[str, Any]) -> None:
    """A client watches from the revision after the header's, so every change must be in the list or the watch."""
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", **fields)
    expected = merged(await read_chunks(member, request))

    async def write(number: int) -> None:
        for key in (b"000", b"150", b"299", b"2999%d" % number):
            await submit(member, pb.PutRequest(key=key))
        await submit(member, pb.DeleteRangeRequest(key=b"298"))

    assert merged(await read_chunks(member, request, write)) == expected  # `write` runs after each chunk
    assert member.store.revision > expected.header.revision
    assert (expected.count, expected.header.revision) == (KEY_COUNT, KEY_COUNT + 1)


@pytest.mark.slow
@pytest.mark.plain
async def test_a_count_and_its_header_share_one_revision(member: MemberServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """The count is incremental, and other clients write between its steps.

    Each put creates one key and the store starts at revision 1, so the count is the revision minus 1.
    """
    counts = member.services.kv.counts
    counts.bounds = CountBounds(step_seconds=0)
    counts._blocks = KeyBlocks(member.opened.store, 2)  # count 2 keys per step
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    advance, written = counts.advance, 0
    # The count cannot finish before two writes.
    monkeypatch.setattr(counts, "advance", lambda incomplete: advance(incomplete) and written > 1)
    responses: list[list[Any]] = []

    async def count() -> None:
        responses.append(await read_chunks(member, request))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(count)
        while not responses:
            await submit(member, pb.PutRequest(key=b"new%d" % written))
            written += 1
    [[response]] = responses
    assert response.count == response.header.revision - 1


@pytest.mark.slow
async def test_a_compaction_does_not_affect_a_started_stream(member: MemberServer) -> None:
    """`compact` runs after each chunk, and after the first it compacts the revision that is being streamed."""

    async def compact(number: int) -> None:
        if number == 1:
            await submit(member, pb.PutRequest(key=b"a"))
            await submit(member, pb.CompactionRequest(revision=member.opened.store.revision))

    response = merged(await read_chunks(member, pb.RangeRequest(key=b"\0", range_end=b"\0"), compact))
    assert (response.count, len(response.kvs), response.header.revision) == (KEY_COUNT, KEY_COUNT, KEY_COUNT + 1)


@pytest.mark.parametrize(
    ("fields", "code", "text"),
    [
        ({}, Code.INVALID_ARGUMENT, "key is not provided"),
        ({"key": b"a", "sort_order": 2}, Code.UNIMPLEMENTED, "custom sort orders"),
        ({"key": b"a", "sort_target": 1, "sort_order": 1}, Code.UNIMPLEMENTED, "custom sort orders"),
        ({"key": b"a", "max_mod_revision": 1}, Code.UNIMPLEMENTED, "revision filters"),
        ({"key": b"a", "sort_target": 9}, Code.INVALID_ARGUMENT, "invalid sort option"),
    ],
)
def test_unsupported_stream_requests_are_rejected(fields: dict[str, Any], code: Code, text: str) -> None:
    with pytest.raises(RpcError, match=text) as caught:
        check(pb.RangeRequest(**fields))
    assert caught.value.code == code


@pytest.mark.slow
async def test_a_sort_target_without_an_order_sorts_ascending(member: MemberServer) -> None:
    await submit(member, pb.PutRequest(key=b"000"))
    chunks = await read_chunks(member, pb.RangeRequest(key=b"\0", range_end=b"\0", sort_target=pb.RangeRequest.MOD))
    assert [kv.key for kv in merged(chunks).kvs] == [b"%03d" % number for number in (*range(1, KEY_COUNT), 0)]
