"""The routes of the peer listener: streams, posted messages, snapshots and request-response endpoints."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import trio
from google.protobuf.message import DecodeError

from dualmode import errors, limits
from dualmode.api import etcdserverpb, leasepb
from dualmode.edge.mux import MuxBuilder
from dualmode.errors import PeerError, RpcError, UnknownMessageError
from dualmode.http.interface import Fields, Pairs, RequestHead
from dualmode.http.routing import BodylessRoute, Link, Mux, Route, Sink
from dualmode.peer import renewal_batches, ttl_batches
from dualmode.peer.codec import decode_message
from dualmode.peer.data_dir_identity import MISMATCH
from dualmode.peer.exit_notice import EXIT_PATH, ExitNotice
from dualmode.peer.failures import Failure, FailureKind
from dualmode.peer.identity_headers import addressee_of, parse_id, response_fields, sender_of
from dualmode.peer.interface import PEER_BODY_BYTES, SNAPSHOT_PATH, STORE_FILES_PATH, PeerService
from dualmode.peer.member import Member, encode_members
from dualmode.peer.member_state import DIGEST_PATH, STATE_PATH, WATCHES_PATH
from dualmode.peer.outbound_stream import APPEND, MESSAGE, OutboundStream
from dualmode.peer.responses import (
    JSON,
    REMOVED_BODY,
    TEXT,
    check_sender,
    error,
    has_data_dir_conflict,
    refuse_by_headers,
    refuse_other_data_dir,
    respond,
)
from dualmode.peer.snapshot_route import DatabaseFile, SnapshotRoute
from dualmode.peer.transport import PeerTransport
from dualmode.raft import MessageType
from dualmode.storage.file_archive import Unpacker

#: Maximum size of a posted message, well above the largest append. etcd has no limit.
PEER_PIPELINE_BYTES: Final = 64 * 1024 * 1024

_BINARY: Final = "application/octet-stream"
_RENEWED: Final = Fields((b":status", b"200"), (b"content-type", _BINARY.encode()))


def peer_mux(transport: PeerTransport, service: PeerService, more: Mapping[str, Route] | None = None) -> Mux:
    """Return the mux of the peer listener, with `more` routes by path."""
    builder = MuxBuilder()
    for path, route in (more or {}).items():
        builder.path(path.encode(), route)
    builder.path(b"/raft", PipelineRoute(transport))
    builder.path(SNAPSHOT_PATH.encode(), SnapshotRoute(transport, DatabaseFile, lambda: service.state().size_bytes))
    builder.path(STORE_FILES_PATH.encode(), SnapshotRoute(transport, Unpacker, lambda: service.state().size_bytes))
    for kind in (MESSAGE, APPEND):
        builder.prefix(f"/raft/stream/{kind}/".encode(), StreamRoute(transport, kind))
    endpoints = PeerEndpoints(transport, service)
    builder.path(b"/raft/probing", Endpoint(endpoints.probing))
    builder.path(b"/members", Endpoint(endpoints.members, fields=endpoints.cluster_id_fields))
    builder.path(b"/version", Endpoint(endpoints.version))
    builder.path(b"/downgrade/enabled", Endpoint(endpoints.downgrade_enabled))
    builder.path(b"/members/hashkv", Endpoint(endpoints.hash_kv))
    builder.prefix(b"/members/promote/", Endpoint(endpoints.promote, b"POST"))
    builder.path(b"/leases", Endpoint(endpoints.keep_alive, b"POST"))
    builder.path(renewal_batches.PATH, RenewalRoute(service, endpoints.keep_alive_batch))
    builder.path(b"/leases/internal", Endpoint(endpoints.time_to_live, b"POST"))
    builder.path(ttl_batches.PATH, Endpoint(endpoints.time_to_live_batch, b"POST"))
    builder.path(STATE_PATH.encode(), Endpoint(endpoints.state))
    builder.path(DIGEST_PATH.encode(), Endpoint(endpoints.digest))
    builder.path(WATCHES_PATH.encode(), Endpoint(endpoints.watches))
    builder.path(EXIT_PATH.encode(), Endpoint(partial(_note_exit, transport), b"POST"))
    return builder.build()


async def _note_exit(transport: PeerTransport, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
    try:
        notice = ExitNotice.from_json(json.loads(body))
    except (ValueError, KeyError, TypeError, RecursionError):
        return 400, b"the body is not an exit notice", TEXT
    transport.note_exit(notice)
    return 200, b"{}", JSON


class StreamRoute(BodylessRoute):
    """The route on which a peer requests a stream of this member's messages."""

    body_limit = 0

    def __init__(self, transport: PeerTransport, kind: str) -> None:
        self._transport = transport
        self._kind = kind

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        transport, identity = self._transport, self._transport.identity
        more = response_fields(identity, with_version=True)
        if head.method != b"GET":
            error(link, stream_id, 405, "Method Not Allowed", ((b"allow", b"GET"), *more))
            return None
        if refuse_by_headers(transport, link, stream_id, head, more):
            return None
        transport.on_caller(head)
        sender = parse_id(head.path.partition(b"?")[0].rpartition(b"/")[2])
        if sender is None:
            error(link, stream_id, 404, "invalid from", more)
        # A sender that addresses another member, or has a conflicting data directory, is not told that it was removed.
        # It would exit, although it may belong to a cluster that has been restored since.
        elif addressee_of(head) not in (None, b"%x" % identity.member_id):
            error(link, stream_id, 412, "to field mismatch", more)
        elif refuse_other_data_dir(transport, link, stream_id, head, sender, more):
            return None
        elif transport.receiver.is_removed(sender):
            transport.note_failed_start(sender_of(head)[1], Failure("", FailureKind.OLD_DATA))
            error(link, stream_id, 410, "removed member", more)
        elif (peer := transport.peers.get(sender)) is None or peer.is_remote:
            urls = sender_of(head)[1]
            if urls:
                transport.add_remote(sender, urls)
            error(link, stream_id, 404, "error sender not found", more)
        elif addressee_of(head) is None:
            error(link, stream_id, 412, "to field mismatch", more)
        else:
            return self._attach(link, stream_id, sender, (*more, *identity.data_dirs.response_fields(sender)))
        return None

    def _attach(self, link: Link, stream_id: int, sender: int, more: Pairs) -> Sink:
        link.start_response(stream_id, Fields((b":status", b"200"), *more))
        peer = self._transport.peers[sender]
        attached = OutboundStream(
            link, stream_id, self._kind, self._transport.entry_blocks, self._transport.unsent_bytes
        )
        peer.attach(self._kind, attached)
        if self._transport.space is not None:
            peer.send_space(self._transport.space)
        return _Detach(lambda: peer.detach(self._kind, attached))


