"""The end of the watches and election observers at etcd members whose clients have lost their access.

etcd authorizes such a stream only when it is created, whereas a dualmode member ends it. So the proxy keeps asking etcd
whether it would allow each client's reads, with the client's own token. That also keeps a simple token from expiring,
so one that etcd rejects has been invalidated.

etcd rejects every expired JSON Web Token, but lets its streams continue. So the proxy does not ask with such a token
while it knows that no user or role has changed since the login. Any change also invalidates a token before its expiry.

A stream ends with UNAVAILABLE. Its client reopens it, and etcd then decides as for any new one.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

import trio

from dualmode.api import etcdserverpb as pb
from dualmode.client.status import CallError
from dualmode.client.upstream.calls import UnaryClientCall
from dualmode.client.upstream.connection import UpstreamConnection
from dualmode.errors import USER_EMPTY, Code, RpcError, fixed_error
from dualmode.proxy.endpoints.probing import request_head
from dualmode.proxy.forwarding.retry_rule import is_stale_token
from dualmode.proxy.observability.containment import contained
from dualmode.proxy.streams.identities import Identity, metadata_of, token_in
from dualmode.runtime.waking import next_multiple
from dualmode.urls import Url

CHECK_SECONDS: Final = 1.5
#: A stream ends at this many refusals in a row, so 3 to 4.5 s after the change. A permission is reduced by revoking it
#: and granting it again, and a client that came back in between would lose its watch for good.
_REFUSALS: Final = 3
#: How long a revision counts while the requests for a newer one time out. Otherwise an overloaded etcd would lose all
#: its watches with expired tokens at once, and have to check all those passwords too.
_REVISION_SECONDS: Final = 30.0
#: The ranges in one question, which is half of the default --max-txn-ops.
_RANGES: Final = 64
_CONCURRENT_QUESTIONS: Final = 64
_TXN: Final = b"/etcdserverpb.KV/Txn"
#: etcd responds to this method with UNIMPLEMENTED, whoever calls it.
_OWN_METHOD: Final = b"/dualmodepb.Limits/PrefixUsage"
_ACCESS_LOST: Final = fixed_error(Code.UNAVAILABLE, "dualmode: the member no longer permits this; log in and retry")

#: A key and a range end, as in a request.
KeyRange = tuple[bytes, bytes]
_ALL_KEYS: Final = frozenset({(b"\0", b"\0")})


class Reader(NamedTuple):
    """A client's stream at one moment."""

    identity: Identity
    ranges: frozenset[KeyRange]
    end: Callable[[RpcError], None]
    #: Replaces the token if the proxy has logged in for the client. Raises RpcError.
    renew: Callable[[], Awaitable[None]] | None = None


#: Returns the streams on one connection, each under a key that stays the same while it is open.
Readers = Callable[[], Mapping[Hashable, Reader]]
#: Returns the revision of an endpoint's users and roles, or None if it is unknown.
AuthRevision = Callable[[Url], Awaitable[int | None]]


class _Verdict(Enum):
    ALLOWED = auto()
    REFUSED = auto()
    UNKNOWN = auto()


