"""Raft consensus as a pure state machine, without files, sockets or an event loop.

Start with `types` for the data model, `rawnode` for the interface and `step` for message dispatch, then read the roles:
`follower`, `candidate` and `leader`.

Members use neither joint consensus nor lease-based reads: they change one voter at a time, and confirm each read with a
quorum. The core has both so that transcripts in the language of etcd-io/raft's tests can check it against that library.
"""

from dualmode.raft.conf_change import (
    AnyConfChange,
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    decode_change,
)
from dualmode.raft.config import Config, ReadOnlyOption
from dualmode.raft.errors import (
    BrokenInvariant,
    ChangeDecodeError,
    Compacted,
    ConfChangeRefused,
    LocalMessage,
    PeerNotFound,
    ProposalDropped,
    RaftError,
    SnapshotOutOfDate,
    SnapshotTemporarilyUnavailable,
    StorageUnready,
    Unavailable,
)
from dualmode.raft.progress import ProgressState
from dualmode.raft.rawnode import RawNode, Status
from dualmode.raft.ready import Ready
from dualmode.raft.storage import MemoryStorage, Storage
from dualmode.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    LOCAL_MESSAGES,
    NO_LIMIT,
    NONE,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Logger,
    Message,
    MessageType,
    ReadState,
    Snapshot,
    SnapshotMetadata,
    SoftState,
    StateType,
)

__all__ = [
    "APPEND_THREAD",
    "APPLY_THREAD",
    "LOCAL_MESSAGES",
    "NONE",
    "NO_LIMIT",
    "AnyConfChange",
    "BrokenInvariant",
    "ChangeDecodeError",
    "Compacted",
    "ConfChange",
    "ConfChangeRefused",
    "ConfChangeSingle",
    "ConfChangeTransition",
    "ConfChangeType",
    "ConfChangeV2",
    "ConfState",
    "Config",
    "Entry",
    "EntryType",
    "HardState",
    "LocalMessage",
    "Logger",
    "MemoryStorage",
    "Message",
    "MessageType",
    "PeerNotFound",
    "ProgressState",
    "ProposalDropped",
    "RaftError",
    "RawNode",
    "ReadOnlyOption",
    "ReadState",
    "Ready",
    "Snapshot",
    "SnapshotMetadata",
    "SnapshotOutOfDate",
    "SnapshotTemporarilyUnavailable",
    "SoftState",
    "StateType",
    "Status",
    "Storage",
    "StorageUnready",
    "Unavailable",
    "decode_change",
]
