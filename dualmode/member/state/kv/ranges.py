"""Execution of a RangeRequest against the store.

The store holds serialized `mvccpb.KeyValue`s, so a response is built by concatenating them with a tag and a length.
Records are only parsed for filtering and sorting.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from dualmode.api import etcdserverpb
from dualmode.member.state.kv.counts import CountedView, Counting
from dualmode.member.state.kv.keys_only import without_values
from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.interval import interval

#: Fragments of a RangeResponse: two tags, `more = true` and `count = 1`.
_KVS_TAG: Final = b"\x12"
_COUNT_TAG: Final = b"\x20"
MORE: Final = b"\x18\x01"
_COUNT_OF_ONE: Final = b"\x20\x01"

#: Records that a keys-only range reads at a time, which limits how many values are in memory.
KEYS_ONLY_CHUNK: Final = 512
#: A range with a filter, or in a transaction, is ranked in the cache up to this limit.
_FEW_KEYS: Final = 64

#: Precomputed tag and length of a `kvs` element (field 2) for common record sizes.
_KNOWN_LENGTHS: Final = 4096
_KV_PREFIXES: Final = tuple(_KVS_TAG + varint(length) for length in range(_KNOWN_LENGTHS))

_NONE, _ASCEND, _DESCEND = 0, 1, 2
_BY_KEY: Final = 0
_BY_VALUE: Final = 4
#: The KeyValue tag for the sort targets KEY, VERSION, CREATE and MOD.
_SORT_TAGS: Final = (
    keyvalue.KEY_TAG,
    keyvalue.VERSION_TAG,
    keyvalue.CREATE_REVISION_TAG,
    keyvalue.MOD_REVISION_TAG,
)


class ReadTooLargeError(Exception):
    """The read may be too large for one event-loop iteration and must be done by `member.kv.incremental`."""


class ReadView(Protocol):
    """The part of the store (`storage.mvcc.store.Store`) that a range uses."""

    revision: int

    def get(self, key: bytes) -> bytes | None: ...

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]: ...

    def count(self, key: bytes, range_end: bytes, revision: int) -> int: ...


class CountEachTime:
    """A `Counting` that scans the view every time. Transactions use it, because their revision is still changing."""

    def total(self, view: CountedView, key: bytes, range_end: bytes, revision: int) -> int:
        return view.count(key, range_end, revision)

    def note_page(self, key: bytes, range_end: bytes, revision: int, total: int) -> None:
        """Do nothing, since pages of a transaction are not cached."""


_COUNT_EACH_TIME: Final = CountEachTime()


class CachedPage(NamedTuple):
    """Records from the range cache, already framed for a response."""

    elements: list[bytes]  # the `kvs` field in chunks
    total: int  # the number of records
    rest: bytes | None  # where the interval's remaining keys start, or None if there are none


class Ranking:
    """A request for the first `limit` records of [low, high) in the order of the KeyValue field `tag`."""

    __slots__ = ("filters", "high", "is_descending", "is_page", "limit", "low", "revision", "tag")

    def __init__(self, request: etcdserverpb.RangeRequest) -> None:
        self.low, self.high = interval(request.key, request.range_end)
        self.limit: int = request.limit if request.limit > 0 else sys.maxsize
        self.revision: int = request.revision
        self.tag: int = _SORT_TAGS[request.sort_target]
        self.is_descending: bool = request.sort_order == _DESCEND
        #: The tag, the lowest and the highest allowed value of each field that the request filters by.
        self.filters: list[tuple[int, int, int]] = []
        self._add_filter(keyvalue.CREATE_REVISION_TAG, request.min_create_revision, request.max_create_revision)
        self._add_filter(keyvalue.MOD_REVISION_TAG, request.min_mod_revision, request.max_mod_revision)
        #: Whether the records are simply the first in key order, so that the store need not read the others.
        self.is_page = not (self.filters or _is_sorted(request) or _asks_for_first(request))

    def _add_filter(self, tag: int, lowest: int, highest: int) -> None:
        if lowest or highest:
            self.filters.append((tag, lowest, highest or sys.maxsize))


class Ranked(NamedTuple):
    """The result of a `Ranking`."""

    elements: list[bytes]  # the `kvs` field in chunks
    records: int  # the number of records in `elements`
    has_more: bool  # whether more records pass the filters
    total: int  # the number of keys in the interval, whatever the filters


class CachedRanges(Protocol):
    """A cache of framed records at the current and older revisions (`member.kv.range_cache`)."""

    def has(self, revision: int) -> bool: ...

    def read(self, low: bytes, high: bytes | None, limit: int, revision: int) -> CachedPage: ...

    def ranked(self, ranking: Ranking) -> Ranked: ...


def execute(
    view: ReadView,
    request: etcdserverpb.RangeRequest,
    header_field: bytes,
    counting: Counting = _COUNT_EACH_TIME,
    cache: CachedRanges | None = None,
    chunk_keys: int = KEYS_ONLY_CHUNK,
) -> bytes:
    """Return the serialized RangeResponse. Raises COMPACTED or FUTURE_REVISION.

    With a `cache`, intervals are read only from it, and a request that it cannot serve in one event-loop iteration
    raises `ReadTooLargeError`. The cache must have values exactly if the request wants them. Transactions pass no
    cache. A keys-only range reads `chunk_keys` records at a time.
    """
    from_store, from_cache = _ROUTES[_kind_of(request)]
    if cache is None or from_cache is None:
        fields = from_store(view, request, counting, chunk_keys)
    elif cache.has(request.revision):
        fields = from_cache(cache, view, request, counting)
    else:
        raise ReadTooLargeError
    fields.insert(0, header_field)
    return b"".join(fields)


def _kind_of(request: etcdserverpb.RangeRequest) -> str:
    """Return the request's row in `_ROUTES`."""
    if request.count_only:
        return "count"
    if not request.range_end:
        return "key with options" if request.keys_only or is_filtered(request) else "key"
    if _is_ranked(request):
        return "top few"
    if is_filtered(request) or _is_sorted(request):
        return "filtered or sorted"
    return "all keys" if request.keys_only and request.limit <= 0 else "page"