class _Detach:
    """The `Sink` of an outbound stream, which unregisters the stream when its connection ends."""

    def __init__(self, detach: Callable[[], None]) -> None:
        self._detach = detach

    def on_data(self, data: bytes, flow_bytes: int) -> None:
        """Ignore request data."""

    def on_end(self, trailers: Pairs) -> None:
        """Ignore the end of the request."""

    def on_reset(self, error_code: int) -> None:
        self._detach()

    def on_drained(self) -> None:
        """Do nothing, because messages that did not fit were dropped."""


class PipelineRoute:
    """The route on which a peer posts a single Raft message."""

    body_limit = PEER_PIPELINE_BYTES

    def __init__(self, transport: PeerTransport) -> None:
        self._transport = transport

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        transport = self._transport
        more = response_fields(transport.identity)
        if not check_sender(transport, link, stream_id, head):
            return None
        try:
            message = decode_message(body)
            if message.type is MessageType.SNAPSHOT:
                raise PeerError("a snapshot message must be posted with its database")
        except UnknownMessageError:
            link.respond(stream_id, Fields((b":status", b"204"), *more), b"")
            return None
        except PeerError:
            error(link, stream_id, 400, "error unmarshalling raft message", more)
            return None
        if message.to == transport.identity.member_id:
            if transport.receiver.is_removed(message.sender):
                transport.note_failed_start(sender_of(head)[1], Failure("", FailureKind.OLD_DATA))
                respond(link, stream_id, 403, REMOVED_BODY, JSON, more)
                return None
            if peer := transport.peers.get(sender_of(head)[0]):
                peer.message_posted()
            transport.receiver.receive(message)
        link.respond(stream_id, Fields((b":status", b"204"), *more), b"")
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        error(link, stream_id, 400, "error reading raft message", response_fields(self._transport.identity))


Handler = Callable[[RequestHead, bytes], Awaitable[tuple[int, bytes, str]]]


