"""Clients that read and write keys, over gRPC and JSON."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import httpx
import trio
from google.protobuf import json_format

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.errors import Code
from tests.campaigns.linearizability.operations import Outcome
from tests.campaigns.linearizability.traffic import Keys, Traffic
from tests.campaigns.sim.program.applications.application import Application
from tests.campaigns.sim.program.history import CHECKED
from tests.campaigns.sim.program.system.kernel import KERNEL
from tests.campaigns.sim.program.world import PASSWORD

FEW: Final = Keys(tuple(CHECKED + b"a%d" % number for number in range(5)), CHECKED + b"a", CHECKED + b"b")
MANY: Final = Keys(tuple(CHECKED + b"b%02d" % number for number in range(40)), CHECKED, CHECKED + b"c")
_LARGE_KEY: Final = CHECKED + b"large"
_LARGE_BYTES: Final = (70_000, 300_000, 1_100_000)
_PADDING: Final = b"x" * 20_000
_BURST_REQUESTS: Final = 150
_METHODS: Final = {
    pb.PutRequest: ("Put", "put", pb.PutResponse),
    pb.DeleteRangeRequest: ("DeleteRange", "deleterange", pb.DeleteRangeResponse),
    pb.TxnRequest: ("Txn", "txn", pb.TxnResponse),
    pb.RangeRequest: ("Range", "range", pb.RangeResponse),
    pb.CompactionRequest: ("Compact", "compaction", pb.CompactionResponse),
}


async def write(app: Application) -> None:
    """Send random requests over gRPC."""

    async def send(request: Any) -> Any:
        method, _, response_class = _METHODS[type(request)]
        is_read = isinstance(request, pb.RangeRequest)
        return await app.client.cluster.call(
            f"/etcdserverpb.KV/{method}",
            request,
            response_class,
            repeatable=is_read,
        )

    await _send_requests(app, send)


async def write_json(app: Application) -> None:
    """Send random requests to the JSON API."""
    async with httpx.AsyncClient(verify=False, trust_env=False, timeout=5) as http:

        async def post(path: str, body: str, token: str = "") -> str:
            try:
                response = await http.post(
                    app.urls[0] + path, content=body, headers={"Authorization": token} if token else {}
                )
            except httpx.TransportError as error:
                app.urls = app.urls[1:] + app.urls[:1]
                raise CallError(Code.UNAVAILABLE, repr(error)) from None
            if response.status_code == 200:
                return response.text
            fields = response.json() if response.text.startswith("{") else {}
            raise CallError(Code(fields.get("code", Code.UNAVAILABLE)), fields.get("message", response.text))

        async def send(request: Any) -> Any:
            _, path, response_class = _METHODS[type(request)]
            token = ""
            if app.world.has_auth and not app.uses_certificate:
                login = await post("/v3/auth/authenticate", json.dumps({"name": app.user, "password": PASSWORD}))
                token = json.loads(login)["token"]
            return json_format.Parse(
                await post(f"/v3/kv/{path}", json_format.MessageToJson(request), token), response_class()
            )

        await _send_requests(app, send, has_bursts=False)


async def _send_requests(app: Application, send: Callable[[Any], Awaitable[Any]], has_bursts: bool = True) -> None:
    history, rng, large_values = app.history, app.rng, app.world.plan.large_values
    may_compact = app.user == "root" or not app.world.has_auth
    traffic = Traffic(rng, FEW, MANY, lambda: history.store.revision, 20, 0.02 * may_compact)

    def draw(number: int) -> Any:
        request = traffic.draw(number)
        if 0 < getattr(request, "revision", 0) < history.first_revision:  # A restore has compacted it.
            request.revision = history.first_revision
        if isinstance(request, pb.PutRequest) and rng.random() < app.world.plan.padded_values:
            request.value += _PADDING
        return request

    def put_large(number: int) -> Any:
        return pb.PutRequest(key=_LARGE_KEY, value=b"%d " % number + b"x" * rng.choice(_LARGE_BYTES))

    def get_large(_: int) -> Any:
        return pb.RangeRequest(key=_LARGE_KEY)

    while not app.shared.is_over:
        is_large = rng.random() < large_values * app.world.plan.pause_seconds
        operation = await history.call(send, rng.choice((put_large, get_large)) if is_large else draw)
        if operation.outcome is Outcome.DONE:
            traffic.learn(operation.response)
        if has_bursts and rng.random() < 0.02:
            async with trio.open_nursery() as burst:
                for _ in range(rng.randrange(2, 20)):
                    burst.start_soon(history.call, send, draw)
        await app.pause()
    last = put_large if large_values else lambda number: pb.PutRequest(key=FEW.keys[0], value=b"%d " % number)
    while (await history.call(send, last)).outcome is not Outcome.DONE:
        await app.pause()
    if has_bursts and large_values and rng.random() < 0.1:
        async with trio.open_nursery() as burst:
            for _ in range(_BURST_REQUESTS):
                burst.start_soon(history.call, send, get_large)


async def compact(app: Application) -> None:
    """Compact almost the whole history, so that it overtakes any reader that a fault holds up."""
    history = app.history

    def draw(_: int) -> Any:
        return pb.CompactionRequest(revision=max(1, history.store.revision - app.rng.choice((1, 1, 5))))

    async with app.world.client(*app.urls) as root:
        send = partial(root.cluster.call, "/etcdserverpb.KV/Compact")
        while not app.shared.is_over:
            if not history.is_settled(KERNEL.now):
                await history.call(lambda request: send(request, pb.CompactionResponse, repeatable=False), draw)
            await trio.sleep(app.rng.expovariate(1))
