"""Serialized response headers.

A header only changes with the revision and the term, so the last one is cached. For a new revision, only that number is
encoded again.
"""

from __future__ import annotations

from typing import Final

from dualmode.runtime.varints import varint

#: The tag of every response's header, and the tags inside it.
HEADER_TAG: Final = b"\x0a"
_CLUSTER_ID_TAG: Final = b"\x08"
_MEMBER_ID_TAG: Final = b"\x10"
REVISION_TAG: Final = b"\x18"
_RAFT_TERM_TAG: Final = b"\x20"


class ResponseHeaders:
    """A factory for one member's serialized `etcdserverpb.ResponseHeader`."""

    __slots__ = ("_field", "_ids", "_leads", "_revision", "_tail", "_term", "cluster_id", "member_id")

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self.cluster_id = cluster_id
        self.member_id = member_id
        self._ids = _CLUSTER_ID_TAG + varint(cluster_id) + _MEMBER_ID_TAG + varint(member_id)
        self._term = 0
        self._tail = b""
        #: The bytes that precede the revision, by the length of its varint.
        self._leads: dict[int, bytes] = {}
        self._revision = -1
        self._field = b""

    @property
    def term(self) -> int:
        """The Raft term of the latest committed entry that has reached the applier."""
        return self._term

    @term.setter
    def term(self, term: int) -> None:
        self._term = term
        self._tail = _RAFT_TERM_TAG + varint(term) if term else b""
        self._leads = {}
        self._revision = -1

    def field(self, revision: int) -> bytes:
        """Return the header as field 1 of a response, including tag and length.

        A `revision` of 0 is omitted, as in the responses of etcd's Cluster service.
        """
        if revision != self._revision:
            self._revision = revision
            self._field = self._make(revision)
        return self._field

    def _make(self, revision: int) -> bytes:
        if not revision:
            return HEADER_TAG + bytes((len(self._ids) + len(self._tail),)) + self._ids + self._tail
        number = varint(revision)
        lead = self._leads.get(len(number))
        if lead is None:
            # A header has at most 44 bytes, so its length fits into one byte.
            length = len(self._ids) + 1 + len(number) + len(self._tail)
            lead = self._leads[len(number)] = HEADER_TAG + bytes((length,)) + self._ids + REVISION_TAG
        return lead + number + self._tail
