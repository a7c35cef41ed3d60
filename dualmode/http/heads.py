"""Request heads and outgoing header lists, as all layers use them."""

from __future__ import annotations

from typing import Any

Pairs = tuple[tuple[bytes, bytes], ...]


class Fields:
    """A header or trailer list that is built once and sent many times.

    `pairs` holds lower-case names with their values, pseudo-headers first. The first HTTP/2 connection that sends the
    list stores its HPACK encoding in `block`. That encoding uses no dynamic table, so it is the same on every
    connection. `as_head` and `as_trailers` cache the start of the frame header, up to the stream ID, for those two
    uses.
    """

    __slots__ = ("as_head", "as_trailers", "block", "pairs")

    def __init__(self, *pairs: tuple[bytes, bytes]) -> None:
        self.pairs: Pairs = pairs
        self.block: bytes | None = None
        self.as_head = self.as_trailers = b""

    def plus(self, *pairs: tuple[bytes, bytes]) -> Fields:
        """Return a new list with `pairs` appended."""
        return Fields(*self.pairs, *pairs)

    def get(self, name: bytes) -> bytes | None:
        """Return the first value of a field, or None."""
        for key, value in self.pairs:
            if key == name:
                return value
        return None


class RequestHead:
    """A validated request head.

    The native engine shares one object between equal header blocks of a connection. It must therefore not be changed,
    except for `route`, `metadata` and `forwarded`, which each cache a value derived from it.
    """

    __slots__ = ("authority", "fields", "forwarded", "metadata", "method", "path", "route", "scheme", "version")

    def __init__(
        self,
        method: bytes,
        scheme: bytes,
        authority: bytes,
        path: bytes,
        fields: Pairs,
        version: bytes = b"2",
    ) -> None:
        self.method = method
        self.scheme = scheme
        self.authority = authority
        #: The request target, including the query.
        self.path = path
        #: The header fields with lower-case names, without pseudo-headers.
        self.fields = fields
        #: b"2", b"1.1" or b"1.0".
        self.version = version
        #: The route that the mux resolved. It is Any because this layer does not know about routes.
        self.route: Any = None
        #: The parsed call metadata. Access it through `rpc.metadata.metadata_of` or its JSON counterpart.
        self.metadata: object = None
        #: The head that a proxy sends upstream. Access it through `proxy.forwarding.headers.forwarded_head`.
        self.forwarded: object = None

    def get(self, name: bytes) -> bytes | None:
        """Return the first value of the field with this lower-case name, or None."""
        for key, value in self.fields:
            if key == name:
                return value
        return None
