"""Reading a prefix in pages."""

from __future__ import annotations

import pytest

from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.client.core.link import finish
from dualmode.client.recipes import paging
from dualmode.client.status import CallError
from dualmode.errors import Code, LimitReached

KEYS = [b"p/%03d" % number for number in range(100)]
TOO_MANY = LimitReached("max-range-keys", "a range may return fewer keys")


class Store:
    """A cluster whose revision rises with each request, and which refuses the pages that `refuses` selects."""

    def __init__(self, refuses=lambda request: False, error=TOO_MANY):
        self.refuses, self.error, self.requests = refuses, error, []

    async def read(self, request, timeout=None):
        self.requests.append((request.limit, request.revision))
        if self.refuses(request):
            raise CallError(self.error.code, self.error.message)
        return self.page(request.key, request.range_end, request.limit)

    def page(self, first, end, limit):
        found = [mvccpb.KeyValue(key=key) for key in [b"o", *KEYS, b"q"] if first <= key < end]
        header = pb.ResponseHeader(revision=10 + len(self.requests))
        return pb.RangeResponse(header=header, kvs=found[:limit], more=len(found) > limit)


def pages_of(store, page_keys, revision=0):
    return paging.Pages(store, b"p/", page_keys, revision)


def keys_of(pages):
    keys = []
    while pages.has_more:
        keys += [kv.key for kv in finish(pages.read()).kvs]
    return keys


@pytest.mark.parametrize(("revision", "revisions"), [(0, [0, 11, 11]), (7, [7, 7, 7])])
def test_every_key_is_read_once_and_at_one_revision(revision, revisions):
    pages = pages_of(store := Store(), 40, revision)
    assert keys_of(pages) == KEYS
    assert (store.requests, pages.revision) == ([(40, one) for one in revisions], revisions[-1])


@pytest.mark.parametrize("error", [TOO_MANY, CallError(Code.RESOURCE_EXHAUSTED, "message larger than max (9 vs. 8)")])
def test_pages_shrink_for_large_values_and_grow_back_to_their_size(monkeypatch, error):
    monkeypatch.setattr(paging, "_PAGES_BEFORE_GROWTH", 2)
    store = Store(lambda request: request.key < KEYS[0] + b"\1" and request.key > KEYS[0] and request.limit > 1, error)
    pages = pages_of(store, 6)
    pages.begin_with(store.page(b"p/", b"p0", 1), None)
    assert keys_of(pages) == KEYS
    assert [limit for limit, _ in store.requests[:11]] == [6, 3, 1, 1, 2, 2, 4, 4, 6, 6, 6]


@pytest.mark.parametrize(
    ("error", "limits"), [(TOO_MANY, [4, 2, 1]), (LimitReached("rate-limit", "too many calls"), [4])]
)
def test_a_refusal_that_no_smaller_page_avoids_is_raised(error, limits):
    with pytest.raises(CallError, match="limit reached"):
        keys_of(pages_of(store := Store(lambda request: True, error), 4))
    assert [limit for limit, _ in store.requests] == limits


@pytest.mark.parametrize(
    ("range_end", "limit", "reads"), [(None, 100, 0), (None, 5, 1), (KEYS[9], 5, 1), (KEYS[9], 50, 1)]
)
def test_reading_continues_after_a_page_from_a_transaction(range_end, limit, reads):
    pages = pages_of(store := Store(), 100)
    pages.begin_with(store.page(b"p/", range_end or b"p0", limit), range_end)
    assert keys_of(pages) == KEYS
    assert store.requests == [(100, 10)] * reads