class Endpoint:
    """The route of a request-response endpoint, whose handler runs in a task."""

    body_limit = PEER_BODY_BYTES

    def __init__(self, handler: Handler, method: bytes = b"GET", fields: Callable[[], Pairs] = tuple) -> None:
        self._handler = handler
        self._fields = fields
        self._method = method

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        if head.method != self._method:
            error(link, stream_id, 405, "Method Not Allowed", ((b"allow", self._method),))
            return None

        async def run() -> None:
            try:
                status, content, content_type = await self._handler(head, body)
            except _EndpointError as refused:
                error(link, stream_id, refused.status, refused.text)
                return
            respond(link, stream_id, status, content, content_type, self._fields())

        link.spawn(run)
        return None

    def refuse_body(self, link: Link, stream_id: int, head: RequestHead, start: bytes) -> None:
        error(link, stream_id, 400, "error reading body")


class RenewalRoute(Endpoint):
    """The route of batched keep-alives. As for a client's call, a task is started only if the response has to wait."""

    def __init__(self, service: PeerService, handler: Handler) -> None:
        super().__init__(handler, b"POST")
        self._service = service

    def serve(self, link: Link, stream_id: int, head: RequestHead, body: bytes) -> Sink | None:
        lease_ids = renewal_batches.decode(body) if head.method == self._method else None
        results = self._service.renew_immediately(lease_ids) if lease_ids else None
        if results is None:
            return super().serve(link, stream_id, head, body)
        link.respond(stream_id, _RENEWED, renewal_batches.encode(results))
        return None


