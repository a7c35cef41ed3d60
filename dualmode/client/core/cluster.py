"""Does: a client's calls to a cluster: which endpoint, how often, how long, and as whom.

An endpoint is kept until it fails. A call that provably reached nobody is made again elsewhere; one that may have been
carried out is made again only if a repeat does no harm. A token that the servers no longer know is asked for anew. One
that has met a limit is made again when the server says so.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dualmode import errors, limits
from dualmode.client.status import CallError
from dualmode.errors import Code

if TYPE_CHECKING:
    from dualmode.client.core.link import Link, Server, Stream

#: Answers to a token that was good once: nothing has been done. The last two are how etcd 3.5 says it of snapshots.
_STALE_TOKEN: Final = (
    errors.INVALID_AUTH_TOKEN.message,
    errors.AUTH_OLD_REVISION.message,
    "auth: invalid auth token",
    "auth: revision in header is old",
)
_AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"
#: Where there are several endpoints: a machine that is off leaves the rest of a call's time to the next one.
_CONNECTING_PART: Final = 0.5

Result = TypeVar("Result")


class Cluster:
    """The endpoints of one cluster, and the calls to them."""

    def __init__(
        self, link: Link, servers: Sequence[Server], user: str, password: str, timeout: float, token: str = ""
    ) -> None:
        """`token` is of who has signed in elsewhere; a user takes its place."""
        self.link = link
        self.timeout = timeout
        self._servers = list(servers)
        if len(self._servers) > 1:
            for server in self._servers:
                server.connecting_part = _CONNECTING_PART
        self._user = user
        self._password = password
        self._token: tuple[tuple[str, str], ...] = (("token", token),) if token and not user else ()

    @property
    def size(self) -> int:
        """How many endpoints there are."""
        return len(self._servers)

    async def call(
        self, path: str, request: Any, response_class: Any, *, repeatable: bool = False, timeout: float | None = None
    ) -> Any:
        """Any unary method with its messages. Raises CallError."""
        answer = await self.call_raw(path, request.SerializeToString(), repeatable=repeatable, timeout=timeout)
        return response_class.FromString(answer)

    async def call_raw(
        self, path: str, message: bytes, *, repeatable: bool = False, timeout: float | None = None
    ) -> bytes:
        """The same with serialised messages. `repeatable` says that doing it twice is as good as once."""
        allowed = self.timeout if timeout is None else timeout
        deadline = time.monotonic() + allowed
        token = await self._token_for(path)
        server = self._servers[0]
        try:
            return await self.link.unary(server, path, message, token, allowed)
        except CallError as error:
            if not self._may_repeat(error, repeatable):
                self._note_silence(server, error)
                raise _told(error, path, server) from None
            return await self._again(path, message, repeatable, deadline, server, error)

    async def _again(
        self, path: str, message: bytes, repeatable: bool, deadline: float, server: Server, error: CallError
    ) -> bytes:
        """Further tries, at all endpoints, until one answers or the time is over."""
        import random  # only calls that fail need these: a program that makes one call would pay for them

        from dualmode.client.core.logger import LOGGER

        pauses = _pauses()
        tries = 1
        while True:
            wait_seconds = 0.0
            needs_login = self._needs_login(error)
            if error.retry_after_seconds is not None:
                # At another endpoint the share would be another one, but the limit is meant for the client.
                wait_seconds = error.retry_after_seconds * random.uniform(1, 1.2)  # noqa: S311 - spreads clients
            elif needs_login:
                if tries > 1:  # the new token may be refused as well
                    wait_seconds = next(pauses)
            else:
                self._pass_over(server)
                if tries % len(self._servers) == 0:
                    wait_seconds = next(pauses)
            if wait_seconds:
                if time.monotonic() + wait_seconds >= deadline:
                    raise _told(error, path, server)
                await self.link.pause(wait_seconds)
            if needs_login:
                await self._authenticate()
            token = await self._token_for(path)
            server = self._servers[0]
            left = round(deadline - time.monotonic(), 1)
            if left <= 0:
                raise _told(error, path, server)
            LOGGER.info("%s is tried again at %s: %s", path, server.url, error.message)
            try:
                return await self.link.unary(server, path, message, token, left)
            except CallError as newest:
                if not self._may_repeat(newest, repeatable):
                    self._note_silence(server, newest)
                    raise _told(newest, path, server) from None
                error = newest
            tries += 1

    def _needs_login(self, error: CallError) -> bool:
        """Whether a new token may help."""
        return bool(self._user) and error.message in _STALE_TOKEN

    def _may_repeat(self, error: CallError, repeatable: bool) -> bool:
        if self._needs_login(error) or error.retry_after_seconds is not None:
            return True
        return error.code == Code.UNAVAILABLE and (repeatable or not error.may_have_left)

    def _note_silence(self, server: Server, error: CallError) -> None:
        """Who has not answered in time may be frozen, and connections to it stand: the next call goes elsewhere. One
        that has all the time it wants hears of it from its connection, which has been given up."""
        if error.code in (Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE):
            self._pass_over(server)

    def _pass_over(self, server: Server) -> None:
        """The next endpoint's turn, unless another call has turned already."""
        if self._servers[0] is server and len(self._servers) > 1:
            self._servers.append(self._servers.pop(0))

    async def _token_for(self, path: str) -> tuple[tuple[str, str], ...]:
        """What a call says of who makes it. Empty where nobody logs in."""
        if path == _AUTHENTICATE:
            return ()
        return self._token or (await self._authenticate() if self._user else ())

    async def _authenticate(self) -> tuple[tuple[str, str], ...]:
        """The new token. The old one stays until then: other calls under way would be nobody's."""
        from dualmode.api import etcdserverpb as pb

        request = pb.AuthenticateRequest(name=self._user, password=self._password)
        try:
            answer = await self.call(_AUTHENTICATE, request, pb.AuthenticateResponse, repeatable=True)
        except CallError as error:
            if error.message != errors.AUTH_NOT_ENABLED.message:
                raise
            self._token = ()  # as etcd's own client has it: the calls are allowed to everybody
            return ()
        self._token = token = (("token", answer.token),)
        return token

    async def stream(
        self, path: str, metadata: tuple[tuple[str, str], ...] = (), timeout: float | None = None
    ) -> tuple[Stream, Server]:
        """Opens a streaming call at the present endpoint. Raises CallError; see `lost`."""
        token = await self._token_for(path)
        server = self._servers[0]
        try:
            allowed = self.timeout if timeout is None else timeout
            return await self.link.stream(server, path, (*token, *metadata), allowed), server
        except CallError as error:
            if error.retry_after_seconds is None:
                self._pass_over(server)
            raise _told(error, path, server) from None

    async def read_stream(self, path: str, read: Callable[[Stream], Awaitable[Result]]) -> Result:
        """What `read` gets from a stream of its own: once more at each endpoint while one is lost, and with a new token
        where that helps. Raises CallError."""
        tries_left = len(self._servers)
        while True:
            try:
                return await self._read_once(path, read)
            except CallError as error:
                may_help = error.code == Code.UNAVAILABLE or self._needs_login(error)
                if not tries_left or self.link.is_closed or not may_help:
                    raise
                tries_left -= 1

    async def _read_once(self, path: str, read: Callable[[Stream], Awaitable[Result]]) -> Result:
        stream, server = await self.stream(path)
        try:
            return await read(stream)
        except TimeoutError:
            await self.lost(server, None)
            raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded") from None
        except CallError as error:
            await self.lost(server, error)
            raise
        finally:
            stream.cancel()

    async def lost(self, server: Server, error: CallError | None) -> None:
        """A stream to this endpoint has ended: the next one goes elsewhere, or with a new token where that helps."""
        if error is not None and self._needs_login(error):
            self._token = ()
        else:
            self._pass_over(server)


def _pauses() -> Iterator[float]:
    """Seconds, more and more, and never the same for two clients."""
    import random

    longest = limits.CLIENT_RETRY_SECONDS
    while True:
        yield longest * random.uniform(0.5, 1)  # noqa: S311
        longest = min(longest * 2, limits.CLIENT_LONGEST_RETRY_SECONDS)


def _told(error: CallError, path: str, server: Server) -> CallError:
    """What a program gets: without the frames that say nothing to it, and with what it can do."""
    from dualmode.client.core.advice import advice
    from dualmode.client.core.logger import LOGGER

    if error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
        LOGGER.info("%s failed at %s: %s", path, server.url, error.message)
    if (what := advice(error, server.tls is None)) and not getattr(error, "__notes__", None):
        error.add_note(what)
    return error.with_traceback(None)
