"""Does: asks the endpoints in use now and then whether they still serve, and looks for another one when one does not.

A member that is frozen, or cut off, keeps its connection: nothing shows that it is gone until somebody asks. One that
answers but has no leader, or has become a learner, is left as well, for another one that is fit; when there is none it
serves as well as any. One that suddenly belongs to another cluster, or leads back here, is left at once.

A short silence of the only endpoint there is, is a pause, and waited for. A long one ends the connection, and with it
all that waits there: nobody is left without an answer.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from dualmode.client.connection import UpstreamConnection
from dualmode.errors import PeerError
from dualmode.proxy.endpoints.allowed_addresses import EndpointInfo
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.status.answers import TEXT, Answer

#: Between two questions to the endpoint in use whether it still serves.
PROXY_HEALTH_SECONDS: Final = 2.0
#: The only endpoint there is may say nothing for so long: an election takes a second or two, and clients wait.
SILENCE_SECONDS: Final = 10.0

#: Who is there now. Raises PeerError for somebody who must not be used.
Ask = Callable[[UpstreamConnection], Awaitable[EndpointInfo]]


def health(upstreams: Upstreams) -> Answer:
    """Report, in the format of etcd's /health, whether the current endpoint passed its last health check."""
    if upstreams.ready is None:
        reason = "no endpoint is connected"
    else:
        reason = upstreams.degradation and f"endpoint {upstreams.ready.target} cannot serve: {upstreams.degradation}"
    body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
    return Answer(503 if reason else 200, body.encode(), TEXT)


class HealthChecker:
    """Of one proxy; `run` is its task."""

    def __init__(self, upstreams: Upstreams, ask: Ask) -> None:
        self._upstreams = upstreams
        self._ask = ask

    async def run(self) -> None:
        """Works until cancelled."""
        while True:
            await trio.sleep(PROXY_HEALTH_SECONDS)
            async with trio.open_nursery() as nursery:
                for connection in self._upstreams.connections():
                    nursery.start_soon(self._check, connection)

    async def _check(self, connection: UpstreamConnection) -> None:
        upstreams = self._upstreams
        # Over another connection where this one has no room for a question.
        asked = connection if connection.can_open_stream else upstreams.with_room(connection)
        try:
            info = await (upstreams.probe(connection.target) if asked is None else self._ask(asked))
        except PeerError:
            upstreams.leave(connection, is_silent=True)
            return
        problem = info.problem
        if upstreams.balancer is not None:
            upstreams.balancer.judge(connection, problem, info.is_leader)
            if info.is_silent and connection is not upstreams.ready:
                connection.cut()
        if connection is upstreams.ready:
            upstreams.degradation = problem
            if problem:
                await upstreams.fail_over(connection, problem, is_silent=info.is_silent)
        if info.is_silent and asked is not None and connection is upstreams.ready:
            silence_seconds = trio.current_time() - asked.heard_at
            if silence_seconds >= SILENCE_SECONDS:
                upstreams.leave(connection, is_silent=True, reason=f"it has not responded for {silence_seconds:.0f} s")
