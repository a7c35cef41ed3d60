"""Find out whether a member's response to a progress request is evidence that a watch has received all its events."""

from __future__ import annotations

import re
from typing import Final

from dualmode.api import etcdserverpb as pb
from dualmode.client.core.cluster import Cluster
from dualmode.client.status import CallError
from dualmode.errors import Code

_STATUS: Final = "/etcdserverpb.Maintenance/Status"
#: etcd before 3.4.31 and 3.5.13 responds to a progress request even if it has not sent the events up to there.
_EARLY_PROGRESS: Final = r"3\.([0-3]\.\d+|4\.([12]?\d|30)|5\.(\d|1[0-2]))"
#: A balancer that takes its members in turn reaches each of them within this many calls.
_STATUS_CALLS: Final = 7


async def early_progress_version(cluster: Cluster, member_id: int, timeout: float) -> str | None:
    """Return the version of the member `member_id` if it may report progress ahead of events, and otherwise "".

    Returns None if only other members responded. The ID 0 stands for any member. Raises CallError.

    Only recent versions refuse their status to a user, but a refusal names no member. It therefore counts only if every
    call is refused. That could be wrong behind a balancer that happens to send none of them to the member.
    """
    refusals = 0
    for _ in range(_STATUS_CALLS):
        try:
            status = await cluster.call(
                _STATUS, pb.StatusRequest(), pb.StatusResponse, repeatable=True, timeout=timeout
            )
        except CallError as error:
            if error.code != Code.PERMISSION_DENIED:
                raise
            refusals += 1
            continue
        if member_id in (0, status.header.member_id):
            return status.version if re.fullmatch(_EARLY_PROGRESS, status.version) else ""
    return "" if refusals == _STATUS_CALLS else None


def refusal(version: str | None) -> CallError:
    """Return the error for a result of `early_progress_version` other than ""."""
    if version is None:
        return CallError(
            Code.UNIMPLEMENTED,
            "cannot request progress: this endpoint sends the watch and other calls to different members, so the "
            "watched member's version is unknown; connect to a member, or wait for its periodic notification",
        )
    return CallError(
        Code.UNIMPLEMENTED,
        f"cannot request progress from etcd {version}, which may report it ahead of its events; "
        "upgrade to etcd 3.4.31 or 3.5.13, or wait for its periodic notification",
    )
