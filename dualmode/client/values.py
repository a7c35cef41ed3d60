"""Decides: what a program puts into etcd and gets out of it.

Keys and values go in as text or bytes. They come out as bytes (`key`, `value`) and, where one asks, as text (`name`,
`text`).
"""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple

from dualmode.api.key_range import prefix_end

Text = str | bytes


def as_bytes(text: Text) -> bytes:
    """Text as UTF-8. Raises TypeError for what is neither text nor bytes."""
    if isinstance(text, str):
        return text.encode()
    return text if type(text) is bytes else _from_buffer(text)


def _from_buffer(value: object) -> bytes:
    """Not by `bytes(value)` alone: of 5 that is five NULs, and of 0 the prefix of every key."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"keys and values are text or bytes, not {type(value).__name__}: write str(...) or encode it")


def prefix_interval(prefix: Text) -> tuple[bytes, bytes]:
    """(first key, end) of all keys that begin with `prefix`; all keys there are for an empty one."""
    first = as_bytes(prefix)
    return first or b"\0", prefix_end(first)


def checked_revision(revision: int) -> int:
    """0 is now. Raises ValueError for a negative one, which etcd takes for now too: whoever has counted back too far
    would read the present for the past."""
    if revision < 0:
        raise ValueError(f"there is no revision {revision}")
    return revision


#: What keys can be sorted by.
SortBy = Literal["key", "value", "version", "create_revision", "mod_revision"]
_SORT_TARGETS: Final = {
    "key": "KEY",
    "value": "VALUE",
    "version": "VERSION",
    "create_revision": "CREATE",
    "mod_revision": "MOD",
}


def sorting(sort_by: SortBy, descending: bool) -> dict[str, Any]:
    """The fields of a RangeRequest; none for the order that keys have anyway."""
    if sort_by not in _SORT_TARGETS:
        raise ValueError(f"keys are sorted by one of {', '.join(_SORT_TARGETS)}, not by {sort_by!r}")
    if sort_by == "key" and not descending:
        return {}
    return {"sort_target": _SORT_TARGETS[sort_by], "sort_order": "DESCEND" if descending else "ASCEND"}


class KeyValue(NamedTuple):
    """A key as it was at some revision."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int

    @property
    def name(self) -> str:
        """The key as text."""
        return self.key.decode()

    @property
    def text(self) -> str:
        """The value as text."""
        return self.value.decode()

    @classmethod
    def of(cls, message: Any) -> KeyValue:
        """From a message `mvccpb.KeyValue`. Thousands may come at once: this way takes half as long as a call of the
        class."""
        fields = (
            message.key,
            message.value,
            message.create_revision,
            message.mod_revision,
            message.version,
            message.lease,
        )
        return tuple.__new__(cls, fields)


class KeyValues(list[KeyValue]):
    """Keys in their order. `total` is how many there are, also beyond a limit; `revision` is the store's."""

    def __init__(self, answer: Any) -> None:
        super().__init__(map(KeyValue.of, answer.kvs))
        self.total: int = answer.count
        self.revision: int = answer.header.revision


class PutResult(NamedTuple):
    """`previous` is what was there, if it was asked for."""

    revision: int
    previous: KeyValue | None


class DeleteResult(NamedTuple):
    """How many keys are gone; `previous` are they, if asked for."""

    revision: int
    deleted: int
    previous: list[KeyValue]


class Event(NamedTuple):
    """A change of a key. Of one that was deleted there is no value."""

    is_delete: bool
    kv: KeyValue
    previous: KeyValue | None

    @property
    def key(self) -> bytes:
        """Of which key."""
        return self.kv.key

    @property
    def name(self) -> str:
        """The key as text."""
        return self.kv.name

    @property
    def value(self) -> bytes:
        """What it is now."""
        return self.kv.value

    @property
    def text(self) -> str:
        """The value as text."""
        return self.kv.text

    @property
    def revision(self) -> int:
        """When it happened."""
        return self.kv.mod_revision


class MemberInfo(NamedTuple):
    """A member of the cluster."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool

    def __index__(self) -> int:
        """It stands for its id."""
        return self.id

    @classmethod
    def of(cls, message: Any) -> MemberInfo:
        """From a message `etcdserverpb.Member`."""
        return cls(message.ID, message.name, tuple(message.peerURLs), tuple(message.clientURLs), message.isLearner)


class Status(NamedTuple):
    """What a member says of itself."""

    version: str
    member_id: int
    leader_id: int
    revision: int
    raft_term: int
    db_size_bytes: int


class Alarm(NamedTuple):
    """A member in trouble: `kind` is "NOSPACE" or "CORRUPT"."""

    member_id: int
    kind: str


class LeaseInfo(NamedTuple):
    """How long a lease was granted for, how long it is good for, and the keys that hang on it."""

    id: int
    ttl_seconds: int
    remaining_seconds: int
    keys: tuple[bytes, ...]
