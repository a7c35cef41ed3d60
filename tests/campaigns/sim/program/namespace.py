"""The test's own mapping between a namespace and the members' keys, from the rules of proxy/namespace.

It finds keys by their field names, so it shares no table of methods with the proxy.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from typing import Any, Final

from google.protobuf.message import Message

from dualmode.api import etcdserverpb as pb

_OPEN_END: Final = b"\0"


class Namespace:
    """The keys under `prefix`, which must not end in 0xff. An empty prefix changes nothing."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._end = prefix[:-1] + bytes([prefix[-1] + 1]) if prefix else _OPEN_END

    def accepts(self, request: Any) -> bool:
        """Return whether the mapping is defined. It is not for an empty key, unless that begins an open-ended range."""
        parts = _with_keys(request) if self._prefix else ()
        return all(one.key or getattr(one, "range_end", b"") == _OPEN_END for one in parts)

    def filters(self, request: Any) -> bool:
        """Return whether the response omits whatever is outside the namespace."""
        return bool(self._prefix) and isinstance(request, pb.LeaseTimeToLiveRequest | pb.AuthRoleGetRequest)

    def request_at_member(self, request: Any) -> Any:
        """Return the request that the proxy must send for a client's."""
        for part in _with_keys(request := deepcopy(request)):
            part.key = self._prefix + part.key
            if end := getattr(part, "range_end", b""):
                part.range_end = self._end if end == _OPEN_END else self._prefix + end
        return request

    def response_at_member(self, response: Any) -> Any:
        """Return the response that the member must have sent for a client's."""
        for part in _with_keys(response := deepcopy(response)):
            part.key = self._prefix + part.key
        return response

    def response_for_client(self, response: Any) -> Any:
        """Return the response that the proxy must send for a member's."""
        response, prefix = deepcopy(response), self._prefix
        if prefix and isinstance(response, pb.LeaseTimeToLiveResponse):
            response.keys[:] = [key.removeprefix(prefix) for key in response.keys if key.startswith(prefix)]
        elif prefix and isinstance(response, pb.AuthRoleGetResponse):
            inside = [one for one in response.perm if one.key.startswith(prefix) and self._is_inside(one.range_end)]
            response = pb.AuthRoleGetResponse(header=response.header, perm=inside)
            for one in response.perm:
                one.range_end = _OPEN_END if one.range_end == self._end else one.range_end.removeprefix(prefix)
        for part in _with_keys(response):
            part.key = part.key.removeprefix(prefix)
        return response

    def _is_inside(self, range_end: bytes) -> bool:
        return range_end in (b"", self._end) or self._prefix + _OPEN_END < range_end < self._end


def _with_keys(message: Any) -> Iterator[Any]:
    """Yield the message and those within it that have a field `key`."""
    if "key" in message.DESCRIPTOR.fields_by_name:
        yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for inner in (value,) if isinstance(value, Message) else value:
                yield from _with_keys(inner)
