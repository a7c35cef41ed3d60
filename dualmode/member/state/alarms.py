"""The raised alarms and the requests that they block, persisted in etcd's `alarm` bucket.

NOSPACE on any member blocks requests that grow the store, while deleting, compacting and revoking still work. CORRUPT
blocks every change to keys and leases, because the members' data differs.

If both are raised, etcd before 3.6 enforces only the type that was raised last, and neither once all alarms of one type
are cleared. In a cluster with such members, every member must apply entries that way (see `in_force`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dualmode import errors
from dualmode.api import etcdserverpb
from dualmode.errors import RpcError
from dualmode.member.state import requests
from dualmode.member.state.buckets import BucketRows

NOSPACE: Final = 1
CORRUPT: Final = 2

_BUCKET: Final = b"alarm"
#: The row that holds the enforced type, or 0 for none. It only exists while that differs from the raised types.
_IN_FORCE: Final = (b"cluster", b"alarmInForce")
_GET, _ACTIVATE, _DEACTIVATE = 0, 1, 2
_ANY: Final = 0
CHANGES_DATA: Final = frozenset(
    (
        requests.PUT,
        requests.DELETE_RANGE,
        requests.TXN,
        requests.COMPACTION,
        requests.LEASE_GRANT,
        requests.LEASE_REVOKE,
    )
)


def clear_alarms(rows: BucketRows) -> None:
    """Delete all alarms from a store that is about to become a member's."""
    for key, _ in rows.bucket_rows(_BUCKET):
        rows.bucket_delete(_BUCKET, key)
    rows.bucket_delete(*_IN_FORCE)


class Alarms:
    """The set of raised (member ID, alarm type) pairs."""

    def __init__(
        self,
        rows: BucketRows,
        on_change: Callable[[etcdserverpb.AlarmMember, bool], None] = lambda alarm, is_raised: None,
    ) -> None:
        """`on_change` is called after each change, with the AlarmMember and whether it is now raised."""
        self._rows = rows
        self._raised: set[tuple[int, int]] = set()
        #: The raised types, and the subset that etcd before 3.6 enforces.
        self.types: frozenset[int] = frozenset()
        self.in_force: frozenset[int] = frozenset()
        self._on_change = on_change
        self.load()

    def load(self) -> None:
        """Read the alarms from the store, at start-up or after a snapshot."""
        stored = (etcdserverpb.AlarmMember.FromString(key) for key, _ in self._rows.bucket_rows(_BUCKET))
        self._raised = {(entry.memberID, entry.alarm) for entry in stored}
        self.types = frozenset(alarm for _, alarm in self._raised)
        last = self._rows.bucket_get(*_IN_FORCE)
        self.in_force = self.types if last is None else frozenset((int(last),)) - {_ANY}

    @property
    def is_quiet(self) -> bool:
        """Whether no alarm is raised."""
        return not self._raised

    @property
    def is_corrupt(self) -> bool:
        """Whether CORRUPT is raised for any member."""
        return bool(self._raised) and CORRUPT in self.types

    def raised(self, alarm: int = _ANY) -> list[etcdserverpb.AlarmMember]:
        """Return the AlarmMembers of one type, or of all types by default."""
        return [_alarm_member(*entry) for entry in sorted(self._raised) if alarm in (_ANY, entry[1])]

    def is_raised(self, alarm: int) -> bool:
        """Return whether any member has raised this type of alarm."""
        return alarm in self.types

    def has(self, member_id: int, alarm: int) -> bool:
        """Return whether the given member has raised this type of alarm."""
        return (member_id, alarm) in self._raised

    def refusal(self, kind: int, grows: bool, types: frozenset[int] | None = None) -> RpcError | None:
        """Return the error with which the alarms block a request, or None.

        `grows` is whether the request may add data. `types` are the alarm types to enforce, by default all raised ones.
        """
        types = self.types if types is None else types
        if kind in CHANGES_DATA and CORRUPT in types:
            return errors.CORRUPT()
        if grows and NOSPACE in types:
            return errors.NO_SPACE()
        return None

    def apply(self, request: etcdserverpb.AlarmRequest) -> list[etcdserverpb.AlarmMember]:
        """Apply an AlarmRequest and return the AlarmMembers for its response."""
        if request.action == _GET:
            return self.raised(request.alarm)
        entry = (request.memberID, request.alarm)
        row = _alarm_member(*entry)
        if request.action == _ACTIVATE and request.alarm != _ANY:
            is_news = entry not in self._raised
            self._raised.add(entry)
            self._rows.bucket_put(_BUCKET, row.SerializeToString(), b"")
            if is_news:
                self._note_types(frozenset((request.alarm,)))
                self._on_change(row, True)
            return [row]
        if request.action == _DEACTIVATE and entry in self._raised:
            self._raised.discard(entry)
            self._rows.bucket_delete(_BUCKET, row.SerializeToString())
            self._note_types(frozenset())
            self._on_change(row, False)
            return [row]
        return []

    def _note_types(self, in_force: frozenset[int]) -> None:
        """Update `types` after a change. If the set of types has changed, `in_force` becomes the enforced set."""
        types = frozenset(alarm for _, alarm in self._raised)
        if types == self.types:
            return
        self.types, self.in_force = types, in_force
        if in_force == types:
            self._rows.bucket_delete(*_IN_FORCE)
        else:
            self._rows.bucket_put(*_IN_FORCE, b"%d" % max(in_force, default=_ANY))


def _alarm_member(member_id: int, alarm: int) -> etcdserverpb.AlarmMember:
    return etcdserverpb.AlarmMember(memberID=member_id, alarm=alarm)
