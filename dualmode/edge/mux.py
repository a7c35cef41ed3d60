"""Request routing for both modes.

One port serves gRPC, JSON, metrics and health checks over both HTTP/1.1 and HTTP/2. The route depends on the content
type and the path, never on the HTTP version:

    1. A request with `content-type: application/grpc...` is a gRPC call, matched by its whole path.
    2. Any other request is matched by its unescaped path: first exactly, then by the longest prefix.
    3. An unmatched request gets a fallback: UNIMPLEMENTED for gRPC, and 404 otherwise.

Guards, such as the CORS and host checks in `rpc/access_guard.py`, can wrap or replace the matched route.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable
from urllib.parse import unquote_to_bytes

from dualmode.http.interface import Fields, RequestHead
from dualmode.http.routing import Link, Mux, PeerIdentity, Route

#: Receives the matched route and returns the one to use: the same route, a wrapper around it, or a refusal.
Guard = Callable[[RequestHead, PeerIdentity, Route], Route]

_GRPC = b"application/grpc"


class FixedRoute:
    """A route that sends the same response to every request."""

    body_limit = 0

    def __init__(self, status: int, body: bytes, *fields: tuple[bytes, bytes]) -> None:
        self._body = body
        self._fields = Fields((b":status", str(status).encode()), *fields, (b"content-length", str(len(body)).encode()))

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> None:
        """Send the response, without its body for a HEAD request."""
        link.respond(stream_id, self._fields, b"" if head.method == b"HEAD" else self._body)

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Send the same response, ignoring the request body."""
        self.serve(link, stream_id, head, b"")


def text_route(status: int, text: str) -> FixedRoute:
    """Return a route with a plain text response, in the format of Go's http.Error."""
    return FixedRoute(
        status,
        text.encode(),
        (b"content-type", b"text/plain; charset=utf-8"),
        (b"x-content-type-options", b"nosniff"),
    )


#: The same response as etcd's.
NOT_FOUND = text_route(404, "404 page not found\n")


class MuxBuilder:
    """A builder that collects routes and guards into a mux. Registering a path twice is a bug."""

    def __init__(self) -> None:
        self._grpc: dict[bytes, Route] = {}
        self._exact: dict[bytes, Route] = {}
        self._prefixes: dict[bytes, Route] = {}
        self._grpc_fallback: Route = NOT_FOUND
        self._fallback: Route = NOT_FOUND
        self._guard: Guard | None = None

    def grpc(self, path: bytes, route: Route) -> MuxBuilder:
        """Add a gRPC method by its full path, `/package.Service/Method`."""
        _add(self._grpc, path, route)
        return self

    def grpc_fallback(self, route: Route) -> MuxBuilder:
        """Set the route for unknown gRPC methods. A proxy forwards them."""
        self._grpc_fallback = route
        return self

    def path(self, path: bytes, route: Route) -> MuxBuilder:
        """Add a route for non-gRPC requests with exactly this path, ignoring the query."""
        _add(self._exact, path, route)
        return self

    def prefix(self, prefix: bytes, route: Route) -> MuxBuilder:
        """Add a route for non-gRPC requests whose path starts with `prefix`. The longest prefix wins."""
        _add(self._prefixes, prefix, route)
        return self

    def fallback(self, route: Route) -> MuxBuilder:
        """Set the route for non-gRPC requests that match nothing else."""
        self._fallback = route
        return self

    def guard(self, guard: Guard) -> MuxBuilder:
        """Add a guard in front of all routes and all guards added earlier."""
        inner = self._guard
        if inner is None:
            self._guard = guard
        else:
            self._guard = lambda head, peer, route: guard(head, peer, inner(head, peer, route))
        return self

    def build(self) -> Mux:
        """Return the mux. Later changes to the builder do not affect it."""
        prefixes = sorted(self._prefixes.items(), key=lambda item: -len(item[0]))
        return _BuiltMux(
            dict(self._grpc), dict(self._exact), prefixes, self._grpc_fallback, self._fallback, self._guard
        )


class _BuiltMux:
    """The mux that `MuxBuilder.build` returns."""

    def __init__(
        self,
        grpc: dict[bytes, Route],
        exact: dict[bytes, Route],
        prefixes: list[tuple[bytes, Route]],
        grpc_fallback: Route,
        fallback: Route,
        guard: Guard | None,
    ) -> None:
        self._grpc = grpc
        self._exact = exact
        self._prefixes = prefixes
        self._grpc_fallback = grpc_fallback
        self._fallback = fallback
        self._guard = guard

    def resolve(self, head: RequestHead, peer: PeerIdentity) -> Route:
        """Return the route for a request. The connection caches the result in `head.route`."""
        route = self._find(head)
        return route if self._guard is None else self._guard(head, peer, route)

    def _find(self, head: RequestHead) -> Route:
        if is_grpc(head):
            return self._grpc.get(head.path, self._grpc_fallback)
        path = head.path.partition(b"?")[0]
        found = self._exact.get(path)
        if found is None:
            path = plain(path)
            found = self._exact.get(path)
        if found is not None:
            return found
        for prefix, route in self._prefixes:
            if path.startswith(prefix):
                return route
        return self._fallback


class PartialMux:
    """A view of a mux with only its gRPC routes or only its other routes, for a listener that serves one kind."""

    def __init__(self, mux: Mux, *, has_grpc: bool) -> None:
        self._mux = mux
        self._has_grpc = has_grpc

    def resolve(self, head: RequestHead, peer: PeerIdentity) -> Route:
        return self._mux.resolve(head, peer) if is_grpc(head) is self._has_grpc else NOT_FOUND


def plain(path: bytes) -> bytes:
    """Normalize a path for matching: either unescape it, or remove its empty and dot segments.

    Go's mux redirects `//v3` to `/v3`, which turns a POST into a GET. Such paths arise when a base URL ends in a slash,
    so they are served directly here. The two steps are never combined, because the segments would then depend on their
    order, and a guard (`rpc/resolved_paths.py`) could read the path differently.
    """
    if b"%" in path:
        return unquote_to_bytes(path)
    if b"\\" in path or not (b"//" in path or b"/." in path):
        return path
    found = posixpath.normpath(b"/" + path.lstrip(b"/"))
    return found + b"/" if path.endswith(b"/") and found != b"/" else found


def is_grpc(head: RequestHead) -> bool:
    """Return whether the content type is application/grpc, optionally followed by `+` or `;`. grpc-web is not."""
    content_type = head.get(b"content-type")
    if content_type is None or not content_type.lower().startswith(_GRPC):
        return False
    return content_type[len(_GRPC) : len(_GRPC) + 1] in (b"", b"+", b";")


def _add(table: dict[bytes, Route], path: bytes, route: Route) -> None:
    assert path.startswith(b"/"), path
    assert path not in table, f"{path!r} has a route already"
    table[path] = route
