"""The proxy's own health page, which reports the last health check of the current connection."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Final

import trio

from dualmode.client.status import CallError
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.internal_calls import ready_connection
from dualmode.status.responses import TEXT, HttpResponse

#: Half of the default timeout of a Kubernetes probe.
_RECONNECT_SECONDS: Final = 0.5


def health(upstreams: Upstreams) -> HttpResponse:
    """Report, in the format of etcd's /health, whether the current endpoint passed its last health check."""
    if upstreams.ready is None:
        reason = "no endpoint is connected"
    else:
        reason = upstreams.degradation and f"endpoint {upstreams.ready.target} cannot serve: {upstreams.degradation}"
    body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
    return HttpResponse(503 if reason else 200, body.encode(), TEXT)


async def health_after_reconnecting(upstreams: Upstreams) -> HttpResponse:
    """Report as `health` does, but wait briefly if a connection is being replaced, as healthy members can demand."""
    if upstreams.is_reconnecting:
        with trio.move_on_after(_RECONNECT_SECONDS), suppress(CallError):
            await ready_connection(upstreams)
    return health(upstreams)
