"""HPACK header blocks (RFC 7541): decoding with caches for repeated blocks, and encoding to constant bytes.

Decoding a block with `hpack` takes 20 to 30 microseconds, several times the rest of a call. Three measures make that
rare.

First, gRPC servers, and clients without deadlines, send the same few blocks repeatedly. A block's meaning depends only
on the dynamic table, so `HeaderDecoder.memory` maps block bytes to their meaning and is cleared whenever the table
changes. A hit costs one dictionary lookup, and returns the same `RequestHead` with its cached route.

Second, clients with deadlines send a new `grpc-timeout` with every call, which changes the table. Such blocks consist
of indexed fields and short literals. Those two forms are decoded here, using `hpack`'s table and its cached Huffman
decoder. `hpack` decodes the rest of a block from the first field in any other form.

Third, clients that connect for every call always start with the same block. Its meaning with an empty table is the same
on all connections, and `FirstBlocks` caches it.

Encoding uses no dynamic table, so a `Fields` object is encoded once for all connections.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, Generic, TypeVar

import hpack
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from dualmode import limits
from dualmode.http.interface import ErrorCode, Fields, Pairs
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError
from dualmode.http.native.frames import END_HEADERS, END_STREAM, HEADERS, frame_start
from dualmode.http.native.header_cost import CHEAP_BLOCK_BYTES, check_cost
from dualmode.http.options import HTTP2_DROPPED_HEADER_LISTS

#: The largest block that is cached. With the number of cached blocks, it bounds the memory per connection.
HTTP2_REMEMBERED_BLOCK_BYTES: Final = 1024
#: The most fields in a cached block, since a short block can expand to many.
HTTP2_REMEMBERED_FIELDS: Final = 64
#: The number of first blocks that the process caches, at up to 15 KiB each. A client that floods the cache costs each
#: other client only one more decode.
HTTP2_REMEMBERED_FIRST_BLOCKS: Final = 256
#: The number of Huffman-coded strings that the process caches, at up to 400 bytes each.
HTTP2_REMEMBERED_STRINGS: Final = 1024

#: The parsed form of a block, which depends on the role.
Meaning = TypeVar("Meaning")

#: A dynamic table size update to 0 (RFC 7541 section 6.3).
TABLE_SIZE_ZERO: Final = b"\x20"
#: Fields that intermediaries must not add to their tables (RFC 7541 section 7.1.3).
_SENSITIVE: Final = frozenset({b"authorization", b"cookie", b"set-cookie", b"token", b"proxy-authorization"})
#: Two size updates suffice for any change (RFC 7541 section 4.2). More would only waste CPU time.
_TABLE_SIZE_UPDATES: Final = 2


class _WatchedTable(HeaderTable):
    """hpack's dynamic table, with a count of its changes."""

    def __init__(self) -> None:
        self.changes = 0
        super().__init__()

    def fill(self, entries: tuple[tuple[bytes, bytes], ...], size_bytes: int) -> None:
        """Add entries to the empty table."""
        self.changes = len(entries)
        self.dynamic_entries.extend(entries)
        self._current_size = size_bytes

    def add(self, name: bytes, value: bytes) -> None:
        # The base class formats a debug message for each eviction, and every call with a deadline causes one.
        self.changes += 1
        entries = self.dynamic_entries
        entries.appendleft((name, value))
        size_bytes = self._current_size + len(name) + len(value) + _FIELD_OVERHEAD_BYTES
        while size_bytes > self._maxsize:
            old_name, old_value = entries.pop()
            size_bytes -= len(old_name) + len(old_value) + _FIELD_OVERHEAD_BYTES
        self._current_size = size_bytes

    @property
    def maxsize(self) -> int:
        return super().maxsize

    @maxsize.setter
    def maxsize(self, newmax: int) -> None:
        self.changes += 1
        HeaderTable.maxsize.fset(self, newmax)  # type: ignore[attr-defined]


