"""Does: finds out where the members are, at the start and from then on: members come and go without a restart.

The operator says it in one of four ways: endpoints by name; SRV records; peer URLs of members (--initial-cluster),
whose /members names the client URLs; a discovery URL, where peers have registered. What the cluster file remembers
takes the place of the last two, and of records that cannot be had.

Then the cluster itself is asked: through the endpoint in use (MemberList), every few seconds and at once after an
endpoint was lost, or at a peer URL. What it says are candidates: `EndpointRule` says which of them count. When no
endpoint can be reached, records, the discovery URL and peers are asked again. (Names are looked up whenever they are
dialled.)
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable
from typing import Final

import trio

from dualmode import limits
from dualmode.client.discovery_url import AskRegistry, registered_peers
from dualmode.client.srv import RecordLookup, look_up_records
from dualmode.config.settings import ProxySettings
from dualmode.errors import PeerError, StartError, StorageError
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.allowed_addresses import EndpointInfo, EndpointRule
from dualmode.proxy.endpoints.cluster_file import ClusterFile, KnownCluster
from dualmode.proxy.endpoints.failover import Upstreams
from dualmode.proxy.endpoints.member_list import Asker, MemberList, dialable
from dualmode.proxy.endpoints.srv import by_records, in_order
from dualmode.runtime import log
from dualmode.runtime.waking import WakeUp
from dualmode.urls import Url, parse_address

#: Between two questions to a discovery URL, which is mostly somebody else's server.
PROXY_REGISTRY_PAUSE_SECONDS: Final = 5.0


_log = log.get("proxy")


class PeerDiscovery:
    """Of one proxy. `urls` are the peers that were heard of last."""

    def __init__(
        self,
        settings: ProxySettings,
        client: PeerClient,
        rule: EndpointRule,
        ask_registry: AskRegistry = registered_peers,
    ) -> None:
        self._client = client
        self._rule = rule
        self._ask_registry = ask_registry
        self._discovery_url = settings.discovery_url
        self._asked_registry_at = -math.inf
        self._named = settings.member_peer_urls
        self.urls: tuple[Url, ...] = ()
        #: Of peers that did not answer when they were asked last.
        self._problems: dict[Url, str] = {}

    async def look_up(self) -> None:
        """Asks the discovery URL, if there is one. Raises StartError."""
        now = trio.current_time()
        if not self._discovery_url or now < self._asked_registry_at + PROXY_REGISTRY_PAUSE_SECONDS:
            return
        self._asked_registry_at = now
        try:
            self._named = tuple(await self._ask_registry(self._discovery_url))
        except PeerError as error:
            raise StartError(f"cannot query the discovery URL {self._discovery_url}: {error}") from None

    async def members(self) -> list[Member]:
        """As the first peer knows them that answers, and may be believed; nobody when there is none."""
        for url in dict.fromkeys((*self.urls, *self._named)):
            try:
                cluster_id, members = await self._client.members(str(url))
            except PeerError as error:
                if self._problems.get(url) != str(error):  # said once: this is asked every second while nobody serves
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
    """Of one proxy. `start` gives the first endpoints, `run` is its task. `rule` is what it fills."""

    def __init__(
        self,
        settings: ProxySettings,
        file: ClusterFile,
        client: PeerClient,
        lookup: RecordLookup = look_up_records,
        rule: EndpointRule | None = None,
        mark: bytes = b"",
        ask_registry: AskRegistry = registered_peers,
    ) -> None:
        self._settings = settings
        self._file = file
        self._lookup = lookup
        self.rule = rule or EndpointRule()
        self._peers = PeerDiscovery(settings, client, self.rule, ask_registry)
        self._list = MemberList(mark)
        self._source = _source(settings)
        self._wake = WakeUp()

    # --- At the start ----------------------------------------------------------------------------------------

    async def start(self) -> list[Url]:
        """Where to forward, in an order of this process's own, so that a fleet of proxies spreads. Raises StartError
        when nobody says where the members are; when only nobody answers, the list may be empty for now."""
        settings, rule = self._settings, self.rule
        known = self._remembered()
        self._peers.urls = known.peer_urls
        says_peers = bool(known.peer_urls or settings.member_peer_urls or settings.discovery_url)
        if settings.srv_domain:
            try:
                await self._look_up_srv()
            except StartError as error:
                if not known.client_urls:
                    raise
                _log.warning("the SRV lookup failed; using the endpoints in the cluster file", error=str(error))
        elif settings.has_named_endpoints or not (known.client_urls or says_peers):
            rule.name(_shuffled(parse_address(str(url)) for url in settings.endpoints))
        rule.cluster_id = known.cluster_id
        if not rule.named:
            rule.learn(_shuffled(known.client_urls))
            if known != KnownCluster():
                _log.info("using the members listed in the cluster file", peer_urls=[*map(str, known.peer_urls)])
            if not (rule.learned or says_peers):
                raise StartError("--endpoints must name at least one member")
            if known == KnownCluster():
                await self._peers.look_up()
            await self._query_peers()
        return rule.addresses()

    def _remembered(self) -> KnownCluster:
        """Of other names than today's nothing counts. A damaged file is a fault only for who depends on it."""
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

    # --- From then on ----------------------------------------------------------------------------------------

    def refresh_now(self) -> None:
        """An endpoint was lost, or found, or none can be: the members may be others."""
        self._wake.set()

    def client_logged_in(self, token: str) -> None:
        """Members have given this token to a client."""
        if self._list.is_refused:
            self._list.borrowed_token = token
            self._wake.set()

    def remember(self) -> None:
        """Writes down what is known, if anything is."""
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
        """Keeps the endpoints of `upstreams` up to date until cancelled."""
        interval = self._settings.refresh_seconds
        while True:
            with trio.move_on_after(interval if self.rule.addresses() else limits.PROXY_RETRY_SECONDS):
                await self._wake.wait()
            await self._check(upstreams, itself)

    async def _check(self, upstreams: Upstreams, itself: Asker) -> None:
        before = self.rule.addresses()
        if upstreams.ready is not None:
            await self._query_endpoint(upstreams, itself)
        else:
            await self._rediscover()
        targets = self.rule.addresses()
        if set(targets) != set(before):
            _log.info("endpoints found", endpoints=[str(url) for url in targets])
            upstreams.set_targets(targets)

    async def _rediscover(self) -> None:
        """No endpoint can be reached: whoever said where they are may know better by now."""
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
            self._note(await self._list.ask(connection, itself))

    async def _query_peers(self) -> None:
        self._note(await self._peers.members())

    def _note(self, members: Iterable[Member]) -> None:
        listed = list(members)
        client_urls = dialable([url for one in listed for url in one.client_urls])
        if not client_urls:
            return
        known = [url for url in self.rule.learned if url in client_urls]
        self.rule.learn([*known, *_shuffled(url for url in client_urls if url not in known)])
        self._peers.urls = tuple(sorted(dialable([url for one in listed for url in one.peer_urls]), key=str))
        self.remember()


def _source(settings: ProxySettings) -> tuple[str, ...]:
    """What the operator goes by, as texts; nothing where the cluster file may stand for it."""
    if settings.srv_domain:
        return (f"srv:{settings.srv_name}:{settings.srv_domain}",)
    if settings.discovery_url:
        return (settings.discovery_url,)
    return tuple(sorted(map(str, settings.endpoints))) if settings.has_named_endpoints else ()


def _shuffled(urls: Iterable[Url]) -> list[Url]:
    found = list(urls)
    random.shuffle(found)
    return found
