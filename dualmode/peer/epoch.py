"""Epochs, which tell a forced or restored cluster from its predecessor. There is no I/O here.

A cluster that was never forced or restored is in its first epoch, which is represented by None.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from typing import Any, Final

from dualmode.raft.log_end import LogEnd
from dualmode.runtime.frozen import frozen

#: The most epochs that a record holds. A script may force a cluster at every other start.
MAX_EPOCHS: Final = 32


@frozen
class Epoch:
    """The life of a cluster from one forcing or restore until the next."""

    id: str
    #: For a forcing, the longest log that it knowingly replaced. For a restore, term 0 and the backup's revision.
    fork: LogEnd
    parent: Epoch | None = None
    #: The forced member, and all other IDs that its data named.
    member_id: int | None = None
    removed: frozenset[int] = frozenset()

    @property
    def is_restore(self) -> bool:
        return self.member_id is None and not self.fork.term

    def to_json(self) -> list[Any]:
        """Return the form in which the epoch is sent and saved."""
        return [sorted(self.removed), list(self.fork), self.parent and self.parent.to_json(), self.id, self.member_id]

    @classmethod
    def from_json(cls, fields: Any) -> Epoch | None:
        """Create an epoch from the result of `to_json`. Raises `ValueError` or `TypeError` if that is malformed."""
        if fields is None:
            return None
        removed, fork, parent, epoch_id, member_id = fields[:5]
        if not (str(epoch_id).isascii() and str(epoch_id).isalnum()):
            raise ValueError(f"invalid epoch ID {epoch_id!r}")
        forced_id = None if member_id is None else int(member_id)
        return cls(
            str(epoch_id), LogEnd(*map(int, fork)), cls.from_json(parent), forced_id, frozenset(map(int, removed))
        )


def restored_epoch(cluster_id: int, backup_revision: int, revision: int) -> Epoch:
    """Return the epoch that a restore begins. Its ID is derived, since each member may be restored separately."""
    digest = hashlib.sha256(f"{cluster_id} {backup_revision} {revision}".encode()).hexdigest()
    return Epoch(digest[:16], LogEnd(0, backup_revision))


def ancestry(epoch: Epoch | None) -> list[Epoch]:
    """Return `epoch` and those before it, oldest first."""
    return [*ancestry(epoch.parent), epoch] if epoch else []


def bounded(epoch: Epoch) -> Epoch:
    """Return `epoch` with only its oldest ancestor and the most recent ones."""
    result, *later = ancestry(epoch)
    for one in later[1 - MAX_EPOCHS :]:
        result = replace(one, parent=result)
    return result


def first_missed(own: Epoch | None, other: Epoch | None) -> Epoch | None:
    """Return the epoch with which `other` has continued from the last one that it shares with `own`, if any."""
    shared, missed = {one.id for one in ancestry(own)}, None
    while other is not None and other.id not in shared:
        missed, other = other, other.parent
    return missed