class _FirstBlock:
    """The header list that a block decodes to with an empty table, and the table's contents afterwards."""

    __slots__ = ("entries", "pairs", "size_bytes", "table_bytes")

    def __init__(self, pairs: Pairs, size_bytes: int, entries: Pairs, table_bytes: int) -> None:
        self.pairs = pairs
        #: The size of the list, as counted for SETTINGS_MAX_HEADER_LIST_SIZE.
        self.size_bytes = size_bytes
        self.entries = entries
        self.table_bytes = table_bytes


class FirstBlocks:
    """A cache of the first blocks of connections.

    Lookups compare whole blocks, so they reveal nothing about what other clients sent.
    """

    __slots__ = ("_most", "known")

    def __init__(self, most: int = HTTP2_REMEMBERED_FIRST_BLOCKS) -> None:
        self._most = most
        self.known: dict[bytes, _FirstBlock] = {}

    def remember(self, block: bytes, pairs: Pairs, size_bytes: int, table: _WatchedTable) -> None:
        """Cache a first block with its header list and the resulting table, unless it is too large."""
        if len(block) > HTTP2_REMEMBERED_BLOCK_BYTES or len(pairs) > HTTP2_REMEMBERED_FIELDS:
            return
        if len(self.known) >= self._most:
            self.known.clear()
        self.known[block] = _FirstBlock(pairs, size_bytes, tuple(table.dynamic_entries), table._current_size)


#: Shared by all connections of the process.
_FIRST_BLOCKS: Final = FirstBlocks()


class HeaderDecoder(Generic[Meaning]):
    """The HPACK decoder of one connection. Its owner checks `memory` first and calls `decode` on a miss."""

    __slots__ = ("_decoder", "_first_blocks", "_list_bytes", "_most_bytes", "_most_remembered", "_table", "memory")

    def __init__(
        self,
        header_list_bytes: int,
        most_remembered: int = limits.HTTP2_REMEMBERED_BLOCKS,
        first_blocks: FirstBlocks = _FIRST_BLOCKS,
    ) -> None:
        self._most_remembered = most_remembered
        self._first_blocks = first_blocks
        #: Created on first use.
        self._decoder: hpack.Decoder | None = None
        self._list_bytes = header_list_bytes
        #: An oversized list is still decoded up to this size, so that only its stream fails.
        self._most_bytes = header_list_bytes * HTTP2_DROPPED_HEADER_LISTS
        self._table = _WatchedTable()
        #: Maps a block to its meaning. Valid only while the table is unchanged.
        self.memory: dict[bytes, Meaning] = {}

    def decode(self, block: bytes, stream_id: int = 0) -> tuple[Pairs, bool]:
        """Return the header list of a block, and whether the block left the table unchanged.

        Raises Http2StreamError for an oversized list, which is decoded completely to keep the table in sync. Raises
        Http2ConnectionError if the table cannot be kept in sync, because the block is invalid or far too large.
        """
        if _IS_SIZE_UPDATE[block[0] if block else 0]:
            _check_size_updates(block)
        if len(block) > CHEAP_BLOCK_BYTES:
            check_cost(block)
        table = self._table
        changes = table.changes
        if not changes:
            first = self._first_blocks.known.get(block)
            if first is not None and first.size_bytes <= self._list_bytes:
                if first.entries:
                    table.fill(first.entries, first.table_bytes)
                    self.memory.clear()
                return first.pairs, not first.entries
        try:
            pairs, at, size_bytes = self._decode_common(block)
            if at < len(block):
                pairs += self._decode_rest(block[at:], size_bytes, is_start=at == 0)
                size_bytes = sum(len(name) + len(value) + _FIELD_OVERHEAD_BYTES for name, value in pairs)
            elif not changes:
                self._first_blocks.remember(block, tuple(pairs), size_bytes, table)
        except hpack.OversizedHeaderListError:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "header list too large") from None
        except hpack.HPACKError as error:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, f"header block: {error}") from None
        is_repeatable = table.changes == changes
        if not is_repeatable:
            self.memory.clear()
        if size_bytes > self._list_bytes:
            raise Http2StreamError(stream_id, ErrorCode.ENHANCE_YOUR_CALM, "header list too large")
        return tuple(pairs), is_repeatable

    def _decode_common(self, block: bytes) -> tuple[list[tuple[bytes, bytes]], int, int]:
        """Decode the leading indexed fields and short literals of a block (RFC 7541 sections 6.1 and 6.2).

        Returns the fields, the offset of the first field in another form, and the size of the list so far.
        """
        # These are untyped, because compiled code would otherwise allocate a copy of each pair that it reads.
        static: tuple[Any, ...] = _STATIC
        dynamic: Any = self._table.dynamic_entries
        pairs: list[Any] = []
        at = size_bytes = 0
        end = len(block)
        while at < end:
            form, index = _FORMS[block[at]]
            at_next = at + 1
            if form == _OTHER and at_next < end and block[at_next] < 0x80:
                form, index = _LONG_FORMS.get(block[at], _NO_FORM)
                index += block[at_next]
                at_next += 1
            if form == _OTHER or index >= _STATIC_END + len(dynamic):
                break
            pair: tuple[bytes, ...] = static[index] if index < _STATIC_END else dynamic[index - _STATIC_END]
            name, value = pair
            if form != _INDEXED:
                if not index:
                    name, at_next = _short_string(block, at_next)
                value, at_next = _short_string(block, at_next)
                if at_next > end:
                    break
                pair = (name, value)
                if form == _ADDED:
                    self._table.add(name, value)
            size_bytes += len(name) + len(value) + _FIELD_OVERHEAD_BYTES
            if size_bytes > self._most_bytes:
                raise hpack.OversizedHeaderListError
            pairs.append(pair)
            at = at_next
        return pairs, at, size_bytes

    def _decode_rest(self, block: bytes, size_bytes: int, is_start: bool) -> list[tuple[bytes, bytes]]:
        """Decode the rest of a block with `hpack`. `size_bytes` is the size of the list so far."""
        if not is_start and _IS_SIZE_UPDATE[block[0]]:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, "table size update within a header block")
        decoder = self._decoder
        if decoder is None:
            decoder = self._decoder = hpack.Decoder()
            decoder.header_table = self._table
        decoder.max_header_list_size = self._most_bytes - size_bytes
        return [(bytes(name), bytes(value)) for name, value in decoder.decode(block, raw=True)]

    def remember(self, block: bytes, meaning: Meaning, fields: Pairs) -> None:
        """Cache the meaning of a block that left the table unchanged, unless it or its `fields` are too large."""
        if len(block) > HTTP2_REMEMBERED_BLOCK_BYTES or len(fields) > HTTP2_REMEMBERED_FIELDS:
            return
        if len(self.memory) >= self._most_remembered:
            self.memory.clear()  # blocks still in use cost one decode each
        self.memory[block] = meaning


