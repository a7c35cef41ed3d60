"""JSON endpoints that require authorisation, with the same credentials and errors as the JSON gateway."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from dualmode.errors import RpcError
from dualmode.http.interface import RequestHead
from dualmode.http.routing import Link, PeerIdentity, Sink
from dualmode.rpc.calls import Metadata
from dualmode.rpc.gateway.request import json_metadata
from dualmode.rpc.gateway.responses import refuse
from dualmode.status.answers import JSON, Answer, not_allowed


@dataclass(frozen=True, slots=True)
class PageCall:
    """The metadata and peer identity of a request, in the form that authorisation checks expect."""

    metadata: Metadata
    peer: PeerIdentity


class CallerPageRoute:
    """A GET route that returns JSON. `check` raises RpcError if the caller may not read it."""

    body_limit = 0

    def __init__(self, check: Callable[[PageCall], object], page: Callable[[], Awaitable[dict[str, Any]]]) -> None:
        self._check = check
        self._page = page

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:

        async def answer() -> None:
            page = Answer(200, json.dumps(await self._page()).encode(), JSON)
            link.respond(stream_id, page.head, page.body)

        if head.method != b"GET":
            refused = not_allowed(b"GET")
            link.respond(stream_id, refused.head, refused.body)
            return None
        try:
            self._check(PageCall(json_metadata(head), link.peer))
        except RpcError as error:
            refuse(link, stream_id, error.forget_raising())
        else:
            link.spawn(answer)
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        """Serve the request, ignoring its body."""
        self.serve(link, stream_id, head, b"")
