"""Does: asks peers who the members are, for a proxy that was told of peers and not of endpoints.

Which peers: those that were heard of last, then those the operator has named (--initial-cluster), or that have
registered at the discovery URL (--discovery).
"""

from __future__ import annotations

import math
from typing import Final

import trio

from dualmode.client.discovery_url import AskRegistry, registered_peers
from dualmode.config.settings import ProxySettings
from dualmode.errors import PeerError, StartError
from dualmode.peer.client import PeerClient
from dualmode.peer.member import Member
from dualmode.proxy.endpoints.allowed_addresses import EndpointRule, Introduction
from dualmode.runtime import log
from dualmode.urls import Url

#: Between two questions to a discovery URL, which is mostly somebody else's server.
PROXY_REGISTRY_PAUSE_SECONDS: Final = 5.0

_log = log.get("proxy")


class PeerSearch:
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
        self._faults: dict[Url, str] = {}

    async def look_up(self) -> None:
        """Asks the discovery URL, if there is one. Raises StartError."""
        now = trio.current_time()
        if not self._discovery_url or now < self._asked_registry_at + PROXY_REGISTRY_PAUSE_SECONDS:
            return
        self._asked_registry_at = now
        try:
            self._named = tuple(await self._ask_registry(self._discovery_url))
        except PeerError as error:
            raise StartError(f"cannot ask the discovery URL {self._discovery_url}: {error}") from None

    async def members(self) -> list[Member]:
        """As the first peer knows them that answers, and may be believed; nobody when there is none."""
        for url in dict.fromkeys((*self.urls, *self._named)):
            try:
                cluster_id, members = await self._client.members(str(url))
            except PeerError as error:
                if self._faults.get(url) != str(error):  # said once: this is asked every second while nobody serves
                    _log.warning("could not get cluster response", url=str(url), error=str(error))
                self._faults[url] = str(error)
                continue
            self._faults.pop(url, None)
            introduction = Introduction(cluster_id)
            refusal = self._rule.refuses(url, introduction)
            if refusal:
                _log.error("a peer is not asked", url=str(url), reason=refusal)
                continue
            self._rule.accept(introduction)
            return members
        return []
