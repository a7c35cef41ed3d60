"""Incremental removal of the namespace prefix from a large response.

`rewriting.py` parses a whole message, which for 100 MB would block the event loop and triple the memory. This module
instead scans the serialized bytes twice: first to compute the new length, which gRPC sends before the message, and then
to produce the chunks. Only the key of each KeyValue is parsed. Unknown fields are dropped, as in `rewriting.py`.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from typing import Final, TypeAlias

from dualmode.errors import Code, RpcError, StorageError
from dualmode.proxy.namespace.key_space import OUTSIDE, KeySpace
from dualmode.runtime.varints import read_varint, varint
from dualmode.runtime.wire_format import LENGTH_DELIMITED, VARINT, field_at, split_tag

#: The number of fields and bytes per step, which takes at most about 0.5 ms.
STEP_FIELDS: Final = 256
STEP_BYTES: Final = 128 * 1024

#: A `Shape` maps each field's tag to its handling: copy it, rewrite it as a KeyValue, or descend into a nested shape.
_KEPT: Final = "kept"
_RECORD: Final = "record"
Shape: TypeAlias = "Mapping[int, str | Shape]"

#: The tags of the responses' fields, and of the alternatives in a ResponseOp.
_HEADER, _KVS, _MORE, _COUNT = 0x0A, 0x12, 0x18, 0x20
_DELETED, _PREV_KV, _PREV_KVS = 0x10, 0x12, 0x1A
_SUCCEEDED, _RESPONSES = 0x10, 0x1A
_RANGE_OP, _PUT_OP, _DELETE_RANGE_OP, _TXN_OP = 0x0A, 0x12, 0x1A, 0x22

RANGE: Final[Shape] = {_HEADER: _KEPT, _KVS: _RECORD, _MORE: _KEPT, _COUNT: _KEPT}
DELETE_RANGE: Final[Shape] = {_HEADER: _KEPT, _DELETED: _KEPT, _PREV_KVS: _RECORD}
_PUT: Final[Shape] = {_HEADER: _KEPT, _PREV_KV: _RECORD}
_OPERATION: Final[dict[int, str | Shape]] = {_RANGE_OP: RANGE, _PUT_OP: _PUT, _DELETE_RANGE_OP: DELETE_RANGE}
TXN: Final[Shape] = {_HEADER: _KEPT, _SUCCEEDED: _KEPT, _RESPONSES: _OPERATION}
_OPERATION[_TXN_OP] = TXN

_KEY: Final = 0x0A
#: The maximum size of a tag and a length, which are two varints.
_HEAD_BYTES: Final = 20
#: A field's tag, and the offsets of its start, its content and its end.
_Field = tuple[int, int, int, int]


class PrefixedResponse:
    """A serialized response to be stripped of the prefix. Exhaust `measure` before calling `chunks`."""

    def __init__(self, space: KeySpace, shape: Shape, data: bytes | bytearray) -> None:
        self._space = space
        self._shape = shape
        self._data = data
        self.size_bytes = 0
        #: The new size of each nested message, by its offset.
        self._sizes: dict[int, int] = {}

    def measure(self) -> Iterator[None]:
        """Compute `size_bytes`, yielding after each step.

        Raises `RpcError` for an outside key or a malformed message.
        """
        try:
            self.size_bytes = yield from self._measured(self._shape, 0, len(self._data))
        except (IndexError, StorageError) as error:
            raise RpcError(Code.INTERNAL, f"the endpoint sent a malformed response: {error}") from None

    def chunks(self) -> Iterator[bytes]:
        """Yield the rewritten message, one chunk per step."""
        return self._chunks(self._shape, 0, len(self._data))

    def _measured(self, shape: Shape, at: int, end: int) -> Generator[None, None, int]:
        size_bytes, left_fields = 0, STEP_FIELDS
        for tag, begin, start, after in self._fields(shape, at, end):
            what = shape.get(tag)
            if what is _RECORD:
                head, rest = self._record_head(tag, start, after)
                size_bytes += len(head) + after - rest
            elif what is _KEPT:
                size_bytes += after - begin
            elif isinstance(what, Mapping):
                inner_bytes = self._sizes[start] = yield from self._measured(what, start, after)
                size_bytes += len(varint(tag)) + len(varint(inner_bytes)) + inner_bytes
            left_fields -= 1
            if not left_fields:
                left_fields = STEP_FIELDS
                yield
        return size_bytes

    def _chunks(self, shape: Shape, at: int, end: int) -> Iterator[bytes]:
        data = self._data
        parts: list[bytes | bytearray] = []
        left_bytes = STEP_BYTES
        for tag, begin, start, after in self._fields(shape, at, end):
            what = shape.get(tag)
            if what is _RECORD:
                head, rest = self._record_head(tag, start, after)
                parts += (head, data[rest:after])
            elif what is _KEPT:
                parts.append(data[begin:after])
            elif isinstance(what, Mapping):
                parts.append(varint(tag) + varint(self._sizes[start]))
                yield b"".join(parts)
                parts = []
                yield from self._chunks(what, start, after)
            left_bytes -= after - begin
            if left_bytes <= 0 or len(parts) >= 2 * STEP_FIELDS:
                yield b"".join(parts)
                parts, left_bytes = [], STEP_BYTES
        yield b"".join(parts)

    def _fields(self, shape: Shape, at: int, end: int) -> Iterator[_Field]:
        data = self._data
        while at < end:
            tag, start, after = field_at(bytes(data[at : at + _HEAD_BYTES]), 0)
            start, after = at + start, at + after
            if tag not in shape and split_tag(tag)[1] not in (VARINT, LENGTH_DELIMITED):
                raise StorageError(f"a field with tag {tag:#x}")
            if after > end:
                raise StorageError(f"it ends inside a field with tag {tag:#x}")
            yield tag, at, start, after
            at = after

    def _record_head(self, tag: int, start: int, after: int) -> tuple[bytes, int]:
        """Return the rewritten start of a KeyValue, including its key, and the offset of its remaining fields."""
        data = self._data
        if start == after or data[start] != _KEY:
            raise OUTSIDE
        key_bytes, head_bytes = read_varint(bytes(data[start : start + _HEAD_BYTES]), 1)
        key_start = start + head_bytes
        rest = key_start + key_bytes
        key = self._space.key_for_client(bytes(data[key_start:rest]))
        key_field = b"%c%b%b" % (_KEY, varint(len(key)), key) if key else b""
        return b"%b%b%b" % (varint(tag), varint(len(key_field) + after - rest), key_field), rest
