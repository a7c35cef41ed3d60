"""A segment of the range cache: adjacent records, serialized as in a RangeResponse, that can be sliced and updated."""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from dualmode.runtime.varints import read_varint
from dualmode.storage.mvcc import keyvalue

#: Memory for each parsed or changed record: its key and two list entries.
SEGMENT_KEY_OVERHEAD_BYTES: Final = 100
#: What a segment counts toward the budget besides its records. It takes 500 bytes, but a higher figure limits the
#: number of segments, which eviction has to sort: 16,000 take about 10 ms.
SEGMENT_OVERHEAD_BYTES: Final = 2048
#: A segment is sliced for every range that ends in it and copied for every change. Copying 35 kB takes 3 µs.
SEGMENT_KEYS: Final = 128
SEGMENT_BYTES: Final = 64 * 1024
#: Pending changes per segment. Merging more would cost more than reading the segment again.
SEGMENT_CHANGES: Final = 16
#: The maximum size of one read from the store.
SEGMENTS_READ_KEYS: Final = 1024
SEGMENTS_READ_BYTES: Final = 1024 * 1024
#: How much a range may return, and read from the store or sort, in one event-loop iteration: a few ms of work.
RESPONSE_BYTES: Final = 1024 * 1024
RESPONSE_READ_BYTES: Final = 2 * 1024 * 1024
RESPONSE_READ_KEYS: Final = 8192
#: A transaction's page is counted in the cache only if its whole interval is this small: 1,000 keys without values.
COUNTED_BYTES: Final = 256 * 1024

_ONE_BYTE_LENGTHS: Final = 0x80
#: The memory of a Python integer and its list entry.
_NUMBER_BYTES: Final = 40


@dataclass(frozen=True, slots=True)
class SegmentBounds:
    """Size limits for segments and for the reads that use them."""

    keys: int = SEGMENT_KEYS
    size_bytes: int = SEGMENT_BYTES
    #: Pending changes per segment.
    changes: int = SEGMENT_CHANGES
    #: The maximum size of one read from the store.
    read_keys: int = SEGMENTS_READ_KEYS
    read_bytes: int = SEGMENTS_READ_BYTES
    #: The maximum size of a response, and how much may be read from the store for it.
    response_bytes: int = RESPONSE_BYTES
    response_read_bytes: int = RESPONSE_READ_BYTES
    response_read_keys: int = RESPONSE_READ_KEYS
    #: The maximum memory of the segments that a transaction's page may use.
    counted_bytes: int = COUNTED_BYTES


DEFAULT_BOUNDS: Final = SegmentBounds()


