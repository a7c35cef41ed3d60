"""Incremental conversion of a large protobuf message to JSON, without holding all of it in memory.

Fields must arrive in field-number order, as serializers write them. Complete fields are parsed together and encoded as
usual. A large nested message is opened and converted in the same way.
"""

from __future__ import annotations

from typing import Any, Final

from dualmode.api.protobuf_versions import class_of
from dualmode.rpc.gateway.json_encode import encode_fields
from dualmode.rpc.gateway.json_fields import JsonField, Shape, by_number
from dualmode.runtime.wire_format import field_at, split_tag

#: A nested message is opened if it is larger than this and itself contains messages.
OPENED_BYTES: Final = 64 * 1024


class _Open:
    """A message whose JSON has been started but not finished."""

    __slots__ = ("descriptor", "is_empty", "left_bytes", "open_list")

    def __init__(self, descriptor: Any, left_bytes: int) -> None:
        self.descriptor = descriptor
        self.left_bytes = left_bytes
        self.is_empty = True
        #: The prefix of the repeated field whose array is still open, or "".
        self.open_list = ""

    def field(self, tag: int) -> JsonField:
        """Return the description of the message's field that has `tag`."""
        return by_number(self.descriptor)[split_tag(tag)[0]]


class JsonChunks:
    """A converter for one message of `size_bytes`. The results of `take`, concatenated, are its JSON."""

    def __init__(self, descriptor: Any, size_bytes: int, opened_bytes: int = OPENED_BYTES) -> None:
        self._opened_bytes = opened_bytes
        self._open = [_Open(descriptor, size_bytes)]
        self._unread = b""
        self._text = ["{"]
        self._close_ended()

    def take(self, chunk: bytes) -> str:
        """Add the next chunk of the message, and return the JSON text that it completes."""
        data, position = self._unread + chunk, 0
        while self._open:
            message = self._open[-1]
            end = self._end_of_complete_fields(message, data, position)
            if end == position:
                end = self._enter(message, data, position)
                if end == position:
                    break
            else:
                self._write(message, data[position:end])
                message.left_bytes -= end - position
                self._close_ended()
            position = end
        self._unread = data[position:]
        text, self._text = "".join(self._text), []
        return text

    def _end_of_complete_fields(self, message: _Open, data: bytes, position: int) -> int:
        """Return the offset of the first field that is incomplete, must be opened, or is outside `message`."""
        end = min(len(data), position + message.left_bytes)
        while position < end:
            try:
                tag, start, after = field_at(data, position)
            except IndexError:
                break
            if after > end or (after - start > self._opened_bytes and self._is_opened(message, tag)):
                break
            position = after
        return position

    def _enter(self, message: _Open, data: bytes, position: int) -> int:
        """Open a large nested message and return the offset of its first field. Otherwise return `position`."""
        try:
            tag, start, after = field_at(data, position)
        except IndexError:
            return position
        if after - start <= self._opened_bytes or not self._is_opened(message, tag):
            return position
        field = message.field(tag)
        self._write_field(message, field.prefix, field.is_repeated, "{")
        message.left_bytes -= after - position
        self._open.append(_Open(field.message, after - start))
        return start

    def _is_opened(self, message: _Open, tag: int) -> bool:
        field = message.field(tag)
        return field.shape is Shape.MESSAGE and any(map(_is_message, by_number(field.message).values()))

    def _write(self, message: _Open, fields: bytes) -> None:
        for prefix, is_repeated, text in encode_fields(class_of(message.descriptor).FromString(fields)):
            self._write_field(message, prefix, is_repeated, text)

    def _write_field(self, message: _Open, prefix: str, is_repeated: bool, text: str) -> None:
        if message.open_list == prefix:
            self._text += (",", text)
            return
        self._close_list(message)
        self._text += ("" if message.is_empty else ",", prefix, "[" if is_repeated else "", text)
        message.is_empty = False
        message.open_list = prefix if is_repeated else ""

    def _close_list(self, message: _Open) -> None:
        if message.open_list:
            self._text.append("]")
            message.open_list = ""

    def _close_ended(self) -> None:
        while self._open and not self._open[-1].left_bytes:
            self._close_list(self._open.pop())
            self._text.append("}")


def _is_message(field: JsonField) -> bool:
    return field.shape is Shape.MESSAGE
