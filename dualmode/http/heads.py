"""Decides: what a request's head, and header fields to send, are to all layers."""

from __future__ import annotations

from typing import Any

Pairs = tuple[tuple[bytes, bytes], ...]


class Fields:
    """A header or trailer list to send, made once and sent often.

    `pairs` are lower-case names and values, pseudo-headers (`:status`, or `:method` ... for requests) first. `block` is
    its HPACK form that touches no dynamic table, filled by the first HTTP/2 connection that sends it: constant bytes,
    the same on every connection. So are the first bytes of the frame around it, up to the number of the stream, where
    it begins an answer (`as_head`) and where it ends one (`as_trailers`).
    """

    __slots__ = ("as_head", "as_trailers", "block", "pairs")

    def __init__(self, *pairs: tuple[bytes, bytes]) -> None:
        self.pairs: Pairs = pairs
        self.block: bytes | None = None
        self.as_head = self.as_trailers = b""

    def plus(self, *pairs: tuple[bytes, bytes]) -> Fields:
        """These fields followed by more."""
        return Fields(*self.pairs, *pairs)

    def get(self, name: bytes) -> bytes | None:
        """The first value under a name."""
        for key, value in self.pairs:
            if key == name:
                return value
        return None


class RequestHead:
    """The head of a request, validated. Equal header blocks of one connection may share one object (native engine),
    so it is immutable except for `route`, `metadata` and `forwarded`, which each cache one value derived from it.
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
        #: The request target, query included.
        self.path = path
        #: Without pseudo-headers; names in lower case.
        self.fields = fields
        #: b"2", b"1.1" or b"1.0".
        self.version = version
        #: What the mux resolved this head to. Any, because this layer does not know routes.
        self.route: Any = None
        #: The parsed call metadata. Access it through `rpc.metadata.metadata_of` or its JSON counterpart.
        self.metadata: object = None
        #: The head that a proxy sends upstream. Access it through `proxy.forwarding.headers.forwarded_head`.
        self.forwarded: object = None

    def get(self, name: bytes) -> bytes | None:
        """The first value under a lower-case name."""
        for key, value in self.fields:
            if key == name:
                return value
        return None