def _count(view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting, chunk_keys: int) -> list[bytes]:
    return [count_field(counting.total(view, request.key, request.range_end, request.revision))]


def _key(view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting, chunk_keys: int) -> list[bytes]:
    key, revision = request.key, request.revision
    found = [view.get(key)] if not revision else view.select(key, b"", revision, 1)
    kv = found[0] if found else None
    return [] if kv is None else [field(kv), _COUNT_OF_ONE]


def _all_keys(view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting, chunk_keys: int) -> list[bytes]:
    """Read all keys of an interval, holding few values in memory at a time."""
    key, range_end, revision = request.key, request.range_end, request.revision
    fields: list[bytes] = []
    count = 0
    while True:
        chunk = view.select(key, range_end, revision, chunk_keys)
        fields.append(without_values(elements(chunk)))
        count += len(chunk)
        if len(chunk) < chunk_keys:
            fields.append(count_field(count))
            return fields
        key = keyvalue.key_of(chunk[-1]) + b"\0"


def _general(view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting, chunk_keys: int) -> list[bytes]:
    """Fetch, filter, sort and limit the records. Every other reader of records is a cheaper way to this result."""
    kvs, count = _fetch(view, request, counting, chunk_keys)
    if is_filtered(request):
        kvs = filtered(kvs, request)
    kvs = _sort(kvs, request)
    has_more = 0 < request.limit < len(kvs)
    fields = elements(kvs[: request.limit] if has_more else kvs)
    if request.keys_only:
        fields = [without_values(fields)]
    if has_more:
        fields.append(MORE)
    fields.append(count_field(count))
    return fields


