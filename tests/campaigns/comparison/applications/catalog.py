"""The applications and the events, by name."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from tests.campaigns.comparison import events
from tests.campaigns.comparison.applications import failures, recoveries, rewinding
from tests.campaigns.comparison.applications.application import Application
from tests.campaigns.comparison.applications.control_plane import kubernetes_workload
from tests.campaigns.comparison.applications.kubernetes import ApiServer
from tests.campaigns.comparison.applications.patroni import OldPatroni, Patroni
from tests.campaigns.comparison.applications.scene import Scene
from tests.campaigns.comparison.applications.service import ExampleService

APPLICATIONS: Final[dict[str, type[Application]]] = {
    "patroni-3.0.2": OldPatroni,
    "patroni": Patroni,
    "kube-apiserver": ApiServer,
    "service": ExampleService,
}


@dataclass(frozen=True)
class Deployment:
    """The kind of cluster that an event needs. All have mutual TLS and authentication."""

    members: int = 3
    #: etcd ignores this.
    unattended: bool = True
    #: A partition needs relays. The manual's commands need its ports, which only a site without relays has.
    has_relays: bool = False
    progress_seconds: int = 0


@dataclass(frozen=True)
class Event:
    """One row of the table."""

    function: Callable[[Scene], Awaitable[None]]
    deployment: Deployment = Deployment()
    #: Whether the cluster is unfit for another event afterwards.
    is_final: bool = False


_RELAYED: Final = Deployment(has_relays=True)
_FIVE: Final = Deployment(members=5, has_relays=True)
#: As kubeadm sets it up. A quiet watch could otherwise not resume after a compaction.
_KUBEADM: Final = Deployment(progress_seconds=5)
_MANUAL: Final = Deployment(unattended=False)


def _site_event(event: Callable[..., Awaitable[None]], is_final: bool = False, **arguments: object) -> Event:
    return Event(partial(failures.site_event, event=event, **arguments), is_final=is_final)


EVENTS: Final = {
    "leader-killed": Event(partial(failures.leader_fails, fault="kill"), _RELAYED),
    "leader-frozen": Event(partial(failures.leader_fails, fault="freeze"), _RELAYED),
    "leader-partitioned": Event(partial(failures.leader_fails, fault="partition"), _RELAYED),
    "restart-while-cut-off": Event(partial(failures.restart_while_cut_off, majority_stalls=False), _RELAYED),
    "cut-off-then-stall": Event(partial(failures.restart_while_cut_off, majority_stalls=True), _RELAYED),
    "split": Event(partial(failures.restart_while_cut_off, majority_stalls=False), _FIVE),
    "split-then-stall": Event(partial(failures.restart_while_cut_off, majority_stalls=True), _FIVE),
    "rolling-restart": _site_event(events.rolling_restart, applications=1),
    "quorum-returns": Event(failures.quorum_returns),
    "power-cut": _site_event(events.power_cut, returning=2),
    "machine-down": _site_event(events.machine_down, restarted=1),
    **{
        f"{volume}-volume": _site_event(events.replaced_volume, volume=volume)
        for volume in ("empty", "older", "foreign")
    },
    "rollback-without-witness": _site_event(events.rollback_without_witness, is_final=True, may_restart=True),
    "forced-survivor": _site_event(events.forced_survivor, is_final=True, may_restart=True),
    "recover/slow": Event(recoveries.slow),
    "recover/keys-deleted": Event(recoveries.keys_deleted),
    "recover/member-down": Event(recoveries.member_down),
    "recover/member-waiting": Event(recoveries.member_waiting),
    "recover/corruption": Event(recoveries.corruption),
    "recover/no-leader": Event(recoveries.no_leader),
    "recover/lost-writes": Event(recoveries.lost_writes),
    "recover/restoring": Event(recoveries.everything_lost),
    "recover/backup-check": Event(recoveries.backup_check),
    "recover/quota": Event(recoveries.quota),
    "recover/certificates": Event(recoveries.certificates),
    "rewinding": Event(rewinding.namespace_deleted, is_final=True),
    "kubernetes-workload": Event(kubernetes_workload, _KUBEADM, is_final=True),
    "recover/disk-full": Event(recoveries.disk_full, is_final=True),
    "disk-stays-full": Event(recoveries.disk_stays_full, is_final=True),
    "manual/replace": Event(recoveries.member_down, _MANUAL),
    "manual/force": Event(recoveries.lost_writes, _MANUAL),
    "manual/restore": Event(recoveries.everything_lost, _MANUAL),
}
