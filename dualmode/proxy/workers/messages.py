"""The messages between a worker and its supervisor. Each is one packet on a socket pair."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from enum import IntEnum
from typing import Final, NamedTuple

_PACKET: Final = struct.Struct("BQQ")


class MessageKind(IntEnum):
    """The meaning of a message."""

    READY = 1  #: from a worker: it serves clients
    PROPOSE = 2  #: from a worker: `cluster_id` should replace `previous_id`
    PREPARE = 3  #: from the supervisor: leave every cluster other than `cluster_id`
    PREPARED = 4  #: from a worker: it has done so
    SERVE = 5  #: from the supervisor: no worker uses a cluster other than `cluster_id`


class WorkerMessage(NamedTuple):
    """A message and the clusters that it is about."""

    kind: MessageKind
    cluster_id: int = 0
    previous_id: int = 0


def send(channel: socket.socket, message: WorkerMessage) -> None:
    """Send `message`, unless the channel has closed, which `receive` reports. Too few are outstanding to block."""
    with suppress(ConnectionError):
        channel.send(_PACKET.pack(*message))


def receive(channel: socket.socket) -> WorkerMessage | None:
    """Return the next message of a readable channel, or None if the other process has closed it."""
    with suppress(ConnectionError):  # the other process exited with unread messages
        if packet := channel.recv(_PACKET.size):
            kind, cluster_id, previous_id = _PACKET.unpack(packet)
            return WorkerMessage(MessageKind(kind), cluster_id, previous_id)
    return None
