"""Does: watches over the quota: refuses what would pass it, raises the alarm NOSPACE, and warns in good time."""

from __future__ import annotations

from typing import Any, Final

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.lease.interface import Propose
from dualmode.member.state import requests
from dualmode.member.state.alarms import NOSPACE, Alarms
from dualmode.member.state.quota import Quota
from dualmode.rpc.calls import Reply
from dualmode.runtime import log
from dualmode.storage.mvcc.store import Store

_log = log.get("quota")
_ACTIVATE: Final = 1


class SpaceGuard:
    """The quota of one member. It is the `Reply` of the alarms it proposes, one at a time."""

    def __init__(self, quota: Quota, store: Store, alarms: Alarms, member_id: int, propose: Propose) -> None:
        self._quota = quota
        self._store = store
        self._alarms = alarms
        self._member_id = member_id
        self._propose = propose
        self._is_raising = False

    def admit(self, kind: int, request: Any, reply: Reply) -> Reply:
        """Before a request is proposed. Gives who is to hear its outcome. Raises NO_SPACE."""
        size_bytes = self._store.state.record_bytes
        if size_bytes >= self._quota.sure_bytes and not self._quota.has_room(size_bytes, kind, request):
            self.raise_alarm()
            raise errors.NO_SPACE
        return reply

    def raise_alarm(self) -> None:
        """The quota was passed: the whole cluster is told, unless it knows."""
        if self._is_raising or self._alarms.has(self._member_id, NOSPACE):
            return
        self._is_raising = True
        alarm = etcdserverpb.AlarmRequest(action=_ACTIVATE, memberID=self._member_id, alarm=NOSPACE)
        _log.warning(
            "the store has reached its quota: raising the alarm. Delete keys and compact, or increase "
            "--quota-backend-bytes on every member",
            alarm="NOSPACE",
            size_bytes=self._store.total_size,
            quota_bytes=self._quota.limit_bytes,
        )
        try:
            self._propose(requests.ALARM, alarm.SerializeToString(), alarm, self)
        except RpcError as error:
            self.fail(error)

    @property
    def is_awaited(self) -> bool:
        return True

    def reply(self, message: bytes) -> None:
        """The alarm is raised."""
        self._is_raising = False

    def fail(self, error: RpcError) -> None:
        """It is not, or not known to be; the next request that finds no room tries again."""
        self._is_raising = False
        _log.warning(
            "failed to raise alarm; the next write that exceeds the quota will retry",
            alarm="NOSPACE",
            error=error.message,
        )

    def note_size(self) -> None:
        """A pass of the store has ended."""
        if self._quota.is_to_warn(self._store.state.record_bytes):
            _log.warning(
                "store is close to its quota: compact it, or increase --quota-backend-bytes",
                size_bytes=self._store.total_size,
                quota_bytes=self._quota.limit_bytes,
            )
