"""Does: finds out, before a new member starts, what cluster it is to be a member of.

Joining, it asks those who are members already: they know the cluster's id, and the member's own. Making a new cluster
with others, it asks whether it has been there before: a member that lost its data must not come back as if it had not.
It may have promised a vote, or counted toward the quorum of a write, that nobody would know of any more.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio

from dualmode import limits
from dualmode.errors import PeerError, StartError
from dualmode.member.cluster import advertised_urls
from dualmode.member.cluster.resolver import Resolve, resolve_host
from dualmode.member.replica.open_member import JoinedCluster
from dualmode.member.state import identity
from dualmode.peer.client import PeerClient
from dualmode.peer.data_dir_identity import REPLACE
from dualmode.peer.identity_headers import release_of
from dualmode.peer.member import Member
from dualmode.runtime import log
from dualmode.urls import parse_url
from dualmode.version import ETCD_VERSION

_log = log.get("member")

#: Name -> peer URLs, as --initial-cluster has them.
InitialCluster = Mapping[str, Sequence[str]]
#: Puts a new member in the place of this one of these; gives the cluster with it.
ReplaceLost = Callable[[Member, Sequence[Member]], Awaitable[JoinedCluster]]
#: URL -> what it stands for. A URL that is not in there stands for itself.
Addresses = Mapping[str, frozenset[object]]


def match_members(
    name: str,
    initial_cluster: InitialCluster,
    members: Sequence[Member],
    cluster_id: int,
    addresses_of_url: Addresses | None = None,
) -> JoinedCluster:
    """Which of the cluster's members is which of those we were told of, by their peer URLs (etcd
    `ValidateClusterAndAssignIDs`). Raises StartError."""
    addresses_of_url = addresses_of_url or {}
    advertised_urls.listed_for(name, initial_cluster)
    if len(initial_cluster) != len(members):
        raise StartError(
            f"error validating peerURLs {_described(members)}: member count is unequal: --initial-cluster names "
            f"{len(initial_cluster)} members, the cluster has {len(members)}; add this member to the cluster first"
        )
    found: dict[str, Member] = {}
    for one, urls in initial_cluster.items():
        member = next((known for known in members if _are_same_urls(known.peer_urls, urls, addresses_of_url)), None)
        if member is None:
            raise StartError(
                f"error validating peerURLs {_described(members)}: unmatched member while checking PeerURLs "
                f"({one}={','.join(urls)})"
            )
        found[one] = member
    return JoinedCluster(found[name].id, cluster_id, tuple(members))


def _are_same_urls(some: Sequence[str], others: Sequence[str], addresses_of_url: Addresses) -> bool:
    """Whether these URLs lead to the same places, one by one."""
    left = [addresses_of_url.get(url, frozenset((url,))) for url in others]
    for url in some:
        addresses = addresses_of_url.get(url, frozenset((url,)))
        same = next((one for one in left if not one.isdisjoint(addresses)), None)
        if same is None:
            return False
        left.remove(same)
    return not left


async def check_own_urls(
    name: str, initial_cluster: InitialCluster, advertised: Sequence[str], resolve: Resolve = resolve_host
) -> None:
    """That a member which begins now is where its cluster will look for it. Raises StartError."""
    listed = advertised_urls.listed_for(name, initial_cluster)
    problem = advertised_urls.difference(name, listed, advertised)
    if problem and not _are_same_urls(listed, advertised, await resolve_urls(sorted({*listed, *advertised}), resolve)):
        raise StartError(problem)


async def resolve_urls(urls: Sequence[str], resolve: Resolve) -> dict[str, frozenset[object]]:
    """Where these URLs lead to: members may be listed by address in one place and by name in another."""
    found: dict[str, frozenset[object]] = {}
    for text in urls:
        url = parse_url(text)
        addresses = await resolve(url.host, url.port) if not url.is_unix else set()
        found[text] = frozenset((text, *((url.scheme, *address) for address in addresses)))
    return found


def _described(members: Sequence[Member]) -> str:
    return "[" + " ".join(f"{one.id:x}={','.join(one.peer_urls)}" for one in members) + "]"


async def join(
    name: str,
    initial_cluster: InitialCluster,
    client: PeerClient,
    resolve: Resolve = resolve_host,
    replace_lost: ReplaceLost | None = None,
) -> JoinedCluster:
    """Asks the members of a running cluster. Raises StartError when none answers, we are not among them, or we have
    been there before, our data is gone, and nobody said that we may be replaced."""
    others = [url for one, urls in initial_cluster.items() if one != name for url in urls]
    cluster_id, members = await _ask_for_members(others, client)
    try:
        joined = match_members(name, initial_cluster, members, cluster_id)
    except StartError:
        urls = {url for one in (*initial_cluster.values(), *(one.peer_urls for one in members)) for url in one}
        addresses_of_url = await resolve_urls(sorted(urls), resolve)
        joined = match_members(name, initial_cluster, members, cluster_id, addresses_of_url)
    await _check_versions(others, client)
    own = next(one for one in joined.members if one.id == joined.member_id)
    if not own.name and not own.client_urls:
        return joined
    # A member tells the others its name when it starts for the first time.
    if replace_lost is None:
        raise StartError(_how_to_replace(name, own))
    return await replace_lost(own, joined.members)


async def _ask_for_members(urls: Sequence[str], client: PeerClient) -> tuple[int, list[Member]]:
    """(cluster id, members) as the first peer that answers knows them. Each is asked twice: one that is busy with its
    disk may be silent for longer than a call may take, and there may be no other."""
    problems: dict[str, str] = {}
    for url in (*urls, *urls):
        try:
            return await client.members(url)
        except PeerError as error:
            problems[url] = str(error)
    raise StartError(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs: "
        + "; ".join(problems.values() or ["--initial-cluster lists no other member"])
    )


def _how_to_replace(name: str, own: Member) -> str:
    return (
        f"member {own.id:x} of this cluster has run before, but its data is not in this data dir. If the data is "
        "lost, the member must be replaced, because it has forgotten its votes and acknowledged writes. Start it "
        f"with --replace-lost-member, or run {manual_replacement(name, own)}"
    )


def manual_replacement(name: str, lost: Member, is_learner: bool = False) -> str:
    """What an operator types to replace a member."""
    learner_flag = "--learner " if is_learner else ""
    return (
        f"these commands with the --endpoints of the other members: etcdctl member remove {lost.id:x}; etcdctl "
        f"member add {name} {learner_flag}--peer-urls={','.join(lost.peer_urls)}; then start this member again"
    )


async def _check_versions(urls: Sequence[str], client: PeerClient) -> None:
    """At least one member must say the cluster's version, and none may say one that is above ours; while the cluster is
    on its way down to ours, one minor version above is allowed (etcd `isCompatibleWithCluster`)."""
    known: list[str] = []
    for url in urls:
        try:
            version = (await client.version(url)).get("etcdcluster", "")
        except PeerError as error:
            _log.warning("cannot get a member's version; trying the next member", error=str(error))
            continue
        if version and version != "not_decided":
            known.append(version)
    major, minor = release_of(ETCD_VERSION)
    if known and max(map(release_of, known)) == (major, minor + 1) and await _is_downgrading(urls, client):
        minor += 1
    if not known or any(not (3, 0) <= release_of(version) <= (major, minor) for version in known):
        raise StartError(_why_incompatible(known))


def _why_incompatible(known: Sequence[str]) -> str:
    """For a cluster whose members say these versions of it."""
    begin = "incompatible with current running cluster: "
    if not known:
        return begin + "no member reports the cluster version. Start this member again when the cluster has a leader"
    major, minor = release_of(ETCD_VERSION)
    hint = f"this release can join clusters of version 3.0 to {major}.{minor}"
    if max(map(release_of, known)) > (major, minor):
        hint += (
            f". Upgrade dualmode, or run `etcdctl downgrade enable {major}.{minor}` with the --endpoints of the "
            "other members (one minor version at a time) and start this member again"
        )
    return f"{begin}the cluster version is {', '.join(sorted(set(known)))}, and {hint}"


async def _is_downgrading(urls: Sequence[str], client: PeerClient) -> bool:
    for url in urls:
        try:
            if await client.is_downgrade_enabled(url):
                return True
        except PeerError as error:
            _log.debug("cannot get a member's downgrade status", error=str(error))
    return False


async def check_is_new(name: str, initial_cluster: InitialCluster, token: str, client: PeerClient) -> None:
    """Whether the other members of a cluster to be made know us from before. Raises StartError then; members that do
    not answer (they start like us) say nothing."""
    own_id = identity.member_id(initial_cluster.get(name, ()), token)
    others = [url for one, urls in initial_cluster.items() if one != name for url in urls]
    if await _urls_that_know(own_id, others, client):
        raise StartError(
            f"member {own_id:x} has already been bootstrapped: its data is lost; remove it from the cluster, add it "
            "again, and start it with --initial-cluster-state existing"
        )


async def check_is_restored_with_others(own_id: int, members: Sequence[Member], client: PeerClient) -> None:
    """Before the first start on a restored data dir: members that know us from before were not restored. Raises
    StartError where they are a majority, and go on with what was there; fewer are kept out."""
    others = [one for one in members if one.id != own_id]
    known_at = await _urls_that_know(own_id, [url for one in others for url in one.peer_urls], client)
    if sum(not known_at.isdisjoint(one.peer_urls) for one in others) > len(members) // 2:
        raise StartError(
            "this data dir was restored from a backup, but other members are still running the cluster from "
            f"before the restore. To rejoin them, {REPLACE}. To restore the whole cluster, stop them first"
        )


async def _urls_that_know(own_id: int, urls: Sequence[str], client: PeerClient) -> set[str]:
    """At which of these somebody answers who knows a member that has run: it has told its client URLs then."""
    known_at = set[str]()

    async def ask(url: str) -> None:
        try:
            with trio.fail_after(limits.PEER_DIAL_SECONDS):
                _, members = await client.members(url)
        except (PeerError, trio.TooSlowError):
            return
        if any(one.id == own_id and one.client_urls for one in members):
            known_at.add(url)

    async with trio.open_nursery() as nursery:
        for url in urls:
            nursery.start_soon(ask, url)
    return known_at