def _check_size_updates(block: bytes) -> None:
    """Reject a block that starts with too many table size updates. Each is an integer with a 5-bit prefix."""
    at = updates = 0
    while at < len(block) and _IS_SIZE_UPDATE[block[at]]:
        updates += 1
        if updates > _TABLE_SIZE_UPDATES:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, "too many table size updates")
        goes_on = block[at] & 0x1F == 0x1F
        at += 1
        while goes_on and at < len(block):
            goes_on = block[at] >= 0x80
            at += 1


_TABLE: Final[Pairs] = HeaderTable.STATIC_TABLE
#: Maps a byte to 1 if it starts a table size update.
_IS_SIZE_UPDATE: Final = bytes(1 if byte & 0xE0 == 0x20 else 0 for byte in range(256))
#: The static table. Index 0 is a placeholder, for literals that include their name. The annotation has no length,
#: because compiled code copies a fixed-length tuple field by field.
_STATIC: Final[Pairs] = ((b"", b""), *_TABLE)
_STATIC_END: Final = len(_STATIC)
#: The 7-bit length that means the length continues in the next byte.
_LONG: Final = 0x7F
#: The forms of a field: an index, a literal that is added to the table, a literal that is not, and all others.
_INDEXED: Final = 0
_ADDED: Final = 1
_PLAIN: Final = 2
_OTHER: Final = 3
_NO_FORM: Final = (_OTHER, 0)
#: The forms whose index continues in the next byte, with the amount to add to that byte.
_LONG_FORMS: Final = {0xFF: (_INDEXED, 0x7F), 0x7F: (_ADDED, 0x3F), 0x0F: (_PLAIN, 0x0F), 0x1F: (_PLAIN, 0x0F)}
#: Huffman decoding costs a quarter of a microsecond per byte, and clients repeat the same strings. Only short strings
#: get here, which bounds the memory. Invalid input raises HPACKError and is not cached.
_unpacked: Final = lru_cache(maxsize=HTTP2_REMEMBERED_STRINGS)(decode_huffman)


