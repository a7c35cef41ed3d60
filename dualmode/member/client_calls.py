"""The checks and counters that precede every client call's handler, like etcd's interceptors."""

from __future__ import annotations

from typing import Final

from dualmode import errors
from dualmode.member.replica.replica import Replica
from dualmode.rpc.calls import Kind, Metadata, Method
from dualmode.rpc.metadata import CallMetadata

_UNARY: Final = Kind.UNARY
#: Clients choose this label, so further or longer values are all counted as OTHER_VERSION.
MOST_VERSIONS: Final = 32
VERSION_CHARACTERS: Final = 32
OTHER_VERSION: Final = "other"
#: The methods that a learner serves. The Range handler also requires the request to be serializable.
FOR_LEARNERS: Final = frozenset(
    {
        ("etcdserverpb.Maintenance", "Status"),
        ("etcdserverpb.Maintenance", "Snapshot"),
        ("etcdserverpb.KV", "Range"),
        ("grpc.health.v1.Health", "Check"),
        ("grpc.health.v1.Health", "List"),
        ("grpc.health.v1.Health", "Watch"),
        ("grpc.reflection.v1.ServerReflection", "ServerReflectionInfo"),
        ("grpc.reflection.v1alpha.ServerReflection", "ServerReflectionInfo"),
    }
)


class ClientCalls:
    """The `BeforeCall` hook of a member."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        #: The number of calls by client API version.
        self._unary: dict[str, int] = {}
        self._streams: dict[str, int] = {}

    def counts(self) -> dict[tuple[str, ...], int]:
        """Return `etcd_server_client_requests_total` by (call type, client API version)."""
        kinds = (("unary", self._unary), ("stream", self._streams))
        return {(kind, version): count for kind, counts in kinds for version, count in counts.items()}

    def before(self, metadata: CallMetadata | Metadata, method: Method) -> None:
        """Count a call. Raises NOT_SUPPORTED_FOR_LEARNER, or NO_LEADER if the call has `hasleader: true`."""
        if self._replica.is_learner and (method.service, method.name) not in FOR_LEARNERS:
            raise errors.NOT_SUPPORTED_FOR_LEARNER
        counts = self._unary if method.kind is _UNARY else self._streams
        version = metadata.client_api_version
        count = counts.get(version, 0)
        if not count and (len(counts) >= MOST_VERSIONS or len(version) > VERSION_CHARACTERS):
            version, count = OTHER_VERSION, counts.get(OTHER_VERSION, 0)
        counts[version] = count + 1
        if metadata.has_leader and not self._has_leader_for(method):
            raise errors.NO_LEADER

    def _has_leader_for(self, method: Method) -> bool:
        replica = self._replica
        return replica.has_leader_for_keep_alives if method.name == "LeaseKeepAlive" else replica.has_leader_for_calls