def _top_few(
    cache: CachedRanges, view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting
) -> list[bytes]:
    return [ranked_fields(cache.ranked(Ranking(request)))]


def _defer(cache: CachedRanges, view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting) -> list[bytes]:
    raise ReadTooLargeError


def _page(cache: CachedRanges, view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting) -> list[bytes]:
    key, range_end, limit = request.key, request.range_end, max(request.limit, 0)
    revision = request.revision if request.revision > 0 else view.revision
    found, count, rest = cache.read(*interval(key, range_end), limit, revision)
    if rest is not None:
        count = counting.total(view, key, range_end, revision)
        counting.note_page(rest, range_end, revision, count - limit)
        found.append(MORE)
    found.append(count_field(count))
    return found


#: A reader returns the serialized fields of a RangeResponse that follow its header.
_StoreReader = Callable[[ReadView, etcdserverpb.RangeRequest, Counting, int], list[bytes]]
_CacheReader = Callable[[CachedRanges, ReadView, etcdserverpb.RangeRequest, Counting], list[bytes]]

#: The readers for each kind of request: without a cache, and with one if that makes a difference.
_ROUTES: Final[dict[str, tuple[_StoreReader, _CacheReader | None]]] = {
    "count": (_count, None),
    "key": (_key, None),
    "key with options": (_general, None),
    "top few": (_general, _top_few),
    "filtered or sorted": (_general, _defer),
    "all keys": (_all_keys, _page),
    "page": (_general, _page),
}


