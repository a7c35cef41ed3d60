"""Decides: header blocks (RFC 7541): decoding through `hpack` with a memory for repeated blocks, encoding to constants.

Decoding a block through `hpack` costs 20 to 30 microseconds, several times the rest of a call. Two things make it rare:

* gRPC clients without deadlines send the same few blocks again and again, and so do servers: heads and trailers of
  answers that went well. What a block means depends on the decoder's dynamic table only, so `HeaderDecoder.memory` maps
  block bytes to what they meant, and is emptied whenever the table changes. A hit costs one dictionary look-up; of a
  request, the layers above find in it the very `RequestHead` on which they left the route.
* Clients with deadlines send a new `grpc-timeout` with every call, which also changes the table, and every connection
  begins with a block that is new to it. They are made of two forms, an index and a short literal; those are read here,
  with `hpack`'s table and Huffman code, whose results the process remembers. At the first octet of any other form
  `hpack` takes over for the rest of the block.
* Clients that connect for every call begin with the same block each time. What it means while the table is empty, and
  what it puts there, is the same for all connections: `FirstBlocks` has it.

Encoding touches no dynamic table: a field list is the same bytes on every connection, made once per `Fields`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final, Generic, TypeVar

import hpack
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from dualmode import limits
from dualmode.http.interface import ErrorCode, Fields, Pairs
from dualmode.http.native.errors import Http2ConnectionError, Http2StreamError
from dualmode.http.native.frames import END_HEADERS, END_STREAM, HEADERS, frame_start

#: A block worth remembering is no longer than this; with the count above it bounds the memory per connection.
HTTP2_REMEMBERED_BLOCK_BYTES: Final = 1024
#: The same for what a short block unfolds to.
HTTP2_REMEMBERED_FIELDS: Final = 64
#: The same for the first blocks of connections, which the process remembers: 15 KiB each at most. Whoever fills it up
#: with others costs each client one more decode.
HTTP2_REMEMBERED_FIRST_BLOCKS: Final = 256
#: The same for names and values that came in Huffman code: at most 126 bytes of it, 400 bytes with what they mean.
HTTP2_REMEMBERED_STRINGS: Final = 1024

#: What a block means to the role that decodes it.
Meaning = TypeVar("Meaning")

#: The table size update to 0 (RFC 7541 section 6.3).
TABLE_SIZE_ZERO: Final = b"\x20"
#: Values that intermediaries must not put into their tables (RFC 7541 section 7.1.3).
_SENSITIVE: Final = frozenset({b"authorization", b"cookie", b"set-cookie", b"token", b"proxy-authorization"})
#: RFC 7541 section 4.2: two size updates suffice for any change; more are a way to make us work.
_TABLE_SIZE_UPDATES: Final = 2


class _WatchedTable(HeaderTable):
    """hpack's dynamic table, counting its changes."""

    def __init__(self) -> None:
        self.changes = 0
        super().__init__()

    def fill(self, entries: tuple[tuple[bytes, bytes], ...], size_bytes: int) -> None:
        """Puts entries into the empty table."""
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
    """What a block means to a decoder with an empty table, and what the table is like after it."""

    __slots__ = ("entries", "pairs", "size_bytes", "table_bytes")

    def __init__(self, pairs: Pairs, size_bytes: int, entries: Pairs, table_bytes: int) -> None:
        self.pairs = pairs
        #: Of the list, as it is limited.
        self.size_bytes = size_bytes
        self.entries = entries
        self.table_bytes = table_bytes


class FirstBlocks:
    """What connections begin with. A look-up compares whole blocks, so it tells nobody what others have sent."""

    __slots__ = ("_most", "known")

    def __init__(self, most: int = HTTP2_REMEMBERED_FIRST_BLOCKS) -> None:
        self._most = most
        self.known: dict[bytes, _FirstBlock] = {}

    def remember(self, block: bytes, pairs: Pairs, size_bytes: int, table: _WatchedTable) -> None:
        """Keeps what a block has meant, and what it has put into the empty table, within bounds."""
        if len(block) > HTTP2_REMEMBERED_BLOCK_BYTES or len(pairs) > HTTP2_REMEMBERED_FIELDS:
            return
        if len(self.known) >= self._most:
            self.known.clear()
        self.known[block] = _FirstBlock(pairs, size_bytes, tuple(table.dynamic_entries), table._current_size)


