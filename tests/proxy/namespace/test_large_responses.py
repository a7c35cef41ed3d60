"""Incremental rewriting gives the same result as rewriting a parsed message."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dualmode.api import etcdserverpb as pb
from dualmode.errors import RpcError
from dualmode.proxy.namespace import large_responses
from dualmode.proxy.namespace.key_space import OUTSIDE, KeySpace
from dualmode.proxy.namespace.large_responses import STEP_BYTES, PrefixedResponse, Shape
from dualmode.proxy.namespace.rewriting import REWRITTEN

SPACE = KeySpace(b"ns/")
KEYS = st.binary(max_size=3) | st.just(b"k" * 126) | st.just(b"k" * 300)
RECORDS = st.builds(
    lambda key, value, lease: {
        "key": b"ns/" + key,
        "create_revision": 2,
        "mod_revision": 300,
        "value": value,
        "lease": lease,
    },
    KEYS,
    st.binary(max_size=3) | st.just(b"v" * 200),
    st.sampled_from([0, -5]),
)
HEADER = {"cluster_id": 1 << 63, "revision": 7}
RANGES = st.builds(
    lambda kvs, more: {"header": HEADER, "kvs": kvs, "more": more, "count": len(kvs)}, st.lists(RECORDS), st.booleans()
)
DELETIONS = st.builds(lambda kvs: {"header": {}, "deleted": len(kvs), "prev_kvs": kvs}, st.lists(RECORDS))
PUTS = st.builds(lambda kv: {"prev_kv": kv}, RECORDS) | st.just({"header": HEADER})


def txn_responses(inner: Any) -> Any:
    operations = (
        st.builds(lambda fields: {"response_range": fields}, RANGES)
        | st.builds(lambda fields: {"response_put": fields}, PUTS)
        | st.builds(lambda fields: {"response_delete_range": fields}, DELETIONS)
        | st.builds(lambda fields: {"response_txn": fields}, inner)
    )
    return st.builds(
        lambda fields, succeeded: {"responses": fields, "succeeded": succeeded},
        st.lists(operations, max_size=4),
        st.booleans(),
    )


TXNS = st.recursive(st.just({"header": HEADER}), txn_responses, max_leaves=5)
RESPONSE_CASES = (
    st.tuples(
        st.just("Range"), st.just(large_responses.RANGE), st.builds(lambda fields: pb.RangeResponse(**fields), RANGES)
    )
    | st.tuples(
        st.just("DeleteRange"),
        st.just(large_responses.DELETE_RANGE),
        st.builds(lambda fields: pb.DeleteRangeResponse(**fields), DELETIONS),
    )
    | st.tuples(st.just("Txn"), st.just(large_responses.TXN), st.builds(lambda fields: pb.TxnResponse(**fields), TXNS))
)


def rewrite_incrementally(shape: Shape, data: bytes | bytearray) -> bytes:
    response = PrefixedResponse(SPACE, shape, data)
    for _ in response.measure():
        pass
    found = b"".join(response.chunks())
    assert len(found) == response.size_bytes
    return found


@pytest.mark.slow
@given(RESPONSE_CASES)
def test_incremental_rewriting_matches_rewriting_the_parsed_message(case: tuple[str, Shape, Any]) -> None:
    method, shape, message = case
    data = message.SerializeToString()
    REWRITTEN[f"etcdserverpb.KV/{method}"].response(SPACE, message)
    assert (
        rewrite_incrementally(shape, data)
        == rewrite_incrementally(shape, bytearray(data))
        == message.SerializeToString()
    )


def test_a_response_is_rewritten_in_bounded_steps() -> None:
    """Stripping the prefix from a large response must not block other work: `measure` yields as it computes the new
    size, and `chunks` produces the output in small pieces.
    """
    kvs = [{"key": b"ns/%04d" % number, "value": b"v" * 1000} for number in range(5000)]
    inner = pb.RangeResponse(kvs=kvs, count=5000)
    data = pb.TxnResponse(responses=[{"response_range": inner}]).SerializeToString()
    response = PrefixedResponse(SPACE, large_responses.TXN, data)
    assert len(list(response.measure())) >= 5000 // large_responses.STEP_FIELDS
    assert max(map(len, response.chunks())) < STEP_BYTES + 2000


def test_unknown_fields_of_later_etcd_releases_are_dropped() -> None:
    data = pb.RangeResponse(kvs=[{"key": b"ns/a"}], count=1).SerializeToString()
    assert rewrite_incrementally(large_responses.RANGE, data + b"\x2a\x04ns/b\x98\x06\x01") == rewrite_incrementally(
        large_responses.RANGE, data
    )


@pytest.mark.parametrize("kv", [{"key": b"other/a"}, {"value": b"v"}, {}])
def test_a_key_outside_the_namespace_is_never_forwarded(kv: dict[str, bytes]) -> None:
    with pytest.raises(RpcError) as caught:
        rewrite_incrementally(large_responses.RANGE, pb.RangeResponse(kvs=[{"key": b"ns/a"}, kv]).SerializeToString())
    assert caught.value == OUTSIDE


@pytest.mark.parametrize("data", [b"\x12", b"\x12\x05\x0a\x04ns", b"\x12\x80", b"\x15abcd", b"\xff" * 20])
def test_a_malformed_response_is_an_error(data: bytes) -> None:
    with pytest.raises(RpcError, match="malformed response"):
        rewrite_incrementally(large_responses.RANGE, data)
