"""Reading the contenders ahead of a key, from a scripted member."""

from __future__ import annotations

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.link import finish
from dualmode.client.recipes.queue import Place, ahead
from dualmode.client.status import CallError
from dualmode.errors import Code, LimitReached

TOO_MANY = LimitReached("max-range-keys", "a range may return fewer keys")


class Queue:
    """A member whose `keys` were created in this order, from revision 1. It refuses to return more than `most`."""

    def __init__(self, keys, most=100, error=TOO_MANY):
        self.kvs = [mvccpb.KeyValue(key=key, create_revision=at, lease=1) for at, key in enumerate(keys, 1)]
        self.most, self.error, self.limits = most, error, []

    async def transact(self, request, timeout, repeatable):
        compare, read = request.compare[0], request.success[0].request_range
        assert (repeatable, read.sort_order, read.sort_target) == (True, read.DESCEND, read.CREATE)
        self.limits.append(read.limit)
        assert len(self.limits) < 10, "the same read is repeated"
        found = [kv for kv in self.kvs[: read.max_create_revision] if read.key <= kv.key < read.range_end][::-1]
        page = found[: read.limit or None]
        if len(page) > self.most:
            raise CallError(self.error.code, self.error.message)
        return pb.TxnResponse(
            header={"revision": 99},
            succeeded=any((kv.key, kv.create_revision) == (compare.key, compare.create_revision) for kv in self.kvs),
            responses=[{"response_range": {"kvs": page, "more": len(found) > len(page)}}],
        )

    def writers_ahead_of_last(self, count=1, joined_at=None):
        place = Place(self.kvs[-1].key, joined_at or len(self.kvs), self.kvs[-1].lease)
        found, revision = finish(ahead(self, place, count, lambda kv: b".read" not in kv.key, True, 1))
        assert revision == 99
        return [kv.key for kv in found]


def readers(count):
    return [b"q/r%d.read" % number for number in range(count)]


@pytest.mark.parametrize(
    ("keys", "count", "most", "expected", "limits"),
    [
        pytest.param([b"key", b"other/1", b"q/1"], 1, 100, [], [1], id="the first"),
        pytest.param([b"a/q/1", b"a/2", b"a/q/3"], 1, 100, [b"a/q/1"], [1], id="a name with a slash"),
        pytest.param([b"q/1", b"q/2", b"q/3"], 1, 100, [b"q/2"], [1], id="a lock"),
        pytest.param([b"q/1", b"q/2", b"q/3", b"q/4"], 2, 100, [b"q/3", b"q/2"], [2], id="a semaphore"),
        pytest.param([b"q/1", b"q/2", b"q/nested/1", b"q/3"], 1, 100, [b"q/2"], [1, 0], id="a nested queue"),
        pytest.param([b"q/1", b"q/2", *readers(8)], 1, 100, [b"q/2"], [8], id="a reader near its writer"),
        pytest.param([b"q/1", b"q/2", *readers(9)], 1, 100, [b"q/2"], [8, 0], id="a reader far from its writer"),
        pytest.param([b"q/1", b"q/2", *readers(1)], 1, 1, [b"q/2"], [8, 1], id="a member with a low limit"),
    ],
)
def test_the_whole_queue_is_read_only_if_the_nearest_keys_do_not_decide(keys, count, most, expected, limits):
    queue = Queue(keys, most)
    assert (queue.writers_ahead_of_last(count), queue.limits) == (expected, limits)


@pytest.mark.parametrize(("error", "limits"), [(TOO_MANY, [8, 1]), (LimitReached("rate-limit", "too many calls"), [8])])
def test_a_refusal_that_no_smaller_read_avoids_is_raised(error, limits):
    queue = Queue([b"q/1", *readers(1)], 0, error)
    with pytest.raises(CallError, match="limit reached"):
        queue.writers_ahead_of_last()
    assert queue.limits == limits


def test_a_key_that_was_created_again_has_left_the_queue():
    with pytest.raises(CallError) as caught:
        Queue([b"q/1", b"q/2", b"q/3"]).writers_ahead_of_last(joined_at=2)
    assert caught.value.code is Code.NOT_FOUND