class _EndpointError(Exception):
    """An HTTP error response from an endpoint."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class PeerEndpoints:
    """The handlers of the request-response endpoints. Each returns a status, a body and a content type."""

    def __init__(self, transport: PeerTransport, service: PeerService) -> None:
        self._transport = transport
        self._service = service

    async def probing(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Respond to a probe with the current time."""
        now = datetime.now(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
        return 200, _json({"OK": True, "Now": now}), TEXT

    def cluster_id_fields(self) -> Pairs:
        """Return the response header that carries the cluster ID."""
        return ((b"x-etcd-cluster-id", b"%x" % self._transport.identity.cluster_id),)

    async def members(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """List the members. The cluster ID is sent in a header."""
        return 200, _members(self._service.members()), JSON

    async def version(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report the versions, as /version on the client listener does."""
        return 200, _json(self._service.versions()).rstrip(), JSON

    async def downgrade_enabled(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report whether a downgrade is in progress."""
        return 200, b"true" if self._service.is_downgrade_enabled() else b"false", TEXT

    async def promote(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Promote a learner on behalf of another member. The member ID in the path is decimal."""
        text = head.path.partition(b"?")[0].rpartition(b"/")[2].decode("latin-1")
        if not (text.isascii() and text.isdigit()) or len(text) > 20:
            raise _EndpointError(404, f"member {text} not found in cluster")
        try:
            members = await self._service.promote(int(text))
        except RpcError as refused:
            if refused == errors.MEMBER_NOT_FOUND:
                raise _EndpointError(404, "membership: ID not found") from None
            if refused == errors.MEMBER_NOT_LEARNER:
                raise _EndpointError(412, "membership: can only promote a learner member") from None
            if refused == errors.LEARNER_NOT_READY:
                raise _EndpointError(412, refused.message) from None
            raise _EndpointError(500, '{"message":"Internal Server Error"}') from None
        return 200, _members(members), JSON

    async def keep_alive(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Renew one lease for a follower that does not send batches."""
        request = _decoded(etcdserverpb.LeaseKeepAliveRequest, body)
        response = etcdserverpb.LeaseKeepAliveResponse(ID=request.ID, TTL=await _leased(self._renew_one(request.ID)))
        return 200, response.SerializeToString(), "application/protobuf"

    async def _renew_one(self, lease_id: int) -> int:
        [result] = await self._service.keep_alive([lease_id])
        if result == renewal_batches.NOT_FOUND:
            raise errors.LEASE_NOT_FOUND
        if result == renewal_batches.RETRY:
            await trio.sleep(limits.LEADER_RETRY_SECONDS)  # older etcd releases retry without a pause
            raise errors.TIMEOUT_WAIT_APPLIED
        return result

    async def keep_alive_batch(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Renew a batch of leases for a dualmode follower."""
        lease_ids = renewal_batches.decode(body)
        if lease_ids is None:
            raise _EndpointError(400, "error unmarshalling request")
        results = await _leased(self._service.keep_alive(lease_ids))
        return 200, renewal_batches.encode(results), _BINARY

    async def time_to_live(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report a lease's remaining TTL to a follower."""
        request = _decoded(leasepb.LeaseInternalRequest, body).LeaseTimeToLiveRequest
        found = await _leased(self._service.time_to_live(request.ID, request.keys))
        inner = etcdserverpb.LeaseTimeToLiveResponse.FromString(found)
        inner.header.SetInParent()
        response = leasepb.LeaseInternalResponse(LeaseTimeToLiveResponse=inner)
        return 200, bytes(response.SerializeToString()), "application/protobuf"

    async def time_to_live_batch(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report the TTLs of a batch of leases to a dualmode follower."""
        lease_ids = renewal_batches.decode(body)
        if lease_ids is None:
            raise _EndpointError(400, "error unmarshalling request")
        results: dict[int, ttl_batches.Ttl] = {}

        async def query(lease_id: int) -> None:
            results[lease_id] = await self._ttl_of(lease_id)

        # Concurrent queries share the confirmation by a quorum that each of them may need.
        async with trio.open_nursery() as nursery:
            for lease_id in dict.fromkeys(lease_ids):
                nursery.start_soon(query, lease_id)
        return 200, ttl_batches.encode([results[lease_id] for lease_id in lease_ids]), _BINARY

    async def _ttl_of(self, lease_id: int) -> ttl_batches.Ttl:
        try:
            found = etcdserverpb.LeaseTimeToLiveResponse.FromString(await self._service.time_to_live(lease_id, False))
        except RpcError as refused:
            is_missing = refused == errors.LEASE_NOT_FOUND
            return ttl_batches.Ttl(renewal_batches.NOT_FOUND if is_missing else renewal_batches.RETRY)
        return ttl_batches.Ttl(found.grantedTTL, found.TTL, found.header.revision)

    def _requested_revision(self, head: RequestHead, body: bytes) -> int:
        """Return the revision at which a member of this cluster wants to compare data. Raises `_EndpointError`."""
        theirs = head.get(b"x-etcd-cluster-id")
        if theirs is not None and theirs != b"%x" % self._transport.identity.cluster_id:
            raise _EndpointError(412, "cluster ID mismatch")
        if has_data_dir_conflict(self._transport, head, sender_of(head)[0]):
            raise _EndpointError(412, MISMATCH)
        try:
            revision = json.loads(body or b"{}").get("revision", 0)
            if type(revision) is not int:
                raise TypeError
        except (ValueError, AttributeError, TypeError, RecursionError):
            raise _EndpointError(400, "error unmarshalling request") from None
        return revision

    async def digest(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report the digest of the keys at the requested revision, or null if it is not available."""
        try:
            return 200, _json(await self._service.digest(self._requested_revision(head, body))), JSON
        except RpcError as refused:
            raise _EndpointError(400, refused.message) from None

    async def hash_kv(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report the KV hash up to the requested revision."""
        try:
            found = await self._service.hash_kv(self._requested_revision(head, body))
        except RpcError as refused:
            raise _EndpointError(400, refused.message.removeprefix("etcdserver: ")) from None
        fields = {
            "header": {"revision": found.revision},
            "hash": found.hash,
            "compact_revision": found.compact_revision,
            "hash_revision": found.hash_revision,
        }
        return 200, _json(fields), JSON

    async def state(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report this member's progress and storage use."""
        return 200, _json(self._service.state().to_json()), JSON

    async def watches(self, head: RequestHead, body: bytes) -> tuple[int, bytes, str]:
        """Report the watches of this member's clients."""
        return 200, _json([one.to_json() for one in self._service.watches()]), JSON


async def _leased(requested: Awaitable[Any]) -> Any:
    try:
        return await requested
    except RpcError as refused:
        if refused == errors.LEASE_NOT_FOUND:
            raise _EndpointError(404, "lease not found") from None
        if refused == errors.TIMEOUT_WAIT_APPLIED:
            raise _EndpointError(408, "waiting for node to catch up its applied index has timed out") from None
        raise _EndpointError(400, "not a primary lessor") from None


def _decoded(kind: Any, body: bytes) -> Any:
    try:
        return kind.FromString(body)
    except DecodeError:
        raise _EndpointError(400, "error unmarshalling request") from None


def _members(members: list[Member]) -> bytes:
    return encode_members(members) + b"\n"


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"
