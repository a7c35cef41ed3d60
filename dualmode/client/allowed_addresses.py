"""The rule for which addresses a proxy or a client may use.

The configured endpoints are authoritative. An address discovered from the cluster must pass the same checks and never
widens access:

- A member list is followed only if the member that returned it advertises the address at which it was reached. Behind a
  proxy, a load balancer or a forwarded port, the listed addresses would bypass the configured path.
- If any endpoint is configured with https, no discovered endpoint is used over http.
- Every endpoint must belong to the same cluster, and must not lead back to the proxy that uses it.
- Another cluster replaces that one only if its revision is not lower, as after a restore. A cluster that waits for
  a restore serves no keys, so it may be used too, until it serves them at a lower revision.

An endpoint that is merely unhealthy (a learner, leaderless or unresponsive) is used only if there is no healthy one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from dualmode.client.reasons import Cause, Reason
from dualmode.urls import Url, parse_url

if TYPE_CHECKING:
    from dualmode.api import etcdserverpb


#: How many dials must reach another cluster, and none this one, before an endpoint counts as belonging to it. This is
#: the evidence for leaving the endpoint or switching clusters. A balancer that picks one stray backend in four at
#: random gives it wrongly once in 16 million times.
OTHER_CLUSTER_DIALS: Final = 12
#: How many dials in a row must fail for that count to start again. Some backends of a balancer may be down.
FAILED_DIALS: Final = 4

#: The revision of a cluster in which no key was ever written.
_FIRST_REVISION: Final = 1

NO_LEADER: Final = "it has no leader"
A_LEARNER: Final = "it is a learner"
DRAINING: Final = "it reports that it is not serving"


class EndpointInfo(NamedTuple):
    """The result of probing an endpoint."""

    #: 0 if the endpoint did not report it.
    cluster_id: int = 0
    #: Why the endpoint is unhealthy; empty if it is healthy.
    problem: str = ""
    is_silent: bool = False
    is_leader: bool = False
    #: Whether requests sent to the endpoint come back to this proxy.
    is_loop: bool = False
    #: The Raft term and the member's ID; 0 if the endpoint did not report them.
    term: int = 0
    member_id: int = 0
    #: The member's revision; 0 if the endpoint did not report it.
    revision: int = 0
    #: Whether the member refuses all calls that concern keys until it has been restored.
    awaits_restore: bool = False


class EndpointRule:
    """The configured (`named`) and discovered (`learned`) endpoints, and the cluster they must belong to."""

    def __init__(
        self, named: Iterable[Url] = (), cluster_id: int = 0, *, follows_new_cluster: bool = False, owner: str = "proxy"
    ) -> None:
        """`owner` is "proxy" or "client", for messages."""
        self._owner = owner
        self._follows_new_cluster = follows_new_cluster
        #: Whether a new cluster may have a lower revision than `revision`, the highest seen of the present one.
        self.follows_any_cluster = False
        self.revision = 0
        #: The last revision of the previous cluster, until the present one has been seen to reach it.
        self._owed_revision = 0
        #: Whether this process has reached the cluster, rather than only read its ID from the cluster file.
        self._is_confirmed = False
        #: The other clusters that configured endpoints have reported since the last `adopt_new_cluster`.
        self._other_clusters: dict[Url, EndpointInfo] = {}
        #: How many dials in a row have reached another cluster at each of those endpoints.
        self._other_dials: Counter[Url] = Counter()
        self.named = tuple(named)
        #: The ID of the cluster that is served; 0 until an endpoint has reported one.
        self.cluster_id = cluster_id
        self.learned: tuple[Url, ...] = ()
        self._is_tls_only = any(url.is_tls for url in self.named)

    def name(self, urls: Iterable[Url]) -> None:
        """Replace the configured endpoints, for example after a new SRV lookup."""
        self.named = tuple(urls)
        self._is_tls_only |= any(url.is_tls for url in self.named)
        self.learned = tuple(filter(self._may_be_learned, self.learned))

    def learn(self, urls: Iterable[Url]) -> None:
        """Replace the discovered endpoints with the permitted ones among `urls`.

        Without configured endpoints, the proxy never falls back to http once all discovered endpoints have used https.
        """
        self.learned = tuple(filter(self._may_be_learned, urls))
        if not self.named and self.learned:
            self._is_tls_only |= all(url.is_tls for url in self.learned)

    def addresses(self) -> list[Url]:
        """Return all endpoints, the configured ones first."""
        return [*self.named, *(url for url in self.learned if url not in self.named)]

    def _may_be_learned(self, url: Url) -> bool:
        return url.is_tls or not self._is_tls_only

    def refuses(self, target: Url, info: EndpointInfo) -> str:
        """Return why `target` must not be used even as a last resort, or an empty string if it may be.

        `reasons.cause_of` tells whether that is because it belongs to another cluster.
        """
        if info.is_loop:
            return "it leads back to this proxy"
        if not info.cluster_id:
            return "" if target in self.named or not self.cluster_id else "it does not report its cluster ID"
        if self.cluster_id and info.cluster_id != self.cluster_id:
            if target in self.named:
                self._other_clusters[target] = info
                self._other_dials[target] += 1
            verb = "serves" if self._owner == "proxy" else "uses"
            remedy = f"restart the {self._owner} with the new cluster's endpoints"
            if self._owner == "proxy" and self._follows_new_cluster and self.named:
                remedy = "the proxy follows once the old one is unreachable and most configured endpoints agree"
            remedy = f"if the cluster was restored or replaced, {remedy}"
            if self._follows_new_cluster and not self._may_follow(info):
                remedy = self._describe_lower_revision()
            cause = f"it belongs to cluster {info.cluster_id:x}, and this {self._owner} {verb} {self.cluster_id:x}"
            return Reason(f"{cause}; {remedy}", Cause.OTHER_CLUSTER)
        self._other_dials.pop(target, None)
        if 0 < info.revision < self._owed_revision and not (info.awaits_restore or self.follows_any_cluster):
            return f"cluster {info.cluster_id:x} has replaced another, but {self._describe_lower_revision()}"
        return ""

    def _describe_lower_revision(self) -> str:
        switch = "set --follow-any-cluster" if self._owner == "proxy" else "pass follow_any_cluster=True"
        return f"its revision is lower, so it lacks earlier writes; to follow it anyway, {switch}"

    def depends_on_restore(self, info: EndpointInfo) -> bool:
        """Return whether the decision about an endpoint depends on its `awaits_restore`."""
        is_other = self.cluster_id not in (0, info.cluster_id)
        return info.revision == _FIRST_REVISION and (is_other or self._owed_revision > _FIRST_REVISION)

    def _may_follow(self, other: EndpointInfo) -> bool:
        is_ahead = other.revision >= max(self.revision, self._owed_revision)
        return self.follows_any_cluster or other.awaits_restore or is_ahead

    def _leave_cluster(self) -> None:
        self.learned, self.revision, self._owed_revision = (), 0, max(self.revision, self._owed_revision)

    def is_undecided(self, target: Url) -> bool:
        """Return whether `target` has led to another cluster, but too few times to rule out a stray backend."""
        return 0 < self._other_dials[target] < OTHER_CLUSTER_DIALS

    def accept(self, info: EndpointInfo) -> bool:
        """Record a permitted endpoint's cluster ID, and return whether it is the first and so selects the cluster."""
        if not info.cluster_id:
            return False
        self._is_confirmed, self.revision = True, max(self.revision, info.revision)
        if info.revision >= self._owed_revision:
            self._owed_revision = 0
        self._other_clusters.clear()
        self._other_dials.clear()
        if self.cluster_id:
            return False
        self.cluster_id = info.cluster_id
        return True

    def follow(self, cluster_id: int) -> bool:
        """Use a cluster that another process of this proxy has reached, and return whether it replaces another."""
        is_switch = self.cluster_id not in (0, cluster_id)
        if is_switch:
            self._leave_cluster()
        self.cluster_id = cluster_id
        self.accept(EndpointInfo(cluster_id))
        return is_switch

    def adopt_new_cluster(self) -> bool:
        """Switch to the cluster that most configured endpoints report, and return whether that happened.

        Call this when no endpoint of the current cluster is reachable. Requiring a majority keeps one stray endpoint
        from redirecting clients during an outage. An endpoint counts only after `OTHER_CLUSTER_DIALS` dials.
        """
        reports, self._other_clusters = self._other_clusters, {}
        dials, self._other_dials = self._other_dials, Counter()
        reported = Counter(reports[url].cluster_id for url in reports if dials[url] >= OTHER_CLUSTER_DIALS)
        if not reported or (self._is_confirmed and not self._follows_new_cluster):
            return False
        ((cluster_id, count),) = reported.most_common(1)
        # One member is evidence enough, because others may lag. An unrelated cluster can have a higher revision too.
        evidence = [info for info in reports.values() if info.cluster_id == cluster_id and self._may_follow(info)]
        if 2 * count <= len(self.named) or not evidence:
            return False
        self._leave_cluster()
        if not all(info.awaits_restore for info in evidence):
            self._owed_revision = 0
        self.cluster_id = cluster_id
        return True


def counts(requested: Sequence[str], advertised: Iterable[Sequence[str]]) -> bool:
    """Return whether a member advertises the address at which it was reached, so that its member list may be followed.

    `requested` and each item of `advertised` hold the resolved addresses of one URL.
    """
    return any(not set(requested).isdisjoint(one) for one in advertised)


def own_urls(response: etcdserverpb.MemberListResponse) -> tuple[Url, ...]:
    """Return the client URLs of the member that returned a member list."""
    members = {one.ID: one for one in response.members if one.ID}
    itself = members.get(response.header.member_id)
    return dialable(itself.clientURLs) if itself is not None else ()


def dialable(texts: Sequence[str]) -> tuple[Url, ...]:
    """Return the distinct URLs among `texts` that can be dialled. Members may advertise invalid ones."""
    found: list[Url] = []
    for text in texts:
        try:
            url = parse_url(text)
        except ValueError:
            continue
        if (url.is_unix or url.host) and url not in found:
            found.append(url)
    return tuple(found)
