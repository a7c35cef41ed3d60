"""Responses of plain HTTP endpoints, formatted like those of Go's net/http, as etcd's monitoring tools expect."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import parse_qs

from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.runtime.frozen import frozen

#: Maximum number of query parameters; a query with more is ignored.
QUERY_FIELDS: Final = 64

JSON: Final = "application/json"
TEXT: Final = "text/plain; charset=utf-8"
_NO_SNIFFING: Final = (b"x-content-type-options", b"nosniff")


@frozen
class HttpResponse:
    """A complete HTTP response. The HTTP engine adds content-length where required."""

    status: int
    body: bytes
    content_type: str = TEXT
    extra_headers: Pairs = ()

    @property
    def head(self) -> Fields:
        return Fields(
            (b":status", str(self.status).encode()), (b"content-type", self.content_type.encode()), *self.extra_headers
        )


def http_error(status: int, text: str, *extra_headers: tuple[bytes, bytes]) -> HttpResponse:
    """Return a plain-text error response like Go's `http.Error`, with `extra_headers` as additional headers."""
    return HttpResponse(status, text.encode() + b"\n", TEXT, (_NO_SNIFFING, *extra_headers))


def not_allowed(*methods: bytes) -> HttpResponse:
    """Return a 405 response that lists the allowed methods."""
    return http_error(405, "Method Not Allowed", (b"allow", b", ".join(methods)))


Query = Mapping[str, Sequence[str]]


def query_of(head: RequestHead) -> Query:
    """Parse the request's query string. Return an empty mapping if it has too many parameters."""
    text = head.path.partition(b"?")[2].decode("latin-1")
    try:
        return parse_qs(text, keep_blank_values=True, max_num_fields=QUERY_FIELDS)
    except ValueError:
        return {}
