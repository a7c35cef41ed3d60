"""A member's implementation of `status.health.ServerFacts`, which the health and status endpoints report."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from dualmode.api import etcdserverpb
from dualmode.errors import Code, RpcError
from dualmode.member.replica.replica import Replica
from dualmode.member.state.replicated import ReplicatedState
from dualmode.status.health import Versions
from dualmode.version import ETCD_VERSION, __version__

_ALARM_NAMES: Final = {1: "NOSPACE", 2: "CORRUPT"}


def alarm_name(alarm: int) -> str:
    """Return the protobuf name of an alarm type, or its number if the type is unknown."""
    return _ALARM_NAMES.get(alarm, str(alarm))


def alarm_text(alarm: etcdserverpb.AlarmMember) -> str:
    """Format an alarm as etcd's Status does: in protobuf text format, without a zero member ID."""
    member = f"memberID:{alarm.memberID} " if alarm.memberID else ""
    return f"{member}alarm:{alarm_name(alarm.alarm)} "


class MemberFacts:
    """The state of a member for /health, /readyz, /version and /debug/vars."""

    def __init__(
        self,
        replica: Replica,
        state: ReplicatedState,
        is_refused: Callable[[], bool] = bool,
        check_data: Callable[[], None] = lambda: None,
    ) -> None:
        """`is_refused` returns whether the peers refuse this member's calls.

        `check_data` raises `RpcError` while the cluster waits for its data.
        """
        self._is_refused = is_refused
        self._check_data = check_data
        self._replica = replica
        self._state = state

    @property
    def has_leader(self) -> bool:
        return self._replica.has_leader

    @property
    def is_learner(self) -> bool:
        return self._replica.is_learner

    @property
    def alarms(self) -> Sequence[str]:
        return [_ALARM_NAMES.get(alarm.alarm, "UNKNOWN") for alarm in self._state.alarms.raised()]

    @property
    def versions(self) -> Versions:
        membership = self._state.membership
        cluster, storage = membership.cluster_version, membership.storage_version
        return Versions(ETCD_VERSION, cluster, storage, __version__)

    @property
    def raft_status(self) -> Mapping[str, Any]:
        node = self._replica.node
        return {
            "id": f"{node.id:x}",
            "term": node.term,
            "vote": f"{node.vote:x}",
            "commit": node.committed,
            "lead": f"{node.leader:x}",
            "raftState": node.state.printed,
            "applied": node.applied,
        }

    async def linearizable_read(self) -> None:
        """Wait until a linearizable read is possible, which needs a quorum unless this is the only voter."""
        if self._is_refused():
            raise RpcError(Code.UNAVAILABLE, "dualmode: TLS fails for this member's calls to its peers; see its log")
        await self._replica.pending.wait_until_readable()
        self._check_data()

    async def serializable_read(self) -> None:
        """Read one row, which raises if the store is unreadable."""
        self._replica.store.get(b"\0")