#: Of all connections of the process.
_FIRST_BLOCKS: Final = FirstBlocks()


class HeaderDecoder(Generic[Meaning]):
    """The decoder of one connection. Its owner looks into `memory` first and calls `decode` on a miss."""

    __slots__ = ("_decoder", "_first_blocks", "_list_bytes", "_most_bytes", "_most_remembered", "_table", "memory")

    def __init__(
        self,
        header_list_bytes: int,
        most_remembered: int = limits.HTTP2_REMEMBERED_BLOCKS,
        first_blocks: FirstBlocks = _FIRST_BLOCKS,
    ) -> None:
        self._most_remembered = most_remembered
        self._first_blocks = first_blocks
        #: Made when it is needed.
        self._decoder: hpack.Decoder | None = None
        self._list_bytes = header_list_bytes
        #: Up to here a list that is too large is read, and costs its stream alone.
        self._most_bytes = header_list_bytes * limits.HTTP2_DROPPED_HEADER_LISTS
        self._table = _WatchedTable()
        #: Block -> what it means while the table stays as it is.
        self.memory: dict[bytes, Meaning] = {}

    def decode(self, block: bytes, stream_id: int = 0) -> tuple[Pairs, bool]:
        """The header list, and whether the block left the table alone.

        Raises Http2StreamError for a list that is too large: it is read to its end all the same, for the table's sake.
        Raises Http2ConnectionError for what puts the tables apart: a block that cannot be decoded, or unfolds to more
        than anybody's mistake would.
        """
        if _IS_SIZE_UPDATE[block[0] if block else 0]:
            _check_size_updates(block)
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
        """Reads the two common forms (RFC 7541 sections 6.1 and 6.2) as long as they last: the fields, where the first
        other form begins, and the size of the list so far."""
        dynamic = self._table.dynamic_entries
        pairs: list[tuple[bytes, bytes]] = []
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
            pair = _STATIC[index] if index < _STATIC_END else dynamic[index - _STATIC_END]
            if form != _INDEXED:
                name = pair[0]
                if not index:
                    name, at_next = _short_string(block, at_next)
                value, at_next = _short_string(block, at_next)
                if at_next > end:
                    break
                pair = (name, value)
                if form == _ADDED:
                    self._table.add(*pair)
            size_bytes += len(pair[0]) + len(pair[1]) + _FIELD_OVERHEAD_BYTES
            if size_bytes > self._most_bytes:
                raise hpack.OversizedHeaderListError
            pairs.append(pair)
            at = at_next
        return pairs, at, size_bytes

    def _decode_rest(self, block: bytes, size_bytes: int, is_start: bool) -> list[tuple[bytes, bytes]]:
        """The rest of a block, through `hpack`; so many bytes of the list are used up already."""
        if not is_start and _IS_SIZE_UPDATE[block[0]]:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, "table size update within a header block")
        decoder = self._decoder
        if decoder is None:
            decoder = self._decoder = hpack.Decoder()
            decoder.header_table = self._table
        decoder.max_header_list_size = self._most_bytes - size_bytes
        return [(bytes(name), bytes(value)) for name, value in decoder.decode(block, raw=True)]

    def remember(self, block: bytes, meaning: Meaning, fields: Pairs) -> None:
        """Keeps what a block that left the table alone means, within bounds; `fields` is what it unfolded to."""
        if len(block) > HTTP2_REMEMBERED_BLOCK_BYTES or len(fields) > HTTP2_REMEMBERED_FIELDS:
            return
        if len(self.memory) >= self._most_remembered:
            self.memory.clear()  # blocks in use come back at the cost of one decode each
        self.memory[block] = meaning


