"""Decides: which addresses a proxy may use: the one place where this is said, for gRPC, plain HTTP and TCP alike.

The endpoints that the operator named are the truth. An address learned from the cluster is a candidate: it passes every
check that a named one passes, and never widens what the named ones allow. So

- a list of members counts only when the member that gives it says that it serves at the very address it was asked at.
  Behind a proxy, a load balancer or a forwarded port the addresses in the list are not the way that was named;
- where an endpoint is named over https, none is used over http;
- whoever answers belongs to the cluster that the proxy has served from the start, and is not this proxy itself.

What is only unfit (a learner, a member without a leader, one that does not answer) is set aside for another one, and
serves as well as any when there is no other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from dualmode.urls import Url

NO_LEADER: Final = "it has no leader"
A_LEARNER: Final = "it is a learner"
DRAINING: Final = "it reports that it is not serving"


@dataclass(frozen=True, slots=True)
class EndpointInfo:
    """What is known of who answers at an endpoint."""

    #: 0: it did not say.
    cluster_id: int = 0
    #: Why it cannot serve as others may; empty when it can.
    problem: str = ""
    is_silent: bool = False
    is_leader: bool = False
    #: Another proxy stands there.
    is_proxy: bool = False
    #: What is sent there comes back to this proxy.
    is_loop: bool = False


class EndpointRule:
    """Of one proxy."""

    def __init__(self, named: Iterable[Url] = (), cluster_id: int = 0, *, follows_new_cluster: bool = False) -> None:
        self._follows_new_cluster = follows_new_cluster
        #: Whether this process has reached the cluster, rather than only read its ID from the cluster file.
        self._is_confirmed = False
        #: The other clusters that configured endpoints have reported since the last `adopt_new_cluster`.
        self._other_clusters: dict[Url, int] = {}
        self.named = tuple(named)
        #: Of the cluster that is served; 0 until somebody has said.
        self.cluster_id = cluster_id
        self.learned: tuple[Url, ...] = ()
        self._is_tls_only = any(url.is_tls for url in self.named)

    def name(self, urls: Iterable[Url]) -> None:
        """The operator's word, or what stands for it, has changed: records were asked again."""
        self.named = tuple(urls)
        self._is_tls_only |= any(url.is_tls for url in self.named)
        self.learned = tuple(filter(self._may_be_learned, self.learned))

    def learn(self, urls: Iterable[Url]) -> None:
        """Candidates, from somebody whose word `counts`. Where nobody has named an endpoint they are all there is: then
        https, once all of them had it, is not left again."""
        self.learned = tuple(filter(self._may_be_learned, urls))
        if not self.named and self.learned:
            self._is_tls_only |= all(url.is_tls for url in self.learned)

    def addresses(self) -> list[Url]:
        """All that may be tried: the named ones first."""
        return [*self.named, *(url for url in self.learned if url not in self.named)]

    def _may_be_learned(self, url: Url) -> bool:
        return url.is_tls or not self._is_tls_only

    def refuses(self, target: Url, info: EndpointInfo) -> str:
        """Why nobody may be sent there, whoever else is left; empty when there is no reason."""
        if info.is_loop:
            return "it leads back to this proxy"
        if not info.cluster_id:
            return "" if target in self.named or not self.cluster_id else "it does not report its cluster ID"
        if self.cluster_id and info.cluster_id != self.cluster_id:
            if target in self.named:
                self._other_clusters[target] = info.cluster_id
            return (
                f"it belongs to cluster {info.cluster_id:x}, and this proxy serves {self.cluster_id:x}; "
                "if the cluster was restored or replaced, restart the proxy with the new cluster's endpoints"
            )
        return ""

    def accept(self, info: EndpointInfo) -> bool:
        """The first one that says so decides which cluster it is. Whether that is news."""
        if not info.cluster_id:
            return False
        self._is_confirmed = True
        self._other_clusters.clear()
        if self.cluster_id:
            return False
        self.cluster_id = info.cluster_id
        return True

    def adopt_new_cluster(self) -> bool:
        """Switch to the cluster that most configured endpoints report, and return whether that happened.

        Call this when no endpoint of the current cluster is reachable. Requiring a majority keeps one stray endpoint
        from redirecting clients during an outage.
        """
        reported, self._other_clusters = Counter(self._other_clusters.values()), {}
        if not reported or (self._is_confirmed and not self._follows_new_cluster):
            return False
        ((cluster_id, count),) = reported.most_common(1)
        if 2 * count <= len(self.named):
            return False
        self.cluster_id, self.learned = cluster_id, ()
        return True


def counts(asked: Sequence[str], advertised: Iterable[Sequence[str]]) -> bool:
    """Whether a list of members may be followed: the member that gave it advertises the address it was asked at. Both
    are texts that are equal where the addresses are: one for each address that a name stands for."""
    return any(not set(asked).isdisjoint(one) for one in advertised)
