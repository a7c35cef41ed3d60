"""The codec of the stream that carries append messages (etcd rafthttp `msgappv2`).

Nearly every append continues where the previous one ended, so only its entries and the commit index are sent, and both
ends track the rest. All numbers take eight bytes. Each unit starts with a type byte:

    0   a link heartbeat, with no content
    1   the number of entries, each entry with its length, and the commit index
    2   a complete message with its length, which resets the tracked term and index
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final

from dualmode.errors import PeerError
from dualmode.peer.codec import PEER_MESSAGE_BYTES, decode_entry, decode_message, encode_message
from dualmode.raft import Entry, EntryType, Message, MessageType
from dualmode.runtime.varints import LOW_BITS, SMALL, varint
from dualmode.storage.raft_entries import drop_cached_encodings, encode_entries

#: Maximum number of entries in one append. Raft sends about 1 MiB at a time, and an entry takes at least 8 bytes here.
PEER_APPEND_ENTRIES: Final = 1 << 20

_BEAT: Final = 0
_ENTRIES: Final = 1
_MESSAGE: Final = 2
_NUMBER: Final = 8
_read_number: Final[Callable[[bytes | bytearray, int], tuple[int]]] = struct.Struct(">Q").unpack_from
_NORMAL: Final = EntryType.NORMAL
#: An encoded normal entry starts with its type field, followed by the tag of its term.
_PLAIN: Final = b"\x08\x00"
_TERM_TAG: Final = 0x10


class EntryBlocks:
    """Encodes lists of entries and caches the last result, because a leader sends the same list to every peer."""

    __slots__ = ("_block", "_entries")

    def __init__(self) -> None:
        self._entries: Sequence[Entry] = ()
        self._block = bytes(_NUMBER)

    def block(self, entries: Sequence[Entry]) -> bytes:
        """Return the number of entries, followed by each encoded entry with its length."""
        last = self._entries
        # Entries are immutable, and logs that share an entry share all earlier ones, so comparing the ends suffices.
        if len(entries) == len(last) and (not entries or (entries[0] is last[0] and entries[-1] is last[-1])):
            return self._block
        if last and last[-1].encoded:
            drop_cached_encodings(last)  # They were encoded again for a lagging peer, after the WAL had released them.
        parts = [len(entries).to_bytes(_NUMBER, "big")]
        for encoded in encode_entries(entries):
            parts += (len(encoded).to_bytes(_NUMBER, "big"), encoded)
        self._entries, self._block = entries, b"".join(parts)
        return self._block


class AppendEncoder:
    """The encoder of one append stream. The streams to all peers share `blocks`."""

    heartbeat: Final = bytes((_BEAT,))

    def __init__(self, blocks: EntryBlocks | None = None) -> None:
        self._blocks = blocks or EntryBlocks()
        self._term = 0
        self._index = 0

    def encode(self, message: Message) -> bytes:
        """Encode one append message."""
        entries = message.entries
        if message.index == self._index and message.log_term == self._term == message.term:
            self._index += len(entries)
            return b"\x01%b%b" % (self._blocks.block(entries), message.commit.to_bytes(_NUMBER, "big"))
        self._term = message.term
        self._index = entries[-1].index if entries else message.index
        encoded = encode_message(message)
        return b"\x02" + len(encoded).to_bytes(_NUMBER, "big") + encoded


class AppendDecoder:
    """An incremental decoder of the append stream from `remote_id` to `local_id`."""

    def __init__(self, local_id: int, remote_id: int) -> None:
        self._local_id = local_id
        self._remote_id = remote_id
        #: An incomplete unit, starting with its type byte.
        self._buffer = bytearray()
        #: The offsets of the entries found so far in the incomplete unit, so that it is scanned only once.
        self._spans: list[tuple[int, int]] = []
        self._term = 0
        self._index = 0
        #: The encoding of a normal entry of the current term, up to its index.
        self._lead = b""

    def feed(self, data: bytes) -> list[Message]:
        """Return the append messages that `data` completes. Raises `PeerError`."""
        buffer = self._buffer
        source: bytes | bytearray = data
        if buffer:
            buffer += data
            source = buffer
        found: list[Message] = []
        position = 0
        while position < len(source):
            kind = source[position]
            if kind == _BEAT:
                position += 1
                continue
            if kind == _ENTRIES:
                end = self._end_of_entries(source, position)
            elif kind == _MESSAGE:
                end = _end_of_message(source, position)
            else:
                raise PeerError(f"unknown unit type {kind} on the append stream")
            if not end:
                break
            unit = bytes(source[position:end])
            found.append(self._entries_of(unit) if kind == _ENTRIES else self._message_of(unit))
            position = end
        if source is buffer:
            del buffer[:position]
        elif position < len(data):
            buffer += data[position:]
        return found

    def _end_of_entries(self, source: bytes | bytearray, start: int) -> int:
        """Return the end of the entries unit at `start`, or 0 if it is incomplete."""
        spans = self._spans
        count = _number(source, start + 1)
        if count is None:
            return 0
        if count > PEER_APPEND_ENTRIES:
            raise PeerError(f"an append of {count} entries exceeds the limit of {PEER_APPEND_ENTRIES}")
        end = spans[-1][1] if spans else 1 + _NUMBER
        available = len(source) - start
        while len(spans) < count:
            if end + _NUMBER > available:
                _check_size(end)
                return 0
            size = _read_number(source, start + end)[0]
            if end + size > available:
                _check_size(end + size)
                return 0
            end += _NUMBER
            spans.append((end, end + size))
            end += size
        return start + end + _NUMBER if end + _NUMBER <= available else 0

    def _entries_of(self, unit: bytes) -> Message:
        spans, self._spans = self._spans, []
        commit = int.from_bytes(unit[-_NUMBER:], "big")
        message = Message(
            MessageType.APPEND,
            to=self._local_id,
            sender=self._remote_id,
            term=self._term,
            log_term=self._term,
            index=self._index,
            entries=self._decoded(unit, spans),
            commit=commit,
        )
        self._index += len(spans)
        return message

    def _decoded(self, unit: bytes, spans: list[tuple[int, int]]) -> list[Entry]:
        """Decode the entries of a complete unit.

        Nearly every entry is a normal one with the stream's term and the next index, so its header is predicted and
        compared instead of parsed. Such an entry keeps its encoding for the WAL. Other entries go through protobuf.
        """
        lead, term, index, head = self._lead, self._term, self._index, b""
        if spans and unit[spans[0][0]] == _TERM_TAG:
            lead, head = lead[len(_PLAIN) :], _PLAIN  # etcd 3.7 omits the type field of a normal entry.
        high_of, high = -1, b""
        entries: list[Entry] = []
        for start, end in spans:
            index += 1
            encoded = unit[start:end]
            if index >> 14 != high_of:
                high_of = index >> 14
                high = varint(high_of) + b'"'
            begin = lead + (LOW_BITS[index & 0x3FFF] + high if high_of else SMALL[index] + b'"')
            size = end - start - len(begin)  # The data and its length, which is a varint of one or two bytes.
            size -= 1 if size <= 0x80 else 2
            if 0 < size < 0x4000:
                begin += SMALL[size]
                if encoded.startswith(begin):
                    entries.append(Entry(_NORMAL, term, index, encoded[len(begin) :], head + encoded))
                    continue
            entries.append(decode_entry(encoded))
        return entries

    def _message_of(self, unit: bytes) -> Message:
        message = decode_message(unit[1 + _NUMBER :])
        if message.type is not MessageType.APPEND:
            raise PeerError(f"unexpected {message.type.printed} on the append stream")
        self._term = message.term
        self._lead = b"%b\x10%b\x18" % (_PLAIN, varint(message.term))
        self._index = message.entries[-1].index if message.entries else message.index
        return message


def _end_of_message(source: bytes | bytearray, start: int) -> int:
    """Return the end of the message unit at `start`, or 0 if it is incomplete."""
    size = _number(source, start + 1)
    if size is None:
        return 0
    _check_size(size)
    end = start + 1 + _NUMBER + size
    return end if end <= len(source) else 0


def _number(source: bytes | bytearray, position: int) -> int | None:
    return _read_number(source, position)[0] if position + _NUMBER <= len(source) else None


def _check_size(size: int) -> None:
    if size > PEER_MESSAGE_BYTES:
        raise PeerError(f"an append of {size} bytes exceeds the limit of {PEER_MESSAGE_BYTES}")
