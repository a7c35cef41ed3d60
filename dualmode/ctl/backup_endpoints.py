"""Take the snapshot for a backup from the healthiest endpoint."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.backups.format.names import SourceHealth
from dualmode.backups.planning.relations import Origin
from dualmode.client.core.cluster import Cluster
from dualmode.client.core.link import finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.ctl.progress import print_status
from dualmode.ctl.session import Session
from dualmode.ctl.snapshot_save import save
from dualmode.errors import DualmodeError

_STATUS: Final = "/etcdserverpb.Maintenance/Status"
_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"
#: The CORRUPT alarm among the errors in a member's status.
_CORRUPT: Final = re.compile(r"(?:memberID:\s*([0-9]+)\s+)?alarm:\s*CORRUPT")
_BEST_FIRST: Final = (SourceHealth.SOUND, SourceHealth.ISOLATED, SourceHealth.CORRUPT)


def wait_for_cluster(session: Session, timeout_seconds: float) -> None:
    """Return once an endpoint responds with a quorum, or after about `timeout_seconds`."""
    deadline = time.monotonic() + timeout_seconds
    while all(examine(session, endpoint).health is SourceHealth.ISOLATED for endpoint in session.endpoints):
        if time.monotonic() >= deadline:
            return
        with suppress(OSError):  # The log may be on a disk that is full.
            print_status(f"waiting up to {deadline - time.monotonic():.0f} s for a healthy endpoint")
        time.sleep(1)


def save_from_healthiest(session: Session, path: Path) -> Origin:
    """Save a snapshot to `path`, and describe the member that supplied it. Raises DualmodeError if none does."""
    failure: DualmodeError | None = None
    doubtful: dict[str, Origin] = {}
    for endpoint in session.endpoints:
        origin = examine(session, endpoint)
        if origin.health is not SourceHealth.SOUND:
            doubtful[endpoint] = origin
            continue
        try:
            return _save(session, endpoint, origin, path)
        except DualmodeError as error:
            failure = error
    for endpoint, origin in sorted(doubtful.items(), key=lambda item: _BEST_FIRST.index(item[1].health)):
        try:
            return _save(session, endpoint, origin, path)
        except DualmodeError as error:
            failure = failure or error
    raise failure or DualmodeError("no endpoint given; set --endpoints")


def _save(session: Session, endpoint: str, origin: Origin, path: Path) -> Origin:
    saved = save(session.options, path, endpoint)
    # A download can take long enough for the alarm to be raised meanwhile. Losing the quorum by then does no harm.
    after = examine(session, endpoint, needs_quorum=False)
    # A member that was still starting has not reported its cluster, and its backup would begin a new history.
    cluster_id = origin.cluster_id or after.cluster_id
    return Origin(
        cluster_id, SourceHealth.CORRUPT if after.health is SourceHealth.CORRUPT else origin.health, saved.epochs
    )


def examine(session: Session, endpoint: str, needs_quorum: bool = True) -> Origin:
    """Return the cluster and the health of the member at `endpoint`. One that does not respond counts as isolated."""
    # A link of its own, because a shared one would keep a connection from every run of a scheduled job.
    link = BlockingLink()
    try:
        return _examine(session.cluster(link, endpoint), needs_quorum)
    finally:
        finish(link.close())


def _examine(cluster: Cluster, needs_quorum: bool) -> Origin:
    header, alarmed, is_current = pb.ResponseHeader(), set(), False
    with suppress(CallError):
        status = finish(cluster.call(_STATUS, pb.StatusRequest(), pb.StatusResponse, repeatable=True))
        header = status.header
        alarmed = {int(match[1] or 0) for match in map(_CORRUPT.search, status.errors) if match}
    if needs_quorum:
        # Listing the alarms goes through the Raft log, so a member that responds has applied every earlier write.
        # It also waits for an election to finish.
        with suppress(CallError):
            listed = finish(cluster.call(_ALARM, pb.AlarmRequest(), pb.AlarmResponse, repeatable=True))
            header, is_current = header if header.cluster_id else listed.header, True
            alarmed = {alarm.memberID for alarm in listed.alarms if alarm.alarm == pb.CORRUPT}
    if alarmed & {header.member_id, 0}:  # An alarm for member 0 means that the members differ and none has a majority.
        return Origin(header.cluster_id, SourceHealth.CORRUPT)
    return Origin(header.cluster_id, SourceHealth.SOUND if is_current else SourceHealth.ISOLATED)
