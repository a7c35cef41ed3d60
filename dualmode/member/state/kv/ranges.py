"""Decides: a Range request against the store, answered as bytes.

The store holds serialised `mvccpb.KeyValue`s; an answer is put together from them with tag and length, nothing is
decoded but where a filter or a sort needs it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from dualmode.member.state.kv.counts import CountedView, Counting
from dualmode.member.state.kv.keys_only import without_values
from dualmode.runtime.varints import varint
from dualmode.storage.mvcc import keyvalue
from dualmode.storage.mvcc.interval import interval

#: Records read at a time by a range that wants keys only: their values need not all be in memory at once.
KEYS_ONLY_PIECE: Final = 512

#: Tag and length of a `kvs` element (field 2), by length, for the lengths that matter.
_KNOWN_LENGTHS: Final = 4096
_KV_PREFIXES: Final = tuple(b"\x12" + varint(length) for length in range(_KNOWN_LENGTHS))

_NONE, _ASCEND, _DESCEND = 0, 1, 2
_BY_KEY: Final = 0
_BY_VALUE: Final = 4
#: Of each sort target that is no value, its tag: KEY, VERSION, CREATE, MOD.
_SORT_TAGS: Final = (
    keyvalue.KEY_TAG,
    keyvalue.VERSION_TAG,
    keyvalue.CREATE_REVISION_TAG,
    keyvalue.MOD_REVISION_TAG,
)


class ReadTooLargeError(Exception):
    """The answer is long, or nobody knows: it is to be read in steps (`member.kv.long_range`)."""


class ReadView(Protocol):
    """What a range needs of the store (`storage.mvcc.Store`)."""

    revision: int

    def get(self, key: bytes) -> bytes | None: ...

    def select(self, key: bytes, range_end: bytes, revision: int, limit: int) -> list[bytes]: ...

    def count(self, key: bytes, range_end: bytes, revision: int) -> int: ...


class CountEachTime:
    """Counts by asking the view: inside transactions, where a revision is not over yet."""

    def total(self, view: CountedView, key: bytes, range_end: bytes, revision: int) -> int:
        return view.count(key, range_end, revision)

    def note_page(self, key: bytes, range_end: bytes, revision: int, total: int) -> None:
        """Nobody goes on from a page of a transaction."""


_COUNT_EACH_TIME: Final = CountEachTime()


class CachedPage(NamedTuple):
    """Records that are framed already."""

    elements: list[bytes]  #: of all keys, one behind the other, in pieces
    total: int  #: how many keys these are
    rest: bytes | None  #: the interval has more keys: all of them from here on


class CachedRanges(Protocol):
    """Who has records framed, as they are now or were lately (`member.kv.range_cache`)."""

    def has(self, revision: int) -> bool: ...

    def read(self, low: bytes, high: bytes | None, limit: int, revision: int) -> CachedPage: ...

    def ranked(
        self, low: bytes, high: bytes | None, limit: int, revision: int, tag: int, is_descending: bool
    ) -> tuple[list[bytes], int]: ...


def execute(
    view: ReadView,
    request: Any,
    header_field: bytes,
    counting: Counting = _COUNT_EACH_TIME,
    cache: CachedRanges | None = None,
    piece_keys: int = KEYS_ONLY_PIECE,
) -> bytes:
    """The serialised RangeResponse; raises COMPACTED or FUTURE_REVISION.

    `cache` are asked for what is there now or was lately, in the order of keys; they have values or not, as the
    request wants it. What is not for them, or too much for one turn of the loop, raises `ReadTooLargeError`. Inside a
    transaction there are none. Of records whose values are not wanted, `piece_keys` are read at a time."""
    key, range_end, revision = request.key, request.range_end, request.revision
    if request.count_only:
        return header_field + count_field(counting.total(view, key, range_end, revision))
    if not range_end and not request.keys_only and not is_filtered(request):
        found = [view.get(key)] if not revision else view.select(key, b"", revision, 1)
        return one_key(found[0] if found else None, header_field)
    if cache is not None and _is_ranked(request) and cache.has(revision):
        return header_field + _ranked(cache, request)
    if cache is not None and range_end:
        if is_filtered(request) or _is_sorted(request) or not cache.has(revision):
            raise ReadTooLargeError
        return header_field + _page(cache, view, request, counting)
    if request.keys_only and request.limit <= 0 and not is_filtered(request) and not _is_sorted(request):
        return header_field + _all_keys(view, request, piece_keys)
    kvs, count = _fetch(view, request, counting, piece_keys)
    if is_filtered(request):
        kvs = filtered(kvs, request)
    kvs = _sort(kvs, request)
    limit = request.limit
    more = 0 < limit < len(kvs)
    if more:
        kvs = kvs[:limit]
    parts = elements(kvs)
    parts = [header_field, without_values(parts)] if request.keys_only else [header_field, *parts]
    if more:
        parts.append(b"\x18\x01")
    parts.append(count_field(count))
    return b"".join(parts)


def _page(cache: CachedRanges, view: ReadView, request: Any, counting: Counting) -> bytes:
    key, range_end, limit = request.key, request.range_end, max(request.limit, 0)
    revision = request.revision if request.revision > 0 else view.revision
    found, count, rest = cache.read(*interval(key, range_end), limit, revision)
    if rest is not None:
        count = counting.total(view, key, range_end, revision)
        counting.note_page(rest, range_end, revision, count - limit)
        found.append(b"\x18\x01")
    found.append(count_field(count))
    return b"".join(found)


def _is_ranked(request: Any) -> bool:
    """Whether the first few of an interval are wanted in the order of a number, or the last ones in that of keys."""
    if request.limit <= 0 or not request.range_end or is_filtered(request):
        return False
    if request.sort_target == _BY_KEY:
        return bool(request.sort_order == _DESCEND)
    return bool(request.sort_target != _BY_VALUE and request.sort_order != _NONE)


def _ranked(cache: CachedRanges, request: Any) -> bytes:
    low, high = interval(request.key, request.range_end)
    tag, is_descending = _SORT_TAGS[request.sort_target], request.sort_order == _DESCEND
    found, count = cache.ranked(low, high, request.limit, request.revision, tag, is_descending)
    if request.limit < count:
        found.append(b"\x18\x01")
    found.append(count_field(count))
    return b"".join(found)


def elements(kvs: list[bytes]) -> list[bytes]:
    """Records as elements of `kvs`: prefix, record, prefix, record ..."""
    lengths = list(map(len, kvs))
    parts = kvs + kvs
    parts[1::2] = kvs
    try:
        parts[::2] = [_KV_PREFIXES[length] for length in lengths]
    except IndexError:
        parts[::2] = [b"\x12" + varint(length) for length in lengths]
    return parts


def _is_sorted(request: Any) -> bool:
    """Whether anything but the order of the keys is asked for."""
    if request.sort_target == _BY_KEY:
        return bool(request.sort_order == _DESCEND)
    return True


def _all_keys(view: ReadView, request: Any, piece_keys: int) -> bytes:
    """The keys of a whole interval, and their count, with few values in memory at a time."""
    key, range_end, revision = request.key, request.range_end, request.revision
    parts: list[bytes] = []
    count = 0
    while True:
        piece = view.select(key, range_end, revision, piece_keys)
        parts.append(without_values(elements(piece)))
        count += len(piece)
        if len(piece) < piece_keys or not range_end:
            parts.append(count_field(count))
            return b"".join(parts)
        key = keyvalue.key_of(piece[-1]) + b"\0"


def one_key(kv: bytes | None, header_field: bytes) -> bytes:
    """The serialised RangeResponse for one key: its record and a count of 1, or neither."""
    return header_field if kv is None else header_field + field(kv) + b"\x20\x01"


def field(kv: bytes) -> bytes:
    """One element of `kvs`. (`prev_kv` of PutResponse is field 2 as well.)"""
    length = len(kv)
    return (_KV_PREFIXES[length] if length < _KNOWN_LENGTHS else b"\x12" + varint(length)) + kv


def count_field(count: int) -> bytes:
    """What a RangeResponse ends with."""
    return b"\x20" + varint(count) if count else b""


def is_filtered(request: Any) -> bool:
    """Whether records are left out by their revisions."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _fetch(view: ReadView, request: Any, counting: Counting, piece_keys: int) -> tuple[list[bytes], int]:
    """What the interval holds and how many keys that is; no more than limit + 1 where the order allows it.

    `count` is of the whole interval whatever limit and filters say. A limit is dropped for an explicit order or a
    filter only: etcd sorts what an order-less request for another target fetched under its limit.
    """
    key, range_end, revision, limit = request.key, request.range_end, request.revision, request.limit
    if limit <= 0 or request.sort_order != _NONE or is_filtered(request):
        kvs = _select_all(view, request, piece_keys)
        return kvs, len(kvs)
    kvs = view.select(key, range_end, revision, limit + 1)
    if len(kvs) <= limit:
        return kvs, len(kvs)
    total = counting.total(view, key, range_end, revision)
    counting.note_page(keyvalue.key_of(kvs[limit - 1]) + b"\0", range_end, revision or view.revision, total - limit)
    return kvs, total


