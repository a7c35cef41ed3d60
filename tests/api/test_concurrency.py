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


def test_the_request_for_the_oldest_lock_key_covers_exactly_the_prefix_of_the_lock() -> None:
    request = concurrency.oldest(concurrency.prefix_of(b"x"))
    assert (request.key, request.range_end, request.limit) == (b"x/", b"x0", 1)


def test_the_previous_waiter_for_a_lock_is_selected_by_create_revision() -> None:
    request = concurrency.last_before(b"x/", 7)  # 7 is the create revision of the caller's own key
    assert request.max_create_revision == 6
    assert (request.sort_order, request.sort_target) == (pb.RangeRequest.DESCEND, pb.RangeRequest.CREATE)


@pytest.mark.parametrize("succeeded", [True, False])
def test_the_create_revision_of_a_lock_key_is_read_from_the_transaction_response(succeeded: bool) -> None:
    """It is the header's revision if the transaction created the key, and otherwise that of the existing key."""
    kv = {"kvs": [{"create_revision": 4}]}
    response = pb.TxnResponse(
        header=pb.ResponseHeader(revision=9), succeeded=succeeded, responses=[pb.ResponseOp(response_range=kv)]
    )
    assert concurrency.create_revision_of(response) == (9 if succeeded else 4)


def test_updating_or_deleting_a_lock_key_is_conditional_on_its_create_revision() -> None:
    """Both helpers build a transaction for the key x/1, which was created at revision 4."""
    for request in (concurrency.replace(b"x/1", 4, b"v", 1), concurrency.leave(b"x/1", 4)):
        (compare,) = request.compare
        assert (compare.key, compare.target, compare.create_revision) == (b"x/1", pb.Compare.CREATE, 4)
        assert not request.failure