class ReadAccess:
    """The periodic check of all streams that deliver keys. `run` must be running."""

    def __init__(self) -> None:
        #: Each returns some streams, grouped by their upstream connections. Their owners add and remove them.
        self.sources: set[Callable[[], Iterable[tuple[UpstreamConnection, Readers]]]] = set()
        self._is_etcd: dict[UpstreamConnection, bool] = {}
        #: The last revision of users and roles that each endpoint has reported, and the time of that.
        self._revisions: dict[Url, tuple[int | None, float]] = {}
        self._refusals: dict[Hashable, int] = {}
        self._slots = trio.Semaphore(_CONCURRENT_QUESTIONS)

    async def run(self, auth_revision: AuthRevision) -> None:
        """Check the streams until cancelled."""
        while True:
            await trio.sleep_until(next_multiple(CHECK_SECONDS))
            by_connection: dict[UpstreamConnection, list[Readers]] = {}
            for connection, readers in (pair for source in self.sources for pair in source()):
                by_connection.setdefault(connection, []).append(readers)
            self._is_etcd = {one: is_etcd for one, is_etcd in self._is_etcd.items() if one in by_connection}
            targets = {connection.target for connection in by_connection}
            self._revisions = {target: one for target, one in self._revisions.items() if target in targets}
            earlier, self._refusals = self._refusals, {}
            async with trio.open_nursery() as nursery:
                for connection, groups in by_connection.items():
                    nursery.start_soon(self._check_connection, connection, groups, earlier, auth_revision)

    async def _check_connection(
        self,
        connection: UpstreamConnection,
        groups: list[Readers],
        earlier: Mapping[Hashable, int],
        auth_revision: AuthRevision,
    ) -> None:
        if connection not in self._is_etcd:
            error = await self._call(connection, _OWN_METHOD, (None,) * 5, b"")
            if error is None or error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                self._is_etcd[connection] = error is not None and error.code is Code.UNIMPLEMENTED
        if not self._is_etcd.get(connection):
            return
        by_identity: dict[Identity, dict[Hashable, Reader]] = {}
        for key, reader in (pair for readers in groups for pair in readers().items()):
            by_identity.setdefault(reader.identity, {})[key] = reader
        expired = []
        async with trio.open_nursery() as nursery:
            for identity, of_identity in by_identity.items():
                check = partial(self._check_identity, connection, identity, of_identity, earlier)
                revision = _revision_if_expired(token_in(identity))
                if revision is None or any(one.renew for one in of_identity.values()):
                    nursery.start_soon(check)
                else:
                    expired.append((revision, check))
            current = await self._revision_at(connection.target, auth_revision) if expired else None
            for revision, check in expired:
                if revision != current:
                    nursery.start_soon(check)

    async def _revision_at(self, target: Url, auth_revision: AuthRevision) -> int | None:
        with trio.move_on_after(CHECK_SECONDS):
            self._revisions[target] = await auth_revision(target), trio.current_time()
        revision, read_at = self._revisions.get(target, (None, 0.0))
        return revision if trio.current_time() - read_at < _REVISION_SECONDS else None

    async def _check_identity(
        self,
        connection: UpstreamConnection,
        identity: Identity,
        readers: Mapping[Hashable, Reader],
        earlier: Mapping[Hashable, int],
    ) -> None:
        """Ask for all ranges of one login together, and for those of each stream only after a refusal."""
        ranges = frozenset().union(*(one.ranges for one in readers.values()))
        # A caller without a token usually means that authentication is off, and one question then covers all ranges.
        # A refusal decides nothing, because etcd may take the caller for the user in the proxy's certificate.
        is_shortened = len(ranges) > _RANGES and not token_in(identity)
        if is_shortened and await self._ask(connection, identity, _ALL_KEYS) is _Verdict.ALLOWED:
            return
        verdicts = {ranges: await self._ask(connection, identity, ranges)}
        if verdicts[ranges] is _Verdict.ALLOWED:
            return
        for key, reader in readers.items():
            if reader.ranges not in verdicts and verdicts[ranges] is _Verdict.REFUSED:
                verdicts[reader.ranges] = await self._ask(connection, identity, reader.ranges)
            verdict = verdicts.get(reader.ranges, _Verdict.UNKNOWN)
            if verdict is _Verdict.ALLOWED:
                continue
            self._refusals[key] = earlier.get(key, 0) + (verdict is _Verdict.REFUSED)
            if self._refusals[key] >= _REFUSALS:
                with contained():
                    reader.end(_ACCESS_LOST())
            elif reader.renew is not None and verdict is _Verdict.REFUSED:
                with suppress(RpcError), trio.move_on_after(CHECK_SECONDS):
                    await reader.renew()

    async def _ask(self, connection: UpstreamConnection, identity: Identity, ranges: frozenset[KeyRange]) -> _Verdict:
        """Ask with transactions whose reads are in the branch that does not run, so etcd only authorizes them."""
        reads = [pb.RangeRequest(key=key or b"\0", range_end=end, serializable=True) for key, end in ranges]
        for start in range(0, len(reads), _RANGES):
            request = pb.TxnRequest(failure=[pb.RequestOp(request_range=one) for one in reads[start : start + _RANGES]])
            if error := await self._call(connection, _TXN, identity, request.SerializeToString()):
                is_anonymous = error.message == USER_EMPTY.message
                is_refused = error.code is Code.PERMISSION_DENIED or is_anonymous or is_stale_token(error.message)
                return _Verdict.REFUSED if is_refused else _Verdict.UNKNOWN
        return _Verdict.ALLOWED

    async def _call(
        self, connection: UpstreamConnection, path: bytes, identity: Identity, request: bytes
    ) -> CallError | None:
        """Make a call at the member that serves the streams, because another may not know the token."""
        async with self._slots:
            with trio.move_on_after(CHECK_SECONDS):
                call = UnaryClientCall(connection)
                try:
                    call.start(request_head(connection.target, path).plus(*metadata_of(identity)), request)
                    await call.result()
                except CallError as error:
                    return error
                return None
        return CallError(Code.DEADLINE_EXCEEDED, "no response")


def _revision_if_expired(token: str) -> int | None:
    """Return the revision of users and roles in an expired JSON Web Token, whose signature a member has verified."""
    try:
        _, encoded, _ = token.split(".")
        claims = json.loads(base64.urlsafe_b64decode(f"{encoded}=="))
        return int(claims["revision"]) if claims["exp"] <= time.time() else None
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
        return None
