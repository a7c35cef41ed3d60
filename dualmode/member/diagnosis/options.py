"""Report the options of a member that have no effect, or that disagree with the state of its cluster."""

from __future__ import annotations

from typing import Final

import trio

from dualmode.config.ineffective import HarmlessNotice
from dualmode.config.settings import MemberSettings, RootPassword
from dualmode.member.cluster.peer_urls import unserved_urls
from dualmode.member.server import MemberServer
from dualmode.member.state.cluster.membership import Membership
from dualmode.peer.transport import PeerTransport
from dualmode.runtime import conditions
from dualmode.runtime.conditions import Problem
from dualmode.urls import Url

#: The interval between two comparisons with the member list.
CHECK_SECONDS: Final = 5.0
_BITNAMI: Final = "the section on Bitnami's image in `dualmode help containers`"


def report_ineffective(settings: MemberSettings) -> None:
    """Report the options that were found to have no effect when they were read."""
    remedy = "Correct or remove the option, and restart the member. `dualmode config` shows each value and its source."
    for notice in settings.ineffective_options:
        is_harmless = isinstance(notice, HarmlessNotice)
        conditions.hold(Problem.INEFFECTIVE_OPTION, notice, remedy, notice, is_harmless=is_harmless)
    if volume := settings.unused_volume:
        evidence = f"the volume at {volume} is not used, because the data directory is {settings.data_dir.absolute()}"
        remedy = (
            "Either may have the current data, so keep both the volume and this container until you have followed "
            f"{_BITNAMI}. If the volume is empty, you can unmount it instead."
        )
        conditions.hold(Problem.INEFFECTIVE_OPTION, evidence, remedy, "volume")


async def compare_with_members(settings: MemberSettings, member: MemberServer, transport: PeerTransport) -> None:
    """Keep the conditions that depend on the member list or on authentication up to date, until cancelled."""
    membership = member.state.membership
    while True:
        await trio.sleep(CHECK_SECONDS)
        _check_initial_cluster(settings, membership)
        _check_password_variable(settings.root_password, member.access.is_on)
        # Addresses may be forwarded or translated, so one counts as wrong only while no peer arrives through it.
        if transport.peers and not any(peer.is_calling for peer in transport.peers.values()):
            await _check_peer_urls(settings, membership, transport.identity.member_id)
        else:
            conditions.release(Problem.PEER_ADDRESS)


def _check_password_variable(root: RootPassword | None, is_auth_enabled: bool) -> None:
    if root is not None and not is_auth_enabled:
        evidence = f"{root.variable} is set but authentication has been disabled, so every client has full access"
        remedy = "Before the next start, run `dualmode ctl auth enable`, or remove the variable."
        conditions.hold(Problem.AUTH_DISABLED, evidence, remedy)
    else:
        conditions.release(Problem.AUTH_DISABLED)


def _check_initial_cluster(settings: MemberSettings, membership: Membership) -> None:
    """Report a member that first ran alone, and that was then given a list of several members."""
    listed = len(settings.cluster.initial_cluster)
    if listed > 1 and len(membership) == 1 and not membership.removed and settings.cluster.unattended is None:
        evidence = (
            f"--initial-cluster lists {listed} members, but counts only at the first start. The data directory is that "
            "of a cluster of one"
        )
        remedy = (
            "It first ran alone, or was restored without that option. Save each cluster with `dualmode ctl snapshot "
            "save`, and keep the one with the right data running. If its member list has localhost as a peer URL, "
            "correct that with `dualmode ctl member update`. Stop only the other members, move their data "
            "directories aside, and add those that it does not list with `dualmode ctl member add --learner`."
        )
        conditions.hold(Problem.INEFFECTIVE_OPTION, evidence, remedy, "initial-cluster")
    else:
        conditions.release(Problem.INEFFECTIVE_OPTION, "initial-cluster")


async def _check_peer_urls(settings: MemberSettings, membership: Membership, own_id: int) -> None:
    cluster, own = settings.cluster, membership.get(own_id)
    advertised = tuple(map(str, cluster.advertise_peer_urls))
    registered = own.peer_urls if own else advertised
    evidence = f"no peer connects to its registered URL {','.join(registered)}"
    update = f"`dualmode ctl member update {own_id:x} --peer-urls"
    if (
        set(registered).isdisjoint(advertised)
        and not cluster.unattended
        and not _is_default(cluster.advertise_peer_urls)
    ):
        evidence += f", and --initial-advertise-peer-urls {','.join(advertised)} counts only at the first start"
        remedy = f"If it has moved, run {update} {','.join(advertised)}` while a quorum is connected."
        remedy += ' If most members have moved, follow "Changing all addresses" in `dualmode help clusters` instead.'
    elif await unserved_urls(registered, cluster.advertise_peer_urls, cluster.peer_urls):
        evidence += f", and it listens on {','.join(map(str, cluster.peer_urls))}"
        remedy = f"Correct --listen-peer-urls and restart it. If it has moved, run {update} URL` instead."
    else:
        conditions.release(Problem.PEER_ADDRESS)
        return
    conditions.hold(Problem.PEER_ADDRESS, evidence, remedy)


def _is_default(advertised: tuple[Url, ...]) -> bool:
    return [url.address for url in advertised] == ["localhost:2380"]
