"""Does: tells a program of each call, for spans and metrics: `Client(..., trace=...)`.

It stands around the link, so a client without it has nothing to ask.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from dualmode.client.core.link import Flag, Job, Link, Pause, Server, Stream
from dualmode.client.request_heads import Metadata


@dataclass
class Call:
    """One try of a call, at one endpoint. What is put into `metadata` goes with it."""

    #: As gRPC has it: "/etcdserverpb.KV/Put".
    method: str
    #: The URL of the member.
    endpoint: str
    #: Names in small letters: `call.metadata.append(("traceparent", "00-..."))`.
    metadata: list[tuple[str, str]]


#: Gives what is entered before a call and left behind it, with the error if there was one.
Trace = Callable[[Call], AbstractContextManager[object]]


class TracedLink:
    """See event_loop.Link. Of a watch or another stream the opening is told of."""

    def __init__(self, link: Link, trace: Trace) -> None:
        self._link = link
        self._trace = trace

    @property
    def is_closed(self) -> bool:
        return self._link.is_closed

    async def unary(self, server: Server, path: str, message: bytes, metadata: Metadata, timeout: float) -> bytes:
        call = Call(path, str(server.url), list(metadata))
        with self._trace(call):
            return await self._link.unary(server, path, message, tuple(call.metadata), timeout)

    async def stream(self, server: Server, path: str, metadata: Metadata, timeout: float) -> Stream:
        call = Call(path, str(server.url), list(metadata))
        with self._trace(call):
            return await self._link.stream(server, path, tuple(call.metadata), timeout)

    async def pause(self, seconds: float) -> None:
        await self._link.pause(seconds)

    def start(self, work: Callable[[Pause], Coroutine[Any, Any, None]]) -> Job:
        return self._link.start(work)

    async def to_its_end(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        await self._link.to_its_end(work)

    async def in_thread(self, work: Callable[[], object]) -> None:
        await self._link.in_thread(work)

    def flag(self) -> Flag:
        return self._link.flag()

    def caller(self) -> object:
        return self._link.caller()

    async def close(self) -> None:
        await self._link.close()
