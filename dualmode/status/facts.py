"""The interface through which the monitoring endpoints inspect a member or a proxy."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol


@dataclass(frozen=True, slots=True)
class Versions:
    """The versions reported by /version. `cluster` is None until the cluster has agreed on one."""

    server: str
    cluster: str | None
    storage: str | None
    #: dualmode's own version, as opposed to the etcd version in `server`.
    own: str


class ServerFacts(Protocol):
    """A server's state. The properties are cheap to read at any time; the two read methods may wait."""

    @property
    def has_leader(self) -> bool: ...

    @property
    def is_learner(self) -> bool: ...

    @property
    def alarms(self) -> Sequence[str]:
        """The names of the active alarms of all members, such as "NOSPACE"."""

    @property
    def versions(self) -> Versions: ...

    @property
    def raft_status(self) -> Mapping[str, Any]:
        """The Raft status for /debug/vars, as JSON-compatible values."""

    async def linearizable_read(self) -> None:
        """Perform a linearizable read within the server's request timeout. Raises RpcError if it fails."""

    async def serializable_read(self) -> None:
        """Read from the local store. Raises RpcError if that fails."""
