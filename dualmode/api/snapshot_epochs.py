"""The epochs of a forced or restored cluster, which the last message of its snapshot carries in an unknown field.

etcd's clients ignore the field, and the file stays the same as etcd's. A response to Status carries the current
epoch in the same way, but only if the request has the field too.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from dualmode.api import etcdserverpb
from dualmode.api.protobuf_versions import unknown_fields_of
from dualmode.runtime.varints import varint

_FIELD: Final = 1000
_LENGTH_DELIMITED: Final = 2
_FORMAT: Final = re.compile(rb"([0-9]{1,19})((?: [0-9a-f]{16})+)")
#: A serialised StatusRequest that asks for the current epoch. etcd treats it as an ordinary one.
EPOCH_REQUEST: Final = varint(_FIELD << 3 | _LENGTH_DELIMITED) + varint(0)


class SnapshotEpochs(NamedTuple):
    """The epochs that a cluster has begun. There are none if it was never forced or restored, or does not say."""

    #: Oldest first.
    ids: tuple[str, ...] = ()
    #: The revision of the backup with which the first of them began, or 0 if that was a forcing.
    restored_revision: int = 0

    @property
    def current_id(self) -> str:
        return self.ids[-1] if self.ids else ""

    def encode(self) -> bytes:
        """Return the bytes to append to a serialised response."""
        text = " ".join((str(self.restored_revision), *self.ids)).encode()
        return varint(_FIELD << 3 | _LENGTH_DELIMITED) + varint(len(text)) + text if self.ids else b""


NO_EPOCHS: Final = SnapshotEpochs()


def epochs_in(response: etcdserverpb.SnapshotResponse | etcdserverpb.StatusResponse) -> SnapshotEpochs:
    """Return the epochs that `response` carries."""
    unknown = unknown_fields_of(response)
    for field in (unknown[position] for position in range(len(unknown))):
        if field.field_number == _FIELD and isinstance(field.data, bytes) and (match := _FORMAT.fullmatch(field.data)):
            return SnapshotEpochs(tuple(match[2].decode().split()), int(match[1]))
    return NO_EPOCHS