class CachedSegment:
    """All records in [low, high), which may be none. Owned by `RangeCache`."""

    __slots__ = (
        "_extremes",
        "_keys",
        "_lengths",
        "_numbers",
        "changes",
        "count",
        "differs_until",
        "elements",
        "high",
        "is_hot",
        "last_use",
        "low",
        "same_since",
        "size_bytes",
    )

    def __init__(
        self, low: bytes, high: bytes | None, elements: bytes, count: int, same_since: int = sys.maxsize
    ) -> None:
        #: The segment has not changed after `same_since`, and has changed after `differs_until`. Revisions in between
        #: have not been examined.
        self.same_since = same_since
        self.differs_until = 0
        self.low = low
        #: None means unbounded.
        self.high = high
        #: The serialized `kvs` field of a RangeResponse, with one element per key.
        self.elements = elements
        self.count = count
        #: Changes for `renew` to merge: each key's new KeyValue, or b"" if it was deleted.
        self.changes: dict[bytes, bytes] = {}
        #: The keys and the lengths of their elements, parsed at the first slice or change.
        self._keys: list[bytes] = []
        self._lengths: list[int] = []
        #: The values of a numeric KeyValue field, by its tag, extracted at the first sort by that field.
        self._numbers: dict[int, list[int]] = {}
        #: The lowest and the highest of each list in `_numbers`, once they have been asked for.
        self._extremes: dict[int, tuple[int, int]] = {}
        #: Memory use, including pending changes.
        self.size_bytes = SEGMENT_OVERHEAD_BYTES + len(elements)
        self.last_use = 0
        #: Whether the whole segment has been read more than once.
        self.is_hot = False

    def slice(self, low: bytes, high: bytes | None, maximum: int = sys.maxsize) -> tuple[bytes, int, bytes | None]:
        """Return the elements of the first `maximum` keys in [low, high), their number, and the next start key.

        The start key is None unless the segment has more records in the interval.
        """
        first, end = self.places(low, high)
        rest = None
        if end - first > maximum:
            end = first + maximum
            rest = self._keys[end - 1] + b"\0" if maximum else low
        lengths = self._lengths
        start = sum(lengths[:first])
        return self.elements[start : start + sum(lengths[first:end])], end - first, rest

    def slice_changed(
        self, low: bytes, high: bytes | None, changes: dict[bytes, bytes], element_of: Callable[[bytes], bytes]
    ) -> tuple[bytes, int]:
        """Return the elements of all keys in [low, high) with `changes` applied, and their number.

        `changes` must be in key order and within the interval, and the segment must have no pending changes.
        """
        at, end = self.places(low, high)
        keys, lengths, elements = self._keys, self._lengths, self.elements
        count, start = end - at, sum(lengths[:at])
        chunks: list[bytes] = []
        for key, kv in changes.items():
            if at < end and keys[at] < key:  # unchanged records come first
                place = bisect_left(keys, key, at, end)
                stop = start + sum(lengths[at:place])
                chunks.append(elements[start:stop])
                at, start = place, stop
            if at < end and keys[at] == key:
                at, start = at + 1, start + lengths[at]
                count -= 1
            if kv:
                chunks.append(element_of(kv))
                count += 1
        chunks.append(elements[start : start + sum(lengths[at:end])])
        return b"".join(chunks), count

    def places(self, low: bytes, high: bytes | None) -> tuple[int, int]:
        """Return the start and end index of the keys in [low, high)."""
        self._parse()
        keys = self._keys
        return bisect_left(keys, low), len(keys) if high is None else bisect_left(keys, high)

    def has_numbers(self, tag: int) -> bool:
        """Return whether the result of `numbers(tag)` is cached."""
        return tag in self._numbers

    def numbers(self, tag: int) -> list[int]:
        """Return the value of the numeric KeyValue field `tag` for each record."""
        found = self._numbers.get(tag)
        if found is None:
            self._parse()
            found, end = [], 0
            for length in self._lengths:
                start, end = end, end + length
                found.append(keyvalue.number_of(_record(self.elements[start:end]), tag))
            self._numbers[tag] = found
            self._update_size()
        return found

    def extremes(self, tag: int) -> tuple[int, int]:
        """Return the lowest and the highest of `numbers(tag)`. The segment must not be empty."""
        found = self._extremes.get(tag)
        if found is None:
            numbers = self.numbers(tag)
            found = self._extremes[tag] = min(numbers), max(numbers)
        return found

    def element(self, place: int) -> bytes:
        """Return the element of the key at index `place`."""
        start = sum(self._lengths[:place])
        return self.elements[start : start + self._lengths[place]]

    def renew(self, element_of: Callable[[bytes], bytes]) -> None:
        """Merge the pending changes. `element_of` frames a KeyValue."""
        self._rebuild_from(self, self.changes, element_of)
        self.changes = {}

    def changed(self, changes: dict[bytes, bytes], element_of: Callable[[bytes], bytes]) -> CachedSegment:
        """Return a copy with `changes` applied. This segment must have no pending changes."""
        other = CachedSegment(self.low, self.high, b"", 0)
        other._rebuild_from(self, changes, element_of)
        return other

    def _rebuild_from(
        self, previous: CachedSegment, changes: dict[bytes, bytes], element_of: Callable[[bytes], bytes]
    ) -> None:
        """Replace this segment's contents with those of `previous`, with `changes` applied."""
        previous._parse()
        old_keys, old_lengths, old_elements = previous._keys, previous._lengths, previous.elements
        keys: list[bytes] = []
        lengths: list[int] = []
        numbers: dict[int, list[int]] = {tag: [] for tag in previous._numbers}
        chunks: list[bytes] = []
        at = start = 0  # the index and offset up to which the old records have been copied
        for key in sorted(changes):
            place = bisect_left(old_keys, key, at)
            end = start + sum(old_lengths[at:place])
            keys += old_keys[at:place]
            lengths += old_lengths[at:place]
            chunks.append(old_elements[start:end])
            for tag, found in numbers.items():
                found += previous._numbers[tag][at:place]
            at, start = place, end
            if place < len(old_keys) and old_keys[place] == key:
                at, start = place + 1, end + old_lengths[place]
            kv = changes[key]
            if kv:
                element = element_of(kv)
                keys.append(key)
                lengths.append(len(element))
                chunks.append(element)
                for tag, found in numbers.items():
                    found.append(keyvalue.number_of(kv, tag))
        for tag, found in numbers.items():
            found += previous._numbers[tag][at:]
        chunks.append(old_elements[start:])
        self._keys, self._lengths, self._numbers = keys + old_keys[at:], lengths + old_lengths[at:], numbers
        self._extremes = {}
        self.elements = b"".join(chunks)
        self.count = len(self._keys)
        self._update_size()

    def absorb(self, following: CachedSegment) -> None:
        """Append the segment that starts where this one ends. Neither may have pending changes."""
        self.same_since = max(self.same_since, following.same_since)
        self.differs_until = max(self.differs_until, following.differs_until)
        self.high = following.high
        self.elements += following.elements
        self.count += following.count
        self._keys, self._lengths, self._numbers = [], [], {}
        self._extremes = {}
        self._update_size()

    def _update_size(self) -> None:
        overhead = SEGMENT_OVERHEAD_BYTES + len(self._keys) * SEGMENT_KEY_OVERHEAD_BYTES
        overhead += len(self._numbers) * len(self._keys) * _NUMBER_BYTES
        self.size_bytes = len(self.elements) + overhead

    def _parse(self) -> None:
        if len(self._keys) == self.count:
            return
        elements, position, end = self.elements, 0, len(self.elements)
        keys: list[bytes] = []
        lengths: list[int] = []
        while position < end:
            length, record = read_varint(elements, position + 1)
            key_length, key = elements[record + 1], record + 2
            if key_length >= _ONE_BYTE_LENGTHS:
                key_length, key = read_varint(elements, record + 1)
            keys.append(elements[key : key + key_length])
            lengths.append(record + length - position)
            position = record + length
        self._keys, self._lengths = keys, lengths
        self._update_size()


def _record(element: bytes) -> bytes:
    """Return the KeyValue in an element, without its tag and length."""
    return element[read_varint(element, 1)[1] :]
