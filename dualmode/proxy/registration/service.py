"""The MemberList handler of a proxy with `--advertise-client-url`, and the tasks that keep its data current."""

from __future__ import annotations

import random
import socket
from collections.abc import Callable

import trio

from dualmode.api import etcdserverpb
from dualmode.api.key_range import prefix_end
from dualmode.client.etcd import Calls, EtcdClient
from dualmode.client.status import CallError
from dualmode.config.settings import ProxySettings
from dualmode.proxy.limits import CALL_TIMEOUT_SECONDS, REGISTRATIONS
from dualmode.proxy.registration.announcements import Announcements, announcement, member_list
from dualmode.proxy.registration.announcer import ProxyAnnouncer, retry_backoff
from dualmode.rpc.calls import Kind, Method, UnaryCall
from dualmode.rpc.decode import decode
from dualmode.runtime import log

_log = log.get("proxy")


class AnnouncementWatcher:
    """Keeps `announcements` up to date with a Range followed by a watch.

    The last known registrations are kept during an outage, because losing an endpoint says nothing about other proxies.
    """

    def __init__(self, calls: Calls, prefix: bytes, *, draw: Callable[[], float] = random.random) -> None:
        self._client = EtcdClient(calls, timeout=CALL_TIMEOUT_SECONDS)
        # Without `hasleader`, a partitioned member would keep the watch open and send nothing.
        self._watching = EtcdClient(calls, metadata=[("hasleader", "true")])
        self._prefix = prefix
        self._draw = draw
        self.announcements = Announcements()

    async def run(self) -> None:
        """Follow the registrations until cancelled."""
        backoff = retry_backoff(self._draw)
        while True:
            try:
                revision = await self._read()
                backoff.reset()
                await self._watch(revision + 1)
            except CallError as error:
                _log.debug("cannot watch the registrations of proxies", error=str(error))
            await trio.sleep(backoff.next_delay_seconds())

    async def _read(self) -> int:
        """Load the registrations and return the revision of the read. Raises CallError."""
        response = await self._client.range(self._prefix, prefix_end(self._prefix), limit=REGISTRATIONS)
        self.announcements.fill(response.kvs)
        return int(response.header.revision)

    async def _watch(self, revision: int) -> None:
        """Apply events from `revision` on, until the watch ends. Raises CallError."""
        with await self._watching.watch(self._prefix, prefix_end(self._prefix), start_revision=revision) as watch:
            if watch.created.canceled:
                return
            async for response in watch:
                self.announcements.apply(response.events)
                if response.canceled:
                    return


class RegistrationService:
    """The proxy's implementation of `etcdserverpb.Cluster/MemberList`.

    With `announces=False` it lists the registered proxies without registering this one.
    """

    def __init__(self, settings: ProxySettings, calls: Calls, *, announces: bool = True) -> None:
        self._addresses = settings.advertise_client_urls
        self._hostname = socket.gethostname()
        self._announcer: ProxyAnnouncer | None = None
        self._watcher: AnnouncementWatcher | None = None
        if settings.resolver_prefix:
            # As in etcd, the registration is inside the namespace that the proxy's clients see.
            prefix = settings.namespace + settings.resolver_prefix.encode()
            keys = [announcement(prefix, address, self._hostname) for address in self._addresses]
            self._announcer = ProxyAnnouncer(calls, keys, settings.resolver_ttl_seconds) if announces else None
            self._watcher = AnnouncementWatcher(calls, prefix)

    def methods(self) -> list[Method]:
        """Return the methods for the method table."""
        pb = etcdserverpb
        kind, request, response = Kind.UNARY, pb.MemberListRequest, pb.MemberListResponse
        return [Method("etcdserverpb.Cluster", "MemberList", kind, request, response, self.member_list)]

    @property
    def is_registered(self) -> bool:
        """Whether this process believes that its registration exists."""
        return self._announcer is not None and self._announcer.is_registered

    @property
    def announced_proxies(self) -> int:
        """The number of proxies registered under the prefix, including this one."""
        return len(self._watcher.announcements) if self._watcher is not None else 0

    async def run(self) -> None:
        """Register this proxy and follow the registrations until cancelled."""
        async with trio.open_nursery() as nursery:
            for part in (self._announcer, self._watcher):
                if part is not None:
                    nursery.start_soon(part.run)

    async def withdraw(self) -> None:
        """Deregister this proxy. Call it at shutdown, while the members are still reachable."""
        if self._announcer is not None:
            await self._announcer.withdraw()

    def member_list(self, call: UnaryCall, message: bytes) -> None:
        """Respond to MemberList from the known registrations, without calling a member. Raises RpcError."""
        decode(etcdserverpb.MemberListRequest, message)
        others = self._watcher.announcements.members() if self._watcher is not None else []
        call.reply(member_list(others, self._addresses, self._hostname).SerializeToString())