def _form_of(first: int) -> tuple[int, int]:
    """Return the form and the index that a field's first byte encodes, or _NO_FORM if that byte is not enough.

    Index 0 means a literal that includes its name.
    """
    if first >= 0x80:
        form, index, most = _INDEXED, first & 0x7F, 0x7F
    elif first >= 0x40:
        form, index, most = _ADDED, first & 0x3F, 0x3F
    elif first >= 0x20:
        return _NO_FORM
    else:  # a literal without indexing, or never indexed
        form, index, most = _PLAIN, first & 0x0F, 0x0F
    return (form, index) if index < most and (index or form != _INDEXED) else _NO_FORM


def _short_string(block: bytes, at: int) -> tuple[bytes, int]:
    """Return the string literal at offset `at` (RFC 7541 section 5.2) and the offset after it.

    That offset is past the end of the block if the string is incomplete or its length needs more than one byte.
    """
    length = block[at] if at < len(block) else _LONG
    start, end = at + 1, at + 1 + (length & _LONG)
    if length & _LONG == _LONG or end > len(block):
        return b"", len(block) + 1
    text = block[start:end]
    return _unpacked(text) if length & 0x80 else text, end


_FORMS: Final = tuple(_form_of(first) for first in range(256))
#: The overhead that RFC 7541 section 4.1 adds to the size of each field.
_FIELD_OVERHEAD_BYTES: Final = 32
_STATIC_PAIRS: Final = {pair: index for index, pair in reversed(list(enumerate(_TABLE, 1)))}
_STATIC_NAMES: Final = {name: index for (name, _), index in reversed(_STATIC_PAIRS.items())}


def block_of(fields: Fields) -> bytes:
    """Return the HPACK encoding of a field list, and cache it in `fields`."""
    block = fields.block
    if block is None:
        block = fields.block = b"".join(_encode_field(name, value) for name, value in fields.pairs)
        fields.as_head = frame_start(len(block), HEADERS, END_HEADERS)
        fields.as_trailers = frame_start(len(block), HEADERS, END_HEADERS | END_STREAM)
    return block


def date_field(fields: Fields, date: Callable[[], bytes] | None) -> bytes:
    """Return the encoded `date` field for a response head, or b"" for gRPC and for a head that has one."""
    if date is None or (fields.get(b"content-type") or b"").startswith(b"application/grpc") or fields.get(b"date"):
        return b""
    return _encode_field(b"date", date())


def _encode_field(name: bytes, value: bytes) -> bytes:
    """Encode a field as a static table index or a literal without indexing (RFC 7541 sections 6.1, 6.2.2, 6.2.3)."""
    index = _STATIC_PAIRS.get((name, value))
    if index is not None:
        return _encode_integer(0x80, 7, index)
    kind = 0x10 if name in _SENSITIVE else 0x00
    name_index = _STATIC_NAMES.get(name)
    if name_index is not None:
        return _encode_integer(kind, 4, name_index) + _encode_string(value)
    return bytes((kind,)) + _encode_string(name) + _encode_string(value)


def _encode_string(text: bytes) -> bytes:
    """Encode a string literal without Huffman coding, which costs more than it saves on a fast network."""
    return _encode_integer(0, 7, len(text)) + text


def _encode_integer(first: int, prefix_bits: int, number: int) -> bytes:
    """Encode an integer with an N-bit prefix (RFC 7541 section 5.1). `first` holds the bits before the prefix."""
    ceiling = (1 << prefix_bits) - 1
    if number < ceiling:
        return bytes((first | number,))
    parts = bytearray((first | ceiling,))
    number -= ceiling
    while number >= 0x80:
        parts.append(number & 0x7F | 0x80)
        number >>= 7
    parts.append(number)
    return bytes(parts)
