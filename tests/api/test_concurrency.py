"""Keys and requests of elections and locks."""

import pytest

from dualmode.api import concurrency
from dualmode.api import etcdserverpb as pb


@pytest.mark.parametrize(
    ("name", "lease_id", "key"),
    [
        (b"x", 0x1638A20C9235C80C, b"x/1638a20c9235c80c"),
        (b"", 255, b"/ff"),
        (b"a/b", 1, b"a/b/1"),
        (b"x", -5, b"x/-5"),
        (b"\xff", 16, b"\xff/10"),
    ],
)
def test_a_key_is_the_name_followed_by_the_hexadecimal_lease_id(name: bytes, lease_id: int, key: bytes) -> None:
    assert concurrency.key_of(name, lease_id) == key


def test_the_queue_range_covers_exactly_the_keys_under_the_name() -> None:
    request = concurrency.oldest(concurrency.prefix_of(b"x"))
    assert (request.key, request.range_end, request.limit) == (b"x/", b"x0", 1)


def test_predecessors_are_selected_by_create_revision() -> None:
    request = concurrency.last_before(b"x/", 7)
    assert request.max_create_revision == 6
    assert (request.sort_order, request.sort_target) == (pb.RangeRequest.DESCEND, pb.RangeRequest.CREATE)


@pytest.mark.parametrize("succeeded", [True, False])
def test_the_queue_position_is_the_create_revision(succeeded: bool) -> None:
    kv = {"kvs": [{"create_revision": 4}]}
    response = pb.TxnResponse(
        header=pb.ResponseHeader(revision=9), succeeded=succeeded, responses=[pb.ResponseOp(response_range=kv)]
    )
    assert concurrency.create_revision_of(response) == (9 if succeeded else 4)


def test_changes_to_a_key_are_conditional_on_ownership() -> None:
    for request in (concurrency.replace(b"x/1", 4, b"v", 1), concurrency.leave(b"x/1", 4)):
        (compare,) = request.compare
        assert (compare.key, compare.target, compare.create_revision) == (b"x/1", pb.Compare.CREATE, 4)
        assert not request.failure
