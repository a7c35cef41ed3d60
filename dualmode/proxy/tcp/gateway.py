"""The TCP gateway's server: it accepts connections, selects a remote for each, and probes inactive remotes.

One nursery holds a task per listener, a task per connection, and the prober. An error in one connection ends only that
connection; a listener's error ends the gateway.
"""

from __future__ import annotations

import errno
import math
import os
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

import trio

from dualmode import limits
from dualmode.edge.listener import Listener, bound_writes, keep_alive
from dualmode.errors import PeerError, StartError
from dualmode.proxy.endpoints.connecting import OpenTcp, open_bytes
from dualmode.proxy.endpoints.srv import Draw, Remote
from dualmode.proxy.tcp.relay import Relay
from dualmode.proxy.tcp.remotes import Remotes
from dualmode.runtime import log
from dualmode.runtime.metrics import Counter
from dualmode.runtime.waking import Signal

#: Errors that mean this machine is out of descriptors or memory. They must not deactivate a remote. EADDRNOTAVAIL is
#: not among them: it means that there is no local address or port for one destination, as on a host without IPv6.
SHORTAGES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EAGAIN})


#: A relayed connection uses one descriptor for the client and one for the remote.
GATEWAY_DESCRIPTORS_PER_RELAY: Final = 2

_log = log.get("gateway")


#: Returns the current remotes. Raises StartError if there are none.
Rediscover = Callable[[], Awaitable[list[Remote]]]


async def dial(remote: Remote, timeout_seconds: float, open_tcp: OpenTcp | None = None) -> trio.SocketStream:
    """Connect to `remote`, resolving its name each time because it may change.

    Raises PeerError if the remote is unreachable, and OSError if a local resource is exhausted.
    """
    url = remote.url
    try:
        with trio.fail_after(timeout_seconds):
            return await (open_bytes(url) if open_tcp is None else open_bytes(url, open_tcp))
    except trio.TooSlowError:
        raise PeerError(f"no response within {timeout_seconds:g} s") from None
    except OSError as error:
        causes = list(_causes(error))
        for cause in causes:
            if cause.errno in SHORTAGES:
                raise cause from None
        raise PeerError("; ".join(dict.fromkeys(map(_describe, causes)))) from None


def _describe(cause: OSError) -> str:
    """Describe an error without the address that trio prepends. Negative numbers are name resolution errors."""
    if cause.errno is not None and cause.errno > 0:
        return os.strerror(cause.errno)
    return cause.strerror or str(cause)


def _causes(error: OSError) -> Iterator[OSError]:
    """Yield the underlying errors. trio tries every address of a name and chains the failures as a group."""
    cause = error.__cause__
    if isinstance(cause, BaseExceptionGroup):
        yield from (inner for inner in cause.exceptions if isinstance(inner, OSError))
    else:
        yield cause if isinstance(cause, OSError) else error