def _is_ranked(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether the request asks for the top few records by a numeric field, or for the last few by key."""
    if request.limit <= 0:
        return False
    if is_filtered(request):
        return _asks_for_first(request)
    if request.sort_target == _BY_KEY:
        return bool(request.sort_order == _DESCEND)
    return bool(request.sort_target != _BY_VALUE and request.sort_order != _NONE)


def suits_ranking(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether a transaction should read this range from the cache, as a `Ranking`."""
    return not request.revision and (_asks_for_first(request) or _kind_of(request) in ("page", "all keys"))


def _asks_for_first(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether the request asks for an interval's first or last few keys by name or number, as locks do."""
    if not 0 < request.limit <= _FEW_KEYS or not request.range_end or request.count_only:
        return False
    return bool(request.sort_target != _BY_VALUE and request.sort_order != _NONE)


def ranked_fields(ranked: Ranked) -> bytes:
    """Return the `kvs`, `more` and `count` fields of a RangeResponse."""
    more = MORE if ranked.has_more else b""
    return b"".join(ranked.elements) + more + count_field(ranked.total)


def elements(kvs: list[bytes]) -> list[bytes]:
    """Return the chunks of a serialized `kvs` field: each record preceded by its tag and length."""
    lengths = list(map(len, kvs))
    parts = kvs + kvs
    parts[1::2] = kvs
    try:
        parts[::2] = [_KV_PREFIXES[length] for length in lengths]
    except IndexError:
        parts[::2] = [_KVS_TAG + varint(length) for length in lengths]
    return parts


def _is_sorted(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether the request asks for an order other than ascending by key."""
    if request.sort_target == _BY_KEY:
        return bool(request.sort_order == _DESCEND)
    return True


def one_key(kv: bytes | None, header_field: bytes) -> bytes:
    """Return the serialized RangeResponse for a single key, where None means that the key does not exist."""
    return header_field if kv is None else header_field + field(kv) + _COUNT_OF_ONE


def field(kv: bytes) -> bytes:
    """Frame a record as field 2, which is `kvs` in a RangeResponse and `prev_kv` in a PutResponse."""
    length = len(kv)
    return (_KV_PREFIXES[length] if length < _KNOWN_LENGTHS else _KVS_TAG + varint(length)) + kv


def count_field(count: int) -> bytes:
    """Return the serialized `count` field of a RangeResponse."""
    return _COUNT_TAG + varint(count) if count else b""


def is_filtered(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether the request filters by creation or modification revision."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def sorts_by_value(request: etcdserverpb.RangeRequest) -> bool:
    """Return whether the request orders the records by their values."""
    return bool(request.sort_target == _BY_VALUE)


def _fetch(
    view: ReadView, request: etcdserverpb.RangeRequest, counting: Counting, chunk_keys: int
) -> tuple[list[bytes], int]:
    """Return the interval's records and its total count, reading at most limit + 1 records if the order allows.

    The count ignores the limit and the filters. Only an explicit sort order or a filter reads the whole interval. Given
    a sort target without an order, etcd sorts just the records that it fetched under the limit.
    """
    key, range_end, revision, limit = request.key, request.range_end, request.revision, request.limit
    if limit <= 0 or request.sort_order != _NONE or is_filtered(request):
        kvs = _select_all(view, request, chunk_keys)
        return kvs, len(kvs)
    kvs = view.select(key, range_end, revision, limit + 1)
    if len(kvs) <= limit:
        return kvs, len(kvs)
    total = counting.total(view, key, range_end, revision)
    counting.note_page(keyvalue.key_of(kvs[limit - 1]) + b"\0", range_end, revision or view.revision, total - limit)
    return kvs, total


def _select_all(view: ReadView, request: etcdserverpb.RangeRequest, chunk_keys: int) -> list[bytes]:
    """Return all records of the interval. A keys-only request that does not sort by value gets them without values."""
    key, range_end, revision = request.key, request.range_end, request.revision
    if not request.keys_only or request.sort_target == _BY_VALUE:
        return view.select(key, range_end, revision, 0)
    found: list[bytes] = []
    while True:
        chunk = view.select(key, range_end, revision, chunk_keys)
        found += [keyvalue.without_value(kv) for kv in chunk]
        if len(chunk) < chunk_keys or not range_end:
            return found
        key = keyvalue.key_of(chunk[-1]) + b"\0"


def filtered(kvs: list[bytes], request: etcdserverpb.RangeRequest) -> list[bytes]:
    """Return the records that pass the request's revision filters."""
    low_mod, high_mod = request.min_mod_revision, request.max_mod_revision
    low_create, high_create = request.min_create_revision, request.max_create_revision
    kept = []
    for kv in kvs:
        mod, create = keyvalue.number_of(kv, keyvalue.MOD_REVISION_TAG), 0
        if low_create or high_create:
            create = keyvalue.number_of(kv, keyvalue.CREATE_REVISION_TAG)
        if (high_mod and mod > high_mod) or (low_mod and mod < low_mod):
            continue
        if (high_create and create > high_create) or (low_create and create < low_create):
            continue
        kept.append(kv)
    return kept


#: The sort key function for each sort target.
_SORTED_BY: Final[tuple[Callable[[bytes], Any], ...]] = (
    keyvalue.key_of,
    lambda kv: keyvalue.number_of(kv, keyvalue.VERSION_TAG),
    lambda kv: keyvalue.number_of(kv, keyvalue.CREATE_REVISION_TAG),
    lambda kv: keyvalue.number_of(kv, keyvalue.MOD_REVISION_TAG),
    keyvalue.value_of,
)


class SortOrder(NamedTuple):
    """The order in which a request wants its records."""

    of: Callable[[bytes], Any]  #: extracts the sort value from a record
    is_descending: bool


def sort_order(request: etcdserverpb.RangeRequest) -> SortOrder | None:
    """Return the request's sort order, or None if it is ascending by key."""
    order, target = request.sort_order, request.sort_target
    if target != _BY_KEY and order == _NONE:
        order = _ASCEND
    if order == _NONE or (target == _BY_KEY and order == _ASCEND):
        return None
    return SortOrder(_SORTED_BY[target], order == _DESCEND)


def _sort(kvs: list[bytes], request: etcdserverpb.RangeRequest) -> list[bytes]:
    order = sort_order(request)
    if order is None:
        return kvs
    return sorted(kvs, key=order.of, reverse=order.is_descending)