def _check_size_updates(block: bytes) -> None:
    """How many table size updates a block begins with; each is an integer with a prefix of five bits."""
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
#: Maps a byte to 1 if it starts a table size update of one byte or more.
_IS_SIZE_UPDATE: Final = bytes(1 if byte & 0xE0 == 0x20 else 0 for byte in range(256))
#: Index 0 is no entry but says that a literal has its name with it. The type names no length: compiled code copies a
#: tuple of known length field by field.
_STATIC: Final[Pairs] = ((b"", b""), *_TABLE)
_STATIC_END: Final = len(_STATIC)
#: A 7-bit length that goes on in the next byte.
_LONG: Final = 0x7F
_INDEXED, _ADDED, _PLAIN, _OTHER = range(4)
_NO_FORM: Final = (_OTHER, 0)
#: Forms whose index goes on in the next byte, which is to be added.
_LONG_FORMS: Final = {0xFF: (_INDEXED, 0x7F), 0x7F: (_ADDED, 0x3F), 0x0F: (_PLAIN, 0x0F), 0x1F: (_PLAIN, 0x0F)}
#: Huffman code costs a quarter of a microsecond for each byte, and clients say the same few things. Only for short
#: strings, so that the memory is bounded; what is wrong raises HPACKError and is not remembered.
_unpacked: Final = lru_cache(maxsize=HTTP2_REMEMBERED_STRINGS)(decode_huffman)


def _form_of(first: int) -> tuple[int, int]:
    """What the first byte of a field says: its form, and its index where that fits into the byte. Index 0 is that of a
    literal which has its name with it."""
    if first >= 0x80:
        form, index, most = _INDEXED, first & 0x7F, 0x7F
    elif first >= 0x40:
        form, index, most = _ADDED, first & 0x3F, 0x3F
    elif first >= 0x20:
        return _NO_FORM
    else:  # without indexing, or never indexed
        form, index, most = _PLAIN, first & 0x0F, 0x0F
    return (form, index) if index < most and (index or form != _INDEXED) else _NO_FORM


def _short_string(block: bytes, at: int) -> tuple[bytes, int]:
    """The string literal there (RFC 7541 section 5.2), and where it ends: beyond the block when it is not complete or
    its length takes more than a byte."""
    length = block[at] if at < len(block) else _LONG
    start, end = at + 1, at + 1 + (length & _LONG)
    if length & _LONG == _LONG or end > len(block):
        return b"", len(block) + 1
    text = block[start:end]
    return _unpacked(text) if length & 0x80 else text, end


_FORMS: Final = tuple(_form_of(first) for first in range(256))
#: What RFC 7541 section 4.1 adds to each field when sizes are counted.
_FIELD_OVERHEAD_BYTES: Final = 32
_STATIC_PAIRS: Final = {pair: index for index, pair in reversed(list(enumerate(_TABLE, 1)))}
_STATIC_NAMES: Final = {name: index for (name, _), index in reversed(_STATIC_PAIRS.items())}


def block_of(fields: Fields) -> bytes:
    """The HPACK form of a field list, remembered in it."""
    block = fields.block
    if block is None:
        block = fields.block = b"".join(_encode_field(name, value) for name, value in fields.pairs)
        fields.as_head = frame_start(len(block), HEADERS, END_HEADERS)
        fields.as_trailers = frame_start(len(block), HEADERS, END_HEADERS | END_STREAM)
    return block


def date_field(fields: Fields, date: Callable[[], bytes] | None) -> bytes:
    """`date` in HPACK form for the head of an answer; nothing for gRPC's, which have none, and where there is one."""
    if date is None or (fields.get(b"content-type") or b"").startswith(b"application/grpc") or fields.get(b"date"):
        return b""
    return _encode_field(b"date", date())


def _encode_field(name: bytes, value: bytes) -> bytes:
    """An index of the static table, or a literal without indexing (RFC 7541 sections 6.1, 6.2.2, 6.2.3)."""
    index = _STATIC_PAIRS.get((name, value))
    if index is not None:
        return _encode_integer(0x80, 7, index)
    kind = 0x10 if name in _SENSITIVE else 0x00
    name_index = _STATIC_NAMES.get(name)
    if name_index is not None:
        return _encode_integer(kind, 4, name_index) + _encode_string(value)
    return bytes((kind,)) + _encode_string(name) + _encode_string(value)


def _encode_string(text: bytes) -> bytes:
    """A string literal without Huffman coding: on fast networks it costs more than it saves."""
    return _encode_integer(0, 7, len(text)) + text


def _encode_integer(first: int, prefix_bits: int, number: int) -> bytes:
    """An integer behind a prefix (RFC 7541 section 5.1); `first` holds the bits in front of it."""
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
