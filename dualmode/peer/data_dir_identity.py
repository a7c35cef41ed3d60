"""Decides: whether a peer still has the data dir that it had when we last spoke to it.

The ids of a cluster and of its members are made of names, URLs and a token. So a cluster that was restored from a
backup has the ids of the one that was lost, and a member of that one, whose disk was only away, passes for one of the
new: their logs would mix. The same with a member that is restored alone while the others go on, with members that are
restored from different backups, and with a copy of a data dir that somebody starts.

So every data dir has an id, drawn when it is made. Members say theirs in a header that etcd passes over, remember those
of the others, and have nothing to do with a member that comes with another one. etcd's members say nothing, and are
taken for what their ids say; but who had a data dir of ours cannot come back as one of them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple

from dualmode.http.interface import Pairs

HEADER: Final = b"x-dualmode-data-dir"
#: What a request is refused with (412); the reason is in the headers.
MISMATCH: Final = "data dir mismatch"
_NOTHING: Final = "-"
_WORDS: Final = 4
#: What makes a member of this cluster of one that is not.
REPLACE: Final = "delete the data dir and start with --initial-cluster-state existing --replace-lost-member"


@dataclass(frozen=True, slots=True)
class DataDir:
    """One data dir. `begun_at` is the revision that it began with: 0 of a new cluster, that of the backup it was
    restored from; None for one that joined, or of which nobody knows."""

    id: str = ""
    begun_at: int | None = None


class Difference(Enum):
    """Why a peer is kept apart: the cause, and what ends it."""

    ITS = (
        "it was restored from a backup, or began anew. If the whole cluster was, this member is of the one before: "
        f"{REPLACE} here. If only that member was, do so there"
    )
    OURS = (
        "it is of the cluster as it was before this member was restored from a backup. If all members were restored, "
        f"{REPLACE} there. If only this one was, do so here"
    )
    BACKUP = (
        "it was restored from another backup than this member: delete the data dir of one of them, and restore it from "
        "the file that the other was restored from"
    )
    MIXED_UP = (
        "at its address, or at this member's, the data dir of another member is used: start each member with its own. "
        "No data dir has to be deleted for that"
    )
    COPY = (
        "another process runs with a copy of its data dir: stop that, and delete the copy. A member that is wanted "
        "besides is added with `member add` and starts with an empty data dir"
    )


class _Said(NamedTuple):
    """What a header holds."""

    id: str
    run: str
    begun_at: str
    #: The id that the sender knows us by.
    yours: str


class KnownDataDirs:
    """Our own, and those that peers are known by. Without an id of our own (a tool, a simulation) nothing is said and
    nothing compared, as with etcd's members. `run` tells this process from another one with a copy of the data dir."""

    def __init__(
        self,
        own: DataDir = DataDir(),
        run: str = _NOTHING,
        known: Mapping[int, str] | None = None,
        on_learnt: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_learnt` is called when `known` has changed and is to be kept."""
        self.own = own
        self.known = dict(known or {})
        self.on_learnt = on_learnt
        self._run = run

    def fields(self, peer_id: int) -> dict[str, str]:
        """What a request to this peer says besides."""
        if not self.own.id:
            return {}
        begun_at = _NOTHING if self.own.begun_at is None else str(self.own.begun_at)
        return {HEADER.decode(): f"{self.own.id} {self._run} {begun_at} {self.known.get(peer_id, _NOTHING)}"}

    def answer_fields(self, peer_id: int) -> Pairs:
        """The same of an answer to it."""
        return tuple((name.encode(), value.encode()) for name, value in self.fields(peer_id).items())

    def difference(self, peer_id: int, header: bytes | None, reading_run: str = "") -> Difference | None:
        """What is wrong with a peer that says this; None: nothing. `reading_run` is the process that answers at the
        peer's own address, while there is one."""
        if not self.own.id:
            return None
        known, said = self.known.get(peer_id), _parse(header)
        if said is None:
            return Difference.ITS if known else None
        others = {self.own.id, *(one for other_id, one in self.known.items() if other_id != peer_id)}
        if said.id in others or (said.yours != self.own.id and said.yours in self.known.values()):
            return Difference.MIXED_UP
        if known is not None and said.id != known:
            return Difference.ITS
        if said.yours not in (_NOTHING, self.own.id):
            return Difference.OURS
        if known is None and self.own.begun_at is not None and said.begun_at not in (_NOTHING, str(self.own.begun_at)):
            return Difference.BACKUP
        return Difference.COPY if reading_run and said.run != reading_run else None

    def learn(self, peer_id: int, header: bytes | None) -> str:
        """Remembers a member that nothing is wrong with. Gives its process, or an empty text."""
        said = _parse(header)
        if said is None or not self.own.id:
            return ""
        if self.known.get(peer_id) != said.id:
            self.known[peer_id] = said.id
            self.on_learnt()
        return said.run

    def forget(self, peer_id: int) -> None:
        """It is no member any more."""
        if self.known.pop(peer_id, None) is not None:
            self.on_learnt()


def _parse(header: bytes | None) -> _Said | None:
    """None for who says nothing, or what is no header of ours. A later release may say more."""
    words = (header or b"").decode("latin-1").split()
    return _Said(*words[:_WORDS]) if len(words) >= _WORDS else None