def _select_all(view: ReadView, request: Any, piece_keys: int) -> list[bytes]:
    """The whole interval. Who wants keys only, and does not sort by values, gets by with few values in memory."""
    key, range_end, revision = request.key, request.range_end, request.revision
    if not request.keys_only or request.sort_target == _BY_VALUE:
        return view.select(key, range_end, revision, 0)
    found: list[bytes] = []
    while True:
        piece = view.select(key, range_end, revision, piece_keys)
        found += [keyvalue.without_value(kv) for kv in piece]
        if len(piece) < piece_keys or not range_end:
            return found
        key = keyvalue.key_of(piece[-1]) + b"\0"


def filtered(kvs: list[bytes], request: Any) -> list[bytes]:
    """Those that the revisions in the request let pass."""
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


#: What each sort target takes of a record.
_SORTED_BY: Final[tuple[Callable[[bytes], Any], ...]] = (
    keyvalue.key_of,
    lambda kv: keyvalue.number_of(kv, keyvalue.VERSION_TAG),
    lambda kv: keyvalue.number_of(kv, keyvalue.CREATE_REVISION_TAG),
    lambda kv: keyvalue.number_of(kv, keyvalue.MOD_REVISION_TAG),
    keyvalue.value_of,
)


class SortOrder(NamedTuple):
    """How a request wants its records sorted."""

    of: Callable[[bytes], Any]  #: what counts of a record
    is_descending: bool


def sort_order(request: Any) -> SortOrder | None:
    """None where that is the order of keys."""
    order, target = request.sort_order, request.sort_target
    if target != _BY_KEY and order == _NONE:
        order = _ASCEND
    if order == _NONE or (target == _BY_KEY and order == _ASCEND):
        return None
    return SortOrder(_SORTED_BY[target], order == _DESCEND)


def _sort(kvs: list[bytes], request: Any) -> list[bytes]:
    order = sort_order(request)
    if order is None:
        return kvs
    return sorted(kvs, key=order.of, reverse=order.is_descending)
