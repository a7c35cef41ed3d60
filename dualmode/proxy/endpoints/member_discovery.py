"""Discovery of the cluster's members, at start-up and continuously afterwards.

The initial endpoints come from `--endpoints`, SRV records, the /members page of the peer URLs in `--initial-cluster`,
or the peers registered at a `--discovery` URL. The cluster file stands in for the last two, and for a failed SRV
lookup. Without any of these options, the proxy uses the endpoints in that file, or else the local member.

Afterwards the current endpoint is asked for the member list every few seconds and after each failover. `EndpointRule`
decides which of the listed addresses may be used. While no endpoint is reachable, SRV records, the discovery URL and
the peers are queried again. Host names are resolved at every dial.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable
from typing import Final

import trio

from dualmode.client.allowed_addresses import EndpointInfo, EndpointRule, dialable
from dualmode.client.discovery_url import RegistryQuery, registered_peers
from dualmode.client.srv import RecordLookup, look_up_records
from dualmode.config.settings import ProxySettings
from dualmode.errors import PeerError, StartError, StorageError
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.cluster_file import ClusterFile, KnownCluster
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.member_list import Asker, MemberList
from dualmode.proxy.endpoints.srv import by_records, in_order
from dualmode.proxy.limits import RETRY_SECONDS
from dualmode.runtime import log
from dualmode.runtime.waking import WakeUp
from dualmode.urls import Url, parse_address

#: The minimum interval between queries of the discovery URL, which is usually a third party's server.
PROXY_REGISTRY_PAUSE_SECONDS: Final = 5.0


_log = log.get("proxy")


class PeerDiscovery:
    """Obtains the member list from the last known peer URLs (`urls`), or else from the configured ones."""

    def __init__(
        self,
        settings: ProxySettings,
        client: PeerClient,
        rule: EndpointRule,
        query_registry: RegistryQuery = registered_peers,
    ) -> None:
        self._client = client
        self._rule = rule
        self._query_registry = query_registry
        self._discovery_url = settings.discovery_url
        self._registry_queried_at = -math.inf
        self._named = settings.member_peer_urls
        self.urls: tuple[Url, ...] = ()
        #: The last error of each peer that failed.
        self._problems: dict[Url, str] = {}

    async def look_up(self) -> None:
        """Refresh the peer URLs from the discovery URL, if one is configured. Raises StartError."""
        now = trio.current_time()
        if not self._discovery_url or now < self._registry_queried_at + PROXY_REGISTRY_PAUSE_SECONDS:
            return
        self._registry_queried_at = now
        try:
            self._named = tuple(await self._query_registry(self._discovery_url))
        except PeerError as error:
            raise StartError(f"cannot query the discovery URL {self._discovery_url}: {error}") from None

    async def members(self) -> list[Member]:
        """Return the members according to the first reachable peer of the right cluster, or an empty list."""
        for url in dict.fromkeys((*self.urls, *self._named)):
            try:
                cluster_id, members = await self._client.members(str(url))
            except PeerError as error:
                if self._problems.get(url) != str(error):  # log once; this runs every second during an outage
                    _log.warning("could not get cluster response", url=str(url), error=str(error))
                self._problems[url] = str(error)
                continue
            self._problems.pop(url, None)
            info = EndpointInfo(cluster_id)
            refusal = self._rule.refuses(url, info)
            if refusal:
                _log.error("ignoring a peer's member list", url=str(url), reason=refusal)
                continue
            self._rule.accept(info)
            return members
        return []


class MemberDiscovery:
    """Fills `rule` with endpoints: `start` returns the initial ones, and `run` keeps them up to date."""

    def __init__(
        self,
        settings: ProxySettings,
        file: ClusterFile,
        client: PeerClient,
        lookup: RecordLookup = look_up_records,
        rule: EndpointRule | None = None,
        mark: bytes = b"",
        query_registry: RegistryQuery = registered_peers,
    ) -> None:
        self._settings = settings
        self._file = file
        self._lookup = lookup
        self.rule = rule or EndpointRule()
        self._peers = PeerDiscovery(settings, client, self.rule, query_registry)
        self._list = MemberList(mark)
        self._source = _source(settings)
        self._wake = WakeUp()

    # --- Start-up ---------------------------------------------------------------------------------------------

    async def start(self) -> list[Url]:
        """Return the initial endpoints, shuffled so that a fleet of proxies spreads its load.

        The list is empty if the peers are known but unreachable. Raises StartError if there is no source of endpoints.
        """
        settings, rule = self._settings, self.rule
        known = self._remembered()
        self._peers.urls = known.peer_urls
        has_peer_source = bool(known.peer_urls or settings.member_peer_urls or settings.discovery_url)
        if settings.srv_domain:
            try:
                await self._look_up_srv()
            except StartError as error:
                if not known.client_urls:
                    raise
                _log.warning("the SRV lookup failed; using the endpoints in the cluster file", error=str(error))
        elif settings.has_named_endpoints or not (known.client_urls or has_peer_source):
            rule.name(_shuffled(parse_address(str(url)) for url in settings.endpoints))
        rule.cluster_id = known.cluster_id
        if not rule.named:
            rule.learn(_shuffled(known.client_urls))
            if known != KnownCluster():
                _log.info("using the members listed in the cluster file", peer_urls=[*map(str, known.peer_urls)])
            if not (rule.learned or has_peer_source):
                raise StartError("--endpoints must name at least one member")
            if known == KnownCluster():
                await self._peers.look_up()
            await self._query_peers()
        return rule.addresses()

    def _remembered(self) -> KnownCluster:
        """Return the stored cluster, unless it was stored under other endpoint options.

        A damaged file raises StartError only if there is no other source of endpoints.
        """
        try:
            known = self._file.read()
        except StartError as error:
            if not self._source:
                raise
            _log.warning("ignoring the invalid cluster file", error=str(error))
            return KnownCluster()
        return known if not self._source or known.named == self._source else KnownCluster()

    async def _look_up_srv(self) -> None:
        self.rule.name(in_order(await by_records(self._settings, self._lookup), random.randrange))

    # --- While running ----------------------------------------------------------------------------------------

    def refresh_now(self) -> None:
        """Refresh the member list without waiting for the interval."""
        self._wake.set()

    def is_listed(self, target: Url) -> bool:
        """Return False if a member list has been followed, and lacks `target`. It may then be a removed member."""
        return not self.rule.learned or target in self.rule.learned

    def client_logged_in(self, token: str) -> None:
        """Use a client's new token for one member list request, if the proxy has no accepted credentials of its own."""
        if self._list.is_refused:
            self._list.borrowed_token = token
            self._wake.set()

    def remember(self) -> None:
        """Write the known endpoints and cluster ID to the cluster file. A failure is only logged."""
        rule = self.rule
        if not (rule.learned or rule.cluster_id):
            return
        client_urls = tuple(sorted(rule.learned, key=str))
        known = KnownCluster(self._peers.urls, client_urls, rule.cluster_id, self._source)
        try:
            self._file.write(known)
        except StorageError as error:
            _log.warning(
                "cannot write the cluster file; discovered members will be forgotten at the next start",
                error=str(error),
            )

    async def run(self, upstreams: Upstreams, itself: Asker) -> None:
        """Keep the endpoints of `upstreams` up to date until cancelled."""
        interval = self._settings.refresh_seconds
        while True:
            with trio.move_on_after(interval if self.rule.addresses() else RETRY_SECONDS):
                await self._wake.wait()
            await self._check(upstreams, itself)

    async def _check(self, upstreams: Upstreams, itself: Asker) -> None:
        if upstreams.ready is not None:
            await self._query_endpoint(upstreams, itself)
        else:
            await self._rediscover()
        targets = self.rule.addresses()
        if set(targets) != set(upstreams.order()):
            _log.info("endpoints found", endpoints=[str(url) for url in targets])
            upstreams.set_targets(targets)

    async def _rediscover(self) -> None:
        """Query SRV records, the discovery URL and the peers again, because no endpoint is reachable."""
        try:
            if self._settings.srv_domain:
                await self._look_up_srv()
            await self._peers.look_up()
        except StartError as error:
            _log.warning("no endpoint is reachable and member discovery failed", error=str(error))
        if not self.rule.named:
            await self._query_peers()

    async def _query_endpoint(self, upstreams: Upstreams, itself: Asker) -> None:
        connection = upstreams.ready
        if connection is not None and connection.can_open_stream:
            self._note(await self._list.fetch(connection, itself))

    async def _query_peers(self) -> None:
        self._note(await self._peers.members())

    def _note(self, members: Iterable[Member]) -> None:
        listed = list(members)
        # An SRV record's host has a final dot, which the member's own URL lacks.
        named = {url._replace(host=url.host.removesuffix(".")): url for url in self.rule.named}
        client_urls = [named.get(url, url) for url in dialable([url for one in listed for url in one.client_urls])]
        if not client_urls:
            return
        known = [url for url in self.rule.learned if url in client_urls]
        self.rule.learn([*known, *_shuffled(url for url in client_urls if url not in known)])
        self._peers.urls = tuple(sorted(dialable([url for one in listed for url in one.peer_urls]), key=str))
        self.remember()


def _source(settings: ProxySettings) -> tuple[str, ...]:
    """Return the configured source of endpoints as the cluster file stores it; empty if the file is the source."""
    if settings.srv_domain:
        return (f"srv:{settings.srv_name}:{settings.srv_domain}",)
    if settings.discovery_url:
        return (settings.discovery_url,)
    return tuple(sorted(map(str, settings.endpoints))) if settings.has_named_endpoints else ()


def _shuffled(urls: Iterable[Url]) -> list[Url]:
    found = list(urls)
    random.shuffle(found)
    return found