class Gateway:
    """Relays the connections that arrive on `listeners`. `run` serves them until `close` is called."""

    def __init__(
        self,
        listeners: Sequence[Listener],
        remotes: Remotes,
        dial_timeout_seconds: float,
        descriptors: int,
        draw: Draw = random.randrange,
        dial: Callable[[Remote, float], Awaitable[trio.SocketStream]] = dial,
        rediscover: Rediscover | None = None,
        write_timeout_seconds: float = 0.0,
    ) -> None:
        """`descriptors` limits the files open for relays; further clients wait to be accepted.

        `rediscover` is called for new remotes while none is reachable.
        """
        self._rediscover = rediscover
        self.remotes = remotes
        self._listeners = listeners
        self._dial_timeout_seconds = dial_timeout_seconds
        self._write_timeout_seconds = write_timeout_seconds
        self._draw = draw
        self._dial = dial
        self._max_relays = max(1, descriptors // GATEWAY_DESCRIPTORS_PER_RELAY)
        self._accepting = trio.CancelScope()
        self._everything = trio.CancelScope()
        self._one_closed = Signal()
        self._one_lost = Signal()
        self._has_logged_outage = False
        #: For the log and the metrics: connections open now, accepted, and closed because no remote was reachable.
        self.open = 0
        self.accepted, self.refused = Counter(), Counter()
        self.bytes_to_remotes, self.bytes_to_clients = Counter(), Counter()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until `close` has finished. Raises OSError if a listener fails."""
        with self._everything:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._probe_inactive)
                nursery.start_soon(self._accept_on_all, nursery)
                task_status.started()

    async def close(self, drain_seconds: float = limits.DRAIN_TIMEOUT_SECONDS) -> None:
        """Stop accepting, give open connections `drain_seconds` to finish, and then reset them."""
        self._accepting.cancel()
        with trio.move_on_after(drain_seconds):
            while self.open:
                await self._one_closed.wait()
        _log.info("closing gateway", accepted=self.accepted.value, refused=self.refused.value, cut=self.open)
        self._everything.cancel()

    # --- Accepting -------------------------------------------------------------------------------------------

    async def _accept_on_all(self, relays: trio.Nursery) -> None:
        with self._accepting:
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(self._accept, listener, relays)

    async def _accept(self, listener: Listener, relays: trio.Nursery) -> None:
        source = trio.SocketListener(trio.socket.from_stdlib_socket(listener.sock))
        try:
            while True:
                await self._wait_for_capacity()
                try:
                    client = await source.accept()
                except OSError as error:
                    if error.errno not in SHORTAGES:
                        raise
                    _log.warning(
                        "cannot accept connections; raise the open file limit (ulimit -n, LimitNOFILE) or free memory",
                        listener=listener.address,
                        error=str(error),
                    )
                    await trio.sleep(limits.ACCEPT_PAUSE_SECONDS)
                else:
                    self.open += 1
                    self.accepted.value += 1
                    relays.start_soon(self._serve, client)
        finally:
            listener.close()

    async def _wait_for_capacity(self) -> None:
        if self.open >= self._max_relays:
            _log.warning(
                "too many connections, so new ones wait; raise the open file limit (ulimit -n, LimitNOFILE)",
                limit=self._max_relays,
            )
        while self.open >= self._max_relays:
            await self._one_closed.wait()

    # --- One connection --------------------------------------------------------------------------------------

    async def _serve(self, client: trio.SocketStream) -> None:
        try:
            async with client:
                remote = await self._connect()
                if remote is None:
                    self.refused.value += 1
                    return
                async with remote:
                    keep_alive(remote.socket)
                    bound_writes(remote.socket, self._write_timeout_seconds)
                    await Relay(client, remote, self.bytes_to_remotes, self.bytes_to_clients).run()
        except OSError as error:
            _log.debug("a connection closed before it could be relayed", error=str(error))
        except Exception:
            _log.exception("a connection failed because of a bug in dualmode; please report it")
        finally:
            self.open -= 1
            self._one_closed.set()

    async def _connect(self) -> trio.SocketStream | None:
        """Connect to the first reachable remote, trying each at most once. Return None if there is none."""
        tried: list[Remote] = []
        while (remote := self.remotes.pick(self._draw, tried)) is not None:
            tried.append(remote)
            try:
                stream = await self._dial(remote, self._dial_timeout_seconds)
            except PeerError as error:
                if remote in self.remotes.active:  # otherwise each client would postpone its probe
                    self._lost(remote, str(error))
            except OSError as error:
                _log.warning(
                    "cannot open a connection; raise the open file limit (ulimit -n, LimitNOFILE) or free memory",
                    error=error.strerror or str(error),
                )
            else:
                self._reached(remote)
                return stream
        if not (self._has_logged_outage or self.remotes.active):
            self._has_logged_outage = True
            _log.error("no endpoint is reachable; closing client connections until one recovers")
        return None

    # --- Remotes ---------------------------------------------------------------------------------------------

    def _lost(self, remote: Remote, error: str) -> None:
        if self.remotes.failed(remote, trio.current_time()):
            _log.warning(
                "deactivated endpoint",
                address=str(remote),
                retry_seconds=self.remotes.retry_delay_seconds,
                active=[*map(str, self.remotes.active)],
                error=error,
            )
        self._one_lost.set()

    def _reached(self, remote: Remote) -> None:
        if self.remotes.reached(remote):
            self._has_logged_outage = False
            _log.info("activated", address=str(remote), active=[*map(str, self.remotes.active)])

    async def _rediscover_if_needed(self) -> None:
        if self._rediscover is None or self.remotes.active:
            return
        try:
            found = await self._rediscover()
        except StartError as error:
            _log.warning("endpoint discovery failed; retrying", error=str(error))
            return
        self.remotes.replace(found)
        if self.remotes.active:
            _log.info("endpoints found", active=[*map(str, self.remotes.active)])

    async def _probe_inactive(self) -> None:
        while True:
            await self._rediscover_if_needed()
            at = self.remotes.next_probe_at
            with trio.move_on_at(math.inf if at is None else at):
                await self._one_lost.wait()
                continue
            async with trio.open_nursery() as nursery:
                for remote in self.remotes.due(trio.current_time()):
                    nursery.start_soon(self._probe, remote)

    async def _probe(self, remote: Remote) -> None:
        try:
            stream = await self._dial(remote, self._dial_timeout_seconds)
        except (PeerError, OSError) as error:
            self._lost(remote, str(error))
            _log.warning("failed to activate endpoint", address=str(remote), error=str(error))
        else:
            await trio.aclose_forcefully(stream)
            self._reached(remote)
