"""Splitting of consecutive JSON objects, wherever the chunks end."""

import json
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.errors import Code, RpcError
from dualmode.rpc.gateway.json_split import JsonSplitter

LIMIT = 1000
VALUES = st.recursive(
    st.none() | st.booleans() | st.text(max_size=5) | st.sampled_from(['"', "\\", "}", "{", "]\\"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=8,
)


def drain(splitter: JsonSplitter) -> list[bytes]:
    return list(iter(splitter.take, None))


@pytest.mark.slow
@given(st.lists(st.dictionaries(st.text(max_size=3), VALUES, max_size=3), max_size=4), st.data())
def test_objects_are_split_correctly_for_any_chunking(objects: list[object], data: st.DataObject) -> None:
    space = data.draw(st.sampled_from(["", "\n", " \r\n\t "]))
    wire = space + space.join(json.dumps(value, ensure_ascii=data.draw(st.booleans())) for value in objects) + space
    rest = wire.encode()
    splitter = JsonSplitter(LIMIT)
    received = []
    while rest:
        split = data.draw(st.integers(1, len(rest)))
        splitter.feed(rest[:split])
        rest = rest[split:]
        received += drain(splitter)
    splitter.check_end()
    assert [json.loads(text) for text in received] == objects


def test_two_objects_are_split_correctly_at_every_chunk_boundary() -> None:
    wire = rb'{"a\\":["}\"",{}]} {"b":"\u007d"}'
    for split in range(len(wire) + 1):
        splitter = JsonSplitter(LIMIT)
        splitter.feed(wire[:split])
        received = drain(splitter)
        splitter.feed(wire[split:])
        assert received + drain(splitter) == [rb'{"a\\":["}\"",{}]}', rb'{"b":"\u007d"}'], split
        assert splitter.buffered_bytes == 0


@pytest.mark.slow
def test_many_small_objects_take_linear_time() -> None:
    """Taking one object must not copy the rest, or a full window would block the event loop for minutes."""
    count = 300_000
    splitter = JsonSplitter(LIMIT)
    splitter.feed(b" {}\n" * count)
    started = time.process_time()
    assert len(drain(splitter)) == count
    assert time.process_time() - started < 10


@pytest.mark.parametrize("wire", [b"[1]", b"5", b"null", b'"{}"', b"}", b",{}"])
def test_values_other_than_objects_are_refused(wire: bytes) -> None:
    splitter = JsonSplitter(LIMIT)
    splitter.feed(wire)
    with pytest.raises(RpcError, match="an object is expected"):
        splitter.take()


def test_eof_within_an_object_is_an_error() -> None:
    splitter = JsonSplitter(LIMIT)
    splitter.feed(b'{"a":1')
    assert splitter.take() is None
    with pytest.raises(RpcError, match="unexpected EOF"):
        splitter.check_end()


@pytest.mark.parametrize("wire", [b'{"a":"' + b"x" * LIMIT, b'{"a":"' + b"x" * LIMIT + b'"}'])
def test_an_oversized_unterminated_object_is_refused(wire: bytes) -> None:
    splitter = JsonSplitter(LIMIT)
    splitter.feed(wire)
    with pytest.raises(RpcError) as caught:
        splitter.take()
    assert caught.value.code is Code.RESOURCE_EXHAUSTED
