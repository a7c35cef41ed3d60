"""The calls that a continuous backup makes to a dualmode or etcd cluster."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from dualmode import errors
from dualmode.api import etcdserverpb as pb
from dualmode.api import mvccpb
from dualmode.backups.errors import BrokenChainError
from dualmode.backups.recording.following import Reading
from dualmode.client.core.cluster import REQUIRE_LEADER
from dualmode.client.core.link import CallStream, finish
from dualmode.client.drivers.blocking import BlockingLink
from dualmode.client.status import CallError
from dualmode.ctl.session import Session
from dualmode.errors import Code

_LOST_REVISION: Final = (errors.COMPACTED.message, errors.FUTURE_REVISION.message)


class ClusterUpstream:
    """An `Upstream` with its own connections, for one thread. Failures that a retry may cure raise CallError.

    The client's own watch is not used, because it hides the reconnections after which the past must be compared.
    """

    def __init__(self, session: Session) -> None:
        self._link = BlockingLink()
        self._cluster = session.cluster(self._link)
        self._stream: CallStream | None = None
        self._fragments: list[mvccpb.Event] = []

    def watch(self, revision: int) -> None:
        self.stop_watching()
        stream = self._stream = finish(self._cluster.stream("/etcdserverpb.Watch/Watch", REQUIRE_LEADER))
        create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=revision, fragment=True)
        stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        try:
            self._next(self._cluster.timeout)
        except TimeoutError:
            raise CallError(Code.UNAVAILABLE, "no member confirmed the watch in time") from None

    def stop_watching(self, error: CallError | None = None) -> None:
        """Cancel the watch. After an `error`, the next one uses a new token or the next endpoint."""
        stream, self._stream, self._fragments = self._stream, None, []
        if stream is not None:
            stream.cancel()
            if error is not None:
                self._cluster.forget_token(stream.metadata)
                self._cluster.note_failure(stream.server, stream.metadata, error)

    def receive(self, timeout_seconds: float) -> Sequence[mvccpb.Event]:
        with suppress(TimeoutError):
            response = self._next(timeout_seconds)
            self._fragments += response.events
            if not response.fragment:
                events, self._fragments = self._fragments, []
                return events
        return ()

    def _next(self, timeout_seconds: float) -> pb.WatchResponse:
        assert self._stream is not None, "there is no watch"
        message = finish(self._stream.receive(timeout_seconds))
        if message is None:
            raise CallError(Code.UNAVAILABLE, "the server ended the watch")
        response = pb.WatchResponse.FromString(message)
        if response.compact_revision:
            raise BrokenChainError(f"the cluster has compacted its history up to revision {response.compact_revision}")
        if response.canceled:
            raise CallError(Code.UNAVAILABLE, response.cancel_reason or "the server cancelled the watch")
        return response

    def read(self, key: bytes, revision: int) -> Reading:
        try:
            response = self._call("KV/Range", pb.RangeRequest(key=key, revision=revision), pb.RangeResponse)
        except CallError as error:
            if error.message in _LOST_REVISION:
                raise BrokenChainError(f"cannot read revision {revision}: {error.message}") from None
            raise
        value = b"".join(kv.SerializeToString() for kv in response.kvs)
        return Reading(response.header.cluster_id, response.header.revision, value)

    def lease_seconds(self, lease_id: int) -> tuple[int, int]:
        request = pb.LeaseTimeToLiveRequest(ID=lease_id)
        response = self._call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
        return max(0, response.grantedTTL), response.TTL

    def auth_state(self) -> tuple[bool, int] | None:
        """Return a value that changes with the users and roles, or None if the cluster does not say."""
        with suppress(CallError):
            response = self._call("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)
            return response.enabled, response.authRevision
        return None

    def close(self) -> None:
        """Close the connections."""
        self.stop_watching()
        finish(self._link.close())

    def _call(self, method: str, request: Any, response_class: Any) -> Any:
        path = f"/etcdserverpb.{method}"
        return finish(self._cluster.call(path, request, response_class, repeatable=True, needs_leader=True))
